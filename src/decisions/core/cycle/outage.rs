//! Reports that a machine went down without holding a lock slot, because of a plain `reboot`, a
//! crash or a power cut.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::lock::semaphore::{GroupViews, LockSlotHolder};

/// How long an outage is reported after the machine is back.
const OUTAGE_REPORTING_PERIOD: SignedDuration = SignedDuration::from_hours(7 * 24);

/// A reboot for which the agent held no lock slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UnplannedOutage {
    /// When the agent was running again.
    pub back: Timestamp,
    /// The lock has been read since the reboot, and it had no manual lock for this machine.
    pub confirmed: bool,
}

impl UnplannedOutage {
    /// Confirms the outage after reading the lock, or returns `None` if an administrator had locked
    /// the machine manually. A slot that is taken after the confirmation does not clear the outage.
    #[must_use]
    pub(crate) fn confirm_unless_manually_locked(
        self,
        views: &GroupViews,
        node: &str,
    ) -> Option<Self> {
        let by_hand = views
            .values()
            .filter_map(|view| view.slots.holder(node))
            .any(LockSlotHolder::is_manual);
        (self.confirmed || !by_hand).then_some(Self { confirmed: true, ..self })
    }

    /// Returns whether the outage is confirmed and still recent enough to report.
    #[must_use]
    pub(crate) fn should_report(&self, now: Timestamp) -> bool {
        self.confirmed && now.duration_since(self.back) < OUTAGE_REPORTING_PERIOD
    }
}

/// Returns the message that the machine `name` went down without a lock slot.
#[must_use]
pub fn unplanned_outage_message(name: &str, back: Timestamp) -> String {
    format!(
        "{name} went down without a slot (a bare reboot, a crash or a power cut) and was back at \
         {back:.0}: it was not drained, and another machine may have been down too"
    )
}
