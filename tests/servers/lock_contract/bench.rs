//! The test bench for the lock contract: a fresh store of any kind, with as many clients as a test
//! needs.

use std::{collections::BTreeMap, os::unix::fs::MetadataExt as _, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::lock::{
    change::{SemaphoreAdminOp, SemaphoreChange},
    semaphore::{GroupHalt, GroupViews, LockGroupView, LockSlotHolder},
};
use lockkeeper_lock::{
    FencingToken, LockStore, LockStoreError, NodeRecord,
    etcd::{EtcdConnectionSettings, EtcdStore},
    fleetlock::wire::FLEET_LOCK_NONCE,
    local::LocalStore,
};
use sha2::{Digest as _, Sha256};
use support::{
    claims,
    etcd::Cluster,
    hub::{self, NO_DELAY_POLICY},
    wait::{eventually, within},
};
use tempfile::TempDir;
use tokio::{sync::mpsc, task::JoinHandle};

use crate::{
    restricted_etcd::{EtcdRelease, RestrictedEtcd},
    tls_etcd::{AuthOptions, TlsEtcd},
};

/// The etcd key prefix used in tests.
pub const PREFIX: &str = "/lockkeeper/v1";
/// How long a queue ticket survives in tests after its waiter stops renewing it. On a busy host, a
/// shorter one expires for live waiters too, and so changes their order.
const TICKET_TTL: Duration = Duration::from_secs(5);

/// A fresh lock store for one test.
pub enum Bench {
    /// A single real etcd member.
    Etcd(Box<Cluster>),
    /// A single etcd member that requires a client certificate and a user.
    TlsEtcd(Box<TlsEtcd>),
    /// A single etcd member that restricts status and membership calls to root.
    RestrictedEtcd(Box<RestrictedEtcd>),
    /// A JSON file in a temporary directory.
    Local(TempDir, LocalStore),
    /// The hub's embedded database in a temporary directory.
    Database(TempDir, LocalStore),
    /// A hub on top of another bench, and the hub's URL. Clients use FleetLock.
    Hub(Box<Bench>, String),
}

/// A lock store together with the groups of the node that uses it.
#[derive(Clone)]
pub struct LockClient {
    pub store: LockStore,
    pub groups: Vec<String>,
    /// Direct access to the store behind the hub, for queries and admin operations that FleetLock
    /// does not support.
    pub backend: Option<LockStore>,
}

impl LockClient {
    /// Creates a client for a node in the group `default`.
    pub fn new(store: LockStore) -> Self {
        Self { store, groups: vec!["default".to_owned()], backend: None }
    }

    /// Replaces the groups that this client locks.
    pub fn in_groups(mut self, groups: &[&str]) -> Self {
        self.groups = groups.iter().map(|group| (*group).to_owned()).collect();
        self
    }

    pub async fn acquire(
        &self,
        claim: &LockSlotHolder,
        on_update: impl Fn(Result<GroupViews, LockStoreError>),
    ) -> Result<FencingToken, LockStoreError> {
        self.store.acquire_slots(&self.groups, claim, on_update).await
    }

    pub async fn leave_queues(
        &self,
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        self.store.leave_queues(&self.groups, node, nonce).await
    }

    pub async fn held_token(
        &self,
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        let via_hub = self.backend.is_some() && nonce == format!("nonce-{node}");
        self.direct_store()
            .held_token(&self.groups, node, if via_hub { FLEET_LOCK_NONCE } else { nonce })
            .await
    }

    fn direct_store(&self) -> &LockStore {
        self.backend.as_ref().unwrap_or(&self.store)
    }

    pub async fn release(
        &self,
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<(), LockStoreError> {
        self.store.release_slots(&self.groups, node, nonce, settle).await
    }

    /// Returns the state of the client's first group.
    pub async fn view(&self) -> Result<LockGroupView, LockStoreError> {
        let mut views = self.direct_store().view_groups(&self.groups).await?;
        Ok(views.remove(&self.groups[0]).expect("the requested group has a view"))
    }

    /// Applies an admin operation to the client's first group.
    pub async fn apply_admin_op(
        &self,
        op: &SemaphoreAdminOp,
    ) -> Result<LockGroupView, LockStoreError> {
        let (op, by) = (op.clone(), "an admin on host-x".into());
        let change = SemaphoreChange { op, by, reason: "because".into() };
        self.direct_store().apply_semaphore_change(&self.groups[0], &change).await
    }

    pub async fn publish(&self, node: &str, record: &NodeRecord) -> Result<(), LockStoreError> {
        self.store.publish_node_record(node, record).await.map(drop)
    }

    pub async fn nodes(&self) -> Result<BTreeMap<String, NodeRecord>, LockStoreError> {
        self.store.node_records().await
    }
}

/// Returns a lock client for the etcd at `endpoints`, without TLS or credentials.
pub fn etcd_store(endpoints: &[String]) -> LockClient {
    etcd_store_with(&EtcdConnectionSettings::insecure(endpoints, Duration::from_secs(2)))
}

/// Returns a lock client that connects to etcd with `access`.
pub fn etcd_store_with(access: &EtcdConnectionSettings) -> LockClient {
    let store = EtcdStore::new(access, PREFIX);
    LockClient::new(LockStore::Etcd(store.with_ticket_ttl(TICKET_TTL)))
}

impl Bench {
    pub async fn etcd() -> Self {
        Self::Etcd(Box::new(Cluster::start(1).await))
    }

    pub async fn tls_etcd() -> Self {
        let auth = AuthOptions { certificate: true, user: true, ..AuthOptions::default() };
        Self::TlsEtcd(Box::new(TlsEtcd::start(1, auth).await))
    }

    pub async fn restricted_etcd() -> Self {
        Self::RestrictedEtcd(Box::new(RestrictedEtcd::start(1, EtcdRelease::AllRestricted).await))
    }

    pub fn local() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = LocalStore::new(dir.path().join("slots.json"));
        Self::Local(dir, store)
    }

    pub fn database() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = lockkeeper_hub::database::open_embedded_lock_store(
            &dir.path().join("slots.redb"),
            TICKET_TTL,
        )
        .unwrap();
        Self::Database(dir, store)
    }

    /// Starts a hub on top of `backend`, and returns a bench whose clients use FleetLock.
    pub async fn hub(backend: Self) -> Self {
        let url = hub::serve(backend.store().store, NO_DELAY_POLICY).await;
        Self::Hub(Box::new(backend), url)
    }

    /// Returns a new client of the store, as a separate node would have.
    pub fn store(&self) -> LockClient {
        match self {
            Self::Etcd(cluster) => etcd_store(&cluster.endpoints()),
            Self::TlsEtcd(etcd) => etcd_store_with(&etcd.access()),
            Self::RestrictedEtcd(etcd) => etcd_store_with(&etcd.access()),
            Self::Local(_, store) | Self::Database(_, store) => {
                LockClient::new(LockStore::Local(store.clone()))
            }
            Self::Hub(backend, url) => LockClient {
                backend: Some(backend.store().store),
                ..LockClient::new(hub::client(url))
            },
        }
    }

    /// Returns a value that changes with every write to the store.
    pub async fn write_marker(&self) -> String {
        match self {
            Self::Etcd(cluster) => revision(cluster).await,
            Self::TlsEtcd(etcd) => revision(&etcd.cluster).await,
            Self::RestrictedEtcd(etcd) => revision(&etcd.cluster).await,
            Self::Local(dir, _) => match std::fs::metadata(dir.path().join("slots.json")) {
                Ok(file) => format!("{} {} {}", file.ino(), file.mtime(), file.mtime_nsec()),
                Err(_) => "none".to_owned(),
            },
            Self::Database(dir, _) => {
                let bytes = std::fs::read(dir.path().join("slots.redb")).unwrap();
                format!("{:?}", Sha256::digest(bytes))
            }
            Self::Hub(backend, _) => Box::pin(backend.write_marker()).await,
        }
    }
}

