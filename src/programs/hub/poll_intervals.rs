//! Tracks how often each client polls, which determines how long its queue ticket is kept.
//!
//! Some clients poll every few seconds, Zincati every five minutes, and a nightly job only once.
//! The ticket of a client that does not return until tomorrow would keep all others from a free
//! slot.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_lock::fleetlock::wire::ClientParams;
use tokio::time::Instant;

use super::queue_policy::QueueTimingPolicy;

/// For each client, the time of its last poll and its longest interval between two polls.
#[derive(Debug, Default)]
pub(super) struct ClientPollIntervals(BTreeMap<ClientParams, (Instant, Duration)>);

impl ClientPollIntervals {
    /// Records a poll by `client` at `now`, and returns how long its queue ticket stays valid.
    pub(super) fn record_poll(
        &mut self,
        client: &ClientParams,
        now: Instant,
        policy: &QueueTimingPolicy,
    ) -> Duration {
        self.0.retain(|_, (last, _)| now.duration_since(*last) < policy.ticket_ttl);
        let interval = match self.0.get(client) {
            Some((last, longest)) => now.duration_since(*last).max(*longest),
            None => Duration::ZERO,
        };
        self.0.insert(client.clone(), (now, interval));
        interval.saturating_mul(2).clamp(policy.initial_ticket_ttl(), policy.ticket_ttl)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST_POLICY: QueueTimingPolicy = QueueTimingPolicy {
        ticket_ttl: Duration::from_secs(660),
        settle: Duration::ZERO,
        retry_after: Duration::from_secs(10),
    };

    #[test]
    fn ticket_lasts_twice_the_poll_interval_and_briefly_for_new_clients() {
        let (mut intervals, start) = (ClientPollIntervals::default(), Instant::now());
        let client = |id: &str| ClientParams { id: id.to_owned(), group: "g".to_owned() };
        let mut poll = |id: &str, at: u64| {
            intervals
                .record_poll(&client(id), start + Duration::from_secs(at), &TEST_POLICY)
                .as_secs()
        };
        assert_eq!(poll("agent", 0), 30);
        assert_eq!(poll("agent", 10), 30);
        assert_eq!(poll("zincati", 10), 30);
        assert_eq!(poll("zincati", 320), 620);
        assert_eq!(poll("zincati", 325), 620, "one quick poll does not shorten the interval");
        assert_eq!(poll("zincati", 655), 660, "capped at ticket_ttl");
        assert_eq!(poll("nightly", 700), 30);
        assert_eq!(poll("nightly", 700 + 86_400), 30);
    }
}
