//! Urgent notifications that cannot wait for the digest. Each problem is reported once, and
//! problems of the same kind share one notification.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::message::Notification;
use crate::{
    cycle::state::SERVICE_STATUS_IN_SERVICE,
    fleet::{
        attention::{FleetTrouble, TroubleKind, find_fleet_troubles},
        overview::Fleet,
    },
    lock::semaphore::GroupHalt,
    text,
};

/// The problems that have already been notified and are still unresolved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedTroubles {
    /// Host names of the machines that were reported as overdue, by node id.
    pub(super) missing: BTreeMap<String, String>,
    /// The start time of each group's reported halt.
    halts: BTreeMap<String, Timestamp>,
    unchecked: BTreeSet<String>,
    /// Node ids of machines with a stalled maintainer script.
    stalled: BTreeSet<String>,
}

impl ReportedTroubles {
    /// Returns the notifications that are due, and marks their problems as reported.
    pub fn take_due_notifications(
        &mut self,
        fleet: &Fleet,
        now: Timestamp,
        unchecked_after: Option<Duration>,
    ) -> Vec<Notification> {
        let troubles = find_fleet_troubles(fleet, now, unchecked_after);
        let of_kind =
            |kind: TroubleKind| troubles.iter().filter(move |trouble| trouble.kind == kind);
        let halts = fleet
            .groups
            .iter()
            .filter_map(|(group, view)| Some((group.clone(), view.slots.halt.as_ref()?.since)));
        let halts: BTreeMap<_, _> = halts.collect();

        let overdue: Vec<_> = of_kind(TroubleKind::Overdue)
            .filter(|late| !self.missing.contains_key(late.id))
            .collect();
        let halted: Vec<_> = of_kind(TroubleKind::Halted)
            .filter(|group| self.halts.get(group.id) != halts.get(group.id))
            .collect();
        let known = |id: &str| self.unchecked.contains(id) || self.missing.contains_key(id);
        let unchecked: Vec<_> =
            of_kind(TroubleKind::Unchecked).filter(|machine| !known(machine.id)).collect();
        let stalled: Vec<_> = of_kind(TroubleKind::ScriptStalled)
            .filter(|machine| !self.stalled.contains(machine.id))
            .collect();

        let back = self.take_recovered_machines(fleet, now);
        self.missing.extend(overdue.iter().map(|late| (late.id.to_owned(), late.name.to_owned())));
        self.halts = halts;
        self.unchecked =
            of_kind(TroubleKind::Unchecked).map(|machine| machine.id.to_owned()).collect();
        self.stalled =
            of_kind(TroubleKind::ScriptStalled).map(|machine| machine.id.to_owned()).collect();
        let each = [
            ("not-back", overdue),
            ("script-stalled", stalled),
            ("halted", halted),
            ("unchecked", unchecked),
        ];
        each.into_iter()
            .filter_map(|(event, troubles)| build_trouble_notification(event, &troubles, now))
            .chain(back)
            .collect()
    }

    /// Removes the overdue machines that are back in service from `missing`, and returns a
    /// notification about them. A machine does not count as back just because an administrator has
    /// released its slot.
    fn take_recovered_machines(&mut self, fleet: &Fleet, now: Timestamp) -> Option<Notification> {
        let (holders, mut names, mut lines) = (fleet.holders(), Vec::new(), Vec::new());
        let mut title = "Back";
        self.missing.retain(|node, name| {
            let status = match fleet.machines.get(node) {
                _ if holders.contains_key(node.as_str()) => return true,
                Some(machine) if machine.service() != SERVICE_STATUS_IN_SERVICE => return true,
                Some(machine) => format!("in service again; {}", machine.status_line()),
                None => {
                    title = "No longer overdue";
                    "its slot is free again; it publishes no status".to_owned()
                }
            };
            lines.push(format!("{name}: {status}"));
            names.push(name.clone());
            false
        });
        let subject =
            format!("{title}: {}", text::abbreviated_list(names.iter().map(String::as_str), 3));
        (!names.is_empty()).then(|| Notification::new("back", now, &subject, lines))
    }
}

fn build_trouble_notification(
    event: &str,
    troubles: &[&FleetTrouble<'_>],
    now: Timestamp,
) -> Option<Notification> {
    let names = text::abbreviated_list(troubles.iter().map(|trouble| trouble.name), 3);
    let subject = format!("{}: {names}", troubles.first()?.kind.title());
    let lines = troubles.iter().flat_map(|trouble| {
        let advice = trouble.advice.as_ref().map(|(when, command)| format!("  {when}: {command}"));
        std::iter::once(format!("{}: {}", trouble.name, trouble.text)).chain(advice)
    });
    Some(Notification::new(event, now, &subject, lines))
}

/// Returns the problems that should trigger the dead man's switch, one per line; empty if there are
/// none. A halt by an administrator does not count.
#[must_use]
pub fn dead_mans_switch_alarm_text(
    fleet: &Fleet,
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> String {
    let halt = |group: &str| fleet.groups.get(group)?.slots.halt.as_ref();
    let urgent =
        find_fleet_troubles(fleet, now, unchecked_after).into_iter().filter(
            |trouble| match trouble.kind {
                TroubleKind::Overdue | TroubleKind::ScriptStalled | TroubleKind::Unchecked => true,
                TroubleKind::Halted => {
                    !halt(trouble.id).is_some_and(GroupHalt::is_by_administrator)
                }
                TroubleKind::SecurityKeptBack | TroubleKind::Stuck | TroubleKind::NotReporting => {
                    false
                }
            },
        );
    let lines = urgent.take(50).map(|trouble| {
        format!("{}: {}", trouble.kind.title(), text::sanitize_and_truncate_line(trouble.name, 80))
    });
    lines.collect::<Vec<_>>().join("\n")
}
