//! The hub's settings, as far as its answers depend on them.

use std::time::Duration;

use lockkeeper_config::hub::Hub;

/// Who is not told when to ask again is waited for so long at first.
const UNTOLD: Duration = Duration::from_secs(30);

/// By which rules it is served.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// Who has not polled for this long has left the queue, however rarely it asks.
    pub ticket_ttl: Duration,
    /// Nobody is admitted for this long after a slot was given back.
    pub settle: Duration,
    /// When a waiting client is told to ask again; zero: it is not told.
    pub ask_again: Duration,
}

impl Rules {
    /// Those of a configuration.
    #[must_use]
    pub fn of(hub: &Hub) -> Self {
        Self { ticket_ttl: hub.ticket_ttl, settle: hub.settle, ask_again: hub.ask_again }
    }

    /// How long somebody is waited for of whom it is not known when, or whether, he asks again.
    #[must_use]
    pub(crate) fn first_ttl(&self) -> Duration {
        let told = Some(self.ask_again.saturating_mul(3)).filter(|told| !told.is_zero());
        told.unwrap_or(UNTOLD).min(self.ticket_ttl)
    }
}
