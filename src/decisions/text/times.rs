//! Formats timestamps for display, and converts UTC timestamps inside messages to local time.

use jiff::{Timestamp, tz::TimeZone};

/// The length of a timestamp such as `2026-11-23T10:00:00`, without fraction or zone.
const TIMESTAMP_LENGTH: usize = 19;

/// The display format of a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeStyle {
    /// Date, time and zone, as in `2026-12-24 02:10:00 CET`.
    Full,
    /// Weekday, date, time and zone, as in `Thu 2026-12-24 02:10 CET`. Seconds are shown unless
    /// they are zero.
    Calendar,
    /// A short date and time without the year, as in `Thu 24 Dec 02:10`.
    Date,
    /// Only the weekday and the time, as in `Thu 02:10`.
    Weekday,
}

/// Formats `at` as local time in `zone`.
#[must_use]
pub fn format_local_time(at: Timestamp, zone: &TimeZone, style: TimeStyle) -> String {
    let local = at.to_zoned_datetime(zone.clone());
    let format = match style {
        TimeStyle::Full => "%Y-%m-%d %H:%M:%S %Z",
        TimeStyle::Calendar if local.second() == 0 => "%a %Y-%m-%d %H:%M %Z",
        TimeStyle::Calendar => "%a %Y-%m-%d %H:%M:%S %Z",
        TimeStyle::Date => "%a %d %b %H:%M",
        TimeStyle::Weekday => "%a %H:%M",
    };
    local.strftime(format).to_string()
}

/// Formats `at` as RFC 3339 in UTC, in whole seconds.
#[must_use]
pub fn format_utc(at: Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Replaces each UTC timestamp in `text` with the local time in `zone`, formatted as
/// [`TimeStyle::Full`].
///
/// Verdicts, halts and notifications arrive as finished sentences with times in UTC: over D-Bus,
/// through the lock store or from stored state, and also from older agents. Those formats are fixed
/// and do not carry the timestamps separately, so the text has to be scanned. Code that has a
/// [`Timestamp`] and a zone should call [`format_local_time`] instead.
#[must_use]
pub fn localize_timestamps(text: &str, zone: &TimeZone) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(digit) = rest.find(|letter: char| letter.is_ascii_digit()) {
        let (before, from) = rest.split_at(digit);
        shown.push_str(before);
        let length = if let Some((at, length)) = parse_leading_timestamp(from) {
            shown.push_str(&format_local_time(at, zone, TimeStyle::Full));
            length
        } else {
            let word = from.find(|letter: char| !letter.is_ascii_alphanumeric());
            let length = word.unwrap_or(from.len());
            shown.push_str(&from[..length]);
            length
        };
        rest = &from[length..];
    }
    shown + rest
}

/// Parses a UTC timestamp at the start of `text`, and returns it with its length in bytes.
fn parse_leading_timestamp(text: &str) -> Option<(Timestamp, usize)> {
    let prefix = text.get(..TIMESTAMP_LENGTH)?;
    let matches_pattern = |(letter, form): (u8, u8)| match form {
        b'0' => letter.is_ascii_digit(),
        b'T' => letter == b'T' || letter == b' ',
        form => letter == form,
    };
    if !prefix.bytes().zip(*b"0000-00-00T00:00:00").all(matches_pattern) {
        return None;
    }
    let fraction =
        text[TIMESTAMP_LENGTH..].bytes().take_while(|byte| *byte == b'.' || byte.is_ascii_digit());
    let length = TIMESTAMP_LENGTH + fraction.count() + 1;
    let timestamp = text.get(..length).filter(|candidate| candidate.ends_with('Z'))?;
    Some((timestamp.parse().ok()?, length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_style_formats_local_time() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        for (at, style, shown) in [
            ("2026-12-23T23:10:00Z", TimeStyle::Full, "2026-12-24 00:10:00 CET"),
            ("2026-12-23T23:10:00Z", TimeStyle::Calendar, "Thu 2026-12-24 00:10 CET"),
            ("2026-12-23T23:10:05Z", TimeStyle::Calendar, "Thu 2026-12-24 00:10:05 CET"),
            ("2026-12-23T23:10:05Z", TimeStyle::Date, "Thu 24 Dec 00:10"),
            ("2026-12-23T23:10:05Z", TimeStyle::Weekday, "Thu 00:10"),
        ] {
            assert_eq!(format_local_time(at.parse().unwrap(), &berlin, style), shown);
        }
    }

    #[test]
    fn utc_timestamps_are_localized_and_other_text_is_unchanged() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        for (text, shown) in [
            ("the next opens at 2026-12-24T01:00:00Z", "the next opens at 2026-12-24 02:00:00 CET"),
            ("until 2026-07-24T09:22:54.844767633Z or", "until 2026-07-24 11:22:54 CEST or"),
            ("2026-11-23 10:00:00Z  locked", "2026-11-23 11:00:00 CET  locked"),
            ("2026-11-23T10:00:00Z2026-11-23", "2026-11-23 11:00:00 CET2026-11-23"),
            ("kernel 6.1.0-42, 2026-13-45T99:00:00Z", "kernel 6.1.0-42, 2026-13-45T99:00:00Z"),
            ("in local time: 2026-11-23T10:00:00", "in local time: 2026-11-23T10:00:00"),
            ("für 1 ü", "für 1 ü"),
            ("", ""),
        ] {
            assert_eq!(localize_timestamps(text, &berlin), shown);
        }
    }
}
