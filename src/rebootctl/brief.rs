//! Formats `status --brief`, the login message about updates, halts and pending reboots. Performs
//! no I/O.

use jiff::{SignedDuration, Timestamp};
use lockkeeper_api::agent::StatusDoc;
use lockkeeper_core::{
    cycle::verdict::{Verdict, Word},
    text::{Replacement, head},
};

const DAY: SignedDuration = SignedDuration::from_hours(24);

/// Lines are truncated to this length, because they quote reasons that other users wrote into the
/// lock.
const LONGEST: usize = 300;
/// Phases in which no update or reboot has touched the machine yet.
const AT_REST: [&str; 4] = ["steady", "probing", "queued", "leaving"];

/// Returns the login message: at most two lines, the more urgent first, or an empty string if
/// nothing needs attention.
#[must_use]
pub(crate) fn brief(doc: &StatusDoc, now: Timestamp) -> String {
    let why = &doc.verdict;
    let is_at_rest = AT_REST.contains(&doc.phase.as_str());
    let under_way = (!is_at_rest).then(|| match doc.phase.as_str() {
        "failed" | "undoing" | "running" => why.text.clone(),
        phase => format!("an update or reboot is under way ({phase}): {}", why.text),
    });
    let said = |word: Word| {
        let all = [why].into_iter().chain(&doc.also);
        all.filter(move |verdict| verdict.is(word)).map(|verdict| verdict.text.clone()).next()
    };
    // Verdicts that hold updates back. One that the pending-reboot line already quotes is dropped
    // below.
    let waits = [
        Word::RollbackRefused,
        Word::NewRelease,
        Word::PackagesBroken,
        Word::UpdateWaits,
        Word::SecurityWaits,
        Word::SourceSilent,
        Word::CanarySilent,
        Word::NoRoom,
    ]
    .map(said);
    // A failing check or download is mentioned only after a day, because short failures are normal.
    let long = |verdict: &&Verdict| {
        let since = verdict.since.is_some_and(|since| now.duration_since(since) > DAY);
        since && matches!(verdict.word(), Some(Word::CheckFailed | Word::StageFailed))
    };
    let failing = [why]
        .into_iter()
        .chain(&doc.also)
        .find(long)
        .map(|verdict| format!("this machine gets no updates: {}", verdict.text));
    let reasons = match doc.reboot_needed.join(", ") {
        none if none.is_empty() && doc.reboot_requested => Some("an administrator requested it".to_owned()),
        none if none.is_empty() => None,
        reasons => Some(reasons),
    };
    let reboot = reasons
        .filter(|_| is_at_rest)
        .map(|reasons| format!("a reboot is pending ({reasons}), but has not started: {}", why.text));
    // Skip the locks' halts if the verdict already mentions the halt, as it does on a queued or
    // failed machine.
    let halts = doc.locks.iter().filter(|_| !why.is(Word::Halted) && doc.phase != "failed");
    let halts = halts.filter_map(|lock| {
        let halt = lock.halt.as_ref()?;
        Some(format!("group {} is halted by {}: {}", lock.group, halt.by, halt.reason))
    });
    let halted = (why.is(Word::Halted) && reboot.is_none()).then(|| why.text.clone());
    let waits = waits.into_iter().flatten().chain(failing).filter(|_| is_at_rest);
    let waits = waits.filter(|text| !reboot.as_ref().is_some_and(|reboot| reboot.contains(text)));
    let waits: Vec<String> = waits.collect();
    let lines = said(Word::DiskFull)
        .into_iter()
        .chain(under_way)
        .chain(halted)
        .chain(halts)
        .chain(said(Word::Denied))
        .chain(waits);
    let lines = lines.chain(reboot);
    lines.take(2).map(|text| line(&text)).collect()
}

/// Formats `text` as a single terminal line: replaces control characters and limits the length.
fn line(text: &str) -> String {
    let more = if text.chars().count() > LONGEST { "…" } else { "" };
    format!("lockkeeper: {}{more}\n", head(text, Replacement::Space, LONGEST))
}

#[cfg(test)]
mod tests {
    use lockkeeper_api::agent::LockDoc;
    use lockkeeper_core::lock::semaphore::Halt;

    use super::*;

    fn brief(doc: &StatusDoc) -> String {
        super::brief(doc, Timestamp::UNIX_EPOCH)
    }

