//! One group's lock, played forward. Times are Unix seconds.

use crate::lock::semaphore::SlotsView;

/// A time that only a person can bring about.
pub(super) const NEVER: i64 = i64::MAX;

/// The slots of a group.
#[derive(Debug)]
pub(super) struct Lane {
    slots: usize,
    /// Nobody is admitted earlier: the end of a halt, or the turn of whoever is ahead in the queue.
    not_before: i64,
    /// When each slot is given back, and when the group has settled after that; sorted.
    taken: Vec<(i64, i64)>,
}

impl Lane {
    /// The group without its holders.
    pub(super) fn new(view: &SlotsView) -> Self {
        let halt = view.slots.halt.as_ref();
        let not_before =
            halt.map_or(0, |halt| halt.expires.map_or(NEVER, jiff::Timestamp::as_second));
        Self { slots: (view.slots.max as usize).max(1), not_before, taken: Vec::new() }
    }

    /// The first moment from `ready` on at which the next machine is admitted.
    pub(super) fn admits(&self, ready: i64) -> i64 {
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

    /// A machine holds a slot from `from` to `back`.
    pub(super) fn take(&mut self, from: i64, back: i64, settle: u32) {
        self.not_before = self.not_before.max(from);
        self.taken.retain(|(_, settled)| *settled > from);
        let place = self.taken.partition_point(|(other, _)| *other <= back);
        self.taken.insert(place, (back, back.saturating_add(settle.into())));
    }
}

impl Default for Lane {
    fn default() -> Self {
        Self::new(&SlotsView::default())
    }
}
