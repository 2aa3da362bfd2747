//! Helpers for D-Bus calls to the executor: timeouts, response parsing and errors.

use std::{future::Future, time::Duration};

use lockkeeper_api::{
    Json,
    error::{is_unknown_method, parse_error_reply},
};
use lockkeeper_core::error::format_error_chain;
use serde::de::DeserializeOwned;

/// Timeout for executor methods that normally return quickly.
pub(super) const QUICK_EXECUTOR_CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for inspecting the node's health. The administrator's health checks take five minutes at
/// most.
pub(super) const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(600);

/// Why a call to the executor failed. Print it with `format_error_chain`.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExecutorCallError {
    #[error(transparent)]
    Bus(#[from] zbus::Error),
    /// A D-Bus error reply. Only its message is displayed, without the error name.
    #[error("{}", parse_error_reply(.0).map_or_else(|| format_error_chain(.0), |(_, text)| text))]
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
) -> Result<T, ExecutorCallError> {
    match tokio::time::timeout(limit, call).await {
        Ok(response) => response.map_err(ExecutorCallError::Reply),
        Err(_) => Err(ExecutorCallError::Timeout(limit)),
    }
}

/// Like [`call_with_timeout`], for a method that returns a document.
pub(super) async fn query_with_timeout<T: DeserializeOwned>(
    limit: Duration,
    call: impl Future<Output = zbus::Result<Json<T>>>,
) -> Result<T, ExecutorCallError> {
    parse_executor_response(&call_with_timeout(limit, call).await?)
}

/// Like [`query_with_timeout`], for a method that normally returns quickly.
pub(super) async fn quick_query<T: DeserializeOwned>(
    call: impl Future<Output = zbus::Result<Json<T>>>,
) -> Result<T, ExecutorCallError> {
    query_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, call).await
}

/// Returns `None` if an executor from before an upgrade is still running and lacks the method.
pub(super) fn none_if_unknown_method<T>(
    result: Result<T, ExecutorCallError>,
) -> Result<Option<T>, ExecutorCallError> {
    match result {
        Err(ExecutorCallError::Reply(error)) if is_unknown_method(&error) => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn parse_executor_response<T: DeserializeOwned>(
    response: &Json<T>,
) -> Result<T, ExecutorCallError> {
    response.parse().map_err(ExecutorCallError::InvalidResponse)
}
