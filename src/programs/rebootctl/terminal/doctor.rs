//! `rebootctl doctor` on a terminal.

use std::cmp::Reverse;

use lockkeeper_core::text::counted;
use lockkeeper_doctor::{DoctorFinding, FindingSeverity};
use lockkeeper_fleet::wording::Tone;

use super::screen::Screen;

impl Screen {
    /// Writes the totals, and then the findings that are not `ok`, the worst first.
    pub(crate) fn doctor(&mut self, findings: &[DoctorFinding]) {
        let count =
            |severity| findings.iter().filter(|finding| finding.severity == severity).count();
        let (tone, answer) =
            match (count(FindingSeverity::Trouble), count(FindingSeverity::Warning)) {
                (0, 0) => (Tone::Good, "No problem found".to_owned()),
                (0, warnings) => (Tone::Warning, counted(warnings, "warning")),
                (problems, 0) => (Tone::Bad, counted(problems, "problem")),
                (problems, warnings) => (
                    Tone::Bad,
                    format!("{}, {}", counted(problems, "problem"), counted(warnings, "warning")),
                ),
            };
        self.headline("", tone, &answer);
        let mut sorted = Vec::from_iter(findings);
        sorted.sort_by_key(|finding| Reverse(finding.severity));
        for DoctorFinding { severity, code, text, commands } in sorted {
            let (tone, kind) = match severity {
                FindingSeverity::Trouble => (Tone::Bad, "Problem"),
                FindingSeverity::Warning => (Tone::Warning, "Warning"),
                FindingSeverity::Note => (Tone::Plain, "Note"),
                FindingSeverity::Ok => continue,
            };
            self.headline("", tone, &format!("{kind}: {code}"));
            self.sentence(text);
            for command in commands {
                self.command(command);
            }
        }
        if count(FindingSeverity::Ok) > 0 {
            self.hint("--details also lists the checks that passed.");
        }
    }
}
