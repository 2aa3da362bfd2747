//! The hub settings that govern its lock queue.

use std::time::Duration;

use lockkeeper_config::hub::Hub;

/// Lifetime of a new client's queue ticket if the hub sends no `Retry-After` header.
const UNTOLD: Duration = Duration::from_secs(30);

/// The timing rules of the hub's lock queue.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// A client that has not polled for this long loses its queue position, however rarely it
    /// usually polls.
    pub ticket_ttl: Duration,
    /// No client gets a slot for this long after a slot was released.
    pub settle: Duration,
    /// The `Retry-After` time that waiting clients receive; zero omits the header.
    pub ask_again: Duration,
}

impl Rules {
    #[must_use]
    pub fn of(hub: &Hub) -> Self {
        Self { ticket_ttl: hub.ticket_ttl, settle: hub.settle, ask_again: hub.ask_again }
    }

    /// Returns the lifetime of the queue ticket of a client whose poll interval is not known yet,
    /// and which may never poll again.
    #[must_use]
    pub(crate) fn first_ttl(&self) -> Duration {
        let told = Some(self.ask_again.saturating_mul(3)).filter(|told| !told.is_zero());
        told.unwrap_or(UNTOLD).min(self.ticket_ttl)
    }
}
