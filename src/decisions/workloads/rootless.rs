//! Merges reports about users' rootless workloads into the system's report. They come from a
//! process with the user's rights and are untrusted, so they are sanitised and truncated. They
//! count only for users listed in `workloads.users`.

use std::collections::BTreeSet;

use lockkeeper_core::{
    health::StartingWorkload,
    text::{ControlCharReplacement, sanitized_prefix},
};
use serde::{Deserialize, Serialize};

use super::{
    outlook::{RebootOutlook, WorkloadRebootPrediction},
    workload_state::RestartCounts,
};

/// The maximum number of messages that are kept from one user's list.
const MAX_MESSAGES_PER_USER: usize = 20;
/// The maximum length of a message from a user, in characters.
const MAX_USER_MESSAGE_CHARS: usize = 400;

/// The result of one health poll of the system's workloads, or of one user's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadHealth {
    /// One message for each problem.
    pub failing: Vec<String>,
    /// How often each workload was restarted automatically.
    pub restarts: RestartCounts,
    /// Workloads whose restarts are not reported, because they are already reported as failing or
    /// are allowed to fail.
    #[serde(rename = "known")]
    pub ignored_restarts: Vec<String>,
    /// The workloads that are still starting.
    #[serde(default)]
    pub awaited: Vec<StartingWorkload>,
    /// The names of the workloads that have a problem.
    #[serde(default)]
    pub missing: Vec<String>,
    /// The names of the recorded workloads that run. Not reported for users.
    #[serde(skip)]
    pub running: BTreeSet<String>,
    /// The users whose workloads could not be inspected, each with the error.
    #[serde(skip)]
    pub unchecked: Vec<(String, String)>,
}

impl WorkloadHealth {
    /// Merges in the health of `user`'s workloads, prefixing each name and message with the user's
    /// name.
    pub fn merge_user(&mut self, user: &str, report: Self) {
        self.failing.extend(sanitize_user_messages(user, report.failing));
        let restarts =
            report.restarts.into_iter().map(|(name, count)| (prefix_with_user(user, &name), count));
        self.restarts.extend(restarts);
        self.ignored_restarts
            .extend(report.ignored_restarts.iter().map(|name| prefix_with_user(user, name)));
        self.missing.extend(
            report
                .missing
                .iter()
                .take(MAX_MESSAGES_PER_USER)
                .map(|name| prefix_with_user(user, name)),
        );
        let awaited = report.awaited.into_iter().take(MAX_MESSAGES_PER_USER);
        self.awaited.extend(awaited.map(|workload| StartingWorkload {
            text: prefix_with_user(user, &workload.text),
            ..workload
        }));
    }
}

impl RebootOutlook {
    /// Merges in the reboot prediction for `user`'s workloads, and marks each entry with the user's
    /// name.
    pub fn merge_user(&mut self, user: &str, report: Self) {
        self.workloads.extend(report.workloads.into_iter().map(|row| WorkloadRebootPrediction {
            user: Some(user.to_owned()),
            name: sanitize_user_text(&row.name),
            why: sanitize_user_text(&row.why),
            ..row
        }));
        self.failing.extend(sanitize_user_messages(user, report.failing));
        self.blocking.extend(sanitize_user_messages(user, report.blocking));
        self.warnings.extend(sanitize_user_messages(user, report.warnings));
        self.risks.extend(sanitize_user_messages(user, report.risks));
    }
}

/// Prefixes each message with the user's name, limits the number and length of the messages, and
/// replaces terminal control characters.
#[must_use]
pub fn sanitize_user_messages(user: &str, messages: Vec<String>) -> Vec<String> {
    let more = messages.len().saturating_sub(MAX_MESSAGES_PER_USER);
    let mut kept: Vec<String> = messages
        .into_iter()
        .take(MAX_MESSAGES_PER_USER)
        .map(|text| prefix_with_user(user, &text))
        .collect();
    if more > 0 {
        kept.push(format!("{user}: and {more} more"));
    }
    kept
}

/// Sanitises `text`, and says whose it is.
#[must_use]
pub fn prefix_with_user(user: &str, text: &str) -> String {
    format!("{user}: {}", sanitize_user_text(text))
}

/// Truncates untrusted text from a user and replaces its line breaks and control characters with
/// spaces.
#[must_use]
pub fn sanitize_user_text(text: &str) -> String {
    sanitized_prefix(text, ControlCharReplacement::Space, MAX_USER_MESSAGE_CHARS)
}

/// Returns the user and the rest of a workload's name, if it is a user's workload.
#[must_use]
pub fn split_user_prefix(name: &str) -> Option<(&str, &str)> {
    name.split_once(": ").filter(|(user, _)| !user.contains(' '))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload_state::find_newly_restarted_workloads;

    #[test]
    fn user_messages_are_prefixed_sanitized_and_truncated() {
        let endless = "x".repeat(MAX_USER_MESSAGE_CHARS + 1);
        let messages = vec!["web is down\u{1b}[2J\nfine".to_owned(), endless];
        let kept = sanitize_user_messages("alice", messages);
        assert_eq!(kept[0], "alice: web is down [2J fine");
        assert_eq!(kept[1].chars().count(), "alice: ".len() + MAX_USER_MESSAGE_CHARS);
        let flood =
            sanitize_user_messages("alice", vec!["no".to_owned(); MAX_MESSAGES_PER_USER + 3]);
        assert_eq!(flood.len(), MAX_MESSAGES_PER_USER + 1);
        assert_eq!(flood[MAX_MESSAGES_PER_USER], "alice: and 3 more");
    }

    #[test]
    fn user_report_cannot_affect_system_workloads() {
        let restarts = |count| RestartCounts::from([("web.service".to_owned(), count)]);
        let poll = |of_system, of_alice, known: &[&str]| {
            let known = known.iter().map(|name| (*name).to_owned()).collect();
            let mut all =
                WorkloadHealth { restarts: restarts(of_system), ..WorkloadHealth::default() };
            let report = WorkloadHealth {
                restarts: restarts(of_alice),
                ignored_restarts: known,
                ..WorkloadHealth::default()
            };
            all.merge_user("alice", report);
            all
        };
        let before = poll(1, 1, &[]);
        let new_restarts = |now: &WorkloadHealth| -> Vec<String> {
            let restarted = find_newly_restarted_workloads(
                &before.restarts,
                &now.restarts,
                &now.ignored_restarts,
            );
            restarted.into_iter().map(|(_, sentence)| sentence).collect()
        };
        let text = "web.service was restarted automatically (2 times so far)";
        assert_eq!(new_restarts(&poll(1, 2, &[])), [format!("alice: {text}")]);
        assert!(new_restarts(&poll(1, 2, &["web.service"])).is_empty());
        // A name that alice ignores applies only to her own workload, not to the system's.
        assert_eq!(new_restarts(&poll(2, 1, &["web.service"])), [text]);
    }
}
