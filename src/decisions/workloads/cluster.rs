//! Decides which workloads lockkeeper may start after a reboot. A cluster manager may have moved a
//! workload to another machine by then, and a second copy could destroy data. So if a cluster
//! manager is present, lockkeeper starts only workloads that are known to belong to this machine.

use lockkeeper_core::glob::matches_any_glob;
use serde::{Deserialize, Serialize};

use super::{
    boot::BootDependencyGraph,
    mount_points::is_mount,
    owner::{WorkloadAfterReboot, WorkloadOwner, WorkloadStarter},
    record::WorkloadRecord,
    restore_policy::RestoreMode,
    unit::SystemdUnit,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadKind {
    /// A systemd service, socket, timer, path or target.
    Unit,
    /// A systemd mount unit.
    Mount,
    Container,
}

impl WorkloadKind {
    /// Classifies a systemd unit by the suffix of its name.
    #[must_use]
    pub fn from_unit_name(name: &str) -> Self {
        if is_mount(name) { Self::Mount } else { Self::Unit }
    }
}

/// The cluster managers that were detected on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterManagers {
    /// Cluster managers that can move any workload, including containers, to another machine.
    #[serde(rename = "of_all")]
    pub managing_all: Vec<String>,
    /// Cluster managers that can move systemd units, but not containers, to another machine.
    #[serde(rename = "of_units")]
    pub managing_units: Vec<String>,
    /// The error message if detecting cluster managers failed.
    pub unknown: Option<String>,
}

/// Services of cluster managers that can move any workload to another machine.
const GENERAL_CLUSTER_MANAGER_SERVICES: [&str; 2] = ["pacemaker.service", "corosync.service"];
/// Services of cluster managers that can move only systemd units to another machine. `*` is a
/// wildcard.
const UNIT_ONLY_CLUSTER_MANAGER_SERVICES: [&str; 8] = [
    "keepalived.service",
    "patroni.service",
    "patroni@*.service",
    "repmgrd.service",
    "repmgrd@*.service",
    "repmgr-*.service",
    "drbd.service",
    "drbd-reactor.service",
];
/// The name reported for DRBD if its kernel module is loaded but no DRBD service is in use.
const DRBD_MODULE_NAME: &str = "DRBD";
/// Pacemaker adds a drop-in with this file name to each unit that it starts.
const PACEMAKER_DROP_IN: &str = "/50-pacemaker.conf";

