//! Compares rpm package versions as specified in rpm-version(7).

use std::cmp::Ordering;

/// Compares two versions of the form `[epoch:]version-release`.
#[must_use]
pub fn compare_rpm_versions(a: &str, b: &str) -> Ordering {
    let (a, b) = (split_evr(a), split_evr(b));
    let epoch = numeric_key(a.0).cmp(&numeric_key(b.0));
    epoch
        .then_with(|| compare_rpm_version_part(a.1, b.1))
        .then_with(|| compare_rpm_version_part(a.2, b.2))
}

/// Strips an epoch of 0 from a version, as dnf does when it prints one.
#[must_use]
pub fn strip_zero_epoch(evr: &str) -> &str {
    evr.strip_prefix("0:").unwrap_or(evr)
}

fn split_evr(evr: &str) -> (&str, &str, &str) {
    let (epoch, rest) = evr.split_once(':').unwrap_or(("0", evr));
    let (version, release) = rest.rsplit_once('-').unwrap_or((rest, ""));
    (epoch, version, release)
}

/// Returns a sort key that orders digit strings of any length by numeric value.
fn numeric_key(digits: &str) -> (usize, &str) {
    let digits = digits.trim_start_matches('0');
    (digits.len(), digits)
}

/// Compares two version or release strings by their runs of digits and runs of letters. `~` sorts
/// before the end of the string; `^` sorts after the end but before anything else. All other
/// characters are separators.
fn compare_rpm_version_part(mut a: &str, mut b: &str) -> Ordering {
    let is_significant = |c: char| c.is_ascii_alphanumeric() || c == '~' || c == '^';
    loop {
        a = a.trim_start_matches(|c| !is_significant(c));
        b = b.trim_start_matches(|c| !is_significant(c));
        let order = match (a.chars().next(), b.chars().next()) {
            (None, None) => return Ordering::Equal,
            (Some('~'), Some('~')) | (Some('^'), Some('^')) => {
                (a, b) = (&a[1..], &b[1..]);
                continue;
            }
            (Some('~'), _) => Ordering::Less,
            (_, Some('~')) => Ordering::Greater,
            (None, Some(_)) => Ordering::Less,
            (Some(_), None) => Ordering::Greater,
            (Some('^'), _) => Ordering::Less,
            (_, Some('^')) => Ordering::Greater,
            (Some(x), Some(y)) => match (x.is_ascii_digit(), y.is_ascii_digit()) {
                (true, true) => numeric_key(take_digit_or_letter_run(&mut a, true))
                    .cmp(&numeric_key(take_digit_or_letter_run(&mut b, true))),
                (false, false) => take_digit_or_letter_run(&mut a, false)
                    .cmp(take_digit_or_letter_run(&mut b, false)),
                // A run of digits is newer than a run of letters.
                (true, false) => Ordering::Greater,
                (false, true) => Ordering::Less,
            },
        };
        if order.is_ne() {
            return order;
        }
    }
}

fn take_digit_or_letter_run<'a>(text: &mut &'a str, digits: bool) -> &'a str {
    let other = |c: char| if digits { !c.is_ascii_digit() } else { !c.is_ascii_alphabetic() };
    let end = text.find(other).unwrap_or(text.len());
    let (head, tail) = text.split_at(end);
    *text = tail;
    head
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_sort_in_rpm_order() {
        // The order is rpm's own: `rpm --eval '%{lua:print(rpm.vercmp("1~", "1"))}'`.
        let ascending = [
            "1~~-1", "1~a-1", "1~rc1-1", "1-1", "1-1.1", "1^-1", "1^git1-1", "1a-1", "1b-1",
            "1.0-1", "1.0^1-1", "1.2-1", "1.10-1", "2-1.el9", "2-1.el10", "2-2", "1:0-1", "2:0~-1",
        ];
        for (i, a) in ascending.iter().enumerate() {
            for (j, b) in ascending.iter().enumerate() {
                assert_eq!(compare_rpm_versions(a, b), i.cmp(&j), "{a} {b}");
            }
        }
    }

    #[test]
    fn different_spellings_of_a_version_are_equal() {
        for (a, b) in [("1-1", "0:1-1"), ("1.0-1", "1_0-1"), ("1.01-1", "1.1-1"), ("1-1", "1-1")] {
            assert_eq!(compare_rpm_versions(a, b), Ordering::Equal, "{a} {b}");
        }
        assert_eq!(
            (strip_zero_epoch("0:1-1"), strip_zero_epoch("10:1-1"), strip_zero_epoch("1-1")),
            ("1-1", "10:1-1", "1-1")
        );
    }
}
