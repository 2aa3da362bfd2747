//! Times in sentences, as people read them: in the machine's zone, without fractions of a second.
//!
//! The agent and the lock speak UTC, as JSON does. This is done where something is shown, for all of it.

use jiff::{Timestamp, tz::TimeZone};

/// `2026-11-23T10:00:00` has so many letters.
const LENGTH: usize = 19;

/// `text` with each instant in `zone`.
#[must_use]
pub fn within(text: &str, zone: &TimeZone) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(digit) = rest.find(|letter: char| letter.is_ascii_digit()) {
        let (before, from) = rest.split_at(digit);
        shown.push_str(before);
        let length = if let Some((at, length)) = instant(from) {
            let at = at.to_zoned_datetime(zone.clone());
            shown.push_str(&at.strftime("%Y-%m-%d %H:%M:%S %Z").to_string());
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

/// The instant in UTC that `text` begins with, and its length.
fn instant(text: &str) -> Option<(Timestamp, usize)> {
    let whole = text.get(..LENGTH)?;
    let like = |(letter, form): (u8, u8)| match form {
        b'0' => letter.is_ascii_digit(),
        b'T' => letter == b'T' || letter == b' ',
        form => letter == form,
    };
    if !whole.bytes().zip(*b"0000-00-00T00:00:00").all(like) {
        return None;
    }
    let fraction = text[LENGTH..].bytes().take_while(|byte| *byte == b'.' || byte.is_ascii_digit());
    let length = LENGTH + fraction.count() + 1;
    let said = text.get(..length).filter(|said| said.ends_with('Z'))?;
    Some((said.parse().ok()?, length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instants_are_shown_in_the_zone_without_fractions_and_all_else_stays() {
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
            assert_eq!(within(text, &berlin), shown);
        }
    }
}
