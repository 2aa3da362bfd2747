//! Predicts whether a workload starts automatically at boot, from systemd's dependency graph and
//! the containers' restart policies.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{
    container::engine_starts_at_boot,
    owner::WorkloadAfterReboot,
    record::{
        ContainerEngine, RecordedContainer, RecordedUnit, RestartPolicy, SystemdUnit, Units,
        WorkloadRecord,
    },
    restore_policy::RestoreMode,
};

/// Returns whether the unit's file was created under `/run` and will be gone after a reboot. Units
/// from generators, including netplan, do not count, because they are generated again at each boot.
fn has_volatile_unit_file(unit: &RecordedUnit) -> bool {
    unit.file.starts_with("/run/")
        && !unit.file.contains("/systemd/generator")
        && !unit.name.starts_with("netplan-")
}

/// The unit that starts Podman containers with the restart policy `always` at boot.
pub const PODMAN_RESTART_UNIT: &str = "podman-restart.service";

/// A snapshot of systemd's dependency graph, used to predict which units start at boot.
#[derive(Clone, Debug, Default)]
pub struct BootDependencyGraph {
    /// The active units that may be workloads, all targets, and [`PODMAN_RESTART_UNIT`].
    pub units: Units,
    /// The unit that `default.target` resolves to.
    pub default_target: String,
    /// Virtual machines and `systemd-nspawn` containers that nothing starts again after a reboot.
    pub machines: Vec<GuestMachine>,
    /// When the current boot finished.
    pub finished_at: Option<Timestamp>,
    /// The dependency graph of root's user manager (`systemctl --user`), if it runs and is
    /// relevant.
    pub root_user_manager: Option<Box<Self>>,
    /// Whether lingering is enabled for root, so that root's user manager starts at boot.
    pub root_lingers: bool,
}

/// A virtual machine or container that is registered with systemd-machined on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestMachine {
    pub name: String,
    /// Why the guest will not be started again after a reboot.
    pub why: &'static str,
}

impl BootDependencyGraph {
    /// Returns the unit that pulls in `name` at boot, or `None` if `name` is not started at boot.
    fn pulled_in_by(&self, name: &str) -> Option<&str> {
        self.find_parent_toward_default_target(name, &mut BTreeSet::new())
    }

    /// Returns whether `unit` is started at boot. The unit itself need not be part of the graph.
    pub(crate) fn starts_at_boot(&self, unit: &SystemdUnit) -> bool {
        let mut by = unit.wanted_by.iter().chain(&unit.triggered_by);
        by.any(|by| *by == self.default_target || self.pulled_in_by(by).is_some())
    }

