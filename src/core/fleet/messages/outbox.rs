//! What the sender keeps across restarts, and hands on to the next sender.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use jiff::{Timestamp, tz::TimeZone};
use serde::{Deserialize, Serialize};

use super::{
    digest::{IfEmpty, Rhythm, digest},
    message::Message,
    news::Reported,
};
use crate::fleet::overview::Fleet;

/// Newest schema of [`Outbox`] known here.
pub const SCHEMA: u32 = 1;
/// Beyond this many waiting messages, the oldest are merged into a list of their subjects.
const WAITING: usize = 10;

/// A way to reach people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Way {
    /// An HTTP request with a JSON body.
    Webhook,
    /// The machine's `sendmail`.
    Mail,
    /// A dead man's switch. It gets the present state, not messages.
    Ping,
}

impl Way {
    /// Its name.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Mail => "mail",
            Self::Ping => "ping",
        }
    }
}

/// The result of a test on one way.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tested {
    /// The way.
    pub way: Way,
    /// Why it failed, if it did.
    pub error: Option<String>,
}

impl std::fmt::Display for Tested {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.error {
            None => write!(out, "{}: sent", self.way.word()),
            Some(why) => write!(out, "{}: failed: {why}", self.way.word()),
        }
    }
}

/// Which messages are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wishes {
    /// A machine without a successful check for this long is reported.
    pub unchecked_after: Option<Duration>,
    /// When digests are sent, if at all.
    pub digest: Option<Rhythm>,
}

/// What has been reported, and what is still to be delivered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outbox {
    schema: u32,
    reported: Reported,
    last_digest: Option<Timestamp>,
    waiting: BTreeMap<Way, VecDeque<Message>>,
    /// Since when each way fails, and why.
    failures: BTreeMap<Way, (Timestamp, String)>,
}

impl Outbox {
    /// Queues for each of `ways` what is due.
    pub fn fill(
        &mut self,
        fleet: &Fleet,
        wishes: Wishes,
        ways: &[Way],
        now: Timestamp,
        zone: &TimeZone,
    ) {
        self.schema = SCHEMA;
        self.waiting.retain(|way, _| ways.contains(way));
        self.failures.retain(|way, _| ways.contains(way));
        let mut due = self.reported.news(fleet, now, wishes.unchecked_after);
        // A clock that was far ahead must not put digests off.
        let last = *self.last_digest.insert(self.last_digest.map_or(now, |last| last.min(now)));
        if let Some(rhythm) = wishes.digest.filter(|rhythm| rhythm.is_due(last, now, zone)) {
            let if_empty = if rhythm.always { IfEmpty::Send } else { IfEmpty::Skip };
            due.extend(digest(fleet, last, now, if_empty));
            self.last_digest = Some(now);
        }
        for way in ways.iter().filter(|way| **way != Way::Ping) {
            let queue = self.waiting.entry(*way).or_default();
            queue.extend(due.iter().cloned());
            if queue.len() > WAITING {
                let old: Vec<_> = queue.drain(..=queue.len() - WAITING).collect();
                let lines = old.into_iter().rev().flat_map(|old| match old.event.as_str() {
                    "backlog" => old.lines,
                    _ => vec![format!("{}: {}", old.at, old.subject)],
                });
                queue.push_front(Message::new(
                    "backlog",
                    now,
                    "Messages that could not be delivered earlier",
                    lines,
                ));
            }
        }
    }

    /// Whether `node` was reported as not back, and not yet as back.
    #[must_use]
    pub fn misses(&self, node: &str) -> bool {
        self.reported.missing.contains_key(node)
    }

    /// The oldest message that waits for `way`.
    #[must_use]
    pub fn next(&self, way: Way) -> Option<&Message> {
        self.waiting.get(&way)?.front()
    }

    /// That message has arrived.
    pub fn delivered(&mut self, way: Way) {
        self.waiting.get_mut(&way).and_then(VecDeque::pop_front);
        self.failures.remove(&way);
    }

    /// It has not, and stays first in line.
    pub fn failed(&mut self, way: Way, why: String, now: Timestamp) {
        self.failures.entry(way).or_insert((now, String::new())).1 = why;
    }

    /// A sentence for each way that fails.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let each = self.failures.iter();
        each.map(|(way, (since, why))| {
            format!("the {} has failed since {since}: {why}", way.word())
        })
        .collect()
    }
}
