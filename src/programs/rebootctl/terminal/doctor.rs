//! `rebootctl doctor` on a terminal.

use lockkeeper_core::text::counted;
use lockkeeper_doctor::{DoctorFinding, FindingSeverity, problems::severity_of};
use lockkeeper_fleet::{incidents::Incident, wording::Tone};

use super::screen::Screen;

impl Screen {
    /// Writes the totals, the `incidents`, and then the other findings that are not `ok`. `own` is this machine's id.
    pub(crate) fn doctor(
        &mut self,
        findings: &[DoctorFinding],
        incidents: &[Incident<'_>],
        own: Option<&str>,
    ) {
        let untold = || findings.iter().filter(|finding| !finding.is_told);
        let severities = || {
            untold()
                .map(|finding| finding.severity)
                .chain(incidents.iter().map(|incident| severity_of(incident, own)))
        };
        let count = |severity| severities().filter(|other| *other == severity).count();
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
        for incident in incidents {
            self.incident(incident);
        }
        for DoctorFinding { severity, code, text, commands, .. } in untold() {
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
