//! Tracks how often each client polls, which determines how long its queue ticket is kept.
//!
//! Some clients poll every few seconds, Zincati every five minutes, and a nightly job only once.
//! The ticket of a client that does not return until tomorrow would keep all others from a free
//! slot.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_lock::fleetlock::wire::ClientParams;
use tokio::time::Instant;

use super::rules::Rules;

/// For each client, the time of its last poll and its longest interval between two polls.
#[derive(Debug, Default)]
pub(super) struct Rhythms(BTreeMap<ClientParams, (Instant, Duration)>);

impl Rhythms {
    /// Records a poll by `client` at `now`, and returns how long its queue ticket stays valid.
    pub(super) fn asks(&mut self, client: &ClientParams, now: Instant, rules: &Rules) -> Duration {
        self.0.retain(|_, (last, _)| now.duration_since(*last) < rules.ticket_ttl);
        let pause = match self.0.get(client) {
            Some((last, longest)) => now.duration_since(*last).max(*longest),
            None => Duration::ZERO,
        };
        self.0.insert(client.clone(), (now, pause));
        pause.saturating_mul(2).clamp(rules.first_ttl(), rules.ticket_ttl)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: Rules = Rules {
        ticket_ttl: Duration::from_secs(660),
        settle: Duration::ZERO,
        ask_again: Duration::from_secs(10),
    };

    #[test]
    fn a_place_is_kept_for_twice_a_clients_pause_and_briefly_where_none_is_known() {
        let (mut rhythms, start) = (Rhythms::default(), Instant::now());
        let client = |id: &str| ClientParams { id: id.to_owned(), group: "g".to_owned() };
        let mut asks = |id: &str, at: u64| {
            rhythms.asks(&client(id), start + Duration::from_secs(at), &RULES).as_secs()
        };
        assert_eq!(asks("agent", 0), 30);
        assert_eq!(asks("agent", 10), 30);
        assert_eq!(asks("zincati", 10), 30);
        assert_eq!(asks("zincati", 320), 620);
        assert_eq!(asks("zincati", 325), 620, "one quick poll does not shorten the interval");
        assert_eq!(asks("zincati", 655), 660, "capped at ticket_ttl");
        assert_eq!(asks("nightly", 700), 30);
        assert_eq!(asks("nightly", 700 + 86_400), 30);
    }
}
