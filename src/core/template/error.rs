//! A mistake in a template, with its line.

/// What is wrong with a template, or with what it was given.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct TemplateError {
    /// Counted from 1.
    pub line: usize,
    /// What.
    pub what: String,
}
