//! Parsers for argument values that several commands take.

use std::time::Duration;

use lockkeeper_config::duration::{self, DurationError};

/// An invalid duration argument. Its message includes a hint on the correct syntax.
#[derive(Debug, thiserror::Error)]
#[error("{0}; {help}", help = .0.correction_hint())]
pub(crate) struct InvalidDurationArg(DurationError);

/// Parses a duration in the syntax of the configuration files, such as "10m".
pub(crate) fn parse_duration_arg(text: &str) -> Result<Duration, InvalidDurationArg> {
    duration::parse_duration(text).map_err(InvalidDurationArg)
}
