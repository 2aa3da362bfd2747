//! Explains why a trial boot ended, from the kernel messages that pstore or the journal has kept.
//! They include the messages of the trial's timer, `units/usr/lib/lockkeeper/boot/trial-timer`.

use crate::text::sanitize_and_truncate_line;

const INITRD_STARTED: &str = "the initrd has started";
const ROOT_MOUNTED: &str = "the root file system is mounted";
/// The timer's messages about its expiry start with this.
const TIMER_EXPIRED: &str = "the boot ";
const PANIC: &str = "Kernel panic - not syncing";
/// The starts of the messages that name the fault behind a panic or a hang.
const FAULTS: [&str; 4] = ["BUG: ", "general protection fault", "kernel BUG at ", "INFO: task "];
const MAX_QUOTE_BYTES: usize = 160;

/// Returns why the trial of kernel `release` ended unconfirmed. `pstore` has the records written
/// since the trial began, in any order. `journal` has the kernel messages of the previous boot,
/// which is ignored unless it was the trial.
#[must_use]
pub fn describe_boot_failure(release: &str, pstore: &str, journal: &str) -> String {
    let prefix = format!("trial of kernel {release}: ");
    let journal = if journal.contains(&prefix) { journal } else { "" };
    let lines = || pstore.lines().chain(journal.lines());
    let quote = |text: &str| sanitize_and_truncate_line(text, MAX_QUOTE_BYTES);
    let from = |start: &str| lines().find_map(|line| line.find(start).map(|at| quote(&line[at..])));
    let timer: Vec<&str> = lines().filter_map(|line| Some(line.split_once(&prefix)?.1)).collect();

    let expiry =
        || timer.iter().find(|text| text.starts_with(TIMER_EXPIRED)).map(|text| quote(text));
    let cause = from(PANIC).or_else(expiry).unwrap_or_else(|| {
        let cause = if timer.contains(&ROOT_MOUNTED) {
            "it booted, but crashed, lost power or was rebooted before it was confirmed"
        } else if timer.contains(&INITRD_STARTED) {
            "its initrd did not find or could not mount the root file system"
        } else {
            "it panicked, found no root file system or hung, or power failed; neither pstore nor \
             the journal has a record"
        };
        cause.to_owned()
    });
    match FAULTS.into_iter().find_map(from) {
        Some(fault) => format!("{cause}, after \"{fault}\""),
        None => cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INITRD: &str = "<13>[    1.9] lockkeeper: trial of kernel 6.2: the initrd has started\n";
    const ROOT: &str = "trial of kernel 6.2: the root file system is mounted\n";

    #[test]
    fn the_most_specific_record_explains_the_failure() {
        let panic = "Panic#1 Part1\n<0>[  7.1] Kernel panic - not syncing: Fatal exception\n\
                     Panic#1 Part2\n<1>[  7.0] BUG: kernel NULL pointer dereference\n";
        let emergency = format!("{ROOT}trial of kernel 6.2: the boot ended in emergency mode\n");
        let other_boot = "trial of kernel 6.1: the boot ended in emergency mode\nBUG: old\n";
        for (pstore, journal, expected) in [
            (panic, ROOT, "Kernel panic - not syncing: Fatal exception, after \"BUG: kernel NULL"),
            (INITRD, "", "its initrd did not find"),
            (INITRD, ROOT, "it booted, but crashed"),
            ("", &emergency, "the boot ended in emergency mode"),
            ("", other_boot, "it panicked, found no root file system or hung"),
        ] {
            let reason = describe_boot_failure("6.2", pstore, journal);
            assert!(reason.starts_with(expected) && !reason.contains("old"), "{reason}");
        }
    }

    #[test]
    fn a_quote_is_one_short_line() {
        let pstore = format!("{PANIC}: \u{1b}[2J{}", "é".repeat(500));
        let reason = describe_boot_failure("6.2", &pstore, "");
        assert!(reason.len() <= MAX_QUOTE_BYTES && !reason.contains('\u{1b}'), "{reason}");
    }

    #[test]
    fn the_timer_prints_the_messages_that_are_recognised_here() {
        let timer = include_str!("../../../../../units/usr/lib/lockkeeper/boot/trial-timer");
        for message in [INITRD_STARTED, ROOT_MOUNTED, TIMER_EXPIRED] {
            assert!(timer.contains(&format!("$prefix {message}")), "{message}");
        }
        assert!(timer.contains("trial of kernel $release:"));
    }
}
