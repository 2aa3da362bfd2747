//! Helpers for D-Bus calls to the executor: timeouts, response parsing and errors.

use std::{future::Future, time::Duration};

use lockkeeper_api::{Json, error::parse_error_reply};
use lockkeeper_core::error::chain;
use serde::de::DeserializeOwned;

/// Timeout for executor methods that normally return quickly.
pub(super) const QUICK_CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Why a call to the executor failed. Print it with [`chain`].
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error(transparent)]
    Bus(#[from] zbus::Error),
    /// A D-Bus error reply. Only its message is displayed, without the error name.
    #[error("{}", parse_error_reply(.0).map_or_else(|| chain(.0), |(_, text)| text))]
    Reply(zbus::Error),
    #[error("the executor did not answer within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("{0}")]
    Argument(serde_json::Error),
    #[error("cannot parse the executor's response: {0}")]
    InvalidResponse(serde_json::Error),
}

pub(super) async fn call_with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = zbus::Result<T>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(limit, call).await {
        Ok(response) => response.map_err(CallError::Reply),
        Err(_) => Err(CallError::Timeout(limit)),
    }
}

pub(super) fn parse_response<T: DeserializeOwned>(response: &Json<T>) -> Result<T, CallError> {
    response.parse().map_err(CallError::InvalidResponse)
}
