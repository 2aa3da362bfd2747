//! The persistent state of the notification sender. It survives restarts, and passes to the next
//! sender after a new election.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use jiff::{Timestamp, tz::TimeZone};
use serde::{Deserialize, Serialize};

use super::{
    alerts::ReportedIncidents,
    digest::{DigestCycles, DigestSchedule, EmptyDigestPolicy, build_digest_notification},
    message::Notification,
};
use crate::{
    incidents::Incident,
    overview::Fleet,
    problems::{Problem, Severity},
};

/// The newest schema version of [`NotificationOutbox`] that this build supports.
pub const OUTBOX_SCHEMA: u32 = 1;
/// If more notifications than this are queued, the oldest are merged into one list of their
/// subjects.
const MAX_QUEUED_NOTIFICATIONS: usize = 200;
/// A notification that was refused this often is dropped once the receiver accepts a later one.
const MAX_REFUSALS: u8 = 3;
/// The most problems that a failed ping names.
const MAX_ALARMS: usize = 50;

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

/// One configured receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    pub transport: NotifyTransport,
    /// Tells the webhooks of `notify.webhooks` apart.
    pub name: Option<String>,
    pub min_severity: Severity,
}

impl Destination {
    /// Returns the destination of a transport that has only one.
    #[must_use]
    pub fn only(transport: NotifyTransport) -> Self {
        Self { transport, name: None, min_severity: Severity::Info }
    }

    /// Returns the name in messages and in the outbox: `mail`, `webhook`, `webhook pager`.
    #[must_use]
    pub fn label(&self) -> String {
        destination_label(self.transport, self.name.as_deref())
    }
}

fn destination_label(transport: NotifyTransport, name: Option<&str>) -> String {
    name.map_or(transport.name().to_owned(), |name| format!("{} {name}", transport.name()))
}

/// The result of sending a test notification to one destination.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransportTestResult {
    #[serde(rename = "way")]
    pub transport: NotifyTransport,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The delivery error, if the test failed.
    pub error: Option<String>,
}

impl std::fmt::Display for TransportTestResult {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let label = destination_label(self.transport, self.name.as_deref());
        match &self.error {
            None => write!(out, "{label}: sent"),
            Some(why) => write!(out, "{label}: failed: {why}"),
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

/// Whether a delivery has failed because of the receiver or of the notification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliveryFault {
    /// The receiver cannot take any notification now.
    #[default]
    Unavailable,
    /// The receiver has answered with an error, which may concern only this notification.
    Refused,
    /// The receiver objects to the content, most likely to its length.
    BadContent,
}

/// The problems that have been reported, and the notifications that still await delivery. The maps
/// are keyed by [`Destination::label`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotificationOutbox {
    schema: u32,
    reported: ReportedIncidents,
    last_digest: Option<Timestamp>,
    waiting: BTreeMap<String, VecDeque<Notification>>,
    /// For each failing destination, the time of its first failure and its latest error.
    failures: BTreeMap<String, (Timestamp, String)>,
    alarm: String,
}

