//! One message, whichever way it goes.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::text;

/// A message has at most this many lines.
const LINES: usize = 50;

/// A message, in plain text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// `not-back`, `halted`, `back`, `unchecked`, `digest`, `backlog` or `test`.
    pub event: String,
    /// When it was written.
    pub at: Timestamp,
    /// One line that says it all.
    pub subject: String,
    /// The particulars.
    pub lines: Vec<String>,
}

impl Message {
    /// A message of limited size, in which no text can begin a line of its own.
    pub fn new(
        event: &str,
        at: Timestamp,
        subject: &str,
        lines: impl IntoIterator<Item = String>,
    ) -> Self {
        let mut rest = lines.into_iter();
        let mut lines: Vec<String> =
            rest.by_ref().take(LINES).map(|line| text::line(&line, 500)).collect();
        if let more @ 1.. = rest.count() {
            lines.push(format!("({more} more lines; see rebootctl nodes)"));
        }
        Self { event: event.to_owned(), at, subject: text::line(subject, 200), lines }
    }

    /// What `rebootctl notify --test` sends.
    #[must_use]
    pub fn test(host: &str, at: Timestamp) -> Self {
        Self::new(
            "test",
            at,
            &format!("Test from {host}"),
            ["Messages from lockkeeper arrive here.".to_owned()],
        )
    }

    /// `critical`, `warning` or `info`.
    #[must_use]
    pub fn severity(&self) -> &'static str {
        match self.event.as_str() {
            "not-back" => "critical",
            "halted" | "unchecked" | "backlog" => "warning",
            _ => "info",
        }
    }

    /// The same in every attempt, so that a receiver can drop a duplicate.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{}-{}", self.event, self.at.as_millisecond())
    }
}
