//! Compares Debian package versions as specified in deb-version(7).

use std::cmp::Ordering;

/// Compares two versions as dpkg does: epoch, upstream, revision.
#[must_use]
pub fn compare_deb_versions(a: &str, b: &str) -> Ordering {
    let (a, b) = (split_deb_version(a), split_deb_version(b));
    let epoch = numeric_key(a.0).cmp(&numeric_key(b.0));
    epoch
        .then_with(|| compare_deb_version_part(a.1, b.1))
        .then_with(|| compare_deb_version_part(a.2, b.2))
}

fn split_deb_version(version: &str) -> (&str, &str, &str) {
    let (epoch, rest) = version.split_once(':').unwrap_or(("0", version));
    let (upstream, revision) = rest.rsplit_once('-').unwrap_or((rest, ""));
    (epoch, upstream, revision)
}

/// Compares two upstream versions or two revisions, alternating between runs of non-digits and runs
/// of digits.
fn compare_deb_version_part(mut a: &str, mut b: &str) -> Ordering {
    while !a.is_empty() || !b.is_empty() {
        let (text_a, text_b) = (
            take_digit_or_non_digit_run(&mut a, false),
            take_digit_or_non_digit_run(&mut b, false),
        );
        let (digits_a, digits_b) =
            (take_digit_or_non_digit_run(&mut a, true), take_digit_or_non_digit_run(&mut b, true));
        let order = compare_version_non_digits(text_a, text_b)
            .then_with(|| numeric_key(digits_a).cmp(&numeric_key(digits_b)));
        if order.is_ne() {
            return order;
        }
    }
    Ordering::Equal
}

fn take_digit_or_non_digit_run<'a>(text: &mut &'a str, digits: bool) -> &'a str {
    let end = text.find(|c: char| c.is_ascii_digit() != digits).unwrap_or(text.len());
    let (head, tail) = text.split_at(end);
    *text = tail;
    head
}

/// Returns a sort key that orders digit strings of any length by numeric value.
fn numeric_key(digits: &str) -> (usize, &str) {
    let digits = digits.trim_start_matches('0');
    (digits.len(), digits)
}

/// Compares two runs of non-digits: `~` sorts first, then the end of the string, then letters, then
/// all other characters.
fn compare_version_non_digits(a: &str, b: &str) -> Ordering {
    let weight = |byte: Option<&u8>| match byte {
        Some(b'~') => -1,
        None => 0,
        Some(letter) if letter.is_ascii_alphabetic() => i32::from(*letter),
        Some(other) => i32::from(*other) + 256,
    };
    let (a, b) = (a.as_bytes(), b.as_bytes());
    (0..a.len().max(b.len()))
        .map(|i| weight(a.get(i)).cmp(&weight(b.get(i))))
        .find(|order| order.is_ne())
        .unwrap_or(Ordering::Equal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_in_dpkg_order() {
        let ascending = [
            "0~",
            "0",
            "1~~",
            "1~~a",
            "1~",
            "1",
            "1-0.1",
            "1-1",
            "1a",
            "1+b",
            "1.0",
            "1.2",
            "1.10",
            "6.1.0-9",
            "6.1.0-10",
            "6.1.192-2~bpo12+1",
            "6.1.192-2",
            "1:0",
            "2:0~rc1",
        ];
        for (i, a) in ascending.iter().enumerate() {
            for (j, b) in ascending.iter().enumerate() {
                assert_eq!(compare_deb_versions(a, b), i.cmp(&j), "{a} {b}");
            }
        }
    }

    #[test]
    fn different_spellings_of_a_version_are_equal() {
        for (a, b) in [("1", "0:1"), ("1", "1-0"), ("01", "1"), ("1.02", "1.2"), ("", "0")] {
            assert_eq!(compare_deb_versions(a, b), Ordering::Equal, "{a} {b}");
        }
    }
}
