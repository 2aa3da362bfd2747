//! Storage backends for the fleet's reboot lock: etcd, a FleetLock server, or local storage (a file
//! for one machine, a database for the hub). [`LockStore`] is the common interface.
//!
//! The stores also hold each node's status record. The semaphore's rules are in
//! `lockkeeper_core::lock`, and `tests/servers/lock_contract` checks that all stores behave alike.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use lockkeeper_core::{
    health::Evidence,
    lock::{
        change::SemaphoreChange,
        history::LockHistoryEntry,
        semaphore::{GroupViews, LockGroupView, LockSlotHolder},
    },
};
pub use lockkeeper_fleet::record::NodeRecord;
use lockkeeper_fleet::{
    certificates::CertificateDates,
    missing::{MachineSilence, MissingMachines},
    quorum::{EtcdCluster, EtcdLeadershipHandover},
    record::{HolderActivity, RelayedRecord},
};

pub use self::{
    document_dir::DocumentDir,
    error::LockStoreError,
    stored::{FencingToken, SharedValue, parse_stored_semaphore},
};
use self::{etcd::QuorumError, poll::PollOutcome};

pub mod application;
mod canaries;
pub mod configured;
mod document_dir;
mod documents;
mod error;
pub mod etcd;
pub mod expiry;
pub mod fleetlock;
pub mod local;
mod overview;
pub mod poll;
mod quarantine;
mod stored;
pub mod turn;
mod values;

/// A storage backend with one semaphore per lock group. Clones refer to the same store.
#[derive(Clone, Debug)]
pub enum LockStore {
    Etcd(etcd::EtcdStore),
    /// A file or an embedded database on this machine.
    Local(local::LocalStore),
    FleetLock(fleetlock::FleetLockStore),
}

impl LockStore {
    /// Joins the queues of all `groups` and waits, without a timeout, for a lock slot in each.
    /// Waiters are served in order, and get all their slots atomically.
    ///
    /// Idempotent: returns at once if the claim (node id and nonce) already holds the slots.
    /// Retries while the store is unreachable. `on_update` receives each such failure and each
    /// change that this waiter observes; the queues in those views hold only the waiter's own
    /// ticket and its predecessor. `claim.since` is advanced by the time spent waiting.
    ///
    /// The future may be dropped at any await point. The caller must then call
    /// [`LockStore::leave_queues`].
    ///
    /// # Errors
    /// `Refused` if another machine uses this node id, `Unusable` if retrying would not help.
    pub async fn acquire_slots(
        &self,
        groups: &[String],
        claim: &LockSlotHolder,
        on_update: impl Fn(Result<GroupViews, LockStoreError>),
    ) -> Result<FencingToken, LockStoreError> {
        match self {
            Self::Etcd(store) => store.acquire(groups, claim, on_update).await,
            Self::Local(store) => store.acquire_slots(groups, claim, on_update).await,
            Self::FleetLock(store) => store.acquire_slots(groups, claim, on_update).await,
        }
    }

