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
    injector: Arc<FaultInjector>,
    task: JoinHandle<()>,
}

/// Fault state that is shared by all proxied connections of one client.
#[derive(Default)]
pub struct FaultInjector {
    /// The trigger string and the fault to inject; cleared when it fires.
    armed: Mutex<Option<(String, Fault)>>,
    fault_fired: AtomicBool,
    held_request_forwarded: AtomicBool,
    /// Replies are dropped on connections whose sequence number is below this value.
    lost_before: AtomicU64,
    connections: AtomicU64,
    /// Latency added in each direction, in milliseconds.
    delay_ms: AtomicU64,
    release: Notify,
    cuts: watch::Sender<u32>,
}

impl Proxy {
    /// Starts a proxy for `member` that injects `fault` at the first request containing `trigger`.
    pub async fn with_fault(member: IpAddr, trigger: &str, fault: Fault) -> Self {
        let injector = Arc::new(FaultInjector::default());
        injector.arm(trigger, fault);
        Self::with_injector(injector, member).await
    }

    /// Starts a proxy for `member` that shares its faults with all other proxies using the same
    /// `injector`.
    pub async fn with_injector(injector: Arc<FaultInjector>, member: IpAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = injector.clone();
        let task = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().proxy_connection(client, member));
            }
        });
        Self { address, injector, task }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn has_fault_fired(&self) -> bool {
        self.injector.has_fault_fired()
    }

    /// Forwards the held request.
    pub fn release_request(&self) {
        self.injector.release_request();
    }

    /// Closes all open connections.
    pub fn cut_connections(&self) {
        self.injector.cut_connections();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
        self.cut_connections();
    }
}

impl FaultInjector {
    /// Schedules `fault` for the next request that contains `trigger`.
    pub fn arm(&self, trigger: &str, fault: Fault) {
        *self.armed.lock().unwrap() = Some((trigger.to_owned(), fault));
    }

    pub fn has_fault_fired(&self) -> bool {
        self.fault_fired.load(Ordering::SeqCst)
    }

    /// Forwards the held request, now or as soon as it arrives.
    pub fn release_request(&self) {
        self.release.notify_one();
    }

    pub fn was_held_request_forwarded(&self) -> bool {
        self.held_request_forwarded.load(Ordering::SeqCst)
    }

    /// Closes all open connections.
    pub fn cut_connections(&self) {
        self.cuts.send_modify(|cuts| *cuts += 1);
    }

    /// Adds `delay` of latency in each direction.
    pub fn set_latency(&self, delay: Duration) {
        self.delay_ms.store(delay.as_millis().try_into().unwrap(), Ordering::SeqCst);
    }

    async fn proxy_connection(self: Arc<Self>, client: TcpStream, member: IpAddr) {
        let mut cuts = self.cuts.subscribe();
        let connection_id = self.connections.fetch_add(1, Ordering::SeqCst);
        let Ok(server) = TcpStream::connect((member, 2379)).await else { return };
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let both = async {
            tokio::join!(
                self.forward_requests(from_client, to_server),
                self.forward_replies(from_server, to_client, connection_id)
            )
        };
        tokio::select! {
            _ = both => {}
            _ = cuts.changed() => {}
        }
    }

    /// Fires and returns the armed fault if `bytes` contain its trigger.
    fn fire_if_triggered(&self, bytes: &[u8]) -> Option<Fault> {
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
        self.fault_fired.store(true, Ordering::SeqCst);
        Some(fault)
    }

    async fn forward_requests(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            let bytes = &buffer[..read];
            self.apply_latency().await;
            if self.fire_if_triggered(bytes) == Some(Fault::HoldRequest) {
                self.release.notified().await;
                let _ = to.write_all(bytes).await;
                self.held_request_forwarded.store(true, Ordering::SeqCst);
                // Keep the connection open, so that etcd does not see the client disconnect.
                std::future::pending::<()>().await;
            }
            if to.write_all(bytes).await.is_err() {
                return;
            }
        }
    }

    async fn forward_replies(
        &self,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        connection_id: u64,
    ) {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            self.apply_latency().await;
            let lost = connection_id < self.lost_before.load(Ordering::SeqCst);
            if !lost && to.write_all(&buffer[..read]).await.is_err() {
                return;
            }
        }
    }

    async fn apply_latency(&self) {
        let delay = self.delay_ms.load(Ordering::SeqCst);
        if delay > 0 {
            tokio::time::sleep(Duration::from_millis(delay)).await;
        }
    }
}
