//! Turns the verdicts of `rebootctl explain` that block updates on this machine into `doctor`
//! findings with suggested fixes.

use super::{
    duplicates,
    facts::Waits,
    finding::{Finding, Severity},
    lock,
};
use crate::{
    cycle::verdict::{Concern, Verdict, Word},
    lock::semaphore::Halt,
};

/// Returns a finding for each verdict that is severe or persistent enough to need attention.
pub(super) fn examine(verdicts: &[Waits]) -> impl Iterator<Item = Finding> {
    verdicts.iter().filter_map(|Waits { verdict, long }| {
        let word = verdict.word()?;
        let severity = match word.concern() {
            Concern::None => return None,
            // The severity of a halt depends on its cause; see `halt_findings`.
            Concern::Now if word == Word::Halted => return None,
            Concern::Later if !long => return None,
            Concern::Soon if !long => Severity::Warning,
            Concern::Later | Concern::Soon | Concern::Now => Severity::Trouble,
        };
        let code = match word {
            Word::CheckFailed | Word::StageFailed => "no-updates",
            word => word.code(),
        };
        Some(Finding::new(severity, code, said(verdict)).fix(fixes(word)))
    })
}

/// Returns findings for the halts that the agent sees. Used only if `doctor` does not read the lock
/// store itself.
pub(super) fn halts(halts: &[(String, Halt)]) -> impl Iterator<Item = Finding> {
    halts.iter().map(|(group, halt)| lock::halted(group, halt, &format!(" --group {group}")))
}

/// Returns a finding if the agent reports that this machine went down without a lock slot.
pub(super) fn outage(verdicts: &[Waits]) -> Option<Finding> {
    let found = verdicts.iter().find(|waits| waits.verdict.word() == Some(Word::DownWithoutSlot));
    found.map(|waits| lock::down_without_slot(&waits.verdict.text))
}

fn said(verdict: &Verdict) -> String {
    let since = verdict.since.map(|since| format!(", since {since}")).unwrap_or_default();
    format!("{}{since}", verdict.text)
}

fn fixes(word: Word) -> Vec<String> {
    let commands: &[&str] = match word {
        Word::NewRelease => &["rebootctl plan    # shows the updates that are waiting"],
        Word::PackagesBroken => &[
            "dpkg --audit",
            "dpkg --configure -a",
            "apt-get --fix-broken install  # if that is not enough",
        ],
        Word::NoRoom => &["rebootctl plan    # shows the updates that need space", "df -h / /boot"],
        Word::SecurityWaits => &["rebootctl plan    # shows all kept-back packages, and why"],
        Word::CheckSlow => &[
            "systemctl status 'lockkeeper-fetch-*'  # shows what the check waits for",
            "journalctl -u lockkeeper-executor -n 50",
        ],
        Word::CanarySilent => &["rebootctl nodes  # shows which machines are reporting"],
        Word::DuplicateMachineId => return duplicates::fixes(),
        Word::DiskFull => &["df -h"],
        Word::SourceSilent => &["apt-get update  # shows the source's error"],
        Word::RebootLimit => &["rebootctl reboot  # once you know what keeps requesting reboots"],
        Word::ConfigurationPending => &["rebootctl config check", "systemctl reload lockkeeperd"],
        Word::Failed => &["rebootctl explain", "rebootctl accept  # accepts this machine as it is"],
        Word::ScriptStalled => {
            &["systemctl status 'lockkeeper-*'  # shows what the script waits for"]
        }
        Word::CommandLost => &["rebootctl cancel  # once the command has ended"],
        Word::Denied => &["rebootctl explain  # shows how to allow another attempt"],
        Word::LockStoreUnreachable | Word::LockStoreUnusable => {
            &["journalctl -u lockkeeperd -n 50  # shows the error as the agent, which is not root, sees it"]
        }
        _ => &["rebootctl check  # tries again, once that is fixed"],
    };
    commands.iter().map(|command| (*command).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    #[test]
    fn each_word_is_as_bad_as_its_concern_says_and_says_what_to_do() {
        for &word in Word::ALL {
            let found = |long| {
                let verdict = Verdict::new(word, "it is so").since(Timestamp::UNIX_EPOCH);
                let finding = examine(&[Waits { verdict, long }]).next();
                assert!(finding.iter().all(|found| !found.commands.is_empty()), "{word:?}");
                finding.map(|found| found.severity)
            };
            let expected = match word.concern() {
                _ if word == Word::Halted => [None, None],
                Concern::None => [None, None],
                Concern::Later => [None, Some(Severity::Trouble)],
                Concern::Soon => [Some(Severity::Warning), Some(Severity::Trouble)],
                Concern::Now => [Some(Severity::Trouble); 2],
            };
            assert_eq!([found(false), found(true)], expected, "{word:?}");
        }
    }

    #[test]
    fn a_word_of_a_newer_agent_is_left_to_explain() {
        let verdict = Verdict { code: "moon-phase".to_owned(), ..Verdict::new(Word::Denied, "") };
        assert_eq!(examine(&[Waits { verdict, long: true }]).next(), None);
    }
}
