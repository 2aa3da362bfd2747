//! The test bench for the lock contract: a fresh store of any kind, with as many clients as a test
//! needs.

use std::{collections::BTreeMap, os::unix::fs::MetadataExt as _, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::lock::{
    change::{AdminOp, Change},
    semaphore::{Halt, Holder, SlotsView, Views},
};
use lockkeeper_lock::{
    NodeRecord, SlotStore, StoreError, Token,
    etcd::{Access, EtcdStore},
    fleetlock::wire::NONCE,
    local::LocalStore,
};
use sha2::{Digest as _, Sha256};
use support::{
    claims,
    etcd::Cluster,
    hub::{self, RULES},
    wait::{eventually, within},
};
use tempfile::TempDir;
use tokio::{sync::mpsc, task::JoinHandle};

use crate::{
    fenced::{Asks, Fenced},
    guarded::{Guarded, Release},
};

/// The etcd key prefix used in tests.
pub const PREFIX: &str = "/lockkeeper/v1";
/// How long a queue ticket survives in tests after its waiter stops renewing it.
pub const TICKET_LEASE: Duration = Duration::from_secs(1);

/// A fresh lock store for one test.
pub enum Bench {
    /// A single real etcd member.
    Etcd(Box<Cluster>),
    /// A single etcd member that requires a client certificate and a user.
    Fenced(Box<Fenced>),
    /// A single etcd member that restricts status and membership calls to root.
    Guarded(Box<Guarded>),
    /// A JSON file in a temporary directory.
    Local(TempDir, LocalStore),
    /// The hub's embedded database in a temporary directory.
    Database(TempDir, LocalStore),
    /// A hub on top of another bench, and the hub's URL. Clients use FleetLock.
    Hub(Box<Bench>, String),
}

/// A lock store together with the groups of the node that uses it.
#[derive(Clone)]
pub struct Lock {
    pub store: SlotStore,
    pub groups: Vec<String>,
    /// Direct access to the store behind the hub, for queries and admin operations that FleetLock
    /// does not support.
    pub beside: Option<SlotStore>,
}

impl Lock {
    /// Creates a client for a node in the group `default`.
    pub fn of(store: SlotStore) -> Self {
        Self { store, groups: vec!["default".to_owned()], beside: None }
    }

    /// Replaces the groups that this client locks.
    pub fn in_groups(mut self, groups: &[&str]) -> Self {
        self.groups = groups.iter().map(|group| (*group).to_owned()).collect();
        self
    }

    pub async fn acquire(
        &self,
        claim: &Holder,
        seen: impl Fn(Result<Views, StoreError>),
    ) -> Result<Token, StoreError> {
        self.store.acquire(&self.groups, claim, seen).await
    }

    pub async fn leave(&self, node: &str, nonce: &str) -> Result<Option<Token>, StoreError> {
        self.store.leave(&self.groups, node, nonce).await
    }

    pub async fn held(&self, node: &str, nonce: &str) -> Result<Option<Token>, StoreError> {
        let own = self.beside.is_some() && nonce == format!("nonce-{node}");
        self.looker().held(&self.groups, node, if own { NONCE } else { nonce }).await
    }

    fn looker(&self) -> &SlotStore {
        self.beside.as_ref().unwrap_or(&self.store)
    }

    pub async fn release(
        &self,
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<(), StoreError> {
        self.store.release(&self.groups, node, nonce, settle).await
    }

    /// Returns the state of the client's first group.
    pub async fn view(&self) -> Result<SlotsView, StoreError> {
        let mut views = self.looker().view(&self.groups).await?;
        Ok(views.remove(&self.groups[0]).expect("the requested group has a view"))
    }

    /// Applies an admin operation to the client's first group.
    pub async fn admin(&self, op: &AdminOp) -> Result<SlotsView, StoreError> {
        let (op, by) = (op.clone(), "an admin on host-x".to_owned());
        let change = Change { op, by, reason: "because".to_owned() };
        self.looker().admin(&self.groups[0], &change).await
    }

    pub async fn publish(&self, node: &str, record: &NodeRecord) -> Result<(), StoreError> {
        self.store.publish(node, record).await.map(drop)
    }

    pub async fn nodes(&self) -> Result<BTreeMap<String, NodeRecord>, StoreError> {
        self.store.nodes().await
    }
}

/// Returns a lock client for the etcd at `endpoints`, without TLS or credentials.
pub fn etcd_store(endpoints: &[String]) -> Lock {
    store_by(&Access::open(endpoints, Duration::from_secs(2)))
}

/// Returns a lock client that connects to etcd with `access`.
pub fn store_by(access: &Access) -> Lock {
    let store = EtcdStore::new(access, PREFIX);
    Lock::of(SlotStore::Etcd(store.with_ticket_lease(TICKET_LEASE)))
}

impl Bench {
    pub async fn etcd() -> Self {
        Self::Etcd(Box::new(Cluster::start(1).await))
    }

    pub async fn fenced() -> Self {
        let asks = Asks { certificate: true, user: true, ..Asks::default() };
        Self::Fenced(Box::new(Fenced::start(1, asks).await))
    }

    pub async fn guarded() -> Self {
        Self::Guarded(Box::new(Guarded::start(1, Release::Silent).await))
    }

    pub fn local() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = LocalStore::new(dir.path().join("slots.json"));
        Self::Local(dir, store)
    }

    pub fn database() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store =
            lockkeeper_hub::database::open(&dir.path().join("slots.redb"), TICKET_LEASE).unwrap();
        Self::Database(dir, store)
    }

    /// Starts a hub on top of `backend`, and returns a bench whose clients use FleetLock.
    pub async fn hub(behind: Self) -> Self {
        let url = hub::serve(behind.store().store, RULES).await;
        Self::Hub(Box::new(behind), url)
    }

    /// Returns a new client of the store, as a separate node would have.
    pub fn store(&self) -> Lock {
        match self {
            Self::Etcd(cluster) => etcd_store(&cluster.endpoints()),
            Self::Fenced(fenced) => store_by(&fenced.access()),
            Self::Guarded(guarded) => store_by(&guarded.access()),
            Self::Local(_, store) | Self::Database(_, store) => {
                Lock::of(SlotStore::Local(store.clone()))
            }
            Self::Hub(behind, url) => {
                Lock { beside: Some(behind.store().store), ..Lock::of(hub::client(url)) }
            }
        }
    }

    /// Returns a value that changes with every write to the store.
    pub async fn mark(&self) -> String {
        match self {
            Self::Etcd(cluster) => revision(cluster).await,
            Self::Fenced(fenced) => revision(&fenced.cluster).await,
            Self::Guarded(guarded) => revision(&guarded.cluster).await,
            Self::Local(dir, _) => match std::fs::metadata(dir.path().join("slots.json")) {
                Ok(file) => format!("{} {} {}", file.ino(), file.mtime(), file.mtime_nsec()),
                Err(_) => "none".to_owned(),
            },
            Self::Database(dir, _) => {
                let bytes = std::fs::read(dir.path().join("slots.redb")).unwrap();
                format!("{:?}", Sha256::digest(bytes))
            }
            Self::Hub(behind, _) => Box::pin(behind.mark()).await,
        }
    }
}

