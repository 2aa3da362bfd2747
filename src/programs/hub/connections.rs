//! Keeps a listener's connections within its limit without locking anybody out: to make room, it
//! closes a connection on which no client's request is being served, from the address that has the
//! most of those.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{Notify, Semaphore, SemaphorePermit},
    time::{Instant, sleep},
};

/// The time that a connection has for its handshake and its request, even under pressure.
const GRACE: Duration = Duration::from_millis(500);
/// With more open connections, each is closed after its response. An idle one needs about 30 kB.
const MAX_KEPT_ALIVE: usize = 256;

/// Orders the idle connections of an address, the oldest first.
type IdleKey = (Instant, u64);

#[derive(Debug)]
pub(super) struct Connections {
    max: usize,
    /// Half of the connections may wait for a turn.
    waits: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    accepted: u64,
    /// By number: its network, and since when it is idle.
    open: HashMap<u64, (IpAddr, Option<Instant>)>,
    idle: HashMap<IpAddr, BTreeMap<IdleKey, Arc<Notify>>>,
}

/// One accepted connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub peer: IpAddr,
    all: Arc<Connections>,
    number: u64,
    close: Arc<Notify>,
}

/// Keeps a connection from being closed while a request is served.
pub(super) struct Busy<'a>(&'a Connection);

impl State {
    fn set_idle(&mut self, number: u64, close: Option<&Arc<Notify>>) {
        let Some((network, since)) = self.open.get_mut(&number) else { return };
        let idle = self.idle.entry(*network).or_default();
        if let Some(since) = since.take() {
            idle.remove(&(since, number));
        }
        if let Some(close) = close {
            idle.insert((*since.insert(Instant::now()), number), Arc::clone(close));
        }
        if idle.is_empty() {
            self.idle.remove(network);
        }
    }

    fn remove(&mut self, number: u64) {
        self.set_idle(number, None);
        self.open.remove(&number);
    }

    fn close_one(&mut self) -> Option<()> {
        let oldest =
            self.idle.values().filter_map(|idle| Some((idle.len(), idle.first_key_value()?)));
        let (_, (&(since, number), close)) =
            oldest.max_by_key(|(count, (key, _))| (*count, Reverse(*key)))?;
        (since.elapsed() >= GRACE).then(|| close.notify_one())?;
        self.remove(number);
        Some(())
    }
}

impl Connections {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, waits: Semaphore::new(max / 2), state: Mutex::default() })
    }

    /// Adds a connection from `peer`, as soon as there is room for it.
    pub(super) async fn add(self: &Arc<Self>, peer: IpAddr) -> Connection {
        let has_room = || {
            let mut state = self.lock();
            state.open.len() < self.max || state.close_one().is_some()
        };
        while !has_room() {
            sleep(GRACE / 50).await;
        }
        let (peer, close, mut state) = (peer.to_canonical(), Arc::default(), self.lock());
        // One machine may have a whole /64.
        let network = match peer {
            IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> 64 << 64).into(),
            IpAddr::V4(_) => peer,
        };
        state.accepted += 1;
        let number = state.accepted;
        state.open.insert(number, (network, None));
        state.set_idle(number, Some(&close));
        Connection { peer, all: Arc::clone(self), number, close }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    /// Completes when the connection has to make room for another.
    pub(super) async fn wait_until_displaced(&self) {
        self.close.notified().await;
    }

    /// Call this only when a client has shown its token, and has sent its whole request.
    pub(super) fn keep_open(&self) -> Busy<'_> {
        self.all.lock().set_idle(self.number, None);
        Busy(self)
    }

    pub(super) fn may_wait(&self) -> Option<SemaphorePermit<'_>> {
        self.all.waits.try_acquire().ok()
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.all.lock().open.len() > MAX_KEPT_ALIVE
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.all.lock().set_idle(self.0.number, Some(&self.0.close));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.all.lock().remove(self.number);
    }
}
