//! A notification, independent of the transport (mail or webhook) that delivers it.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::text;

/// Maximum number of lines in a notification's body.
const MAX_NOTIFICATION_BODY_LINES: usize = 50;

/// A plain-text notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// The event type: `not-back`, `script-stalled`, `halted`, `back`, `unchecked`, `digest`,
    /// `backlog` or `test`.
    pub event: String,
    /// When the notification was created.
    pub at: Timestamp,
    /// A one-line summary of the notification.
    pub subject: String,
    /// The lines of the notification's body.
    pub lines: Vec<String>,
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
        }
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

    /// Returns the notification's severity: `critical`, `warning` or `info`.
    #[must_use]
    pub fn severity(&self) -> &'static str {
        match self.event.as_str() {
            "not-back" => "critical",
            "halted" | "unchecked" | "backlog" => "warning",
            _ => "info",
        }
    }

    /// Returns an id that stays the same across delivery attempts, so that a receiver can drop
    /// duplicates.
    #[must_use]
    pub fn deduplication_id(&self) -> String {
        format!("{}-{}", self.event, self.at.as_millisecond())
    }
}
