//! The findings that `doctor` reports.

use lockkeeper_conditions::findings::{FindingCode, FindingSeverity};
use lockkeeper_core::reason::Reason;
use serde::{Deserialize, Serialize};

/// One result of `rebootctl doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DoctorFinding {
    pub severity: FindingSeverity,
    /// The finding's stable identifier, such as `quorum-lost`.
    pub code: String,
    /// A description of the finding and its consequences.
    pub text: Reason,
    /// The shell commands that fix the problem, in order, with a comment where one is needed.
    pub commands: Vec<String>,
    /// An incident says the same, so the terminal does not print this finding.
    #[serde(skip)]
    pub is_told: bool,
}

impl DoctorFinding {
    pub(super) fn with_commands(
        mut self,
        commands: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        self.commands.extend(commands.into_iter().map(Into::into));
        self
    }

    pub(super) fn trouble_if(self, is_trouble: bool) -> Self {
        Self { severity: if is_trouble { FindingSeverity::Trouble } else { self.severity }, ..self }
    }
}

/// Returns a finding with the default severity of its `code`, and no commands.
pub(super) fn finding(code: FindingCode, text: impl Into<Reason>) -> DoctorFinding {
    DoctorFinding {
        severity: code.severity(),
        code: code.code().to_owned(),
        text: text.into(),
        commands: Vec::new(),
        is_told: false,
    }
}

/// Returns whether any finding has the severity `Trouble`, so that an administrator must act.
#[must_use]
pub fn has_trouble(findings: &[DoctorFinding]) -> bool {
    findings.iter().any(|finding| finding.severity == FindingSeverity::Trouble)
}
