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

#[test]
fn a_reason_that_every_machine_shows_is_not_blank() {
    for line in ["rebootctl channel recall 1.0.0 --reason", "rebootctl channel end beta --reason"] {
        assert_eq!(usage_error(line, &["it loses data"]), None, "{line}");
        for blank in ["", " "] {
            assert_eq!(usage_error(line, &[blank]), Some(ErrorKind::ValueValidation), "{line}");
        }
    }
}

#[test]
fn a_channel_is_enough_to_join_and_its_fingerprint_is_checked() {
    assert_eq!(usage_error("rebootctl join --channel beta", &[]), None);
    for line in ["rebootctl init --channel-root", "rebootctl join --channel-root"] {
        assert_eq!(usage_error(line, &[&"0a".repeat(32)]), None, "{line}");
        assert_eq!(usage_error(line, &["1.root.json"]), Some(ErrorKind::ValueValidation), "{line}");
    }
}
