//! Who has done what in a fleet: the groups' lock histories and the changes of the quarantine, in one list.

use std::cmp::Reverse;

use jiff::Timestamp;
use lockkeeper_core::{
    lock::{
        history::{LockHistoryAction, LockHistoryEntry},
        semaphore::FLEET_LOCK_REASON,
    },
    quarantine::{LiftedEntry, QuarantineEntry},
    reason::Reason,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    pub at: Timestamp,
    pub by: String,
    /// What was done, as in `halted group web`.
    pub what: String,
    /// Of a failure, only the first clause: the incident or the machine's log has the rest.
    pub why: String,
    /// A machine has taken or released its own slot.
    pub is_routine: bool,
}

impl AuditEvent {
    fn new(at: Timestamp, by: &str, what: String, reason: &Reason) -> Self {
        let mut why = reason.summary();
        if !reason.output().is_empty() || reason.log().is_some() {
            why.truncate(why.find("; ").unwrap_or(why.len()));
        }
        Self { at, by: by.to_owned(), what, why, is_routine: false }
    }

    #[must_use]
    pub fn from_lock(group: &str, entry: &LockHistoryEntry) -> Self {
        use LockHistoryAction as Action;
        let name = &entry.name;
        let what = match entry.action {
            Action::Locked => format!("took a slot in {group}"),
            Action::Unlocked => format!("released its slot in {group}"),
            Action::LockedByHand => format!("took a slot in {group} for {name}"),
            Action::UnlockedByForce => format!("freed the slot of {name} in {group}"),
            Action::Halted => format!("halted {group}"),
            Action::Resumed if name.is_empty() => format!("resumed {group}"),
            Action::Resumed => format!("lifted one of the halts of {group}"),
            Action::MaxSet => format!("changed the slots of {group}: {name}"),
            Action::Overdue => format!("found {name} overdue in {group}"),
            Action::Ordered => format!("gave an order to {group}"),
            Action::OrderEnded => format!("ended the order to {group}"),
            Action::SettingChanged => format!("changed a setting of {name}"),
        };
        let is_routine = matches!(entry.action, Action::Locked | Action::Unlocked);
        let reason =
            if entry.reason == FLEET_LOCK_REASON { &Reason::default() } else { &entry.reason };
        Self { is_routine, ..Self::new(entry.at, &entry.by, what, reason) }
    }

    /// Like [`Self::from_lock`], but for a standalone machine, so it mentions no slots or groups.
    #[must_use]
    pub fn from_own_lock(entry: &LockHistoryEntry) -> Self {
        use LockHistoryAction as Action;
        let what = match entry.action {
            Action::Locked => "began",
            Action::Unlocked => "finished",
            Action::LockedByHand => "locked this machine",
            Action::UnlockedByForce => "unlocked this machine",
            Action::Overdue => "took longer than expected",
            _ => return Self::from_lock("updates", entry),
        };
        Self { what: what.to_owned(), ..Self::from_lock("", entry) }
    }
}

/// Adds the changes of the quarantine to `events`, which are oldest first, and returns all, newest first.
#[must_use]
pub fn with_quarantine_changes(
    mut events: Vec<AuditEvent>,
    entries: &[QuarantineEntry],
    lifted: &[LiftedEntry],
) -> Vec<AuditEvent> {
    events.extend(entries.iter().map(|entry| {
        let what = format!("quarantined {}", entry.summary());
        AuditEvent::new(entry.since, &entry.by, what, &entry.reason)
    }));
    for LiftedEntry { versions, by, reason, at, added, .. } in lifted {
        if let Some((by, at)) = added {
            events.push(AuditEvent::new(
                *at,
                by,
                format!("quarantined {versions}"),
                &Reason::default(),
            ));
        }
        events.push(AuditEvent::new(
            *at,
            by,
            format!("lifted the quarantine of {versions}"),
            &reason.into(),
        ));
    }
    events.reverse();
    events.sort_by_key(|event| Reverse(event.at));
    events
}