impl ClusterManagers {
    /// Returns the names and glob patterns of the services that indicate a cluster manager.
    pub fn service_patterns() -> impl Iterator<Item = &'static str> {
        GENERAL_CLUSTER_MANAGER_SERVICES.into_iter().chain(UNIT_ONLY_CLUSTER_MANAGER_SERVICES)
    }

    /// Detects cluster managers among `units`. A service counts if it is enabled, or in any state
    /// other than inactive. `drbd_loaded` tells whether the DRBD kernel module is loaded.
    #[must_use]
    pub fn detect(units: &[SystemdUnit], drbd_loaded: bool) -> Self {
        let in_use = units.iter().filter(|unit| {
            unit.load == "loaded"
                && (unit.active != "inactive" || unit.file_state.starts_with("enabled"))
        });
        let names = in_use.map(|unit| unit.name.clone());
        let (managing_all, mut managing_units): (Vec<_>, Vec<_>) =
            names.partition(|name| GENERAL_CLUSTER_MANAGER_SERVICES.contains(&name.as_str()));
        if drbd_loaded && !managing_units.iter().any(|name| name.starts_with("drbd")) {
            managing_units.push(DRBD_MODULE_NAME.to_owned());
        }
        Self { managing_all, managing_units, unknown: None }
    }

    /// Represents a failed detection, which is treated as if a cluster manager were present.
    #[must_use]
    pub fn from_detection_failure(why: String) -> Self {
        Self { unknown: Some(why), ..Self::default() }
    }

    /// Decides who owns a workload and whether lockkeeper may start it. `starter` is `None` in
    /// records written by older versions. `start_anyway` is true if the workload is listed in
    /// `workloads.start_anyway`.
    #[must_use]
    pub fn decide_workload_ownership(
        &self,
        kind: WorkloadKind,
        starter: Option<WorkloadStarter>,
        start_anyway: bool,
    ) -> WorkloadOwnership {
        let starter = starter.unwrap_or(WorkloadStarter::Nobody);
        let skipped =
            |owner, why: &str| WorkloadOwnership { owner, skip_reason: Some(why.to_owned()) };
        let owner = starter.owner();
        match (kind, starter) {
            (_, WorkloadStarter::Boot | WorkloadStarter::CreatingUnit) => {
                return WorkloadOwnership { owner, skip_reason: None };
            }
            (WorkloadKind::Mount, _) => {
                return skipped(
                    owner,
                    "it is not mounted at boot, and lockkeeper does not mount file systems",
                );
            }
            _ if start_anyway => {
                return WorkloadOwnership { owner: WorkloadOwner::Person, skip_reason: None };
            }
            _ => {}
        }
        if let Some(why) = starter.skip_reason() {
            return skipped(owner, why);
        }
        if let Some(why) = &self.unknown {
            let why = format!(
                "nothing pulls it in at boot, and lockkeeper cannot tell whether a cluster manager runs here: {why}"
            );
            return skipped(WorkloadOwner::Orchestrator, &why);
        }
        let managing_units = self.managing_units.iter().filter(|_| kind == WorkloadKind::Unit);
        match self.managing_all.iter().chain(managing_units).next() {
            Some(manager) => {
                let why = format!(
                    "nothing pulls it in at boot, and {manager} may move it to another machine"
                );
                skipped(WorkloadOwner::Orchestrator, &why)
            }
            None => WorkloadOwnership { owner, skip_reason: None },
        }
    }
}

/// A workload's owner, and whether lockkeeper is responsible for restoring the workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkloadOwnership {
    pub owner: WorkloadOwner,
    /// Why lockkeeper neither starts the workload nor requires it to run. `None` if lockkeeper
    /// restores it.
    pub skip_reason: Option<String>,
}

impl WorkloadOwnership {
    /// Stores the ownership decision in the fields of a recorded unit or container.
    fn store_in_workload_fields(
        self,
        starter: &mut Option<WorkloadStarter>,
        skip_reason: &mut Option<String>,
    ) {
        if self.owner == WorkloadOwner::Orchestrator
            && starter.is_none_or(|current| current == WorkloadStarter::Nobody)
        {
            *starter = Some(WorkloadStarter::Cluster);
        }
        *skip_reason = self.skip_reason;
    }
}

impl WorkloadRecord {
    /// Fills in who starts each recorded workload after a reboot, based on systemd's dependency
    /// graph.
    #[must_use]
    pub fn with_starters(mut self, boot: &BootDependencyGraph) -> Self {
        let starter_for = |comes| {
            if comes == WorkloadAfterReboot::ByItself {
                WorkloadStarter::Boot
            } else {
                WorkloadStarter::Nobody
            }
        };
        let containers: Vec<WorkloadStarter> = self
            .containers
            .iter()
            .map(|container| starter_for(boot.predict_container_after_reboot(&self, container).0))
            .collect();
        for (container, predicted) in self.containers.iter_mut().zip(containers) {
            let starter =
                if container.unit_creates_new { WorkloadStarter::CreatingUnit } else { predicted };
            // A starter derived from the container's labels takes precedence, even if the engine
            // would also start the container.
            container.starter.get_or_insert(starter);
        }
        for recorded in &mut self.units {
            let unit = boot.units.get(&recorded.name);
            let is = |test: fn(&SystemdUnit) -> bool| unit.is_some_and(test);
            recorded.starter = Some(if is(is_started_by_pacemaker) {
                WorkloadStarter::Pacemaker
            } else if is(|unit| unit.is_finished_one_off() && unit.restore_policy.restore.is_none())
            {
                WorkloadStarter::FinishedJob
            } else if WorkloadKind::from_unit_name(&recorded.name) == WorkloadKind::Mount
                && !is(is_mounted_at_boot)
            {
                WorkloadStarter::Nobody
            } else {
                starter_for(boot.predict_unit_after_reboot(recorded).0)
            });
        }
        let by_hand = self.units.iter().filter(|unit| {
            WorkloadKind::from_unit_name(&unit.name) == WorkloadKind::Mount
                && unit.starter != Some(WorkloadStarter::Boot)
        });
        let mounts: Vec<String> = by_hand.map(|unit| unit.name.clone()).collect();
        for recorded in &mut self.units {
            let needed = mounts.iter().find(|mount| {
                **mount != recorded.name && boot.is_dependency_of(mount, &recorded.name)
            });
            recorded.mounts = needed.cloned();
        }
        self
    }