async fn revision(cluster: &Cluster) -> String {
    let response = cluster.client().await.get("any", None).await.unwrap();
    response.header().unwrap().revision().to_string()
}

pub fn claim(node: &str) -> LockSlotHolder {
    claims::holder(node)
}

/// Returns an operation that halts a group without a time limit.
pub fn halt() -> SemaphoreAdminOp {
    let halt = GroupHalt {
        reason: "web.service does not start".into(),
        by: "host-x".into(),
        since: Timestamp::UNIX_EPOCH,
        release: None,
        expires: None,
        node: None,
    };
    SemaphoreAdminOp::Halt { halt, for_secs: None }
}

/// An `acquire` call running in a background task.
pub struct Waiter {
    pub node: String,
    pub task: JoinHandle<Result<FencingToken, LockStoreError>>,
    updates: mpsc::UnboundedReceiver<Result<LockGroupView, LockStoreError>>,
}

/// Starts acquiring a slot in a background task.
pub fn spawn_acquire(store: LockClient, claim: LockSlotHolder) -> Waiter {
    let (sender, updates) = mpsc::unbounded_channel();
    let node = claim.node.clone();
    let task = tokio::spawn(async move {
        store
            .acquire(&claim, |update| {
                let first = |views: GroupViews| views.into_values().next().expect("a view");
                let _ = sender.send(update.map(first));
            })
            .await
    });
    Waiter { node, task, updates }
}

/// Starts acquiring a slot in the background, and waits until the node's ticket is in the queue.
pub async fn enqueue(bench: &Bench, node: &str) -> Waiter {
    let store = bench.store();
    let waiter = spawn_acquire(store.clone(), claim(node));
    eventually(&format!("{node} is in the queue"), || async {
        let view = store.view().await.unwrap();
        view.queue.iter().any(|t| t.node == node).then_some(())
    })
    .await;
    waiter
}

impl Waiter {
    /// Waits until the node is admitted, and returns its fencing token.
    pub async fn wait_for_token(self) -> FencingToken {
        within(&format!("{} is admitted", self.node), self.task).await.unwrap().unwrap()
    }

    /// Waits until `acquire` fails, and returns the error.
    pub async fn wait_for_error(self) -> LockStoreError {
        within(&format!("{} is refused", self.node), self.task).await.unwrap().unwrap_err()
    }

    /// Waits until `acquire` reports an update for which `matcher` returns `Some`, and returns that
    /// value.
    pub async fn wait_for_update<T>(
        &mut self,
        description: &str,
        matcher: impl Fn(&Result<LockGroupView, LockStoreError>) -> Option<T>,
    ) -> T {
        let listen = async {
            loop {
                let update = self.updates.recv().await.expect("acquire is still running");
                if let Some(found) = matcher(&update) {
                    return found;
                }
            }
        };
        within(description, listen).await
    }

    pub fn is_waiting(&self) -> bool {
        !self.task.is_finished()
    }
}
