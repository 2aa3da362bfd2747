//! What keeps updates away from this machine: what `explain` says of it, and what fixes that.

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

/// `verdicts` are those of `explain`.
pub(super) fn examine(verdicts: &[Waits]) -> impl Iterator<Item = Finding> {
    verdicts.iter().filter_map(|Waits { verdict, long }| {
        let word = verdict.word()?;
        let severity = match word.concern() {
            Concern::None => return None,
            // What halts are worth depends on who has halted: see `halts`.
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

/// The halts that the agent sees where nobody else looks at the lock: by group.
pub(super) fn halts(halts: &[(String, Halt)]) -> impl Iterator<Item = Finding> {
    halts.iter().map(|(group, halt)| lock::halted(group, halt, &format!(" --group {group}")))
}

/// What the agent says of an outage.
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
        Word::NewRelease => &["rebootctl plan    # what waits for it"],
        Word::PackagesBroken => &[
            "dpkg --audit",
            "dpkg --configure -a",
            "apt-get --fix-broken install  # where that is not enough",
        ],
        Word::NoRoom => &["rebootctl plan    # what waits for room", "df -h / /boot"],
        Word::SecurityWaits => &["rebootctl plan    # all that is kept back, and why"],
        Word::CheckSlow => &[
            "systemctl status 'lockkeeper-fetch-*'  # what it waits for",
            "journalctl -u lockkeeper-executor -n 50",
        ],
        Word::CanarySilent => &["rebootctl nodes  # which machines are heard"],
        Word::DuplicateMachineId => return duplicates::fixes(),
        Word::DiskFull => &["df -h"],
        Word::SourceSilent => &["apt-get update  # shows what is wrong with it"],
        Word::RebootLimit => &["rebootctl reboot  # once it is known what asks for it"],
        Word::ConfigurationPending => &["rebootctl config check", "systemctl reload lockkeeperd"],
        Word::Failed => &["rebootctl explain", "rebootctl accept  # takes this machine as it is"],
        Word::ScriptStalled => {
            &["systemctl status 'lockkeeper-*'  # shows what the script waits for"]
        }
        Word::CommandLost => &["rebootctl cancel  # once the command has ended"],
        Word::Denied => &["rebootctl explain  # names what lets it be tried again"],
        Word::LockStoreUnreachable | Word::LockStoreUnusable => {
            &["journalctl -u lockkeeperd -n 50  # what the agent, which is not root, gets to see"]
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
