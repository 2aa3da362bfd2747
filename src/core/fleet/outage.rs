//! A machine of a fleet that went down without a slot: a bare `reboot`, a crash, a power cut.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::lock::semaphore::{Holder, Views};

/// How long an outage is reported.
const REPORTED: SignedDuration = SignedDuration::from_hours(7 * 24);

/// A boot that the agent held no slot for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Outage {
    /// When the agent was back.
    pub back: Timestamp,
    /// The lock has been seen since, and nobody had taken a slot for this machine by hand.
    pub confirmed: bool,
}

impl Outage {
    /// What is left of it after a look at the lock. A slot that is taken later excuses nothing.
    #[must_use]
    pub(crate) fn after_look(self, views: &Views, node: &str) -> Option<Self> {
        let by_hand =
            views.values().filter_map(|view| view.slots.holder(node)).any(Holder::by_hand);
        (self.confirmed || !by_hand).then_some(Self { confirmed: true, ..self })
    }

    /// Whether it is to be reported.
    #[must_use]
    pub(crate) fn is_news(&self, now: Timestamp) -> bool {
        self.confirmed && now.duration_since(self.back) < REPORTED
    }
}

/// The report about the machine called `name`.
#[must_use]
pub fn sentence(name: &str, back: Timestamp) -> String {
    format!(
        "{name} went down without a slot (a bare reboot, a crash or a power cut) and was back at \
         {back:.0}: it was not drained, and another machine may have been down too"
    )
}
