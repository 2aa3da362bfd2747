//! Decides which snaps are refreshed in a cycle, and for how long snapd's own refreshes are held.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{
    change::{
        ChangeItem, ChangeKind,
        offer::{Admission, Offer, OfferedItem},
    },
    glob::matches_glob,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        version::NamedVersion,
    },
};
use serde::Deserialize;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// If lockkeeper stops checking, snapd goes on by itself after this long.
const SHORTEST_HOLD: SignedDuration = SignedDuration::from_hours(7 * 24);
/// The tasks of a refresh that come before anything of the new revision runs.
const TASKS_BEFORE_NEW_REVISION: [&str; 6] = [
    "prerequisites",
    "download-snap",
    "validate-snap",
    "mount-snap",
    "stop-snap-services",
    "unlink-current-snap",
];

/// An installed snap, or a revision in the store, as snapd describes it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Snap {
    pub name: String,
    pub revision: String,
    pub version: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// The end of an administrator's hold on this snap. snapd still reports it afterwards.
    pub hold: Option<Timestamp>,
    pub apps: Vec<SnapApp>,
    /// One of its programs runs, apart from its services. snapd then refuses a refresh.
    #[serde(skip)]
    pub is_in_use: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SnapApp {
    pub name: String,
    /// Set for a service.
    pub daemon: Option<String>,
}

/// An operation of snapd.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SnapChange {
    pub id: String,
    pub kind: String,
    pub summary: String,
    pub status: String,
    pub ready: bool,
    pub err: Option<String>,
    pub tasks: Vec<SnapTask>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SnapTask {
    pub kind: String,
    pub status: String,
}

impl Snap {
    /// Returns the name that the snap has in a change and in the quarantine.
    #[must_use]
    pub fn item_name(&self) -> String {
        format!("snap:{}", self.name)
    }

    fn refresh_to(&self, new: &Self) -> Offer {
        let item = ChangeItem {
            restarts: self.service_units().collect(),
            ..ChangeItem::new(&self.item_name(), &self.revision, &new.revision)
        };
        let contents = [self, new].map(|snap| vec![NamedVersion::new(&snap.name, &snap.version)]);
        let items = vec![OfferedItem { item, contents, ..OfferedItem::default() }];
        Offer { kind: ChangeKind::Snap, name: format!("snap {}", self.name), items }
    }

    /// Returns whether `cgroup` is the scope in which snapd runs one of the snap's commands.
    #[must_use]
    pub fn runs_command_in(&self, cgroup: &str) -> bool {
        matches_glob(&format!("snap.{}.*.scope", self.name), cgroup) && !cgroup.contains(".hook.")
    }

    pub fn service_units(&self) -> impl Iterator<Item = String> {
        let services = self.apps.iter().filter(|app| app.daemon.is_some());
        services.map(|app| format!("snap.{}.{}.service", self.name, app.name))
    }
}

impl SnapChange {
    /// Returns whether the change may stop services now. That of a kernel only waits for the reboot.
    #[must_use]
    pub fn is_disruptive(&self) -> bool {
        self.status != "Wait"
            && ["refresh", "revert", "install", "remove"]
                .iter()
                .any(|word| self.kind.contains(word))
    }

    /// Returns whether a failed refresh has got far enough for the new revision to be at fault.
    #[must_use]
    pub fn has_failed_by_revision(&self) -> bool {
        self.tasks
            .iter()
            .any(|task| task.status == "Error" && !TASKS_BEFORE_NEW_REVISION.contains(&&*task.kind))
    }
}

/// Returns the hold that an administrator has set, given the `current` one and lockkeeper's `own`.
#[must_use]
pub fn administrators_hold(
    current: Option<Timestamp>,
    own: &[Timestamp],
    now: Timestamp,
) -> Option<Timestamp> {
    current.filter(|until| *until > now && !own.contains(until))
}

/// Returns when lockkeeper's hold ends. It moves once a day, and outlasts two missed checks.
#[must_use]
pub fn hold_end(now: Timestamp, check_interval: Duration) -> Timestamp {
    let checks = SignedDuration::try_from(check_interval * 3).unwrap_or(SHORTEST_HOLD);
    let end = (now + checks.max(SHORTEST_HOLD) + DAY).as_second();
    Timestamp::from_second(end - end.rem_euclid(DAY.as_secs())).unwrap_or(now)
}

/// Returns whether a foreign hold could end between two checks. It is then extended to lockkeeper's.
#[must_use]
pub fn ends_soon(until: Timestamp, now: Timestamp, check_interval: Duration) -> bool {
    let checks = SignedDuration::try_from(check_interval * 3).unwrap_or(DAY);
    now.duration_until(until) < checks.max(DAY)
}

