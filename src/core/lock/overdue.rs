//! Detects nodes that hold their lock slot for longer than they expected.
//!
//! Clocks of different machines are never compared: each observer measures, on its own monotonic
//! clock, how long it has seen the same holder. An observer that restarts counts from zero again.

use std::collections::BTreeMap;

use super::semaphore::{GroupViews, LockSlotHolder};
use crate::time::MonotonicTime;

/// Tracks when this process first saw each lock holder, in order to detect overdue ones.
#[derive(Clone, Debug, Default)]
pub struct OverdueHolderTracker {
    first_seen: BTreeMap<AcquisitionKey, MonotonicTime>,
}

/// Identifies one acquisition of a lock slot: group, node id, nonce and time of acquisition.
type AcquisitionKey = (String, String, String, jiff::Timestamp);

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
                seen.insert(key, since);
                let late = now.since(since).as_secs() >= holder.expected_secs;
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
