//! Fixture: a real etcd cluster with authentication, behind a gRPC proxy that emulates the etcd
//! releases in which status and membership calls are restricted to root.
//!
//! The proxy's error responses are those of etcd 3.5.30. The test's root client bypasses the proxy.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use etcd_client::{Permission, PermissionType};
use http_body_util::{BodyExt as _, Either, Empty};
use hyper::{
    Request, Response,
    body::{Bytes, Incoming},
    client::conn::http2::SendRequest,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use lockkeeper_lock::etcd::Access;
use support::etcd::{CLIENT_PORT, Cluster, Fence};
use tempfile::TempDir;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

const ROOT: &str = "root-of-the-test";
const PASSWORD: &str = "agent-of-the-test";

/// The group of etcd releases to emulate. The groups differ in which calls are restricted to root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// 3.4.42, 3.5.28 and one 3.6 release: member status, the member list and all other maintenance
    /// calls require root.
    Silent,
    /// The next three releases of each series: ordinary users may list the members again.
    Lists,
    /// Later releases: ordinary users may also query member status. Transferring leadership still
    /// requires root.
    Open,
}

impl Release {
    pub const ALL: [Self; 3] = [Self::Silent, Self::Lists, Self::Open];

    /// Returns whether `call` requires root, or `None` if the proxy does not restrict it. Every
    /// call with a `Some` result is denied to anonymous clients.
    fn refuses(self, call: &str) -> Option<bool> {
        Some(match call {
            "/etcdserverpb.Maintenance/MoveLeader" => true,
            "/etcdserverpb.Maintenance/Status" => self != Self::Open,
            "/etcdserverpb.Maintenance/Alarm" | "/etcdserverpb.Cluster/MemberList" => {
                self == Self::Silent
            }
            _ => return None,
        })
    }
}

/// An etcd cluster that clients reach through proxies, which enforce the restrictions of an
/// `EtcdRelease`.
pub struct Guarded {
    pub cluster: Cluster,
    release: Release,
    dir: TempDir,
    doors: BTreeMap<usize, JoinSet<()>>,
}

impl Guarded {
    /// Starts `size` members, and creates the user `agent` with the role that the manual recommends
    /// for nodes.
    pub async fn start(size: u8, release: Release) -> Self {
        let args = ["--bcrypt-cost", "4"].map(str::to_owned).to_vec();
        let fence = Fence { args, door: true, ..Fence::default() };
        let mut cluster = Cluster::fenced(size, |_| fence.clone()).await;
        let mut client = cluster.client().await;
        client.role_add("agent").await.unwrap();
        let keys = Permission::new(PermissionType::Readwrite, "/lockkeeper/v1/").with_prefix();
        client.role_grant_permission("agent", keys).await.unwrap();
        for (user, password, role) in [("agent", PASSWORD, "agent"), ("root", ROOT, "root")] {
            client.user_add(user, password, None).await.unwrap();
            client.user_grant_role(user, role).await.unwrap();
        }
        client.auth_enable().await.unwrap();
        cluster.look_in_as("root", ROOT);
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("password"), PASSWORD).unwrap();
        let mut guarded = Self { cluster, release, dir, doors: BTreeMap::new() };
        for index in 0..usize::from(size) {
            guarded.open(index).await;
        }
        guarded
    }

    /// Adds a learner with its own proxy, and returns its index.
    pub async fn add_learner(&mut self) -> usize {
        let index = self.cluster.add_learner(true).await;
        self.open(index).await;
        index
    }

    /// Kills a member and its proxy, so that connections to it are refused.
    pub fn kill(&mut self, index: usize) {
        self.doors.remove(&index);
        self.cluster.kill(index);
    }

    /// Returns the connection settings of the etcd user `agent`.
    pub fn access(&self) -> Access {
        Access {
            user: Some("agent".to_owned()),
            password_file: Some(self.password_file()),
            ..Access::open(&self.cluster.endpoints(), Duration::from_secs(5))
        }
    }

    /// Returns the password file of the etcd user `agent`.
    pub fn password_file(&self) -> PathBuf {
        self.dir.path().join("password")
    }

    async fn open(&mut self, index: usize) {
        let address = self.cluster.address(index);
        let listener = TcpListener::bind((address, CLIENT_PORT)).await.unwrap();
        let member = SocketAddr::new(address, self.cluster.side_port(index));
        let release = self.release;
        self.doors.entry(index).or_default().spawn(async move {
            let mut guests = JoinSet::new();
            while let Ok((guest, _)) = listener.accept().await {
                guests.spawn(serve(guest, member, release));
            }
        });
    }
}

/// Proxies one client connection to an etcd member.
async fn serve(guest: TcpStream, member: SocketAddr, release: Release) {
    let stream = TcpStream::connect(member).await.unwrap();
    let executor = TokioExecutor::new();
    let (etcd, connection) =
        hyper::client::conn::http2::handshake(executor.clone(), TokioIo::new(stream))
            .await
            .unwrap();
    let service = service_fn(|request| answer(request, etcd.clone(), release));
    let server = hyper::server::conn::http2::Builder::new(executor)
        .serve_connection(TokioIo::new(guest), service);
    tokio::select! {
        _ = server => {}
        _ = connection => {}
    }
}

type Answer = Response<Either<Incoming, Empty<Bytes>>>;

async fn answer(
    request: Request<Incoming>,
    mut etcd: SendRequest<Incoming>,
    release: Release,
) -> Result<Answer, hyper::Error> {
    let (call, named) = (request.uri().path().to_owned(), request.headers().contains_key("token"));
    let guarded = release.refuses(&call);
    let refusal = match guarded {
        Some(_) if !named => Some(("3", "etcdserver: user name is empty")),
        Some(true) => Some(("7", "etcdserver: permission denied")),
        Some(false) | None => None,
    };
    let Some((code, message)) = refusal else {
        return Ok(etcd.send_request(request).await?.map(Either::Left));
    };
    // etcd returns errors that apply to all clients before it checks permissions, so such errors
    // take precedence over the emulated denial.
    if !call.ends_with("/MoveLeader") {
        let said = etcd.send_request(request).await?;
        if said.headers().contains_key("grpc-status") {
            return Ok(said.map(Either::Left));
        }
        let _ = said.into_body().collect().await;
    }
    let refused = Response::builder()
        .header("content-type", "application/grpc")
        .header("grpc-status", code)
        .header("grpc-message", message);
    Ok(refused.body(Either::Right(Empty::new())).unwrap())
}
