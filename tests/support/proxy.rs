//! A TCP proxy in front of etcd that injects faults: lost replies, delayed requests, latency and
//! dropped connections.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

/// The fault to inject when a request contains the trigger string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The request is forwarded, but its reply and all later replies on existing connections are
    /// dropped.
    LoseReplies,
    /// The request is held until [`Proxy::release_request`]; later requests on its connection are
    /// never forwarded.
    HoldRequest,
}

/// A fault-injecting proxy for one etcd member. Connections opened after the fault work normally.
pub struct Proxy {
    address: SocketAddr,
    road: Arc<Road>,
    task: JoinHandle<()>,
}

/// Fault state that is shared by all proxied connections of one client.
#[derive(Default)]
pub struct Road {
    /// The trigger string and the fault to inject; cleared when it fires.
    armed: Mutex<Option<(String, Fault)>>,
    happened: AtomicBool,
    arrived: AtomicBool,
    /// Replies are dropped on connections whose sequence number is below this value.
    lost_before: AtomicU64,
    connections: AtomicU64,
    /// Latency added in each direction, in milliseconds.
    delay: AtomicU64,
    go: Notify,
    cuts: watch::Sender<u32>,
}

impl Proxy {
    /// Starts a proxy for `member` that injects `fault` at the first request containing `trigger`.
    pub async fn to(member: IpAddr, trigger: &str, fault: Fault) -> Self {
        let road = Arc::new(Road::default());
        road.arm(trigger, fault);
        Self::on(road, member).await
    }

    /// Starts a proxy for `member` that shares its faults with all other proxies using the same
    /// `injector`.
    pub async fn on(road: Arc<Road>, member: IpAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = road.clone();
        let task = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().pass(client, member));
            }
        });
        Self { address, road, task }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn happened(&self) -> bool {
        self.road.happened()
    }

    /// Forwards the held request.
    pub fn let_go(&self) {
        self.road.let_go();
    }

    /// Closes all open connections.
    pub fn cut(&self) {
        self.road.cut();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
        self.cut();
    }
}

impl Road {
    /// Schedules `fault` for the next request that contains `trigger`.
    pub fn arm(&self, trigger: &str, fault: Fault) {
        *self.armed.lock().unwrap() = Some((trigger.to_owned(), fault));
    }

    pub fn happened(&self) -> bool {
        self.happened.load(Ordering::SeqCst)
    }

    /// Forwards the held request, now or as soon as it arrives.
    pub fn let_go(&self) {
        self.go.notify_one();
    }

    pub fn arrived(&self) -> bool {
        self.arrived.load(Ordering::SeqCst)
    }

    /// Closes all open connections.
    pub fn cut(&self) {
        self.cuts.send_modify(|cuts| *cuts += 1);
    }

    /// Adds `delay` of latency in each direction.
    pub fn slow(&self, delay: Duration) {
        self.delay.store(delay.as_millis().try_into().unwrap(), Ordering::SeqCst);
    }

    async fn pass(self: Arc<Self>, client: TcpStream, member: IpAddr) {
        let mut cuts = self.cuts.subscribe();
        let this = self.connections.fetch_add(1, Ordering::SeqCst);
        let Ok(server) = TcpStream::connect((member, 2379)).await else { return };
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let both = async {
            tokio::join!(
                self.requests(from_client, to_server),
                self.replies(from_server, to_client, this)
            )
        };
        tokio::select! {
            _ = both => {}
            _ = cuts.changed() => {}
        }
    }

    /// Fires and returns the armed fault if `bytes` contain its trigger.
    fn accident(&self, bytes: &[u8]) -> Option<Fault> {
        let mut armed = self.armed.lock().unwrap();
        let (trigger, fault) = armed.as_ref()?;
        if !bytes.windows(trigger.len()).any(|w| w == trigger.as_bytes()) {
            return None;
        }
        let fault = *fault;
        *armed = None;
        if fault == Fault::LoseReplies {
            self.lost_before.store(self.connections.load(Ordering::SeqCst), Ordering::SeqCst);
        }
        self.happened.store(true, Ordering::SeqCst);
        Some(fault)
    }

    async fn requests(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            let bytes = &buffer[..read];
            self.dawdle().await;
            if self.accident(bytes) == Some(Fault::HoldRequest) {
                self.go.notified().await;
                let _ = to.write_all(bytes).await;
                self.arrived.store(true, Ordering::SeqCst);
                // Keep the connection open, so that etcd does not see the client disconnect.
                std::future::pending::<()>().await;
            }
            if to.write_all(bytes).await.is_err() {
                return;
            }
        }
    }

    async fn replies(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, this: u64) {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            self.dawdle().await;
            let lost = this < self.lost_before.load(Ordering::SeqCst);
            if !lost && to.write_all(&buffer[..read]).await.is_err() {
                return;
            }
        }
    }

    async fn dawdle(&self) {
        let delay = self.delay.load(Ordering::SeqCst);
        if delay > 0 {
            tokio::time::sleep(Duration::from_millis(delay)).await;
        }
    }
}
