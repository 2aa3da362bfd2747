//! Formats durations and ages for messages and status output.

use std::time::Duration;

use jiff::Timestamp;

/// The units of [`DurationPrecision::Exact`], the largest first, with their length in milliseconds.
pub const DURATION_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// How much detail a formatted duration shows. The remainder is truncated, not rounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurationPrecision {
    /// All units, as in `1h 30m 500ms` or `0s`. The configuration accepts this form.
    Exact,
    /// The two largest non-zero units, down to seconds, as in `3d 4h` or `12m 5s`.
    TwoUnits,
    /// The largest unit that gives a count of at least two, as in `45 s`, `7 min`, `5 h` or `3
    /// days`.
    OneUnit,
    /// Seconds, with milliseconds if there are any, as in `90 s` or `1.500 s`.
    Seconds,
}

/// Formats a duration with the given precision.
#[must_use]
pub fn format_duration(length: Duration, precision: DurationPrecision) -> String {
    let secs = length.as_secs();
    match precision {
        DurationPrecision::Exact => format_duration_in_units(length, DURATION_UNITS.len()),
        DurationPrecision::TwoUnits => format_duration_in_units(Duration::from_secs(secs), 2),
        DurationPrecision::OneUnit => match secs {
            0..120 => format!("{secs} s"),
            120..7200 => format!("{} min", secs / 60),
            7200..172_800 => format!("{} h", secs / 3600),
            _ => format!("{} days", secs / 86_400),
        },
        DurationPrecision::Seconds => match length.subsec_millis() {
            0 => format!("{secs} s"),
            millis => format!("{secs}.{millis:03} s"),
        },
    }
}

fn format_duration_in_units(length: Duration, max_units: usize) -> String {
    let mut left = length.as_millis();
    let parts = DURATION_UNITS.into_iter().filter_map(|(unit, millis)| {
        let count = left / u128::from(millis);
        left %= u128::from(millis);
        (count > 0).then(|| format!("{count}{unit}"))
    });
    let parts: Vec<String> = parts.take(max_units).collect();
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

/// Formats the time between two instants with [`DurationPrecision::OneUnit`]. Returns `0 s` if `to` is
/// before `from`.
#[must_use]
pub fn format_elapsed(from: Timestamp, to: Timestamp) -> String {
    let secs = u64::try_from(to.as_second() - from.as_second()).unwrap_or(0);
    format_duration(Duration::from_secs(secs), DurationPrecision::OneUnit)
}

/// Formats the age of `at`, as in `3m ago`. A time in the future, which comes from another
/// machine's clock, is shown as a timestamp.
#[must_use]
pub fn format_time_ago(at: Timestamp, now: Timestamp) -> String {
    let secs = now.as_second() - at.as_second();
    match secs {
        i64::MIN..=-5 => at.to_string(),
        -4..=4 => "just now".to_owned(),
        5..=59 => format!("{secs}s ago"),
        60..=3599 => format!("{}m ago", secs / 60),
        3600..=86_399 => format!("{}h {}m ago", secs / 3600, secs % 3600 / 60),
        _ => format!("{}d {}h ago", secs / 86_400, secs % 86_400 / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_timestamp(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn each_precision_truncates_the_remainder() {
        use DurationPrecision::{Exact, OneUnit, Seconds, TwoUnits};
        for (millis, shown) in [
            (0, ["0s", "0s", "0 s", "0 s"]),
            (50, ["50ms", "0s", "0 s", "0.050 s"]),
            (119_000, ["1m 59s", "1m 59s", "119 s", "119 s"]),
            (120_000, ["2m", "2m", "2 min", "120 s"]),
            (86_584_005, ["1d 3m 4s 5ms", "1d 3m", "24 h", "86584.005 s"]),
            (172_800_000, ["2d", "2d", "2 days", "172800 s"]),
        ] {
            let show = |precision| format_duration(Duration::from_millis(millis), precision);
            assert_eq!([Exact, TwoUnits, OneUnit, Seconds].map(show), shown);
        }
        assert_eq!(
            format_elapsed(
                parse_timestamp("2026-11-23T11:00:00Z"),
                parse_timestamp("2026-11-23T10:00:00Z")
            ),
            "0 s"
        );
    }

    #[test]
    fn ages_are_relative_and_future_times_are_absolute() {
        let now = parse_timestamp("2026-11-23T10:00:00Z");
        for (then, expected) in [
            ("2026-11-23T09:59:58Z", "just now"),
            ("2026-11-23T09:59:30Z", "30s ago"),
            ("2026-11-23T09:00:00Z", "1h 0m ago"),
            ("2026-11-20T08:00:00Z", "3d 2h ago"),
            ("2026-11-23T11:00:00Z", "2026-11-23T11:00:00Z"),
        ] {
            assert_eq!(format_time_ago(parse_timestamp(then), now), expected);
        }
    }
}