    /// Leaves the queues of `groups`, so that a cancelled `acquire` can no longer be granted a
    /// slot. Returns the fencing token if the node already holds a slot in any of the groups.
    ///
    /// After an error, the node may or may not still be queued or hold a slot.
    pub async fn leave_queues(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.leave_queues(groups, node, nonce).await,
            Self::Local(store) => store.leave_queues(groups, node, nonce),
            Self::FleetLock(store) => store.leave_queues(groups, node, nonce).await,
        }
    }

    /// Returns the fencing token if the node holds a lock slot in all `groups`.
    pub async fn held_token(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<FencingToken>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.held_token(groups, node, nonce).await,
            Self::Local(store) => store.held_token(groups, node, nonce),
            Self::FleetLock(store) => store.held_token(),
        }
    }

    /// Releases the node's lock slots atomically. Each affected group then admits no node for the
    /// `settle` time.
    ///
    /// Removes only holders that match both `node` and `nonce`, and succeeds without a write if
    /// there are none. Safe to retry after an error.
    pub async fn release_slots(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<(), LockStoreError> {
        match self {
            Self::Etcd(store) => store.release_slots(groups, node, nonce, settle).await,
            Self::Local(store) => store.release_slots(groups, node, nonce, settle),
            Self::FleetLock(store) => store.release_slots(groups, node, nonce).await,
        }
    }

    /// Makes one non-blocking attempt to get a lock slot in `group`. Takes the slot if it is the
    /// claim's turn; otherwise joins the queue if necessary, and writes nothing else. The claim
    /// loses its place unless it polls again within `ttl`.
    ///
    /// # Errors
    /// `Refused` if another machine uses this node id.
    pub async fn poll_for_slot(
        &self,
        group: &str,
        claim: &LockSlotHolder,
        ttl: Duration,
    ) -> Result<PollOutcome, LockStoreError> {
        match self {
            Self::Etcd(store) => store.poll_for_slot(group, claim, ttl).await,
            Self::Local(store) => store.poll_for_slot(group, claim, ttl),
            Self::FleetLock(store) => {
                Err(store.unsupported_operation_error("poll on behalf of other clients"))
            }
        }
    }

    /// Removes a polling claim from the queue and releases its lock slot, like
    /// [`LockStore::release_slots`]. Returns whether the claim held a slot.
    ///
    /// Succeeds without a write if there is nothing to remove. Safe to retry after an error.
    pub async fn end_polled_claim(
        &self,
        group: &str,
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<bool, LockStoreError> {
        match self {
            Self::Etcd(store) => store.end_polled_claim(group, node, nonce, settle).await,
            Self::Local(store) => store.end_polled_claim(group, node, nonce, settle),
            Self::FleetLock(store) => {
                Err(store.unsupported_operation_error("poll on behalf of other clients"))
            }
        }
    }

    /// Returns a consistent snapshot of the semaphores and complete queues of `groups`.
    pub async fn view_groups(&self, groups: &[String]) -> Result<GroupViews, LockStoreError> {
        match self {
            Self::Etcd(store) => store.view_groups(groups).await,
            Self::Local(store) => store.view_groups(groups),
            Self::FleetLock(store) => store.view_groups(groups).await,
        }
    }

    /// Returns the sorted names of all lock groups in the store.
    pub async fn group_names(&self) -> Result<Vec<String>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.group_names().await,
            Self::Local(store) => store.group_names(),
            Self::FleetLock(store) => store.group_names(),
        }
    }

    /// Applies an administrative change to `group` and returns the group's new state. Idempotent.
    ///
    /// # Errors
    /// `Refused` if the semaphore's rules forbid the change.
    pub async fn apply_semaphore_change(
        &self,
        group: &str,
        change: &SemaphoreChange,
    ) -> Result<LockGroupView, LockStoreError> {
        match self {
            Self::Etcd(store) => store.apply_semaphore_change(group, change).await,
            Self::Local(store) => store.apply_semaphore_change(group, change),
            Self::FleetLock(store) => store.apply_semaphore_change(group, change).await,
        }
    }

    /// Halts `group` on behalf of a slot holder whose update has failed. If the store does not
    /// support halts, the node keeps its slot instead, until an administrator runs `rebootctl
    /// resume` on that node. Safe to retry after an error.
    pub async fn halt_after_failure(
        &self,
        group: &str,
        change: &SemaphoreChange,
    ) -> Result<(), LockStoreError> {
        match self {
            Self::Etcd(_) | Self::Local(_) => {
                self.apply_semaphore_change(group, change).await.map(drop)
            }
            Self::FleetLock(store) => store.halt_after_failure(group, change).await,
        }
    }

    /// Returns the lock history of `group`, oldest entry first. etcd keeps entries for 30 days; a
    /// local store keeps the latest 500.
    pub async fn group_history(
        &self,
        group: &str,
    ) -> Result<Vec<LockHistoryEntry>, LockStoreError> {
        let mut entries = match self {
            Self::Etcd(store) => store.group_history(group, None).await?,
            Self::Local(store) => store.group_history(group)?,
            Self::FleetLock(store) => return store.group_history(group).await,
        };
        for change in Box::pin(self.shared_settings(None)).await?.history_of(group) {
            let later = entries.iter().rev().take_while(|entry| entry.at > change.at).count();
            entries.insert(entries.len() - later, change);
        }
        Ok(entries)
    }

    /// Publishes this node's status record. After the first successful call, the node also counts
    /// as alive until the last clone of this store is dropped.
    ///
    /// If several machines use this node id, returns their host names.
    pub async fn publish_node_record(
        &self,
        node: &str,
        record: &NodeRecord,
    ) -> Result<Vec<String>, LockStoreError> {
        match self {
            // Stored as a hub would, without the keys that load balancers and the lock read.
            Self::Etcd(_) if record.takes_no_slot() => {
                let (node, record) = (node.to_owned(), std::sync::Arc::new(record.clone()));
                let received_at = lockkeeper_host::clock::wall_clock_now();
                Box::pin(self.store_client_record(RelayedRecord {
                    node,
                    received_at,
                    record,
                    contact: None,
                }))
                .await
            }
            Self::Etcd(store) => store.publish_node_record(node, record).await,
            Self::Local(store) => store.publish_node_record(node, record).map(|()| Vec::new()),
            Self::FleetLock(store) => store.publish_node_record(node, Some(record)).await,
        }
    }

    /// Waits until the node's record must be published again, because the store has lost it (after
    /// being set up from scratch) or because the node's address has changed. Cancel-safe.
    pub async fn wait_until_node_record_stale(&self) {
        match self {
            Self::Etcd(store) => store.wait_until_node_record_stale().await,
            Self::Local(_) => std::future::pending().await,
            Self::FleetLock(store) => store.wait_until_node_record_stale().await,
        }
    }

    /// Returns the status records of all nodes, by node id.
    pub async fn node_records(&self) -> Result<BTreeMap<String, NodeRecord>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.node_records().await,
            Self::Local(store) => store.node_records(),
            Self::FleetLock(store) => Err(store.unsupported_operation_error("list other machines")),
        }
    }

    /// Returns what the holders in these `views` are doing, by node id.
    pub async fn holder_activities(
        &self,
        views: &GroupViews,
    ) -> Result<BTreeMap<String, HolderActivity>, LockStoreError> {
        let mut found = BTreeMap::new();
        let busy = || views.iter().filter(|(_, view)| !view.slots.holders.is_empty());
        if let Self::FleetLock(store) = self {
            for (group, _) in busy() {
                found.extend(store.holder_activities(group).await?);
            }
            return Ok(found);
        }
        let mut direct = None;
        for id in busy().flat_map(|(_, view)| &view.slots.holders).map(|holder| &holder.node) {
            if let Some(relayed) = self.client_record(id).await? {
                found.insert(id.clone(), HolderActivity::from(&*relayed.record));
                continue;
            }
            let records = match &mut direct {
                Some(records) => records,
                None => direct.insert(self.node_records().await?),
            };
            found.extend(records.get(id).map(|record| (id.clone(), record.into())));
        }
        Ok(found)
    }

    /// Returns the nodes whose agent has sent a heartbeat within the last minute.
    pub async fn alive_nodes(&self) -> Result<BTreeSet<String>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.alive_nodes().await,
            Self::Local(store) => Ok(store.node_records()?.into_keys().collect()),
            Self::FleetLock(_) => Ok(BTreeSet::new()),
        }
    }

    /// Finds the nodes without a heartbeat, and how long each has been missing. Returns `None` if
    /// any agent has already scanned within `interval`, or if the store has no heartbeats.
    pub async fn scan_missing_nodes(
        &self,
        interval: Duration,
    ) -> Result<Option<MissingMachines>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.scan_missing_nodes(interval).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(None),
        }
    }

    /// Frees a missing node's lock slots in `groups`, and returns whether it did. A node that has
    /// reported since the scan that produced `silence` keeps its slots.
    pub async fn free_missing_node_slots(
        &self,
        groups: &[String],
        node: &str,
        silence: &MachineSilence,
        (by, reason): (&str, &str),
    ) -> Result<bool, LockStoreError> {
        match self {
            Self::Etcd(store) => {
                store.free_missing_node_slots(groups, node, silence, (by, reason)).await
            }
            Self::Local(_) | Self::FleetLock(_) => Ok(false),
        }
    }

    /// Deletes a missing node's record, unless the node has reported since the scan that produced
    /// `silence`. Returns whether the record is gone.
    ///
    /// A node that is not yet marked as down is only marked, so that load balancers notice; the
    /// next call deletes it.
    pub async fn forget_missing_node(
        &self,
        node: &str,
        silence: &MachineSilence,
    ) -> Result<bool, LockStoreError> {
        match self {
            Self::Etcd(store) => store.forget_missing_node(node, silence).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(true),
        }
    }

    /// Runs both steps of [`Self::forget_missing_node`], with a short pause in which load balancers
    /// can notice that the node is down.
    pub async fn forget_missing_node_now(
        &self,
        node: &str,
        silence: &MachineSilence,
    ) -> Result<bool, LockStoreError> {
        match self {
            Self::Etcd(store) => store.forget_missing_node_now(node, silence).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(true),
        }
    }

    /// Removes this machine's record and heartbeat after its agent has stopped. Does not release a
    /// lock slot that the machine holds.
    pub async fn deregister_node(&self, node: &str) -> Result<(), LockStoreError> {
        match self {
            Self::Etcd(store) => store.deregister_node(node).await,
            Self::Local(_) => Ok(()),
            // Ignore errors: a leftover record blocks no other node, and expires.
            Self::FleetLock(store) => {
                store.publish_node_record(node, None).await.map(drop).or(Ok(()))
            }
        }
    }

    /// Removes the record of another machine, which is gone for good.
    pub async fn forget_machine(&self, node: &str) -> Result<(), LockStoreError> {
        match self {
            Self::FleetLock(store) => store.publish_node_record(node, None).await.map(drop),
            Self::Etcd(_) | Self::Local(_) => self.deregister_node(node).await,
        }
    }

    /// Checks whether rebooting the machine with `own_addresses` would endanger the store's quorum.
    /// `Evidence::Yes` carries the reasons not to reboot.
    pub async fn quorum_risk(&self, own_addresses: &[IpAddr]) -> Evidence {
        match self {
            Self::Etcd(store) => store.quorum_risk(own_addresses).await,
            Self::Local(_) | Self::FleetLock(_) => Evidence::No,
        }
    }

    /// Returns the state of the etcd cluster as seen from the machine with `own_addresses`, or
    /// `None` if the store is not etcd.
    pub async fn etcd_cluster_status(
        &self,
        own_addresses: &[IpAddr],
    ) -> Result<Option<EtcdCluster>, QuorumError> {
        match self {
            Self::Etcd(store) => store.cluster_status(own_addresses).await.map(Some),
            Self::Local(_) | Self::FleetLock(_) => Ok(None),
        }
    }

    /// Returns the certificates of this client and of the store's servers, as far as they can be seen from the
    /// machine with `own_addresses`. Other code reports a file or a server that cannot be read.
    pub async fn certificates(&self, own_addresses: &[IpAddr]) -> Vec<CertificateDates> {
        match self {
            Self::Etcd(store) => Box::pin(store.certificates(own_addresses)).await,
            Self::FleetLock(store) => Box::pin(store.certificates()).await,
            Self::Local(_) => Vec::new(),
        }
    }

    /// Returns the names of etcd's active alarms, as one text. A hub's client has them from the last response.
    pub async fn alarms(&self) -> Result<Option<String>, LockStoreError> {
        Ok(match self {
            Self::Etcd(store) => {
                let kinds = Box::pin(store.alarm_kinds()).await?;
                kinds.into_iter().reduce(|all, next| format!("{all} and {next}"))
            }
            Self::FleetLock(store) => store.alarms(),
            Self::Local(_) => None,
        })
    }

    /// Returns whether an etcd member runs on the machine with `own_addresses`.
    pub async fn has_local_etcd_member(
        &self,
        own_addresses: &[IpAddr],
    ) -> Result<bool, QuorumError> {
        match self.etcd_cluster_status(own_addresses).await? {
            Some(cluster) => cluster.has_local_member().map_err(QuorumError::PlaceUnknown),
            None => Ok(false),
        }
    }

    /// Moves etcd's leadership to another member if the leader runs on the machine with
    /// `own_addresses`, which is about to go down. Otherwise etcd would elect a new leader by
    /// itself, but more slowly.
    pub async fn transfer_etcd_leadership(
        &self,
        own_addresses: &[IpAddr],
    ) -> Result<EtcdLeadershipHandover, QuorumError> {
        match self {
            Self::Etcd(store) => store.transfer_leadership(own_addresses).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(EtcdLeadershipHandover::default()),
        }
    }

    /// Checks that all voting etcd members are healthy. A machine that hosts a member waits for
    /// this before it releases its lock slot; for other machines the check passes.
    pub async fn check_voters_healthy(&self, own_addresses: &[IpAddr]) -> Result<(), QuorumError> {
        match self.etcd_cluster_status(own_addresses).await? {
            Some(cluster) => cluster.check_health().map_err(QuorumError::Unhealthy),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_schema_is_refused_before_parsing_the_value() {
        let error = parse_stored_semaphore(br#"{"schema":2,"slots":[]}"#, "/k").unwrap_err();
        assert_eq!(
            error.to_string(),
            "/k: written by a newer lockkeeper (schema 2, this version supports 1): upgrade lockkeeper on this machine"
        );
    }

    #[test]
    fn invalid_semaphore_value_is_reported_as_unusable() {
        for bytes in [&b""[..], b"hello", b"[]", b"{}", br#"{"schema":1}"#] {
            let error = parse_stored_semaphore(bytes, "/k").unwrap_err();
            assert!(matches!(error, LockStoreError::Unusable { .. }), "{error}");
            assert!(error.to_string().starts_with("/k: not a valid lockkeeper value"), "{error}");
        }
    }
}
