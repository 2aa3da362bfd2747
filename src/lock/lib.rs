//! The stores of the fleet's lock: etcd, a FleetLock server, or local storage (a file for one machine, a
//! database for the hub). [`SlotStore`] is the one interface to all of them.
//!
//! They also keep each node's record. The rules of the semaphore are in `lockkeeper_core::lock`.
//! Every store keeps the contract that `tests/servers/lock_contract` checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

pub use self::{
    error::StoreError,
    stored::{Token, parse_slots},
};
use self::{etcd::QuorumError, poll::Polled};
pub use lockkeeper_core::fleet::record::NodeRecord;
use lockkeeper_core::{
    fleet::missed::{Missed, Silence},
    lock::{
        change::Change,
        history::Entry,
        quorum::{Aside, Cluster},
        semaphore::{Holder, SlotsView, Views},
    },
    packages::canary::Verified,
    workloads::health::Evidence,
};

pub mod configured;
mod error;
pub mod etcd;
pub mod fleetlock;
pub mod local;
mod overview;
pub mod poll;
mod stored;

/// The semaphores of a fleet in some store, one a group. Clones are the same store.
#[derive(Clone, Debug)]
pub enum SlotStore {
    /// etcd v3.
    Etcd(etcd::EtcdStore),
    /// A file, or an embedded database, on this machine.
    Local(local::LocalStore),
    /// A FleetLock server.
    FleetLock(fleetlock::FleetLockStore),
}

impl SlotStore {
    /// Joins the queue of every one of `groups` and waits for a slot in all of them, for as long as
    /// it takes. First come, first served; all are taken at once, or none.
    ///
    /// Idempotent: a claim (node and nonce) that holds the slots already has them. Trouble with
    /// reaching the store is waited out. `seen` is told of every such failure and of every change
    /// this waiter sees; a queue in such a view is only the ticket before its own, if any, and its
    /// own. `claim.since` is moved on by the time waited.
    ///
    /// May be dropped at any await; [`SlotStore::leave`] must be called after that.
    ///
    /// # Errors
    /// `Refused` when another machine uses this node id, `Unusable` when waiting would not help.
    pub async fn acquire(
        &self,
        groups: &[String],
        claim: &Holder,
        seen: impl Fn(Result<Views, StoreError>),
    ) -> Result<Token, StoreError> {
        match self {
            Self::Etcd(store) => store.acquire(groups, claim, seen).await,
            Self::Local(store) => store.acquire(groups, claim, seen).await,
            Self::FleetLock(store) => store.acquire(groups, claim, seen).await,
        }
    }

    /// Leaves the queues; answers a token if it turns out that we hold a slot in any of the groups.
    /// After this, an acquire dropped before can no longer be admitted.
    ///
    /// # Errors
    /// When the store cannot be reached or used; then nothing is known.
    pub async fn leave(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<Token>, StoreError> {
        match self {
            Self::Etcd(store) => store.leave(groups, node, nonce).await,
            Self::Local(store) => store.leave(groups, node, nonce),
            Self::FleetLock(store) => store.leave(groups, node, nonce).await,
        }
    }

    /// The token of our slots, if we hold one in every one of the groups.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn held(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Result<Option<Token>, StoreError> {
        match self {
            Self::Etcd(store) => store.held(groups, node, nonce).await,
            Self::Local(store) => store.held(groups, node, nonce),
            Self::FleetLock(store) => store.held(),
        }
    }

