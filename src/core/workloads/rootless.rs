//! Merges reports about users' rootless workloads into the system's report. They come from a
//! process with the user's rights and are untrusted, so they are sanitised and truncated. They
//! count only for users listed in `workloads.users`.

use serde::{Deserialize, Serialize};

use super::{
    health::Awaited,
    outlook::{Outlook, Row},
    workload_state::Restarts,
};
use crate::text::{Replacement, head};

/// The maximum number of messages that are kept from one user's list.
const SENTENCES: usize = 20;
/// The maximum length of a message from a user, in characters.
const LETTERS: usize = 400;

/// The result of one health poll of the system's workloads, or of one user's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judgement {
    /// One message for each problem.
    pub failing: Vec<String>,
    /// How often each running workload was restarted automatically.
    pub restarts: Restarts,
    /// Workloads whose restarts are not reported, because they are already reported as failing or
    /// are allowed to fail.
    #[serde(rename = "known")] pub known: Vec<String>,
    /// The workloads that are still starting.
    #[serde(default)]
    pub awaited: Vec<Awaited>,
    /// The names of the workloads that have a problem.
    #[serde(default)]
    pub missing: Vec<String>,
}

impl Judgement {
    /// Merges in the health of `user`'s workloads, prefixing each name and message with the user's
    /// name.
    pub fn add(&mut self, user: &str, said: Self) {
        self.failing.extend(sentences(user, said.failing));
        let restarts = said.restarts.into_iter().map(|(name, count)| (named(user, &name), count));
        self.restarts.extend(restarts);
        self.known.extend(said.known.iter().map(|name| named(user, name)));
        self.missing.extend(said.missing.iter().take(SENTENCES).map(|name| named(user, name)));
        let awaited = said.awaited.into_iter().take(SENTENCES);
        self.awaited.extend(awaited.map(|one| Awaited { text: named(user, &one.text), ..one }));
    }
}

impl Outlook {
    /// Merges in the reboot prediction for `user`'s workloads, and marks each entry with the user's
    /// name.
    pub fn add(&mut self, user: &str, said: Self) {
        self.workloads.extend(said.workloads.into_iter().map(|row| Row {
            user: Some(user.to_owned()),
            name: plain(&row.name),
            why: plain(&row.why),
            ..row
        }));
        self.failing.extend(sentences(user, said.failing));
        self.blocking.extend(sentences(user, said.blocking));
        self.doubts.extend(sentences(user, said.doubts));
        self.risks.extend(sentences(user, said.risks));
    }
}

/// Prefixes each message with the user's name, limits the number and length of the messages, and
/// replaces terminal control characters.
#[must_use]
pub fn sentences(user: &str, said: Vec<String>) -> Vec<String> {
    let more = said.len().saturating_sub(SENTENCES);
    let mut kept: Vec<String> =
        said.into_iter().take(SENTENCES).map(|text| named(user, &text)).collect();
    if more > 0 {
        kept.push(format!("{user}: and {more} more"));
    }
    kept
}

fn named(user: &str, text: &str) -> String {
    format!("{user}: {}", plain(text))
}

/// Truncates untrusted text from a user and replaces its line breaks and control characters with
/// spaces.
#[must_use]
pub fn plain(text: &str) -> String {
    head(text, Replacement::Space, LETTERS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::workload_state::restarted;

    #[test]
    fn what_a_user_says_is_named_after_the_user_and_kept_within_bounds() {
        let endless = "x".repeat(LETTERS + 1);
        let said = vec!["web is down\u{1b}[2J\nfine".to_owned(), endless];
        let kept = sentences("alice", said);
        assert_eq!(kept[0], "alice: web is down [2J fine");
        assert_eq!(kept[1].chars().count(), "alice: ".len() + LETTERS);
        let flood = sentences("alice", vec!["no".to_owned(); SENTENCES + 3]);
        assert_eq!(flood.len(), SENTENCES + 1);
        assert_eq!(flood[SENTENCES], "alice: and 3 more");
    }

    #[test]
    fn a_user_speaks_of_nobody_elses_workloads() {
        let restarts = |count| Restarts::from([("web.service".to_owned(), count)]);
        let looks = |own, of_alice, known: &[&str]| {
            let known = known.iter().map(|name| (*name).to_owned()).collect();
            let mut all = Judgement { restarts: restarts(own), ..Judgement::default() };
            let said = Judgement { restarts: restarts(of_alice), known, ..Judgement::default() };
            all.add("alice", said);
            all
        };
        let before = looks(1, 1, &[]);
        let news = |now: &Judgement| -> Vec<String> {
            let restarted = restarted(&before.restarts, &now.restarts, &now.known);
            restarted.into_iter().map(|(_, sentence)| sentence).collect()
        };
        let text = "web.service was restarted automatically (2 times so far)";
        assert_eq!(news(&looks(1, 2, &[])), [format!("alice: {text}")]);
        assert!(news(&looks(1, 2, &["web.service"])).is_empty());
        // A name that alice ignores applies only to her own workload, not to the system's.
        assert_eq!(news(&looks(2, 1, &["web.service"])), [text]);
    }
}