    /// Sets `RestoreMode::No` on every workload that lockkeeper must not start. `start_anyway`
    /// holds the glob patterns of workloads that the administrator exempts from this rule.
    #[must_use]
    pub fn with_foreign_workloads_skipped(
        mut self,
        managers: &ClusterManagers,
        start_anyway_globs: &[String],
    ) -> Self {
        for unit in &mut self.units {
            let start_anyway = matches_any_glob(start_anyway_globs, &unit.name);
            let ownership = managers.decide_workload_ownership(
                WorkloadKind::from_unit_name(&unit.name),
                unit.starter,
                start_anyway,
            );
            let needs =
                unit.mounts.as_ref().filter(|_| unit.starter != Some(WorkloadStarter::Boot));
            let unmounted = needs.map(|mount| {
                format!("it needs {mount}, and lockkeeper does not mount file systems")
            });
            ownership.store_in_workload_fields(&mut unit.starter, &mut unit.skip_reason);
            unit.skip_reason = unit.skip_reason.take().or(unmounted);
            if unit.skip_reason.is_some() {
                unit.restore = RestoreMode::No;
            }
        }
        for container in &mut self.containers {
            let start_anyway = matches_any_glob(start_anyway_globs, &container.name);
            let ownership = managers.decide_workload_ownership(
                WorkloadKind::Container,
                container.starter,
                start_anyway,
            );
            ownership.store_in_workload_fields(&mut container.starter, &mut container.skip_reason);
            if container.skip_reason.is_some() {
                container.restore = RestoreMode::No;
            }
        }
        let users = self.users.into_iter();
        self.users = users
            .map(|(name, record)| {
                (name, record.with_foreign_workloads_skipped(managers, start_anyway_globs))
            })
            .collect();
        self
    }
}

fn is_started_by_pacemaker(unit: &SystemdUnit) -> bool {
    unit.config_files.iter().any(|file| file.ends_with(PACEMAKER_DROP_IN))
}

