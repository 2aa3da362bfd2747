//! Runs real etcd clusters for tests. Each member has its own loopback address and keeps its data
//! in a temporary directory.
//!
//! Set `LOCKKEEPER_ETCD` to the path of an etcd binary to test another version.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use tempfile::TempDir;

use crate::wait::eventually;

/// Every member has a unique address, so fixed ports never collide between tests.
pub const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const ADMIN_PORT: u16 = 2381;

/// An etcd cluster whose members are killed on drop.
pub struct Cluster {
    members: Vec<Member>,
    /// Connection options, such as credentials, for the test's own admin clients.
    admin_options: Option<ConnectOptions>,
    _dir: TempDir,
}

/// Access restrictions for an etcd member, in addition to the standard arguments.
#[derive(Clone, Default)]
pub struct AccessOptions {
    /// Additional command-line arguments for etcd.
    pub args: Vec<String>,
    /// Whether clients must use TLS. The test keeps plaintext access through the admin port.
    pub tls: bool,
    /// Whether the test runs its own proxy on the client port, so that etcd listens only on the
    /// admin port.
    pub behind_proxy: bool,
}

struct Member {
    name: String,
    address: String,
    data: PathBuf,
    cluster: String,
    /// The path of the member's network namespace; `None` for the test's own.
    netns: Option<String>,
    /// Additional command-line arguments for etcd.
    extra_args: Vec<String>,
    access: AccessOptions,
    process: Option<Child>,
}

/// The address and network namespace of an etcd member.
pub struct MemberLocation {
    pub address: String,
    /// The path of the network namespace; `None` for the test's own.
    pub netns: Option<String>,
}

impl Cluster {
    /// Starts `size` members and waits until they have a leader.
    pub async fn start(size: u8) -> Self {
        Self::start_with(size, &[]).await
    }

    /// Starts `size` members with the `extra` arguments, and waits until they have a leader.
    pub async fn start_with(size: u8, extra: &[&str]) -> Self {
        let on_loopback = |_| MemberLocation { address: allocate_address(), netns: None };
        Self::start_at((0..size).map(on_loopback).collect(), tempfile::tempdir().unwrap(), extra)
            .await
    }

    /// Starts one member at each location, with data in `dir`, and waits until they have a leader.
    pub async fn start_at(locations: Vec<MemberLocation>, dir: TempDir, extra: &[&str]) -> Self {
        Self::start_members(locations, dir, extra, |_| AccessOptions::default()).await
    }

    /// Starts `size` members, each with the access restrictions that `access` returns for its
    /// address.
    pub async fn start_restricted(size: u8, access: impl Fn(&str) -> AccessOptions) -> Self {
        let on_loopback = |_| MemberLocation { address: allocate_address(), netns: None };
        let locations = (0..size).map(on_loopback).collect();
        Self::start_members(locations, tempfile::tempdir().unwrap(), &[], access).await
    }

    async fn start_members(
        locations: Vec<MemberLocation>,
        dir: TempDir,
        extra: &[&str],
        access: impl Fn(&str) -> AccessOptions,
    ) -> Self {
        let named = locations.iter().enumerate();
        let cluster: Vec<_> =
            named.map(|(i, p)| format!("m{i}=http://{}:{PEER_PORT}", p.address)).collect();
        let member = |(i, location): (usize, MemberLocation)| Member {
            access: access(&location.address),
            name: format!("m{i}"),
            address: location.address,
            data: dir.path().join(format!("m{i}")),
            cluster: cluster.join(","),
            netns: location.netns,
            extra_args: extra.iter().map(|&arg| arg.to_owned()).collect(),
            process: None,
        };
        let members = locations.into_iter().enumerate().map(member).collect();
        let mut cluster = Self { members, admin_options: None, _dir: dir };
        for index in 0..cluster.members.len() {
            cluster.members[index].spawn();
        }
        cluster.wait_until_ready().await;
        cluster
    }