    /// Gives our slots back, all at once; nobody is admitted to a group we left for `settle` after
    /// that. Only our own entries (node and nonce) are removed. Not holding is success, without a
    /// write.
    ///
    /// # Errors
    /// When the store cannot be reached or used; call again.
    pub async fn release(
        &self,
        groups: &[String],
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => store.release(groups, node, nonce, settle).await,
            Self::Local(store) => store.release(groups, node, nonce, settle),
            Self::FleetLock(store) => store.release(groups, node, nonce).await,
        }
    }

    /// One look for a claim that asks again and again: takes a slot of `group` if it is its turn,
    /// joins the queue if it is not in it, and writes nothing else. A claim that does not ask again
    /// within `ttl` leaves the queue.
    ///
    /// # Errors
    /// `Refused` when another machine uses this node id, or when the store cannot be reached or used.
    pub async fn poll(
        &self,
        group: &str,
        claim: &Holder,
        ttl: Duration,
    ) -> Result<Polled, StoreError> {
        match self {
            Self::Etcd(store) => store.poll(group, claim, ttl).await,
            Self::Local(store) => store.poll(group, claim, ttl),
            Self::FleetLock(store) => Err(store.cannot("be polled for others")),
        }
    }

    /// Ends a claim that was polled for: out of the queue, and out of the slot, as with
    /// [`SlotStore::release`]. Whether it held one. Nothing to end is success, without a write.
    ///
    /// # Errors
    /// When the store cannot be reached or used; call again.
    pub async fn depart(
        &self,
        group: &str,
        node: &str,
        nonce: &str,
        settle: Duration,
    ) -> Result<bool, StoreError> {
        match self {
            Self::Etcd(store) => store.depart(group, node, nonce, settle).await,
            Self::Local(store) => store.depart(group, node, nonce, settle),
            Self::FleetLock(store) => Err(store.cannot("be polled for others")),
        }
    }

    /// The semaphores and whole queues of these groups, all of one moment.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn view(&self, groups: &[String]) -> Result<Views, StoreError> {
        match self {
            Self::Etcd(store) => store.view(groups).await,
            Self::Local(store) => store.view(groups),
            Self::FleetLock(store) => store.view(groups).await,
        }
    }

    /// Every group the store knows, sorted.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn groups(&self) -> Result<Vec<String>, StoreError> {
        match self {
            Self::Etcd(store) => store.groups().await,
            Self::Local(store) => store.groups(),
            Self::FleetLock(store) => store.groups(),
        }
    }

    /// Makes a change and answers the group as it is then. A change that is already made is not
    /// made again.
    ///
    /// # Errors
    /// `Refused` when the semaphore's rules forbid it, or when the store cannot be reached or used.
    pub async fn admin(&self, group: &str, change: &Change) -> Result<SlotsView, StoreError> {
        match self {
            Self::Etcd(store) => store.admin(group, change).await,
            Self::Local(store) => store.admin(group, change),
            Self::FleetLock(store) => store.admin(group, change).await,
        }
    }

    /// Halts a group for a node that has failed, and has a slot. Where the store has no halt, the
    /// node keeps that slot instead, until an admin resumes the group there.
    ///
    /// # Errors
    /// When the store cannot be reached or used; call again.
    pub async fn halt_after_failure(&self, group: &str, change: &Change) -> Result<(), StoreError> {
        match self {
            Self::Etcd(_) | Self::Local(_) => self.admin(group, change).await.map(drop),
            Self::FleetLock(store) => store.halt_after_failure(group, change).await,
        }
    }

    /// What happened to a group, the oldest first; what is older than 30 days is forgotten.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn history(&self, group: &str) -> Result<Vec<Entry>, StoreError> {
        match self {
            Self::Etcd(store) => store.history(group).await,
            Self::Local(store) => store.history(group),
            Self::FleetLock(store) => store.history(group).await,
        }
    }

    /// Tells the fleet about this node. From the first call on that succeeds, and until the last clone of
    /// this store is dropped, the node also counts as alive. Returns the host names of the machines that
    /// use this node id, if there are several machines.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn publish(
        &self,
        node: &str,
        record: &NodeRecord,
    ) -> Result<Vec<String>, StoreError> {
        match self {
            Self::Etcd(store) => store.publish(node, record).await,
            Self::Local(store) => store.publish(node, record).map(|()| Vec::new()),
            Self::FleetLock(store) => store.publish(node, Some(record)).await,
        }
    }

    /// Returns when the store has lost what this node told of itself (it was set up again), or when the node has
    /// another address: tell it again.
    /// May be dropped while it waits.
    pub async fn forgotten(&self) {
        match self {
            Self::Etcd(store) => store.forgotten().await,
            Self::Local(_) | Self::FleetLock(_) => std::future::pending().await,
        }
    }

    /// The records of all nodes, by node id.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn nodes(&self) -> Result<BTreeMap<String, NodeRecord>, StoreError> {
        match self {
            Self::Etcd(store) => store.nodes().await,
            Self::Local(store) => store.nodes(),
            Self::FleetLock(store) => Err(store.cannot("tell of other machines")),
        }
    }

    /// Tells a group's followers what this node has installed and is healthy with.
    ///
    /// # Errors
    /// When the store cannot be reached or used, or has no place for it.
    pub async fn publish_verified(
        &self,
        group: &str,
        node: &str,
        verified: &Verified,
    ) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => store.publish_verified(group, node, verified).await,
            Self::Local(_) | Self::FleetLock(_) => Err(no_canaries()),
        }
    }

    /// What each node of a group has verified. One that cannot be read is an error, not a node less.
    ///
    /// # Errors
    /// When the store cannot be reached or used, or has no place for it.
    pub async fn verified(&self, group: &str) -> Result<Vec<Verified>, StoreError> {
        match self {
            Self::Etcd(store) => store.verified(group).await,
            Self::Local(_) | Self::FleetLock(_) => Err(no_canaries()),
        }
    }

    /// Whether a machine that has verified something for `group` was heard within the last minute.
    pub async fn has_canary(&self, group: &str) -> Result<bool, StoreError> {
        match self {
            Self::Etcd(store) => store.has_canary(group).await,
            Self::Local(_) | Self::FleetLock(_) => Err(no_canaries()),
        }
    }

    /// The nodes whose agent has been heard within the last minute.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn alive(&self) -> Result<BTreeSet<String>, StoreError> {
        match self {
            Self::Etcd(store) => store.alive().await,
            Self::Local(store) => Ok(store.nodes()?.into_keys().collect()),
            Self::FleetLock(_) => Ok(BTreeSet::new()),
        }
    }

    /// Who is not heard, and for how long. `None` when somebody has looked within `every` already, or the
    /// store has no fleet.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn missed(&self, every: Duration) -> Result<Option<Missed>, StoreError> {
        match self {
            Self::Etcd(store) => store.missed(every).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(None),
        }
    }

    /// Takes the slots of `groups` away from a machine that was not heard since it was found missing. Whether it
    /// was so: one that is back keeps them.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn free(
        &self,
        groups: &[String],
        node: &str,
        silence: &Silence,
        (by, reason): (&str, &str),
    ) -> Result<bool, StoreError> {
        match self {
            Self::Etcd(store) => store.free(groups, node, silence, (by, reason)).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(false),
        }
    }

    /// Forgets what a machine has told of itself, unless it was heard since it was found missing. The first
    /// time, load balancers are told that it is down; whether it is forgotten now.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn forget(&self, node: &str, silence: &Silence) -> Result<bool, StoreError> {
        match self {
            Self::Etcd(store) => store.forget(node, silence).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(true),
        }
    }

    /// The same without waiting for the next look: load balancers have a moment to hear that it is down.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn forget_at_once(&self, node: &str, silence: &Silence) -> Result<bool, StoreError> {
        match self {
            Self::Etcd(store) => store.forget_at_once(node, silence).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(true),
        }
    }

    /// Forgets this machine, whose agent has ended. A slot that it holds is another matter.
    ///
    /// # Errors
    /// When the store cannot be reached or used.
    pub async fn say_goodbye(&self, node: &str) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => store.say_goodbye(node).await,
            Self::Local(_) => Ok(()),
            // A record that stays behind holds nobody up, and expires.
            Self::FleetLock(store) => store.publish(node, None).await.map(drop).or(Ok(())),
        }
    }

    /// Would the reboot of the machine with these addresses put the store's quorum at risk?
    /// *Yes* gives the reasons not to reboot.
    pub async fn quorum_risk(&self, own_addresses: &[IpAddr]) -> Evidence {
        match self {
            Self::Etcd(store) => store.quorum_risk(own_addresses).await,
            Self::Local(_) | Self::FleetLock(_) => Evidence::No,
        }
    }

    /// The members behind the store, as seen from the machine with these addresses; `None` when it
    /// has none.
    ///
    /// # Errors
    /// Why they cannot be seen.
    pub async fn cluster(&self, own_addresses: &[IpAddr]) -> Result<Option<Cluster>, QuorumError> {
        match self {
            Self::Etcd(store) => store.cluster(own_addresses).await.map(Some),
            Self::Local(_) | Self::FleetLock(_) => Ok(None),
        }
    }

    /// Whether a member of the store runs on the machine with these addresses.
    ///
    /// # Errors
    /// Why that cannot be determined.
    pub async fn member_here(&self, own_addresses: &[IpAddr]) -> Result<bool, QuorumError> {
        match self.cluster(own_addresses).await? {
            Some(cluster) => cluster.carries_member().map_err(QuorumError::PlaceUnknown),
            None => Ok(false),
        }
    }

    /// Before the machine with these addresses goes down: if its member leads, another one takes
    /// over. Leadership moves by itself too when the machine is gone, only more slowly.
    ///
    /// # Errors
    /// Why it was not handed over.
    pub async fn step_aside(&self, own_addresses: &[IpAddr]) -> Result<Aside, QuorumError> {
        match self {
            Self::Etcd(store) => store.step_aside(own_addresses).await,
            Self::Local(_) | Self::FleetLock(_) => Ok(Aside::default()),
        }
    }

    /// Whether all voters are well, which a machine with these addresses that carries a member waits
    /// for before it gives its slot back. A machine without one is not concerned.
    ///
    /// # Errors
    /// What is not well, or why that cannot be determined.
    pub async fn all_well(&self, own_addresses: &[IpAddr]) -> Result<(), QuorumError> {
        match self.cluster(own_addresses).await? {
            Some(cluster) => cluster.all_well().map_err(QuorumError::Unhealthy),
            None => Ok(()),
        }
    }
}

fn no_canaries() -> StoreError {
    let what = "canaries are known only by a lock in etcd (strategy = \"etcd-lock\")".to_owned();
    StoreError::Unusable { what }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_schema_is_refused_before_the_rest_is_read() {
        let error = parse_slots(br#"{"schema":2,"slots":[]}"#, "/k").unwrap_err();
        assert_eq!(
            error.to_string(),
            "/k: written by a newer lockkeeper (schema 2, known here 1): update this one"
        );
    }

    #[test]
    fn what_is_not_a_semaphore_is_unusable() {
        for bytes in [&b""[..], b"hello", b"[]", b"{}", br#"{"schema":1}"#] {
            let error = parse_slots(bytes, "/k").unwrap_err();
            assert!(matches!(error, StoreError::Unusable { .. }), "{error}");
            assert!(error.to_string().starts_with("/k: not a value"), "{error}");
        }
    }
}
