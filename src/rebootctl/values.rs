//! Parsers for argument values that several commands take.

use std::time::Duration;

use lockkeeper_config::duration::{self, DurationError};

/// An invalid duration argument. Its message includes a hint on the correct syntax.
#[derive(Debug, thiserror::Error)]
#[error("{0}; {help}", help = .0.help())]
pub(crate) struct InvalidDurationArg(DurationError);

/// Parses a duration in the syntax of the configuration files, such as "10m".
pub(crate) fn duration(text: &str) -> Result<Duration, InvalidDurationArg> {
    duration::parse(text).map_err(InvalidDurationArg)
}
