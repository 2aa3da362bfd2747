//! One thing that `doctor` has to say, and how bad it is.

use serde::{Deserialize, Serialize};

/// How bad a finding is; the worst last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// It was looked at and is as it should be.
    Ok,
    /// Worth knowing.
    Note,
    /// It works, but it will not for ever, or not after the next failure.
    Warning,
    /// Nodes cannot take their turn, or will not be safe when they do.
    Trouble,
}

/// One thing found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// Stable word (`quorum-lost`).
    pub code: String,
    /// What is found and what follows from it.
    pub text: String,
    /// What fixes it, in order; shell lines, each with a comment where it needs one.
    pub commands: Vec<String>,
}

impl Finding {
    pub(super) fn new(severity: Severity, code: &str, text: impl Into<String>) -> Self {
        Self { severity, code: code.to_owned(), text: text.into(), commands: Vec::new() }
    }

    pub(super) fn fix(mut self, commands: impl IntoIterator<Item = String>) -> Self {
        self.commands.extend(commands);
        self
    }
}

pub(super) fn trouble(code: &str, text: impl Into<String>) -> Finding {
    Finding::new(Severity::Trouble, code, text)
}

pub(super) fn warning(code: &str, text: impl Into<String>) -> Finding {
    Finding::new(Severity::Warning, code, text)
}

pub(super) fn note(code: &str, text: impl Into<String>) -> Finding {
    Finding::new(Severity::Note, code, text)
}

pub(super) fn well(code: &str, text: impl Into<String>) -> Finding {
    Finding::new(Severity::Ok, code, text)
}

/// Something must be done.
#[must_use]
pub fn in_trouble(findings: &[Finding]) -> bool {
    findings.iter().any(|finding| finding.severity == Severity::Trouble)
}
