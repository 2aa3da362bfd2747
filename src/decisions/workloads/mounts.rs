//! Ties containers to the file systems that hold their data. An engine creates a missing source of a bind mount, so
//! a container whose disk is away starts with an empty directory, and writes to the disk below.

use std::collections::BTreeSet;

use crate::{
    mount_points::{is_mount, mount_point, mount_point_of_name},
    record::{Container, RecordedContainer, SystemdUnit, Units, WorkloadRecord},
    restore_policy::RestoreMode,
    rootless::prefix_with_user,
};

fn automount_of(mount: &str) -> String {
    format!("{}.automount", mount.trim_end_matches(".mount"))
}

/// A file system with an automount unit is mounted as soon as it is used.
fn is_missing(mount: &str, units: &Units) -> bool {
    let is_active = |name: &str| units.get(name).is_some_and(|unit| unit.active == "active");
    !is_active(mount) && !is_active(&automount_of(mount))
}

impl RecordedContainer {
    /// Returns the first of its mounts that is not there. `units` has [`WorkloadRecord::mount_unit_names`].
    #[must_use]
    pub fn missing_mount(&self, units: &Units) -> Option<&String> {
        self.mounts.iter().find(|mount| is_missing(mount, units))
    }
}

impl WorkloadRecord {
    /// The mounts that the boot tries without requiring them, and those of containers.
    fn watched_mounts(&self) -> BTreeSet<&String> {
        let optional = self
            .units
            .iter()
            .filter(|unit| is_mount(&unit.name) && unit.restore == RestoreMode::BestEffort);
        // A cluster manager may have moved a container away, together with its disk.
        let ours = self.containers.iter().filter(|container| {
            container.restore != RestoreMode::No || self.lost.contains(&container.to_string())
        });
        let of_containers = ours.flat_map(|container| &container.mounts);
        optional.map(|unit| &unit.name).chain(of_containers).collect()
    }

    /// Returns the units whose state the other methods of this module need.
    #[must_use]
    pub fn mount_unit_names(&self) -> Vec<String> {
        let mounts = self.watched_mounts().into_iter();
        let below = self.containers.iter().flat_map(|container| container.submounts.clone());
        let of_users = self.users.values().flat_map(Self::mount_unit_names);
        let mounts = mounts.flat_map(|mount| [mount.clone(), automount_of(mount)]);
        mounts.chain(below).chain(of_users).collect()
    }

    /// Ties each of the `running` containers that has outlived its mount to that one of the `unmounted`.
    pub fn add_gone_mounts(&mut self, running: &[Container], unmounted: &Units) {
        for own in &mut self.containers {
            let now = running.iter().find(|now| now.id == own.id);
            let Some(source) = now.and_then(|now| now.detached_source.as_ref()) else { continue };
            let gone = unmounted.values().filter(|unit| source.starts_with(mount_point(unit)));
            own.mounts.extend(gone.map(|unit| unit.name.clone()));
        }
    }

    /// Adds the missing mounts to `lost`, with the containers that need them, and their units. Those must not be started.
    #[must_use]
    pub fn with_missing_mounts_lost(mut self, units: &Units) -> Self {
        let missing = self.watched_mounts().into_iter().filter(|mount| is_missing(mount, units));
        self.lost.extend(Vec::from_iter(missing.cloned()));
        let mut runners = Vec::new();
        for container in &mut self.containers {
            if container.restore != RestoreMode::No && container.missing_mount(units).is_some() {
                container.restore = RestoreMode::No;
                self.lost.insert(container.to_string());
                runners.extend(container.unit.clone());
            }
        }
        for unit in self.units.iter_mut().filter(|unit| unit.restore != RestoreMode::No) {
            if runners.contains(&unit.name) {
                unit.restore = RestoreMode::No;
                self.lost.insert(unit.name.clone());
            }
        }
        for (user, own) in std::mem::take(&mut self.users) {
            let own = own.with_missing_mounts_lost(units);
            let lost = own.lost.iter().filter(|name| !is_mount(name));
            self.lost.extend(lost.map(|name| prefix_with_user(&user, name)));
            self.users.insert(user, own);
        }
        self
    }

    /// Returns the directories of the watched mounts that are missing.
    #[must_use]
    pub fn missing_mount_points(&self, units: &Units) -> Vec<String> {
        let missing = self.watched_mounts().into_iter().filter(|mount| is_missing(mount, units));
        missing.map(|mount| mount_point_of_name(mount)).collect()
    }

