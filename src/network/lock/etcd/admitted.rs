//! Caches the semaphores as our last admission wrote them, so that releasing a slot usually takes
//! one request instead of a read and a write.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use etcd_client::{Compare, CompareOp};
use lockkeeper_core::lock::semaphore::GroupSemaphore;

use super::{halt_leases::TimedHaltLeaseIds, keys::KeyLayout, value::SemaphoreSnapshot};

/// The semaphores that this process wrote when it last acquired slots, by group, with their
/// revisions. Entries may be stale; a write based on a stale entry fails its revision check.
#[derive(Debug, Default)]
pub(super) struct AcquiredSemaphoreCache(Mutex<BTreeMap<String, (GroupSemaphore, i64)>>);

impl AcquiredSemaphoreCache {
    /// Caches the semaphores that an admission wrote at `revision`.
    pub(super) fn insert(&self, groups: BTreeMap<String, GroupSemaphore>, revision: i64) {
        let groups = groups.into_iter().map(|(name, slots)| (name, (slots, revision)));
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(groups);
    }

    /// Removes and returns the cached semaphores of `groups`, if all of them show `node` as a
    /// holder.
    pub(super) fn take_if_held_by_node(
        &self,
        keys: &KeyLayout,
        groups: &[String],
        node: &str,
        nonce: &str,
    ) -> Option<SemaphoreSnapshot> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let take = |group: &String| {
            let cached = cache.remove(group).filter(|(slots, _)| slots.is_held_by(node, nonce))?;
            Some((group.clone(), cached))
        };
        let groups: BTreeMap<_, _> = groups.iter().map(take).collect::<Option<_>>()?;
        // In an etcd that was restored from a backup, another value may have this revision.
        let held = |group: &String| {
            Compare::value(keys.slot_holder_key(group, node), CompareOp::Equal, nonce)
        };
        Some(SemaphoreSnapshot {
            revision: groups.values().map(|(_, revision)| *revision).max()?,
            extra_guards: groups.keys().map(held).collect(),
            halt_leases: TimedHaltLeaseIds::default(),
            groups,
        })
    }
}
