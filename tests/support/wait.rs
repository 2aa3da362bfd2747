//! Helpers for async tests that wait for a condition, with a timeout.

use std::future::Future;
use std::time::Duration;

/// How long a test waits for a condition; generous, because the machine may be heavily loaded.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Calls `poll` repeatedly until it returns `Some`, and returns that value.
///
/// # Panics
/// If there is no result within [`WAIT_TIMEOUT`].
pub async fn eventually<T, F, Fut>(description: &str, poll: F) -> T
where
    F: Fn() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    let polling = async {
        loop {
            if let Some(value) = Box::pin(poll()).await {
                return value;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    within(description, polling).await
}

/// Awaits `future` with a timeout.
///
/// # Panics
/// If the future does not complete within [`WAIT_TIMEOUT`].
pub async fn within<T>(description: &str, future: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(WAIT_TIMEOUT, Box::pin(future)).await;
    outcome
        .unwrap_or_else(|_| panic!("timed out after {WAIT_TIMEOUT:?} waiting for: {description}"))
}
