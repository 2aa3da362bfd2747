//! Growing, random pauses between attempts.

use std::time::Duration;

use tokio::time::sleep;

/// Pauses while the store cannot be reached: doubled from the first to the last.
const RETRY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// Pauses after lost races, which the head loses only against releases and admins.
const CONFLICT: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));

/// A pause that doubles.
pub(super) struct Backoff {
    next: Duration,
    range: (Duration, Duration),
}

impl Backoff {
    pub(super) fn conflict() -> Self {
        Self { next: CONFLICT.0, range: CONFLICT }
    }

    pub(super) fn retry() -> Self {
        Self { next: RETRY.0, range: RETRY }
    }

    pub(super) async fn pause(&mut self) {
        sleep(self.next).await;
        self.next = (self.next * 2).min(self.range.1);
    }

    pub(super) fn reset(&mut self) {
        self.next = self.range.0;
    }
}
