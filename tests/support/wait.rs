//! Helpers for async tests that wait for a condition, with a timeout.

use std::future::Future;
use std::time::Duration;

/// How long a test waits for a condition; generous, because the machine may be heavily loaded.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Calls `poll` repeatedly until it returns `Some`, and returns that value.
///
/// # Panics
/// If there is no result within [`WAIT_TIMEOUT`].
pub async fn eventually<T, F, Fut>(what: &str, ask: F) -> T
where
    F: Fn() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    let asked = async {
        loop {
            if let Some(answer) = Box::pin(ask()).await {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    within(what, asked).await
}

/// Awaits `future` with a timeout.
///
/// # Panics
/// If the future does not complete within [`WAIT_TIMEOUT`].
pub async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    let outcome = tokio::time::timeout(PATIENCE, Box::pin(future)).await;
    outcome.unwrap_or_else(|_| panic!("timed out after {PATIENCE:?} waiting for: {what}"))
}
