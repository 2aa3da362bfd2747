//! The persistent state of the notification sender. It survives restarts, and passes to the next
//! sender after a new election.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use jiff::{Timestamp, tz::TimeZone};
use serde::{Deserialize, Serialize};

use super::{
    alerts::ReportedTroubles,
    digest::{DigestSchedule, EmptyDigestPolicy, build_digest_notification},
    message::Notification,
};
use crate::fleet::overview::Fleet;

/// The newest schema version of [`NotificationOutbox`] that this build supports.
pub const OUTBOX_SCHEMA: u32 = 1;
/// If more notifications than this are queued, the oldest are merged into one list of their
/// subjects.
const MAX_QUEUED_NOTIFICATIONS: usize = 10;

/// A transport through which notifications reach administrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NotifyTransport {
    /// An HTTP request with a JSON body.
    Webhook,
    /// Mail through the machine's `sendmail`.
    Mail,
    /// A dead man's switch, which receives the fleet's current health rather than notifications.
    Ping,
}

impl NotifyTransport {
    /// Returns the transport's name, as it is serialized and displayed.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Mail => "mail",
            Self::Ping => "ping",
        }
    }
}

/// The result of sending a test notification through one transport.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransportTestResult {
    #[serde(rename = "way")]
    pub transport: NotifyTransport,
    /// The delivery error, if the test failed.
    pub error: Option<String>,
}

impl std::fmt::Display for TransportTestResult {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.error {
            None => write!(out, "{}: sent", self.transport.name()),
            Some(why) => write!(out, "{}: failed: {why}", self.transport.name()),
        }
    }
}

/// The settings that select which optional notifications are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotificationPolicy {
    /// A machine is reported once it has had no successful update check for this long.
    pub unchecked_after: Option<Duration>,
    /// When digests are sent, if at all.
    pub digest: Option<DigestSchedule>,
}

/// The problems that have been reported, and the notifications that still await delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotificationOutbox {
    schema: u32,
    reported: ReportedTroubles,
    last_digest: Option<Timestamp>,
    waiting: BTreeMap<NotifyTransport, VecDeque<Notification>>,
    /// For each failing transport, the time of its first failure and its latest error.
    failures: BTreeMap<NotifyTransport, (Timestamp, String)>,
}

impl NotificationOutbox {
    /// Queues the notifications that are due on each of `transports`.
    pub fn queue_due_notifications(
        &mut self,
        fleet: &Fleet,
        policy: NotificationPolicy,
        transports: &[NotifyTransport],
        now: Timestamp,
        zone: &TimeZone,
    ) {
        self.schema = OUTBOX_SCHEMA;
        self.waiting.retain(|transport, _| transports.contains(transport));
        self.failures.retain(|transport, _| transports.contains(transport));
        let mut due = self.reported.take_due_notifications(fleet, now, policy.unchecked_after);
        // A timestamp from a clock that was far ahead must not delay future digests.
        let last = *self.last_digest.insert(self.last_digest.map_or(now, |last| last.min(now)));
        if let Some(rhythm) = policy.digest.filter(|rhythm| rhythm.is_due(last, now, zone)) {
            let if_empty =
                if rhythm.always { EmptyDigestPolicy::Send } else { EmptyDigestPolicy::Skip };
            due.extend(build_digest_notification(fleet, last, now, if_empty));
            self.last_digest = Some(now);
        }
        for transport in transports.iter().filter(|transport| **transport != NotifyTransport::Ping)
        {
            let queue = self.waiting.entry(*transport).or_default();
            queue.extend(due.iter().cloned());
            if queue.len() > MAX_QUEUED_NOTIFICATIONS {
                let old: Vec<_> = queue.drain(..=queue.len() - MAX_QUEUED_NOTIFICATIONS).collect();
                let lines = old.into_iter().rev().flat_map(|old| match old.event.as_str() {
                    "backlog" => old.lines,
                    _ => vec![format!("{}: {}", old.at, old.subject)],
                });
                queue.push_front(Notification::new(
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
    pub fn is_reported_overdue(&self, node: &str) -> bool {
        self.reported.missing.contains_key(node)
    }

    /// Returns the oldest notification that is queued for `transport`.
    #[must_use]
    pub fn next_notification(&self, transport: NotifyTransport) -> Option<&Notification> {
        self.waiting.get(&transport)?.front()
    }

    /// Removes the oldest queued notification of `transport`, and clears the transport's failure.
    pub fn mark_delivered(&mut self, transport: NotifyTransport) {
        self.waiting.get_mut(&transport).and_then(VecDeque::pop_front);
        self.failures.remove(&transport);
    }

    /// Records a failed delivery. The notification stays at the head of its queue.
    pub fn mark_failed(&mut self, transport: NotifyTransport, why: String, now: Timestamp) {
        self.failures.entry(transport).or_insert((now, String::new())).1 = why;
    }

    /// Returns a description of each failing transport.
    #[must_use]
    pub fn delivery_problems(&self) -> Vec<String> {
        let failures = self.failures.iter();
        failures
            .map(|(transport, (since, why))| {
                format!("delivery by {} has been failing since {since}: {why}", transport.name())
            })
            .collect()
    }
}
