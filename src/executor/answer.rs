//! Arguments and answers of the D-Bus service.

use lockkeeper_api::{Json, error::Error};
use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::boot;
use lockkeeper_packages::PackageError;
use serde::Serialize;
use tracing::warn;

/// A plan id from outside.
pub(super) fn plan_id(text: &str) -> Result<PlanId, Error> {
    PlanId::parse(text).map_err(|error| Error::invalid(&error))
}

/// A plan id from outside that may be empty.
pub(super) fn maybe_plan_id(text: &str) -> Result<Option<PlanId>, Error> {
    if text.is_empty() { Ok(None) } else { plan_id(text).map(Some) }
}

pub(super) fn valid_boot_id(text: &str) -> Result<&str, Error> {
    let invalid = || Error::InvalidArgument(format!("\"{text}\" is not a boot id"));
    boot::is_boot_id(text).then_some(text).ok_or_else(invalid)
}

/// A parsed document from the agent.
pub(super) fn argument<T>(parsed: serde_json::Result<T>) -> Result<T, Error> {
    parsed.map_err(|error| Error::invalid(&error))
}

pub(super) fn json<T: Serialize>(document: &T) -> Result<Json<T>, Error> {
    Json::new(document).map_err(|error| Error::failed(&error))
}

/// Work is an error with causes, or an answer.
pub(super) fn done<T, E: std::error::Error + 'static>(result: Result<T, E>) -> Result<T, Error> {
    result.map_err(|error| {
        warn!("{}", chain(&error));
        Error::failed(&error)
    })
}

/// As [`done`], with the kinds of error a caller can act on.
pub(super) fn packages<T>(result: Result<T, PackageError>) -> Result<T, Error> {
    result.map_err(|error| {
        let text = chain(&error);
        warn!("{text}");
        match error {
            PackageError::NoPlan(_) => Error::UnknownPlan(text),
            PackageError::Damaged { .. } | PackageError::Differs { .. } => Error::NotStaged(text),
            PackageError::Busy(_) => Error::Busy(text),
            _ => Error::Failed(text),
        }
    })
}
