//! Parsers for values that several commands take.

use std::time::Duration;

use lockkeeper_config::duration::{self, DurationError};

/// A bad duration, with a hint on what to write instead.
#[derive(Debug, thiserror::Error)]
#[error("{0}; {help}", help = .0.help())]
pub(crate) struct BadDuration(DurationError);

/// A duration as in configuration files.
pub(crate) fn duration(text: &str) -> Result<Duration, BadDuration> {
    duration::parse(text).map_err(BadDuration)
}