/// Returns whether a target pulls in the mount. A `noauto` mount is pulled in only by services that
/// need it, if at all.
fn is_mounted_at_boot(unit: &SystemdUnit) -> bool {
    unit.wanted_by.iter().any(|by| by.ends_with(".target"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        container::{Container, RestartPolicy},
        testing::{
            hand_started_unit, record_of, running_container, running_service, to_strings,
            unit_wanted_by, units_by_name,
        },
    };

    fn sample_cluster_manager_unit(name: &str, active: &str, file: &str) -> SystemdUnit {
        let [active, file_state] = [active, file].map(str::to_owned);
        SystemdUnit { active, file_state, ..running_service(name) }
    }

    fn sample_cluster_managers(name: &str) -> ClusterManagers {
        ClusterManagers::detect(&[sample_cluster_manager_unit(name, "active", "enabled")], false)
    }

    #[test]
    fn cluster_manager_is_detected_when_running_or_enabled() {
        let gone = SystemdUnit {
            load: "not-found".to_owned(),
            ..sample_cluster_manager_unit("x", "inactive", "")
        };
        for (unit, drbd, of_all, of_units) in [
            (sample_cluster_manager_unit("pacemaker.service", "active", "disabled"), false, 1, 0),
            (sample_cluster_manager_unit("corosync.service", "inactive", "enabled"), false, 1, 0),
            (sample_cluster_manager_unit("pacemaker.service", "failed", "disabled"), false, 1, 0),
            (sample_cluster_manager_unit("pacemaker.service", "inactive", "disabled"), false, 0, 0),
            (sample_cluster_manager_unit("patroni@main.service", "active", "enabled"), false, 0, 1),
            (SystemdUnit { name: "pacemaker.service".to_owned(), ..gone.clone() }, false, 0, 0),
            (gone, true, 0, 1),
            (sample_cluster_manager_unit("drbd.service", "active", "enabled"), true, 0, 1),
        ] {
            let detected = ClusterManagers::detect(std::slice::from_ref(&unit), drbd);
            assert_eq!(
                (detected.managing_all.len(), detected.managing_units.len()),
                (of_all, of_units),
                "{unit:?}"
            );
        }
    }

    /// These cases mirror the ownership tables in the manual.
    #[test]
    fn ownership_decides_whether_a_workload_is_restored() {
        let none = ClusterManagers::default;
        let unknown = || ClusterManagers::from_detection_failure("no answer".to_owned());
        let all = || sample_cluster_managers("pacemaker.service");
        let roles = || sample_cluster_managers("keepalived.service");
        let (boot, nobody) = (Some(WorkloadStarter::Boot), Some(WorkloadStarter::Nobody));
        // (kind, starter, cluster managers, listed in `start_anyway`, expected owner, lockkeeper
        // restores it)
        for (kind, starter, managers, start_anyway, owner, restored) in [
            (WorkloadKind::Unit, boot, all(), false, WorkloadOwner::Boot, true),
            (WorkloadKind::Unit, boot, unknown(), false, WorkloadOwner::Boot, true),
            (WorkloadKind::Unit, nobody, none(), false, WorkloadOwner::Person, true),
            (WorkloadKind::Unit, nobody, all(), false, WorkloadOwner::Orchestrator, false),
            (WorkloadKind::Unit, nobody, all(), true, WorkloadOwner::Person, true),
            (WorkloadKind::Unit, nobody, roles(), false, WorkloadOwner::Orchestrator, false),
            (WorkloadKind::Unit, nobody, roles(), true, WorkloadOwner::Person, true),
            (WorkloadKind::Unit, nobody, unknown(), false, WorkloadOwner::Orchestrator, false),
            (WorkloadKind::Unit, None, none(), false, WorkloadOwner::Person, true),
            (WorkloadKind::Unit, None, all(), false, WorkloadOwner::Orchestrator, false),
            (
                WorkloadKind::Unit,
                Some(WorkloadStarter::Pacemaker),
                none(),
                false,
                WorkloadOwner::Orchestrator,
                false,
            ),
            (
                WorkloadKind::Unit,
                Some(WorkloadStarter::FinishedJob),
                none(),
                false,
                WorkloadOwner::Job,
                false,
            ),
            (
                WorkloadKind::Unit,
                Some(WorkloadStarter::FinishedJob),
                none(),
                true,
                WorkloadOwner::Person,
                true,
            ),
            (WorkloadKind::Container, boot, all(), false, WorkloadOwner::Boot, true),
            (WorkloadKind::Container, nobody, none(), false, WorkloadOwner::Person, true),
            (WorkloadKind::Container, nobody, all(), false, WorkloadOwner::Orchestrator, false),
            (WorkloadKind::Container, nobody, roles(), false, WorkloadOwner::Person, true),
            (WorkloadKind::Container, nobody, unknown(), false, WorkloadOwner::Orchestrator, false),
            // The container's unit creates a new container, and that unit is in the record too.
            (
                WorkloadKind::Container,
                Some(WorkloadStarter::CreatingUnit),
                all(),
                false,
                WorkloadOwner::Job,
                true,
            ),
            (WorkloadKind::Mount, boot, all(), false, WorkloadOwner::Boot, true),
            (WorkloadKind::Mount, nobody, none(), false, WorkloadOwner::Person, false),
            (WorkloadKind::Mount, nobody, none(), true, WorkloadOwner::Person, false),
            (WorkloadKind::Mount, None, none(), false, WorkloadOwner::Person, false),
        ] {
            let ownership = managers.decide_workload_ownership(kind, starter, start_anyway);
            let found = (ownership.owner, ownership.skip_reason.is_none());
            assert_eq!(
                found,
                (owner, restored),
                "{kind:?} {starter:?} {managers:?} {start_anyway}: {ownership:?}"
            );
        }
    }

    #[test]
    fn containers_of_orchestrators_and_job_runners_are_not_restored() {
        let none = ClusterManagers::default();
        for (starter, owner) in [
            (WorkloadStarter::Swarm, WorkloadOwner::Orchestrator),
            (WorkloadStarter::Kubernetes, WorkloadOwner::Orchestrator),
            (WorkloadStarter::Ecs, WorkloadOwner::Orchestrator),
            (WorkloadStarter::Nomad, WorkloadOwner::Orchestrator),
            (WorkloadStarter::ComposeRun, WorkloadOwner::Job),
            (WorkloadStarter::Runner, WorkloadOwner::Job),
        ] {
            let found =
                none.decide_workload_ownership(WorkloadKind::Container, Some(starter), false);
            assert!(found.owner == owner && found.skip_reason.is_some(), "{starter:?}: {found:?}");
        }
    }

    #[test]
    fn starters_are_determined_when_the_record_is_taken() {
        let mount = |name: &str, by: &[&str]| SystemdUnit {
            sub: "mounted".to_owned(),
            ..unit_wanted_by(name, by)
        };
        let file = "/run/systemd/system/shop-db.service.d/50-pacemaker.conf";
        let units = [
            running_service("web.service"),
            hand_started_unit("report.service"),
            SystemdUnit { config_files: to_strings(&[file]), ..running_service("shop-db.service") },
            mount("srv.mount", &["local-fs.target"]),
            mount("srv-shared.mount", &["vault.service", "web.service"]),
            hand_started_unit("vault.service"),
            unit_wanted_by("multi-user.target", &["graphical.target"]),
            unit_wanted_by("local-fs.target", &["multi-user.target"]),
        ];
        let boot = BootDependencyGraph {
            units: units_by_name(&units),
            default_target: "graphical.target".to_owned(),
            ..BootDependencyGraph::default()
        };
        let always = Container { policy: RestartPolicy::Always, ..running_container("always") };
        let record =
            record_of(&units, &[always, running_container("by-hand")]).with_starters(&boot);
        let skipped = |managers: &ClusterManagers, named: &[&str]| -> Vec<String> {
            let record =
                record.clone().with_foreign_workloads_skipped(managers, &to_strings(named));
            let units = record.units.iter().filter(|u| u.restore == RestoreMode::No);
            let containers = record.containers.iter().filter(|c| c.restore == RestoreMode::No);
            units.map(|u| u.name.clone()).chain(containers.map(|c| c.name.clone())).collect()
        };
        let always = ["shop-db.service", "srv-shared.mount", "vault.service"];
        assert_eq!(skipped(&ClusterManagers::default(), &[]), always);
        assert_eq!(
            skipped(&sample_cluster_managers("pacemaker.service"), &[]),
            ["report.service", "shop-db.service", "srv-shared.mount", "vault.service", "by-hand"]
        );
        assert_eq!(
            skipped(&sample_cluster_managers("pacemaker.service"), &["report*", "by-hand"]),
            always
        );
        let web = record.units.iter().find(|unit| unit.name == "web.service");
        assert_eq!(web.and_then(|web| web.mounts.as_deref()), Some("srv-shared.mount"));
    }
}
