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
use lockkeeper_lock::etcd::EtcdConnectionSettings;
use support::etcd::{AccessOptions, CLIENT_PORT, Cluster};
use tempfile::TempDir;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

const ROOT_PASSWORD: &str = "root-of-the-test";
const AGENT_PASSWORD: &str = "agent-of-the-test";

/// The group of etcd releases to emulate. The groups differ in which calls are restricted to root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdRelease {
    /// 3.4.42, 3.5.28 and one 3.6 release: member status, the member list and all other maintenance
    /// calls require root.
    AllRestricted,
    /// The next three releases of each series: ordinary users may list the members again.
    MemberListAllowed,
    /// Later releases: ordinary users may also query member status. Transferring leadership still
    /// requires root.
    StatusAllowed,
}

impl EtcdRelease {
    pub const ALL: [Self; 3] = [Self::AllRestricted, Self::MemberListAllowed, Self::StatusAllowed];

    /// Returns whether `call` requires root, or `None` if the proxy does not restrict it. Every
    /// call with a `Some` result is denied to anonymous clients.
    fn requires_root(self, call: &str) -> Option<bool> {
        Some(match call {
            "/etcdserverpb.Maintenance/MoveLeader" => true,
            "/etcdserverpb.Maintenance/Status" => self != Self::StatusAllowed,
            "/etcdserverpb.Maintenance/Alarm" | "/etcdserverpb.Cluster/MemberList" => {
                self == Self::AllRestricted
            }
            _ => return None,
        })
    }
}

/// An etcd cluster that clients reach through proxies, which enforce the restrictions of an
/// `EtcdRelease`.
pub struct RestrictedEtcd {
    pub cluster: Cluster,
    release: EtcdRelease,
    dir: TempDir,
    proxies: BTreeMap<usize, JoinSet<()>>,
}

impl RestrictedEtcd {
    /// Starts `size` members, and creates the user `agent` with the role that the manual recommends
    /// for nodes.
    pub async fn start(size: u8, release: EtcdRelease) -> Self {
        let args = ["--bcrypt-cost", "4"].map(str::to_owned).to_vec();
        let options = AccessOptions { args, behind_proxy: true, ..AccessOptions::default() };
        let mut cluster = Cluster::start_restricted(size, |_| options.clone()).await;
        let mut client = cluster.client().await;
        client.role_add("agent").await.unwrap();
        let keys = Permission::new(PermissionType::Readwrite, "/lockkeeper/v1/").with_prefix();
        client.role_grant_permission("agent", keys).await.unwrap();
        for (user, password, role) in
            [("agent", AGENT_PASSWORD, "agent"), ("root", ROOT_PASSWORD, "root")]
        {
            client.user_add(user, password, None).await.unwrap();
            client.user_grant_role(user, role).await.unwrap();
        }
        client.auth_enable().await.unwrap();
        cluster.set_admin_credentials("root", ROOT_PASSWORD);
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("password"), AGENT_PASSWORD).unwrap();
        let mut etcd = Self { cluster, release, dir, proxies: BTreeMap::new() };
        for index in 0..usize::from(size) {
            etcd.start_proxy(index).await;
        }
        etcd
    }

    /// Adds a learner with its own proxy, and returns its index.
    pub async fn add_learner(&mut self) -> usize {
        let index = self.cluster.add_learner(true).await;
        self.start_proxy(index).await;
        index
    }

    /// Kills a member and its proxy, so that connections to it are refused.
    pub fn kill(&mut self, index: usize) {
        self.proxies.remove(&index);
        self.cluster.kill(index);
    }

    /// Returns the connection settings of the etcd user `agent`.
    pub fn access(&self) -> EtcdConnectionSettings {
        EtcdConnectionSettings {
            user: Some("agent".to_owned()),
            password_file: Some(self.password_file()),
            ..EtcdConnectionSettings::insecure(&self.cluster.endpoints(), Duration::from_secs(5))
        }
    }

    /// Returns the password file of the etcd user `agent`.
    pub fn password_file(&self) -> PathBuf {
        self.dir.path().join("password")
    }

    async fn start_proxy(&mut self, index: usize) {
        let address = self.cluster.address(index);
        let listener = TcpListener::bind((address, CLIENT_PORT)).await.unwrap();
        let member = SocketAddr::new(address, self.cluster.admin_port(index));
        let release = self.release;
        self.proxies.entry(index).or_default().spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(proxy_connection(client, member, release));
            }
        });
    }
}

/// Proxies one client connection to an etcd member.
async fn proxy_connection(client: TcpStream, member: SocketAddr, release: EtcdRelease) {
    let stream = TcpStream::connect(member).await.unwrap();
    let executor = TokioExecutor::new();
    let (etcd, connection) =
        hyper::client::conn::http2::handshake(executor.clone(), TokioIo::new(stream))
            .await
            .unwrap();
    let service = service_fn(|request| proxy_request(request, etcd.clone(), release));
    let server = hyper::server::conn::http2::Builder::new(executor)
        .serve_connection(TokioIo::new(client), service);
    tokio::select! {
        _ = server => {}
        _ = connection => {}
    }
}

type ProxyResponse = Response<Either<Incoming, Empty<Bytes>>>;

async fn proxy_request(
    request: Request<Incoming>,
    mut etcd: SendRequest<Incoming>,
    release: EtcdRelease,
) -> Result<ProxyResponse, hyper::Error> {
    let (call, has_token) =
        (request.uri().path().to_owned(), request.headers().contains_key("token"));
    let root_only = release.requires_root(&call);
    let refusal = match root_only {
        Some(_) if !has_token => Some(("3", "etcdserver: user name is empty")),
        Some(true) => Some(("7", "etcdserver: permission denied")),
        Some(false) | None => None,
    };
    let Some((code, message)) = refusal else {
        return Ok(etcd.send_request(request).await?.map(Either::Left));
    };
    // etcd returns errors that apply to all clients before it checks permissions, so such errors
    // take precedence over the emulated denial.
    if !call.ends_with("/MoveLeader") {
        let response = etcd.send_request(request).await?;
        if response.headers().contains_key("grpc-status") {
            return Ok(response.map(Either::Left));
        }
        let _ = response.into_body().collect().await;
    }
    let refused = Response::builder()
        .header("content-type", "application/grpc")
        .header("grpc-status", code)
        .header("grpc-message", message);
    Ok(refused.body(Either::Right(Empty::new())).unwrap())
}
