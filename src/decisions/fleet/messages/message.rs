//! A notification, independent of the transport (mail or webhook) that delivers it.

use jiff::Timestamp;
use lockkeeper_core::text;
use serde::{Deserialize, Serialize};

use crate::problems::Severity;

/// Maximum number of lines in a notification's body.
const MAX_NOTIFICATION_BODY_LINES: usize = 80;

/// A plain-text notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// The kind of a problem that has opened; `back` or `resolved` for one that has closed; or
    /// `digest`, `backlog` or `test`.
    pub event: String,
    /// When the notification was created.
    pub at: Timestamp,
    /// A one-line summary of the notification.
    pub subject: String,
    /// The lines of the notification's body.
    pub lines: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<NotifiedProblem>,
    /// How often the receiver has refused this notification.
    #[serde(default)]
    pub refusals: u8,
}

/// The problem that a notification opens or closes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifiedProblem {
    pub id: String,
    pub severity: Severity,
    pub status: ProblemStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemStatus {
    Open,
    Closed,
}

impl Notification {
    /// Creates a notification of limited size. Line breaks are removed from the subject and from
    /// each line, so that untrusted text cannot start a line of its own.
    pub fn new(
        event: &str,
        at: Timestamp,
        subject: &str,
        lines: impl IntoIterator<Item = String>,
    ) -> Self {
        let mut rest = lines.into_iter();
        let mut lines: Vec<String> = rest
            .by_ref()
            .take(MAX_NOTIFICATION_BODY_LINES)
            .map(|line| text::sanitize_and_truncate_line(&line, 500))
            .collect();
        if let more @ 1.. = rest.count() {
            lines.push(format!("({more} more lines; see rebootctl nodes)"));
        }
        Self {
            event: event.to_owned(),
            at,
            subject: text::sanitize_and_truncate_line(subject, 200),
            lines,
            problem: None,
            refusals: 0,
        }
    }

    /// Cuts the body down to the start of its first line.
    pub(super) fn shorten(&mut self) {
        let first = self.lines.first().map(|line| text::truncate_with_ellipsis(line, 160));
        self.lines = first
            .into_iter()
            .chain(["(shortened, because the full text was refused)".to_owned()])
            .collect();
    }

    /// Creates the test notification that `rebootctl notify --test` sends.
    #[must_use]
    pub fn new_test_message(host: &str, at: Timestamp) -> Self {
        Self::new(
            "test",
            at,
            &format!("Test from {host}"),
            ["Messages from lockkeeper arrive here.".to_owned()],
        )
    }

    /// Returns the notification's severity. The end of a problem is only information.
    #[must_use]
    pub fn severity(&self) -> Severity {
        if self.is_closing() { Severity::Info } else { self.problem_severity() }
    }

    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.problem.as_ref().is_some_and(|problem| problem.status == ProblemStatus::Closed)
    }

    /// Returns the severity that selects the receivers, so that whoever hears of a problem also
    /// hears of its end.
    pub(super) fn problem_severity(&self) -> Severity {
        match (&self.problem, self.event.as_str()) {
            (Some(problem), _) => problem.severity,
            // An earlier version may have queued the notification.
            (None, "not-back") => Severity::Critical,
            (None, "halted" | "unchecked" | "backlog") => Severity::Warning,
            (None, _) => Severity::Info,
        }
    }

    /// Returns an id that stays the same across delivery attempts, so that a receiver can drop
    /// duplicates.
    #[must_use]
    pub fn deduplication_id(&self) -> String {
        let problem = self.problem.as_ref().map(|problem| format!("-{}", problem.id));
        format!("{}-{}{}", self.event, self.at.as_millisecond(), problem.unwrap_or_default())
    }
}
