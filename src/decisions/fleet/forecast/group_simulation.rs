//! Simulates one group's lock for the forecast. Times are Unix seconds.

use lockkeeper_core::lock::semaphore::LockGroupView;

/// The time of an event that will not happen unless an administrator intervenes.
pub(super) const NEVER_UNIX_SECS: i64 = i64::MAX;

/// The simulated lock slots of one group.
#[derive(Debug)]
pub(super) struct LockGroupSimulation {
    slots: usize,
    /// No machine is admitted before this time: the end of a halt, or the admission of the machine
    /// ahead in the queue.
    not_before: i64,
    /// For each occupied slot, when it is released and when the following settle time ends; sorted
    /// by release time.
    taken: Vec<(i64, i64)>,
}

impl LockGroupSimulation {
    /// Creates the simulation of a group, without the group's current holders.
    pub(super) fn new(view: &LockGroupView) -> Self {
        let halt = view.slots.halt.as_ref();
        let not_before =
            halt.map_or(0, |halt| halt.expires.map_or(NEVER_UNIX_SECS, jiff::Timestamp::as_second));
        Self { slots: (view.slots.max as usize).max(1), not_before, taken: Vec::new() }
    }

    /// Returns the earliest time from `ready` on at which the group admits the next machine.
    pub(super) fn earliest_admission(&self, ready: i64) -> i64 {
        let free = self.taken.len().checked_sub(self.slots).map_or(0, |index| self.taken[index].0);
        let mut at = ready.max(self.not_before).max(free);
        for (back, settled) in &self.taken {
            if *back > at {
                break;
            }
            at = at.max(*settled);
        }
        at
    }

    /// Occupies a slot from `from` until `back`, followed by `settle` seconds of settle time.
    pub(super) fn occupy_slot(&mut self, from: i64, back: i64, settle: u32) {
        self.not_before = self.not_before.max(from);
        self.taken.retain(|(_, settled)| *settled > from);
        let place = self.taken.partition_point(|(other, _)| *other <= back);
        self.taken.insert(place, (back, back.saturating_add(settle.into())));
    }
}

impl Default for LockGroupSimulation {
    fn default() -> Self {
        Self::new(&LockGroupView::default())
    }
}