/// Sorts the `offered` revisions into those to install and those that are kept back.
#[must_use]
pub fn plan_refreshes(
    installed: &[Snap],
    offered: &[Snap],
    hold: Option<Timestamp>,
    now: Timestamp,
    admit: impl Fn(Offer) -> Admission,
) -> Vec<Admission> {
    let plan = |old: &Snap| {
        let new =
            offered.iter().find(|new| new.name == old.name && new.revision != old.revision)?;
        let (name, mut admission) = (&old.name, admit(old.refresh_to(new)));
        let (code, text) = if old.hold.is_some_and(|until| until > now) {
            (
                KeepBackCode::Held,
                format!("it is on hold (`snap refresh --unhold {name}` releases it)"),
            )
        } else if hold.is_some() {
            (
                KeepBackCode::Held,
                "all snaps are on hold (`snap refresh --unhold` releases them)".to_owned(),
            )
        } else if ["kernel", "gadget"].contains(&&*old.kind) {
            (
                KeepBackCode::Refused,
                format!(
                    "snapd reboots for the snap {name}: run `rebootctl run snap refresh {name}`"
                ),
            )
        } else if old.is_in_use {
            (
                KeepBackCode::Refused,
                format!(
                    "a program of the snap {name} is running: end it, or run `snap refresh --ignore-running {name}`"
                ),
            )
        } else {
            return Some(admission);
        };
        admission.refuse(&KeepBackReason::new(code, text));
        Some(admission)
    };
    installed.iter().filter_map(plan).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snap(name: &str, revision: &str) -> Snap {
        Snap { name: name.to_owned(), revision: revision.to_owned(), ..Snap::default() }
    }

    #[test]
    fn held_snaps_and_kernels_are_kept_back() {
        let installed = [
            Snap { hold: Some(Timestamp::MIN), ..snap("lxd", "1") },
            snap("same", "2"),
            Snap { hold: Some(Timestamp::MAX), ..snap("held", "1") },
            Snap { kind: "kernel".to_owned(), ..snap("pc-kernel", "1") },
        ];
        let offered = ["lxd", "same", "held", "pc-kernel", "stranger"].map(|name| snap(name, "2"));
        let codes = |hold| -> Vec<String> {
            let all = plan_refreshes(
                &installed,
                &offered,
                hold,
                Timestamp::UNIX_EPOCH,
                crate::container_images::admit_all,
            )
            .into_iter();
            all.map(|admission| {
                admission.kept_back.first().map_or("ready", |(_, why)| why.code.as_str()).to_owned()
            })
            .collect()
        };
        assert_eq!(codes(None), ["ready", "held", "refused"]);
        assert_eq!(codes(Some(Timestamp::MAX)), ["held"; 3]);
    }

    #[test]
    fn a_refresh_that_waits_for_the_reboot_does_not_block_it() {
        for (status, is_disruptive) in [("Doing", true), ("Wait", false)] {
            let change = serde_json::json!({"kind": "refresh-snap", "status": status});
            assert_eq!(SnapChange::deserialize(change).unwrap().is_disruptive(), is_disruptive);
        }
    }

    #[test]
    fn a_running_program_keeps_its_snap_back_and_is_no_fault_of_the_revision() {
        let lxd = snap("lxd", "1");
        assert!(
            lxd.runs_command_in("snap.lxd.lxc-3f2a.scope")
                && !lxd.runs_command_in("snap.lxd.daemon.service")
        );
        for (task, is_fault) in [
            ("unlink-current-snap", false),
            ("stop-snap-services", false),
            ("start-snap-services", true),
        ] {
            let change = serde_json::json!({"err": "it has running jobs", "tasks": [{"kind": task, "status": "Error"}]});
            assert_eq!(SnapChange::deserialize(change).unwrap().has_failed_by_revision(), is_fault);
        }
    }

    #[test]
    fn own_hold_ends_and_is_told_from_an_administrators() {
        let now: Timestamp = "2026-12-01T10:00:00Z".parse().unwrap();
        let end = hold_end(now, Duration::from_mins(45));
        assert_eq!(end.to_string(), "2026-12-09T00:00:00Z");
        assert!(hold_end(now, Duration::from_hours(7 * 24)) > now + DAY * 21);
        assert_eq!(
            [now + DAY / 12, end].map(|until| ends_soon(until, now, Duration::from_mins(45))),
            [true, false]
        );
        assert_eq!(administrators_hold(Some(end), &[end], now), None);
        assert_eq!(administrators_hold(Some(end), &[], now), Some(end));
        assert_eq!(administrators_hold(Some(now - DAY), &[], now), None);
    }
}