    /// Returns the client URLs of all members, running or not.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::url).collect()
    }

    /// Returns the plaintext URLs of all members, for the test's own admin tools.
    pub fn admin_urls(&self) -> Vec<String> {
        self.members.iter().map(Member::admin_url).collect()
    }

    /// Sets the credentials that the test's admin clients use from now on.
    pub fn set_admin_credentials(&mut self, user: &str, password: &str) {
        self.admin_options = Some(ConnectOptions::new().with_user(user, password));
    }

    pub fn address(&self, index: usize) -> std::net::IpAddr {
        self.members[index].address.parse().unwrap()
    }

    /// Returns the port on which a member accepts the test's admin tools.
    pub fn admin_port(&self, index: usize) -> u16 {
        self.members[index].admin_port()
    }

    /// Kills a member with SIGKILL, to simulate a power cut.
    pub fn kill(&mut self, index: usize) {
        self.members[index].kill();
    }

    /// Suspends a member with SIGSTOP: its connections stay open, but it does not respond.
    pub fn freeze(&self, index: usize) {
        self.members[index].signal(rustix::process::Signal::STOP);
    }

    /// Resumes a frozen member.
    pub fn thaw(&self, index: usize) {
        self.members[index].signal(rustix::process::Signal::CONT);
    }

    pub fn pid(&self, index: usize) -> u32 {
        self.members[index].process.as_ref().unwrap().id()
    }

    /// Restarts a killed member with its existing data.
    pub fn restart(&mut self, index: usize) {
        self.members[index].spawn();
    }

    /// Restarts a member as a single-member cluster (`--force-new-cluster`) that keeps its data.
    pub async fn restart_alone(&mut self, index: usize) {
        self.kill(index);
        self.members[index].extra_args.push("--force-new-cluster".to_owned());
        self.restart(index);
        self.members[index].extra_args.pop();
        self.wait_until_ready().await;
    }

    /// Adds a learner and returns its index. If `start` is false, the learner is registered but
    /// never runs.
    pub async fn add_learner(&mut self, start: bool) -> usize {
        let address = allocate_address();
        let peer = format!("http://{address}:{PEER_PORT}");
        let client = self.client().await;
        // A new member exits if the cluster has not yet agreed on its version.
        eventually("the cluster has a version", || async {
            self.members[0]
                .http_get("/version")
                .await
                .contains(r#""etcdcluster":"3."#)
                .then_some(())
        })
        .await;
        // etcd rejects membership changes until its members have been connected for a few seconds.
        eventually("a learner may be added", || async {
            let options = etcd_client::MemberAddOptions::new().with_is_learner();
            client.clone().member_add([peer.as_str()], Some(options)).await.ok()
        })
        .await;
        let index = self.members.len();
        let first = &self.members[0];
        let mut member = Member {
            name: format!("m{index}"),
            data: first.data.with_file_name(format!("m{index}")),
            cluster: format!("{},m{index}={peer}", first.cluster),
            extra_args: vec!["--initial-cluster-state".to_owned(), "existing".to_owned()],
            address,
            netns: None,
            access: first.access.clone(),
            process: None,
        };
        if start {
            member.spawn();
        }
        self.members.push(member);
        index
    }

    /// Waits for a leader among the running members, and returns its index.
    pub async fn leader(&self) -> usize {
        eventually("a leader", || async {
            for (index, member) in self.members.iter().enumerate() {
                if member.process.is_some()
                    && member.is_leader(self.admin_options.as_ref()).await == Some(true)
                {
                    return Some(index);
                }
            }
            None
        })
        .await
    }

    /// Waits until every running member sees a leader.
    pub async fn wait_until_ready(&self) {
        for member in self.members.iter().filter(|m| m.process.is_some()) {
            eventually("the member is up", || member.is_leader(self.admin_options.as_ref())).await;
        }
    }

    /// Connects an admin client to the first running member.
    pub async fn client(&self) -> Client {
        let running = self.members.iter().find(|m| m.process.is_some()).unwrap();
        Client::connect([running.admin_url()], self.admin_options.clone()).await.unwrap()
    }

    /// Connects a client to one member, with a short timeout in case that member is down.
    pub async fn client_of(&self, index: usize) -> Client {
        let options = ConnectOptions::new().with_timeout(Duration::from_secs(1));
        Client::connect([self.members[index].url()], Some(options)).await.unwrap()
    }

    /// Returns the sum of a member's Prometheus metrics whose lines start with `name`.
    pub async fn metric(&self, index: usize, name: &str) -> f64 {
        let text = self.members[index].http_get("/metrics").await;
        let values = text.lines().filter(|l| l.starts_with(name));
        values.filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}

impl Member {
    fn url(&self) -> String {
        let scheme = if self.access.tls { "https" } else { "http" };
        format!("{scheme}://{}:{CLIENT_PORT}", self.address)
    }

    fn admin_url(&self) -> String {
        format!("http://{}:{}", self.address, self.admin_port())
    }

    fn admin_port(&self) -> u16 {
        if self.access.tls || self.access.behind_proxy { ADMIN_PORT } else { CLIENT_PORT }
    }

    /// Returns the value for etcd's `--listen-client-urls`.
    fn listen_urls(&self) -> String {
        if self.access.tls {
            return format!("{},{}", self.url(), self.admin_url());
        }
        self.admin_url()
    }

    /// Builds the command that runs etcd. In another network namespace, etcd is killed when the
    /// spawning thread exits for any reason.
    #[expect(clippy::disallowed_methods, reason = "tests start their own processes")]
    fn etcd_command(&self) -> Command {
        let etcd = std::env::var_os("LOCKKEEPER_ETCD").unwrap_or_else(|| "etcd".into());
        let Some(space) = &self.netns else { return Command::new(etcd) };
        let mut enter = Command::new("nsenter");
        enter.arg(format!("--net={space}")).args(["setpriv", "--pdeathsig", "KILL"]).arg(etcd);
        enter
    }

    fn spawn(&mut self) {
        let peer = format!("http://{}:{PEER_PORT}", self.address);
        let log = std::fs::File::options()
            .append(true)
            .create(true)
            .open(self.data.with_extension("log"))
            .unwrap();
        let child = self
            .etcd_command()
            .args(["--name", &self.name, "--logger", "zap", "--log-level", "warn"])
            .arg("--data-dir")
            .arg(&self.data)
            .args([
                "--listen-client-urls",
                &self.listen_urls(),
                "--advertise-client-urls",
                &self.url(),
            ])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &self.cluster])
            // Short election timeouts, which also make etcd accept one-second leases.
            .args(["--heartbeat-interval", "50", "--election-timeout", "500"])
            .args(&self.extra_args)
            .args(&self.access.args)
            .env_clear()
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("etcd is installed (package etcd-server)");
        self.process = Some(child);
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    fn signal(&self, signal: rustix::process::Signal) {
        let process = self.process.as_ref().unwrap();
        rustix::process::kill_process(rustix::process::Pid::from_child(process), signal).unwrap();
    }

    /// Returns whether this member is the leader; `None` while it knows of no leader.
    async fn is_leader(&self, credentials: Option<&ConnectOptions>) -> Option<bool> {
        let options =
            credentials.cloned().unwrap_or_default().with_timeout(Duration::from_millis(500));
        let mut client = Client::connect([self.admin_url()], Some(options)).await.ok()?;
        let status = client.status().await.ok().filter(|s| s.leader() != 0)?;
        Some(status.header()?.member_id() == status.leader())
    }

    async fn http_get(&self, path: &str) -> String {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let to = (self.address.as_str(), self.admin_port());
        let mut stream = tokio::net::TcpStream::connect(to).await.unwrap();
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let state = match self.process.as_mut().map(Child::try_wait) {
                None => "is not started".to_owned(),
                Some(Ok(Some(status))) => format!("has ended by itself ({status})"),
                Some(_) => "runs".to_owned(),
            };
            let log = std::fs::read_to_string(self.data.with_extension("log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(10)..].join("\n");
            eprintln!("etcd member {} {state}; the end of its log:\n{tail}", self.name);
        }
        self.kill();
        ADDRESSES_IN_USE.lock().unwrap().remove(&self.address);
    }
}

/// The loopback addresses that etcd members of this process are using.
static ADDRESSES_IN_USE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Allocates a free address in 127.0.0.0/8, built from the process id and a wrapping counter.
fn allocate_address() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    (0..=u8::MAX)
        .map(|_| NEXT.fetch_add(1, Ordering::Relaxed))
        .filter(|&last| last != 0)
        .map(|last| format!("127.{high}.{low}.{last}"))
        .find(|address| ADDRESSES_IN_USE.lock().unwrap().insert(address.clone()))
        .expect("more members than addresses")
}
