//! Detects nodes that hold their lock slot for longer than they expected.
//!
//! Clocks of different machines are never compared: each observer measures, on its own monotonic
//! clock, how long it has seen the same holder. A hub stores these times across its restarts;
//! an agent that restarts counts from zero again.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::semaphore::{GroupViews, LockSlotHolder};
use crate::time::MonotonicTime;

/// Tracks when this process first saw each lock holder, in order to detect overdue ones.
#[derive(Clone, Debug, Default)]
pub struct OverdueHolderTracker {
    first_seen: BTreeMap<AcquisitionKey, MonotonicTime>,
    /// How long an earlier run of this observer had already seen each holder.
    seen_earlier: BTreeMap<AcquisitionKey, Duration>,
}

/// The newest schema version of [`HoldersFirstSeen`] that this build can read.
pub const HOLDERS_FIRST_SEEN_SCHEMA: u32 = 1;

/// When an observer first saw each holder, by its own wall clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldersFirstSeen {
    schema: u32,
    holders: Vec<(AcquisitionKey, Timestamp)>,
}

impl HoldersFirstSeen {
    /// Returns the times for the holders that `tracker` follows, with `now` for new ones.
    #[must_use]
    pub fn updated(&self, tracker: &OverdueHolderTracker, now: Timestamp) -> Self {
        let known: BTreeMap<_, _> = self.holders.iter().map(|(key, at)| (key, *at)).collect();
        let holders = tracker
            .first_seen
            .keys()
            .map(|key| (key.clone(), known.get(key).copied().unwrap_or(now)));
        Self { schema: HOLDERS_FIRST_SEEN_SCHEMA, holders: holders.collect() }
    }

    /// Returns a tracker that counts on from these times.
    #[must_use]
    pub fn resume(&self, now: Timestamp) -> OverdueHolderTracker {
        let elapsed = |at: &Timestamp| now.duration_since(*at).try_into().unwrap_or_default();
        let seen_earlier =
            self.holders.iter().map(|(key, at)| (key.clone(), elapsed(at))).collect();
        OverdueHolderTracker { first_seen: BTreeMap::new(), seen_earlier }
    }
}

/// Identifies one acquisition of a lock slot: group, node id, nonce and time of acquisition.
type AcquisitionKey = (String, String, String, Timestamp);

impl OverdueHolderTracker {
    /// Records the current holders, and returns those that are overdue but not yet marked, with
    /// their group names. A holder without an expected duration is never overdue.
    pub fn find_overdue(
        &mut self,
        views: &GroupViews,
        now: MonotonicTime,
    ) -> Vec<(String, LockSlotHolder)> {
        let mut seen = BTreeMap::new();
        let mut found = Vec::new();
        for (group, view) in views {
            for holder in &view.slots.holders {
                let key = (group.clone(), holder.node.clone(), holder.nonce.clone(), holder.since);
                let since = *self.first_seen.get(&key).unwrap_or(&now);
                let earlier = self.seen_earlier.get(&key).copied().unwrap_or_default();
                seen.insert(key, since);
                let late = (now.since(since) + earlier).as_secs() >= holder.expected_secs;
                if holder.expected_secs > 0 && late && !holder.overdue {
                    found.push((group.clone(), holder.clone()));
                }
            }
        }
        // Keep the entries of groups that `views` does not cover.
        self.first_seen.retain(|(group, ..), _| !views.contains_key(group));
        self.first_seen.extend(seen);
        found
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::lock::semaphore::{GroupSemaphore, LockGroupView, testing};

    fn sample_lock_holder(node: &str, expected_secs: u64) -> LockSlotHolder {
        LockSlotHolder {
            name: node.into(),
            nonce: "n".into(),
            reason: String::new(),
            expected_secs,
            ..testing::sample_lock_holder(node)
        }
    }

    fn sample_group_views(slots: GroupSemaphore) -> GroupViews {
        [("g".to_owned(), LockGroupView { slots, ..LockGroupView::default() })].into()
    }

    fn newly_overdue_nodes(
        overdue: &mut OverdueHolderTracker,
        slots: &GroupSemaphore,
        secs: u64,
    ) -> Vec<String> {
        let found =
            overdue.find_overdue(&sample_group_views(slots.clone()), MonotonicTime(secs * 1000));
        found.into_iter().map(|(_, holder)| holder.node).collect()
    }

    #[test]
    fn holder_is_overdue_after_its_expected_time_by_the_observers_clock() {
        let mut observer = OverdueHolderTracker::default();
        let held = GroupSemaphore::default().admit(&sample_lock_holder("a", 60), 0).unwrap();
        assert_eq!(newly_overdue_nodes(&mut observer, &held, 1000), [""; 0]);
        assert_eq!(newly_overdue_nodes(&mut observer, &held, 1059), [""; 0]);
        assert_eq!(newly_overdue_nodes(&mut observer, &held, 1060), ["a"]);
        assert_eq!(
            newly_overdue_nodes(&mut observer, &held.with_holder_marked_overdue("a", "n"), 1100),
            [""; 0],
            "reported only once"
        );
        assert_eq!(
            newly_overdue_nodes(&mut OverdueHolderTracker::default(), &held, 1100),
            [""; 0],
            "a new observer waits"
        );
    }

    #[test]
    fn reacquiring_resets_the_timer_and_holder_without_estimate_is_never_overdue() {
        let mut observer = OverdueHolderTracker::default();
        let held = GroupSemaphore::default().admit(&sample_lock_holder("a", 60), 0).unwrap();
        newly_overdue_nodes(&mut observer, &held, 0);
        newly_overdue_nodes(&mut observer, &GroupSemaphore::default(), 50);
        assert_eq!(newly_overdue_nodes(&mut observer, &held, 61), [""; 0]);
        let by_hand = GroupSemaphore::default().admit(&sample_lock_holder("b", 0), 0).unwrap();
        newly_overdue_nodes(&mut observer, &by_hand, 0);
        assert_eq!(newly_overdue_nodes(&mut observer, &by_hand, 1_000_000), [""; 0]);
    }
}