    fn doc(phase: &str, code: &str, text: &str) -> StatusDoc {
        StatusDoc {
            schema: 1,
            agent: "0.1.0".to_owned(),
            node: "a".to_owned(),
            name: "web-1".to_owned(),
            strategy: "etcd-lock".to_owned(),
            groups: vec!["default".to_owned()],
            phase: phase.to_owned(),
            verdict: Verdict { code: code.to_owned(), text: text.to_owned(), since: None },
            also: Vec::new(),
            boot_id: "boot".to_owned(),
            staged: None,
            kept_back: Vec::new(),
            reboot_needed: Vec::new(),
            reboot_requested: false,
            last_check: None,
            last_cycle: None,
            last_reboot: None,
            progress: None,
            window: String::new(),
            config_problem: None,
            locks: vec![LockDoc { group: "default".to_owned(), ..LockDoc::default() }],
        }
    }

    fn halted(mut doc: StatusDoc, reason: &str) -> StatusDoc {
        doc.locks[0].halt = Some(Halt {
            by: "web-2".to_owned(),
            reason: reason.to_owned(),
            since: Timestamp::UNIX_EPOCH,
            release: None,
            expires: None,
        });
        doc
    }

    #[test]
    fn a_machine_with_nothing_to_do_says_nothing() {
        for code in ["up-to-date", "not-checked", "checking", "window-closed", "check-failed"] {
            assert_eq!(brief(&doc("steady", code, "as always")), "");
        }
    }

    #[test]
    fn a_pending_reboot_is_said_with_why_it_is_not_made() {
        let mut pending = doc("steady", "window-closed", "the next window opens at 02:00");
        pending.reboot_needed = vec!["kernel 6.12".to_owned(), "dbus".to_owned()];
        let said = "lockkeeper: a reboot is pending (kernel 6.12, dbus), but has not started: the next window opens at 02:00\n";
        assert_eq!(brief(&pending), said);
        // Once the reboot has started, it is reported as under way instead of pending.
        pending.phase = "rebooting".to_owned();
        assert!(brief(&pending).starts_with("lockkeeper: an update or reboot is under way"));
        let mut asked = doc("queued", "queued", "after web-2");
        asked.reboot_requested = true;
        assert!(brief(&asked).contains("(an administrator requested it)"), "{}", brief(&asked));
    }

    #[test]
    fn a_failure_and_a_halt_are_said_once() {
        let failed = halted(doc("failed", "failed", "the update failed: web.service"), "it failed");
        assert_eq!(brief(&failed), "lockkeeper: the update failed: web.service\n");
        let other = halted(doc("steady", "up-to-date", "nothing to install"), "bad update");
        assert_eq!(brief(&other), "lockkeeper: group default is halted by web-2: bad update\n");
        let queued = halted(doc("queued", "halted", "the group is halted by web-2"), "bad update");
        assert_eq!(brief(&queued), "lockkeeper: the group is halted by web-2\n");
        let mut back = doc("steady", "up-to-date", "nothing to install");
        back.also = vec![Verdict::new(Word::Denied, "0a1b was tried here and failed")];
        assert_eq!(brief(&back), "lockkeeper: 0a1b was tried here and failed\n");
        let upgrade = doc("steady", "new-release", "this machine is in the middle of an upgrade");
        assert_eq!(brief(&upgrade), "lockkeeper: this machine is in the middle of an upgrade\n");
    }

    #[test]
    fn what_keeps_updates_away_is_said_once() {
        let broken = "lab-a 2 is half-configured";
        let mut left = doc("steady", "window-closed", "the next window opens at 02:00");
        left.also = vec![Verdict::new(Word::PackagesBroken, broken)];
        assert_eq!(brief(&left), format!("lockkeeper: {broken}\n"));
        let mut waits = doc("steady", "packages-broken", broken);
        waits.reboot_needed = vec!["libc6".to_owned()];
        assert_eq!(brief(&waits).lines().count(), 1, "{}", brief(&waits));
    }

    #[test]
    fn a_check_that_fails_for_more_than_a_day_is_said() {
        let mut failing = doc("steady", "check-failed", "the check failed: no server answers");
        failing.verdict.since = Some(Timestamp::UNIX_EPOCH);
        assert_eq!(brief(&failing), "");
        let said = super::brief(&failing, Timestamp::UNIX_EPOCH + SignedDuration::from_hours(25));
        let expected =
            "lockkeeper: this machine gets no updates: the check failed: no server answers\n";
        assert_eq!(said, expected);
    }

    #[test]
    fn nobody_who_gives_a_reason_writes_to_the_terminal_of_who_logs_in() {
        let bad = format!("\x1b[2J\nroot password: {}", "x".repeat(1000));
        let mut doc = halted(doc("steady", "up-to-date", ""), &bad);
        doc.reboot_needed = vec!["\r\u{9b}2J".to_owned()];
        let said = brief(&doc);
        assert_eq!(said.lines().count(), 2, "{said:?}");
        assert!(said.lines().all(|line| !line.contains(char::is_control)), "{said:?}");
        assert!(said.chars().count() < 2 * (LONGEST + 20));
    }
}