async fn revision(cluster: &Cluster) -> String {
    let answer = cluster.client().await.get("any", None).await.unwrap();
    answer.header().unwrap().revision().to_string()
}

pub fn claim(node: &str) -> Holder {
    claims::holder(node)
}

/// Returns an operation that halts a group without a time limit.
pub fn halt() -> AdminOp {
    let halt = Halt {
        reason: "web.service does not start".to_owned(),
        by: "host-x".to_owned(),
        since: Timestamp::UNIX_EPOCH,
        release: None,
        expires: None,
    };
    AdminOp::Halt { halt, for_secs: None }
}

/// An `acquire` call running in a background task.
pub struct Waiter {
    pub node: String,
    pub task: JoinHandle<Result<Token, StoreError>>,
    seen: mpsc::UnboundedReceiver<Result<SlotsView, StoreError>>,
}

/// Starts acquiring a slot in a background task.
pub fn start(store: Lock, claim: Holder) -> Waiter {
    let (tell, seen) = mpsc::unbounded_channel();
    let node = claim.node.clone();
    let task = tokio::spawn(async move {
        store
            .acquire(&claim, |news| {
                let first = |views: Views| views.into_values().next().expect("a view");
                let _ = tell.send(news.map(first));
            })
            .await
    });
    Waiter { node, task, seen }
}

/// Starts acquiring a slot in the background, and waits until the node's ticket is in the queue.
pub async fn queue(bench: &Bench, node: &str) -> Waiter {
    let store = bench.store();
    let waiter = start(store.clone(), claim(node));
    eventually(&format!("{node} is in the queue"), || async {
        let view = store.view().await.unwrap();
        view.queue.iter().any(|t| t.node == node).then_some(())
    })
    .await;
    waiter
}

impl Waiter {
    /// Waits until the node is admitted, and returns its fencing token.
    pub async fn token(self) -> Token {
        within(&format!("{} is admitted", self.node), self.task).await.unwrap().unwrap()
    }

    /// Waits until `acquire` fails, and returns the error.
    pub async fn error(self) -> StoreError {
        within(&format!("{} is refused", self.node), self.task).await.unwrap().unwrap_err()
    }

    /// Waits until `acquire` reports an update for which `matcher` returns `Some`, and returns that
    /// value.
    pub async fn told<T>(
        &mut self,
        what: &str,
        like: impl Fn(&Result<SlotsView, StoreError>) -> Option<T>,
    ) -> T {
        let listen = async {
            loop {
                let news = self.seen.recv().await.expect("acquire is still running");
                if let Some(found) = like(&news) {
                    return found;
                }
            }
        };
        within(what, listen).await
    }

    pub fn waits(&self) -> bool {
        !self.task.is_finished()
    }
}
