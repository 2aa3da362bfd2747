//! Durations as text.

use std::time::Duration;

use jiff::Timestamp;

/// The units of [`Precision::Exact`], the largest first, with their length in milliseconds.
pub const DURATION_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// How much of a duration is shown. The rest is cut off, not rounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// `1h 30m 500ms`, `0s`: the form that the configuration accepts.
    Exact,
    /// `3d 4h`, `12m 5s`: the two largest units that are not zero, down to seconds.
    TwoUnits,
    /// `45 s`, `7 min`, `5 h`, `3 days`: the largest unit that fits twice.
    OneUnit,
    /// `90 s`, `1.500 s`.
    Seconds,
}

/// `length` as text.
#[must_use]
pub fn duration(length: Duration, precision: Precision) -> String {
    let secs = length.as_secs();
    match precision {
        Precision::Exact => in_units(length, DURATION_UNITS.len()),
        Precision::TwoUnits => in_units(Duration::from_secs(secs), 2),
        Precision::OneUnit => match secs {
            0..120 => format!("{secs} s"),
            120..7200 => format!("{} min", secs / 60),
            7200..172_800 => format!("{} h", secs / 3600),
            _ => format!("{} days", secs / 86_400),
        },
        Precision::Seconds => match length.subsec_millis() {
            0 => format!("{secs} s"),
            millis => format!("{secs}.{millis:03} s"),
        },
    }
}

fn in_units(length: Duration, most: usize) -> String {
    let mut left = length.as_millis();
    let parts = DURATION_UNITS.into_iter().filter_map(|(unit, millis)| {
        let count = left / u128::from(millis);
        left %= u128::from(millis);
        (count > 0).then(|| format!("{count}{unit}"))
    });
    let parts: Vec<String> = parts.take(most).collect();
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

/// The time between two instants in [`Precision::OneUnit`]; `0 s` if `to` is the earlier one.
#[must_use]
pub fn elapsed(from: Timestamp, to: Timestamp) -> String {
    let secs = u64::try_from(to.as_second() - from.as_second()).unwrap_or(0);
    duration(Duration::from_secs(secs), Precision::OneUnit)
}

/// `3m ago`; the instant itself when it is in the future (another machine's clock).
#[must_use]
pub fn ago(at: Timestamp, now: Timestamp) -> String {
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

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn each_precision_cuts_off_the_rest() {
        use Precision::{Exact, OneUnit, Seconds, TwoUnits};
        for (millis, shown) in [
            (0, ["0s", "0s", "0 s", "0 s"]),
            (50, ["50ms", "0s", "0 s", "0.050 s"]),
            (119_000, ["1m 59s", "1m 59s", "119 s", "119 s"]),
            (120_000, ["2m", "2m", "2 min", "120 s"]),
            (86_584_005, ["1d 3m 4s 5ms", "1d 3m", "24 h", "86584.005 s"]),
            (172_800_000, ["2d", "2d", "2 days", "172800 s"]),
        ] {
            let show = |precision| duration(Duration::from_millis(millis), precision);
            assert_eq!([Exact, TwoUnits, OneUnit, Seconds].map(show), shown);
        }
        assert_eq!(elapsed(at("2026-11-23T11:00:00Z"), at("2026-11-23T10:00:00Z")), "0 s");
    }

    #[test]
    fn ages_read_like_speech() {
        let now = at("2026-11-23T10:00:00Z");
        for (then, said) in [
            ("2026-11-23T09:59:58Z", "just now"),
            ("2026-11-23T09:59:30Z", "30s ago"),
            ("2026-11-23T09:00:00Z", "1h 0m ago"),
            ("2026-11-20T08:00:00Z", "3d 2h ago"),
            ("2026-11-23T11:00:00Z", "2026-11-23T11:00:00Z"),
        ] {
            assert_eq!(ago(at(then), now), said);
        }
    }
}