    /// Returns whether one of the watched mounts is still being mounted.
    #[must_use]
    pub fn awaits_mount(&self, units: &Units) -> bool {
        self.watched_mounts()
            .into_iter()
            .any(|name| units.get(name).is_some_and(|unit| unit.active == "activating"))
    }

    /// Returns the directories of the watched mounts that have come since the record, and after `service`.
    #[must_use]
    pub fn mounts_after(&self, service: &SystemdUnit, units: &Units) -> Vec<String> {
        let mounts = self.watched_mounts().into_iter().filter_map(|name| units.get(name));
        let is_late = |mount: &&SystemdUnit| {
            mount.active == "active"
                && mount.since > Some(self.taken)
                && mount.since > service.since
        };
        mounts.filter(is_late).map(mount_point).collect()
    }

    /// Returns whether a mount of `recorded` has come since the record, and after the container. That then still
    /// sees the directory below.
    #[must_use]
    pub fn has_started_before_mount(
        &self,
        recorded: &RecordedContainer,
        now: &Container,
        units: &Units,
    ) -> bool {
        let mounts =
            recorded.mounts.iter().chain(&recorded.submounts).filter_map(|mount| units.get(mount));
        let mounted_at =
            mounts.filter(|mount| mount.active == "active").filter_map(|mount| mount.since).max();
        mounted_at > Some(self.taken) && mounted_at > now.started
    }
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;
    use crate::{
        record::SystemdUnit,
        testing::{hand_started_unit, record_of, running_container, units_by_name},
    };

    fn photos() -> Container {
        let bind_sources = ["/mnt/usb/photos", "/run/docker.sock"].map(Into::into).into();
        Container { bind_sources, ..running_container("photos") }
    }

    fn record() -> WorkloadRecord {
        let backup = SystemdUnit { nofail: true, ..hand_started_unit("mnt-backup.mount") };
        let others =
            ["-.mount", "run.mount", "mnt-usb.mount", "mnt-us.mount"].map(hand_started_unit);
        record_of(&[&others[..], &[backup]].concat(), &[photos()])
    }

    #[test]
    fn a_container_is_lost_with_its_mount() {
        for (active, lost) in [
            (&["mnt-usb.mount", "mnt-backup.mount"][..], ""),
            (&["mnt-usb.automount", "mnt-backup.mount"], ""),
            (&["mnt-usb.mount"], "mnt-backup.mount"),
            (&["mnt-backup.mount"], "container photos (docker), mnt-usb.mount"),
        ] {
            let units =
                units_by_name(&Vec::from_iter(active.iter().copied().map(hand_started_unit)));
            let record = record().with_missing_mounts_lost(&units);
            assert_eq!(Vec::from_iter(record.lost).join(", "), lost);
            let restore = record.containers[0].restore;
            assert_eq!(restore == RestoreMode::No, lost.contains("photos"), "{active:?}");
        }
    }

    #[test]
    fn the_mounts_of_a_cluster_manager_and_of_autofs_are_not_missed() {
        let mut of_cluster = record();
        of_cluster.containers[0].restore = RestoreMode::No;
        assert_eq!(
            Vec::from_iter(of_cluster.with_missing_mounts_lost(&Units::new()).lost),
            ["mnt-backup.mount"]
        );
        let autofs =
            SystemdUnit { service_type: "autofs".into(), ..hand_started_unit("mnt.mount") };
        let record = record_of(&[autofs, hand_started_unit("mnt-usb.mount")], &[photos()]);
        assert_eq!(record.containers[0].mounts, [""; 0]);
    }

    #[test]
    fn only_a_mount_that_has_come_late_in_this_cycle_needs_a_restart() {
        let record = record();
        let at = |seconds| Some(record.taken + SignedDuration::from_secs(seconds));
        for (started, mounted, is_early) in [(10, 20, true), (20, 10, false), (-20, -10, false)] {
            let mount = SystemdUnit { since: at(mounted), ..hand_started_unit("mnt-usb.mount") };
            let now = Container { started: at(started), ..photos() };
            let units = units_by_name(&[mount]);
            assert_eq!(
                record.has_started_before_mount(&record.containers[0], &now, &units),
                is_early
            );
        }
    }
}
