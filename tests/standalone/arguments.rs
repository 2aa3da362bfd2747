//! Tests which command lines `rebootctl` accepts.

use clap::{Parser as _, error::ErrorKind};
use lockkeeper_rebootctl::Args;

/// Parses the words of `line` followed by `more`.
fn usage_error(line: &str, more: &[&str]) -> Option<ErrorKind> {
    let words = line.split(' ').chain(more.iter().copied());
    Args::try_parse_from(words).err().map(|error| error.kind())
}

#[test]
fn an_order_to_reboot_needs_now_unless_it_is_withdrawn() {
    for line in ["rebootctl reboot --fleet", "rebootctl reboot --group web"] {
        assert_eq!(usage_error(line, &[]), Some(ErrorKind::MissingRequiredArgument), "{line}");
        for flags in [&["--now"][..], &["--withdraw"], &["--now", "--withdraw"]] {
            assert_eq!(usage_error(line, flags), None, "{line} {flags:?}");
        }
    }
    assert_eq!(usage_error("rebootctl reboot", &[]), None);
}