impl NotificationOutbox {
    /// Queues a notification for each of the `incidents` of `fleet` that has opened, got worse or closed.
    pub fn queue_incidents(
        &mut self,
        fleet: &Fleet,
        incidents: &[Incident<'_>],
        destinations: &[Destination],
        now: Timestamp,
    ) {
        self.schema = OUTBOX_SCHEMA;
        let is_configured =
            |label: &String| destinations.iter().any(|known| known.label() == *label);
        self.waiting.retain(|label, _| is_configured(label));
        self.failures.retain(|label, _| is_configured(label));
        // A timestamp from a clock that was far ahead must not delay future digests.
        self.last_digest = Some(self.last_digest.map_or(now, |last| last.min(now)));
        let alarms = incidents.iter().flat_map(Incident::problems).filter(|problem| problem.alarm);
        self.alarm = alarms.take(MAX_ALARMS).map(Problem::headline).collect::<Vec<_>>().join("\n");
        for notification in self.reported.take_due_notifications(fleet, incidents, now) {
            self.queue(&notification, destinations);
        }
    }

    /// Returns the start of the period for which a digest is due, if one is.
    #[must_use]
    pub fn digest_due_since(
        &self,
        policy: NotificationPolicy,
        now: Timestamp,
        zone: &TimeZone,
    ) -> Option<Timestamp> {
        self.last_digest
            .filter(|last| policy.digest.is_some_and(|schedule| schedule.is_due(*last, now, zone)))
    }

    /// Queues the digest of the period that `cycles` were read for.
    pub fn queue_digest(
        &mut self,
        fleet: &Fleet,
        cycles: &DigestCycles,
        policy: NotificationPolicy,
        destinations: &[Destination],
    ) {
        let always = policy.digest.is_some_and(|schedule| schedule.always);
        let if_empty = if always { EmptyDigestPolicy::Send } else { EmptyDigestPolicy::Skip };
        if let Some(digest) =
            build_digest_notification(fleet, cycles, policy.unchecked_after, if_empty)
        {
            self.queue(&digest, destinations);
        }
        self.last_digest = Some(cycles.until);
    }

    fn queue(&mut self, notification: &Notification, destinations: &[Destination]) {
        let is_wanted = |destination: &&Destination| {
            destination.transport != NotifyTransport::Ping
                && notification.problem_severity() >= destination.min_severity
        };
        for destination in destinations.iter().filter(is_wanted) {
            let queue = self.waiting.entry(destination.label()).or_default();
            queue.push_back(notification.clone());
            if queue.len() > MAX_QUEUED_NOTIFICATIONS {
                let old: Vec<_> = queue.drain(..=queue.len() - MAX_QUEUED_NOTIFICATIONS).collect();
                let lines = old.into_iter().rev().flat_map(|old| match old.event.as_str() {
                    "backlog" => old.lines,
                    _ => vec![format!("{}: {}", old.at, old.subject)],
                });
                let subject = "Messages that could not be delivered earlier";
                queue.push_front(Notification::new("backlog", notification.at, subject, lines));
            }
        }
    }

    /// Returns what the dead man's switch is to be told; empty if the fleet is healthy.
    #[must_use]
    pub fn alarm(&self) -> &str {
        &self.alarm
    }

    /// Returns whether `node` was reported as down or overdue, and has not been reported as back.
    #[must_use]
    pub fn is_reported_away(&self, node: &str) -> bool {
        self.reported.is_reported_away(node)
    }

    /// Returns the notifications that are queued for `destination`, oldest first.
    pub fn queued(&self, destination: &Destination) -> impl Iterator<Item = &Notification> {
        self.waiting.get(&destination.label()).into_iter().flatten()
    }

    /// Removes the notification at `index` from the queue, and the earlier ones that are pointless
    /// now: one about the same problem would reopen its incident. Returns the next one's index.
    pub fn mark_delivered(&mut self, destination: &Destination, index: usize) -> usize {
        let (label, mut next) = (destination.label(), 0);
        if let Some(queue) = self.waiting.get_mut(&label).filter(|queue| index < queue.len()) {
            let mut later = queue.split_off(index);
            let problem =
                later.pop_front().and_then(|delivered| delivered.problem).map(|problem| problem.id);
            queue.retain(|earlier| {
                earlier.refusals < MAX_REFUSALS
                    && earlier
                        .problem
                        .as_ref()
                        .is_none_or(|earlier| Some(&earlier.id) != problem.as_ref())
            });
            next = queue.len();
            queue.append(&mut later);
        }
        if next == 0 {
            self.failures.remove(&label);
        }
        next
    }

    /// Records that the notification at `index` was not delivered. It stays in the queue.
    pub fn mark_failed(
        &mut self,
        destination: &Destination,
        index: usize,
        (fault, why): (DeliveryFault, String),
        now: Timestamp,
    ) {
        let label = destination.label();
        let notification = self.waiting.get_mut(&label).and_then(|queue| queue.get_mut(index));
        if let Some(notification) = notification.filter(|_| fault != DeliveryFault::Unavailable) {
            notification.refusals = notification.refusals.saturating_add(1);
            if fault == DeliveryFault::BadContent {
                notification.shorten();
            }
        }
        self.failures.entry(label).or_insert((now, String::new())).1 = why;
    }

    /// Returns a description of each failing destination.
    #[must_use]
    pub fn delivery_problems(&self) -> Vec<String> {
        let describe = |(label, (since, why)): (&String, &(Timestamp, String))| {
            format!("delivery by {label} has been failing since {since}: {why}")
        };
        self.failures.iter().map(describe).collect()
    }
}