    fn find_parent_toward_default_target<'a>(
        &'a self,
        name: &str,
        visited: &mut BTreeSet<&'a str>,
    ) -> Option<&'a str> {
        let unit = self.units.get(name)?;
        unit.wanted_by.iter().chain(&unit.triggered_by).map(String::as_str).find(|by| {
            *by == self.default_target
                || (visited.insert(by)
                    && self.find_parent_toward_default_target(by, visited).is_some())
        })
    }

    /// Returns whether starting the unit `name` also starts `dependency`, directly or indirectly.
    pub(crate) fn is_dependency_of(&self, dependency: &str, name: &str) -> bool {
        let mut visited = BTreeSet::from([dependency]);
        let mut pending = vec![dependency];
        while let Some(next) = pending.pop() {
            let by = self.units.get(next).into_iter().flat_map(|unit| &unit.wanted_by);
            pending.extend(by.map(String::as_str).filter(|by| visited.insert(by)));
        }
        visited.contains(name)
    }

    pub(crate) fn predict_unit_after_reboot(
        &self,
        unit: &RecordedUnit,
    ) -> (WorkloadAfterReboot, String) {
        if let Some(why) = &unit.skip_reason {
            return (WorkloadAfterReboot::LeftDown, why.clone());
        }
        match self.pulled_in_by(&unit.name) {
            _ if has_volatile_unit_file(unit) => (
                WorkloadAfterReboot::Lost,
                format!("its unit file {} does not survive a reboot", unit.file),
            ),
            _ if unit.name == self.default_target => {
                (WorkloadAfterReboot::ByItself, "it is the default target".to_owned())
            }
            Some(by) => (WorkloadAfterReboot::ByItself, by.to_owned()),
            None if unit.restore == RestoreMode::No => {
                (WorkloadAfterReboot::LeftDown, "Restore=no".to_owned())
            }
            None => {
                (WorkloadAfterReboot::StartedByLockkeeper, "nothing pulls it in at boot".to_owned())
            }
        }
    }

    pub(crate) fn predict_container_after_reboot(
        &self,
        record: &WorkloadRecord,
        container: &RecordedContainer,
    ) -> (WorkloadAfterReboot, String) {
        if let Some(why) = &container.skip_reason {
            return (WorkloadAfterReboot::LeftDown, why.clone());
        }
        if let Some(unit) = &container.unit {
            return match record.unit(unit).map(|recorded| self.predict_unit_after_reboot(recorded))
            {
                Some((comes, _)) => (comes, format!("{unit} runs it")),
                None if self.pulled_in_by(unit).is_some() => {
                    (WorkloadAfterReboot::ByItself, format!("{unit} runs it"))
                }
                None => self.predict_root_user_unit_at_boot(unit),
            };
        }
        if let Some(id) = &container.missing_namespace_owner {
            let id: String = id.chars().take(12).collect();
            let why =
                format!("it shares the network of container {id}, which is gone: recreate it");
            return (WorkloadAfterReboot::Lost, why);
        }
        if container.removes_itself {
            return (
                WorkloadAfterReboot::Lost,
                "its engine removes it when it stops (--rm)".to_owned(),
            );
        }
        if engine_starts_at_boot(container.engine, container.policy) {
            return (WorkloadAfterReboot::ByItself, format!("restart policy {}", container.policy));
        }
        let always = container.engine == ContainerEngine::Podman
            && container.policy == RestartPolicy::Always;
        if always && self.pulled_in_by(PODMAN_RESTART_UNIT).is_some() {
            return (WorkloadAfterReboot::ByItself, PODMAN_RESTART_UNIT.to_owned());
        }
        if container.restore == RestoreMode::No {
            return (WorkloadAfterReboot::LeftDown, "lockkeeper.restore=no".to_owned());
        }
        (WorkloadAfterReboot::StartedByLockkeeper, format!("restart policy {}", container.policy))
    }

    /// Predicts the outcome for a container whose unit is not started by the system manager. The
    /// unit may belong to root's user manager instead.
    fn predict_root_user_unit_at_boot(&self, unit: &str) -> (WorkloadAfterReboot, String) {
        let Some(manager) =
            self.root_user_manager.as_ref().filter(|manager| manager.units.contains_key(unit))
        else {
            return (
                WorkloadAfterReboot::Lost,
                format!("{unit} runs it, but nothing starts that unit"),
            );
        };
        let runs = format!("{unit} in root's user manager runs it");
        match manager.pulled_in_by(unit) {
            Some(_) if self.root_lingers => (WorkloadAfterReboot::ByItself, runs),
            Some(_) => (
                WorkloadAfterReboot::Lost,
                format!(
                    "{runs}, but that manager stops when root logs out: run `loginctl enable-linger`"
                ),
            ),
            None => (
                WorkloadAfterReboot::Lost,
                format!("{runs}, but nothing starts that unit at boot: add an [Install] section"),
            ),
        }
    }

    /// Returns the active transient units. They have no unit file, so nothing can start them after
    /// a reboot.
    pub(super) fn transient_units(
        &self,
        record: &WorkloadRecord,
    ) -> impl Iterator<Item = &SystemdUnit> {
        let ids: Vec<String> = record.containers.iter().map(|c| c.id.clone()).collect();
        // Podman creates transient units for health checks, named after the container's id.
        let is_health_check =
            move |name: &str| ids.iter().any(|id| id.len() >= 12 && name.starts_with(id.as_str()));
        self.units.values().filter(move |unit| {
            let is_live = match unit.kind() {
                "service" => unit.sub == "running",
                "timer" => unit.sub == "waiting",
                "path" | "socket" => true,
                _ => false,
            };
            unit.transient
                && is_live
                && unit.active == "active"
                && !unit.name.starts_with("lockkeeper")
                && !is_health_check(&unit.name)
        })
    }
}
