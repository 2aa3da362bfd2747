//! Exponential backoff between attempts to read or write etcd.

use std::time::Duration;

use tokio::time::sleep;

/// The initial and maximum delay while etcd is unreachable.
const OUTAGE_RETRY_DELAY_RANGE: (Duration, Duration) =
    (Duration::from_millis(200), Duration::from_secs(5));

/// The initial and maximum delay after a write conflict. The head of the queue conflicts only with
/// releases and administrative changes.
const WRITE_CONFLICT_DELAY_RANGE: (Duration, Duration) =
    (Duration::from_millis(2), Duration::from_millis(100));

/// A retry delay that doubles after each use, up to a maximum.
pub(super) struct Backoff {
    next: Duration,
    range: (Duration, Duration),
}

impl Backoff {
    pub(super) fn for_conflicts() -> Self {
        Self { next: WRITE_CONFLICT_DELAY_RANGE.0, range: WRITE_CONFLICT_DELAY_RANGE }
    }

    pub(super) fn for_outages() -> Self {
        Self { next: OUTAGE_RETRY_DELAY_RANGE.0, range: OUTAGE_RETRY_DELAY_RANGE }
    }

    pub(super) async fn sleep_and_double(&mut self) {
        sleep(self.next).await;
        self.next = (self.next * 2).min(self.range.1);
    }

    pub(super) fn reset(&mut self) {
        self.next = self.range.0;
    }
}
