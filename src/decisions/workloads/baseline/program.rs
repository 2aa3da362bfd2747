//! A program without a unit, as the baseline stores it. [`crate::programs`] finds them.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::process::Process;

/// A program that ends by itself at a lower age may have been a job.
const LONGEST_JOB: SignedDuration = SignedDuration::from_hours(24);
/// A process may have started this much later than `/proc` says, which rounds two times down.
const START_TIME_ERROR: SignedDuration = SignedDuration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    pub user: String,
    /// Its script, or else its executable.
    pub path: String,
    /// The service that it runs in. `None` if it was started from a login.
    pub service: Option<String>,
    pub started: Timestamp,
    pub comeback: Comeback,
}

/// Whether a program runs again after a reboot, or a restart of its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Comeback {
    /// Somebody has started it by hand.
    Unlikely,
    /// It has come back before, or something that lockkeeper cannot rely on starts it. Its loss fails no update.
    Likely,
    /// Its service has started it, so it is checked like a port of that service.
    Required,
}

impl Program {
    /// Returns the name that `verify.ignore` and `rebootctl accept` take.
    #[must_use]
    pub fn name(&self) -> String {
        format!("program {} {}", self.user, self.path)
    }

    /// It may have moved, for example into a unit of its own.
    #[must_use]
    pub fn runs_in(&self, processes: &[Process]) -> bool {
        processes
            .iter()
            .any(|process| process.user == self.user && process.program_path() == self.path)
    }

    /// Returns whether it runs, but only in processes that have started after `time`.
    pub(crate) fn is_newer_than(&self, time: Timestamp, processes: &[Process]) -> bool {
        let own = processes.iter().filter(|process| self.runs_in(std::slice::from_ref(process)));
        own.map(|process| process.started).min().is_some_and(|started| started > time)
    }

    /// Returns whether a program runs that is not `known`, and whose path differs only in its digits, such as a version.
    pub(crate) fn has_successor(&self, processes: &[Process], known: &[&Self]) -> bool {
        let letters = |path: &str| path.replace(|letter: char| letter.is_ascii_digit(), "");
        let mut paths =
            processes.iter().filter(|process| process.user == self.user).map(Process::program_path);
        known.contains(&self)
            && paths.any(|path| {
                letters(&path) == letters(&self.path)
                    && known.iter().all(|other| other.path != path)
            })
    }

    /// Returns whether a program that is gone may simply have finished, because nothing has disturbed it since the
    /// record was `taken` in this boot.
    #[must_use]
    pub fn may_have_finished(&self, processes: &[Process], taken: Timestamp) -> bool {
        let is_undisturbed = |service: &String| {
            let mut others =
                processes.iter().filter(|process| process.unit.as_ref() == Some(service));
            others.any(|process| taken.duration_since(process.started) > START_TIME_ERROR)
        };
        taken.duration_since(self.started) < LONGEST_JOB
            && self.service.as_ref().is_none_or(is_undisturbed)
    }

    /// Says why a reboot would lose the program, and how to keep it.
    #[must_use]
    pub fn describe_risk(&self) -> String {
        match &self.service {
            Some(service) => format!(
                "{service} did not start it at its own start; unless that is set up now \
                 (as `pm2 save` does), give it a unit"
            ),
            None => "it runs in a login session; unless a boot script starts it, \
                     give it a unit or an `@reboot` line"
                .to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{processes_from_table, timestamp_at_second};

    #[test]
    fn a_new_version_succeeds_a_program_but_its_sibling_does_not() {
        let program = |path: &str| Program {
            user: "ann".to_owned(),
            path: path.to_owned(),
            service: None,
            started: Timestamp::UNIX_EPOCH,
            comeback: Comeback::Required,
        };
        let (old, sibling) = (program("/opt/9/app"), program("/opt/10/app"));
        let processes = processes_from_table("10 1 10 5 - ann a.service /opt/10/app");
        assert!(
            old.has_successor(&processes, &[&old])
                && !old.has_successor(&processes, &[&old, &sibling])
        );
    }

    #[test]
    fn only_a_young_and_undisturbed_program_may_have_finished() {
        let day = LONGEST_JOB.as_secs();
        for (age, service_start, expected) in
            [(600, 0, true), (day, 0, false), (600, day - 1, false)]
        {
            let processes =
                processes_from_table(&format!("10 1 10 {service_start} - root a.service /a"));
            let (user, path, service) =
                (String::new(), String::new(), Some("a.service".to_owned()));
            let program = Program {
                user,
                path,
                service,
                started: timestamp_at_second(day - age).unwrap(),
                comeback: Comeback::Required,
            };
            assert_eq!(
                program.may_have_finished(&processes, timestamp_at_second(day).unwrap()),
                expected
            );
        }
    }
}
