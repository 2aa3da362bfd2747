//! The persistent state of the notification sender. It survives restarts, and passes to the next
//! sender after a new election.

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

/// The newest schema version of [`Outbox`] that this build supports.
pub const SCHEMA: u32 = 1;
/// If more notifications than this are queued, the oldest are merged into one list of their
/// subjects.
const WAITING: usize = 10;

/// A transport through which notifications reach administrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Way {
    /// An HTTP request with a JSON body.
    Webhook,
    /// Mail through the machine's `sendmail`.
    Mail,
    /// A dead man's switch, which receives the fleet's current health rather than notifications.
    Ping,
}

impl Way {
    /// Returns the transport's name, as it is serialized and displayed.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Mail => "mail",
            Self::Ping => "ping",
        }
    }
}

/// The result of sending a test notification through one transport.
#[derive(Debug, Serialize, Deserialize)]
pub struct Tested {
    #[serde(rename = "way")] pub way: Way,
    /// The delivery error, if the test failed.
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

/// The settings that select which optional notifications are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wishes {
    /// A machine is reported once it has had no successful update check for this long.
    pub unchecked_after: Option<Duration>,
    /// When digests are sent, if at all.
    pub digest: Option<Rhythm>,
}

/// The problems that have been reported, and the notifications that still await delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outbox {
    schema: u32,
    reported: Reported,
    last_digest: Option<Timestamp>,
    waiting: BTreeMap<Way, VecDeque<Message>>,
    /// For each failing transport, the time of its first failure and its latest error.
    failures: BTreeMap<Way, (Timestamp, String)>,
}

impl Outbox {
    /// Queues the notifications that are due on each of `transports`.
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
        // A timestamp from a clock that was far ahead must not delay future digests.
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

    /// Returns whether `node` was reported as overdue and has not been reported as back since.
    #[must_use]
    pub fn misses(&self, node: &str) -> bool {
        self.reported.missing.contains_key(node)
    }

    /// Returns the oldest notification that is queued for `transport`.
    #[must_use]
    pub fn next(&self, way: Way) -> Option<&Message> {
        self.waiting.get(&way)?.front()
    }

    /// Removes the oldest queued notification of `transport`, and clears the transport's failure.
    pub fn delivered(&mut self, way: Way) {
        self.waiting.get_mut(&way).and_then(VecDeque::pop_front);
        self.failures.remove(&way);
    }

    /// Records a failed delivery. The notification stays at the head of its queue.
    pub fn failed(&mut self, way: Way, why: String, now: Timestamp) {
        self.failures.entry(way).or_insert((now, String::new())).1 = why;
    }

    /// Returns a description of each failing transport.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let each = self.failures.iter();
        each.map(|(way, (since, why))| {
            format!("delivery by {} has been failing since {since}: {why}", way.word())
        })
        .collect()
    }
}
