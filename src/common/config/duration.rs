//! Parses human-readable durations: `45m`, `1h 30m`, `2d`, `4 hours`.

use std::time::Duration;

use lockkeeper_core::text::DURATION_UNITS;

/// The reason why a string is not a valid duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("is empty")]
    Empty,
    /// The given number is not followed by a unit.
    #[error("has no unit after {0}")]
    NoUnit(String),
    #[error("has an unknown unit {0:?}")]
    UnknownUnit(String),
    /// The given unit is repeated, or is larger than the preceding unit.
    #[error("has {0:?} out of order")]
    OutOfOrder(String),
    /// The given text appears where a number is expected.
    #[error("has {0:?} where a number should be")]
    NoNumber(String),
    /// The duration overflows a `u64` of milliseconds.
    #[error("is too long")]
    TooLong,
}

impl DurationError {
    /// Returns a hint on how to correct the duration.
    #[must_use]
    pub fn correction_hint(&self) -> String {
        match self {
            Self::NoUnit(number) => {
                format!("write \"{number}s\", \"{number}m\", \"{number}h\" or \"{number}d\"")
            }
            Self::UnknownUnit(unit) => match canonical_time_unit(unit) {
                Some(known) => format!("did you mean \"{known}\"? Units are d, h, m, s and ms"),
                None => "units are d, h, m, s and ms".to_owned(),
            },
            Self::OutOfOrder(_) => {
                "larger units come first and each only once, as in \"1h 30m\"".to_owned()
            }
            Self::Empty | Self::NoNumber(_) | Self::TooLong => {
                "write a duration such as \"45m\" or \"1h 30m\"".to_owned()
            }
        }
    }
}

/// Parses integers with units, larger units first: `45m`, `1h 30m`, `2 days`, `500ms`.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let mut rest = text.trim_ascii();
    if rest.is_empty() {
        return Err(DurationError::Empty);
    }
    let mut millis: u64 = 0;
    let mut smallest_so_far = u64::MAX;
    while !rest.is_empty() {
        let (number, after) = split_while(rest, |byte| byte.is_ascii_digit());
        let after = after.trim_ascii_start();
        let (unit, after) = split_while(after, |byte| !byte.is_ascii_digit() && byte != b' ');
        if number.is_empty() {
            return Err(DurationError::NoNumber(unit.to_owned()));
        }
        let factor = millis_per_time_unit(number, unit)?;
        if factor >= smallest_so_far {
            return Err(DurationError::OutOfOrder(unit.to_owned()));
        }
        smallest_so_far = factor;
        let part = number.parse::<u64>().ok().and_then(|number| number.checked_mul(factor));
        millis = part.and_then(|part| millis.checked_add(part)).ok_or(DurationError::TooLong)?;
        rest = after.trim_ascii_start();
    }
    Ok(Duration::from_millis(millis))
}

fn split_while(text: &str, predicate: impl Fn(u8) -> bool) -> (&str, &str) {
    let end = text.bytes().position(|byte| !predicate(byte)).unwrap_or(text.len());
    // Both predicates stop at an ASCII character or at the end of the text, so `end` is a character
    // boundary.
    text.split_at(end)
}

fn millis_per_time_unit(number: &str, unit: &str) -> Result<u64, DurationError> {
    if unit.is_empty() {
        return Err(DurationError::NoUnit(number.to_owned()));
    }
    // Reject `M`: systemd reads it as months, not minutes.
    let known = canonical_time_unit(unit).filter(|_| unit != "M");
    let known = DURATION_UNITS.iter().find(|(name, _)| Some(*name) == known);
    known.map(|(_, length)| *length).ok_or_else(|| DurationError::UnknownUnit(unit.to_owned()))
}

/// Maps a spelling of a unit, such as `hours`, to its short form, such as `h`.
fn canonical_time_unit(unit: &str) -> Option<&'static str> {
    match unit.to_ascii_lowercase().as_str() {
        "d" | "day" | "days" => Some("d"),
        "h" | "hr" | "hrs" | "hour" | "hours" => Some("h"),
        "m" | "min" | "mins" | "minute" | "minutes" => Some("m"),
        "s" | "sec" | "secs" | "second" | "seconds" => Some("s"),
        "ms" | "msec" | "millis" | "millisecond" | "milliseconds" => Some("ms"),
        _ => None,
    }
}
