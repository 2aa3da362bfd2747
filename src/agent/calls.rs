//! Calls to the executor: their time limit, their answers and their errors.

use std::{future::Future, time::Duration};

use lockkeeper_api::{Json, error::reply};
use lockkeeper_core::error::chain;
use serde::de::DeserializeOwned;

/// Deadline of the quick verbs.
pub(super) const QUICK: Duration = Duration::from_secs(120);

pub(super) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = zbus::Result<T>>,
) -> Result<T, String> {
    match tokio::time::timeout(limit, call).await {
        Ok(answer) => answer.map_err(|error| said(&error)),
        Err(_) => Err(format!("the executor did not answer within {} s", limit.as_secs())),
    }
}

/// What an error reply says; its own text is enough.
pub(super) fn said(error: &zbus::Error) -> String {
    reply(error).map_or_else(|| chain(error), |(_, text)| text)
}

pub(super) fn parse<T: DeserializeOwned>(answer: &Json<T>) -> Result<T, String> {
    answer.parse().map_err(|error| format!("the executor's answer is not understood: {error}"))
}
