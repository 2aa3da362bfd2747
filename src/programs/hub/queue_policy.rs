//! The hub settings that govern its lock queue.

use std::time::Duration;

use lockkeeper_config::hub::HubSettings;

/// Lifetime of a new client's queue ticket if the hub sends no `Retry-After` header.
const DEFAULT_INITIAL_TICKET_TTL: Duration = Duration::from_secs(30);

/// The timing rules of the hub's lock queue.
#[derive(Clone, Copy, Debug)]
pub struct QueueTimingPolicy {
    /// A client that has not polled for this long loses its queue position, however rarely it
    /// usually polls.
    pub ticket_ttl: Duration,
    /// No client gets a slot for this long after a slot was released.
    pub settle: Duration,
    /// The `Retry-After` time that waiting clients receive; zero omits the header.
    pub retry_after: Duration,
}

impl QueueTimingPolicy {
    #[must_use]
    pub fn from_config(hub: &HubSettings) -> Self {
        Self { ticket_ttl: hub.ticket_ttl, settle: hub.settle, retry_after: hub.ask_again }
    }

    /// Returns the lifetime of the queue ticket of a client whose poll interval is not known yet,
    /// and which may never poll again.
    #[must_use]
    pub(crate) fn initial_ticket_ttl(&self) -> Duration {
        let ttl = Some(self.retry_after.saturating_mul(3)).filter(|ttl| !ttl.is_zero());
        ttl.unwrap_or(DEFAULT_INITIAL_TICKET_TTL).min(self.ticket_ttl)
    }
}
