//! Predicts what a reboot would do to each running workload, from the workload record and systemd's
//! dependency graph. `rebootctl workloads` and `rebootctl doctor` show the result.

use lockkeeper_core::glob::matches_glob;
use serde::{Deserialize, Serialize};

use super::{
    boot::{BootDependencyGraph, GuestMachine},
    owner::{WorkloadAfterReboot, WorkloadOwner, WorkloadStarter},
    record::WorkloadRecord,
    restore_policy::RestoreMode,
    risk,
};
use crate::{
    baseline::{
        BaselineFact, ListedFact,
        program::{Comeback, Program},
    },
    supervisor::SUPERVISOR_UNIT_NAME,
};

/// A prediction of what a reboot would do to the workloads on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebootOutlook {
    /// One row for each running workload.
    pub workloads: Vec<WorkloadRebootPrediction>,
    /// Units that are already failing, and therefore will not count against an update.
    pub failing: Vec<String>,
    /// Problems that prevent taking the workload record, and therefore block updates.
    pub blocking: Vec<String>,
    /// Warnings about restore settings that are invalid or unreadable.
    #[serde(rename = "doubts")]
    pub warnings: Vec<String>,
    /// Other problems that any reboot could cause, and the users or engines that an update would
    /// skip.
    #[serde(default)]
    pub risks: Vec<String>,
    /// The administrator's health checks that are already failing, and therefore will not count
    /// against an update.
    #[serde(default)]
    pub checks: Vec<String>,
    /// The ports, addresses and other facts that an update would have to preserve.
    #[serde(default)]
    pub baseline: Vec<ListedFact>,
    /// One row for each running container of root.
    #[serde(default)]
    pub images: Vec<ImageUpkeep>,
}

/// Whether a container's image is kept up to date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageUpkeep {
    /// The name that the container has among the workloads.
    pub name: String,
    pub image: String,
    pub updated: bool,
    /// How current the image is, or what to change if it is not updated.
    pub text: String,
}

/// The reboot prediction for one workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadRebootPrediction {
    /// The user who runs the workload, or `None` for a system workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The workload's display name, such as `web.service` or `container db (docker)`.
    pub name: String,
    /// The party that is responsible for running the workload after a reboot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<WorkloadOwner>,
    /// Whether and how the workload comes back after a reboot.
    #[serde(rename = "comes")]
    pub after_reboot: WorkloadAfterReboot,
    /// The reason for the prediction, such as the unit that pulls the workload in. It also explains
    /// the owner.
    pub why: String,
    /// Whether the workload would stay down after a reboot although nobody configured that.
    #[serde(default)]
    pub at_risk: bool,
    /// Whether the workload must come back for the node to be healthy.
    pub restore: RestoreMode,
}

impl RebootOutlook {
    /// Predicts the effect of a reboot on the workloads in `record`, and on transient units, guest
    /// machines and manual mounts.
    #[must_use]
    pub fn predict(record: &WorkloadRecord, boot: &BootDependencyGraph) -> Self {
        let units = record.units.iter().map(|unit| {
            let prediction = boot.predict_unit_after_reboot(unit);
            let ownership = (unit.starter, unit.skip_reason.is_some());
            WorkloadRebootPrediction::new(unit.name.clone(), ownership, prediction, unit.restore)
        });
        let containers = record.containers.iter().map(|container| {
            let (comes, mut why) = boot.predict_container_after_reboot(record, container);
            if container.unhealthy {
                why.push_str("; already unhealthy");
            }
            let name = container.to_string();
            let ownership = (container.starter, container.skip_reason.is_some());
            WorkloadRebootPrediction::new(name, ownership, (comes, why), container.restore)
        });
        let lost = WorkloadRebootPrediction::lost;
        let transient = boot.transient_units(record).map(|unit| {
            let why = "transient unit created by systemd-run".to_owned();
            lost(unit.name.clone(), WorkloadStarter::FinishedJob, why)
        });
        let machines = boot.machines.iter().map(|GuestMachine { name, why }| {
            lost(format!("machine {name}"), WorkloadStarter::Nobody, (*why).to_owned())
        });
        let mounts = risk::find_manual_mounts(boot).map(|(mount_point, kind)| {
            let why =
                format!("mounted by hand ({kind}), without a mount unit or an entry in /etc/fstab");
            lost(format!("mount {mount_point}"), WorkloadStarter::Nobody, why)
        });
        Self {
            workloads: units
                .chain(containers)
                .chain(transient)
                .chain(machines)
                .chain(mounts)
                .collect(),
            failing: record.failing.clone(),
            warnings: record.warnings.clone(),
            ..Self::default()
        }
    }

    /// Adds a program that runs under Supervisor with `autostart=false`.
    pub fn add_manual_supervisor_program(&mut self, program: &str) {
        let name = format!("program {program} (supervisor)");
        let why = "it has autostart=false in Supervisor's configuration".to_owned();
        self.workloads.push(WorkloadRebootPrediction::lost(name, WorkloadStarter::Nobody, why));
    }

    /// Lists the facts of a baseline, and those among them that a reboot would lose.
    pub fn add_baseline(&mut self, facts: &[BaselineFact]) {
        self.baseline = facts.iter().map(ListedFact::from).collect();
        let unsaved = facts
            .iter()
            .filter(|fact| matches!(fact, BaselineFact::Firewall { is_saved: false, .. }));
        self.workloads.extend(unsaved.map(|fact| {
            let why = "no running service loads its rules; unless a boot script does, \
                       save them, as with netfilter-persistent";
            WorkloadRebootPrediction::lost(fact.name(), WorkloadStarter::Nobody, why.to_owned())
        }));
        self.workloads.extend(facts.iter().filter_map(BaselineFact::guest).map(|guest| {
            let starter = match guest.after_reboot {
                WorkloadAfterReboot::ByItself => WorkloadStarter::Boot,
                WorkloadAfterReboot::LeftDown => WorkloadStarter::Cluster,
                _ => WorkloadStarter::Nobody,
            };
            let restore = if guest.is_restored() { RestoreMode::Required } else { RestoreMode::No };
            let prediction = (guest.after_reboot, guest.describe_comeback());
            WorkloadRebootPrediction::new(
                guest.to_string(),
                (Some(starter), false),
                prediction,
                restore,
            )
        }));
        // Supervisor's configuration names its programs better.
        let is_lost = |program: &&Program| {
            program.comeback == Comeback::Unlikely
                && program.service.as_deref() != Some(SUPERVISOR_UNIT_NAME)
        };
        self.workloads.extend(facts.iter().filter_map(BaselineFact::program).filter(is_lost).map(
            |program| {
                WorkloadRebootPrediction::lost(
                    program.name(),
                    WorkloadStarter::Nobody,
                    program.describe_risk(),
                )
            },
        ));
    }

    /// Warns of each of the `globs` in `containers.update` that matches none of the images.
    pub fn warn_of_unmatched_images(&mut self, globs: &[String]) {
        for glob in globs {
            if !self.images.iter().any(|row| matches_glob(glob, &row.image)) {
                self.warnings.push(format!("containers.update: no running image matches {glob}"));
            }
        }
    }

    /// Returns a message for each workload that any reboot would lose, and for each other risk.
    pub fn risk_messages(&self) -> impl Iterator<Item = String> {
        let rows = self.workloads.iter().filter(|row| row.at_risk).map(|row| {
            let user = row.user.as_ref().map_or_default(|user| format!("{user}: "));
            format!("{user}{} does not come back after a reboot: {}", row.name, row.why)
        });
        rows.chain(self.risks.iter().cloned())
    }
}

impl WorkloadRebootPrediction {
    /// Describes a workload that nothing can start again.
    fn lost(name: String, starter: WorkloadStarter, why: String) -> Self {
        Self::new(name, (Some(starter), false), (WorkloadAfterReboot::Lost, why), RestoreMode::No)
    }

    /// `skipped` is true if lockkeeper must not start the workload.
    fn new(
        name: String,
        (starter, skipped): (Option<WorkloadStarter>, bool),
        (comes, why): (WorkloadAfterReboot, String),
        restore: RestoreMode,
    ) -> Self {
        let starter = starter.unwrap_or(WorkloadStarter::Nobody);
        let owner = starter.owner();
        // Workloads of orchestrators and job runners are not at risk: orchestrators restart theirs,
        // and a finished job need not come back.
        let unmanaged =
            skipped && (owner == WorkloadOwner::Person || starter == WorkloadStarter::FinishedJob);
        let at_risk = comes == WorkloadAfterReboot::Lost || unmanaged;
        Self { user: None, name, owner: Some(owner), after_reboot: comes, why, at_risk, restore }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::{
        boot::PODMAN_RESTART_UNIT,
        cluster::ClusterManagers,
        record::{Container, ContainerEngine, RestartPolicy, SystemdUnit},
        testing::{
            boot_graph_of, hand_started_unit, policy_with_mode, running_container, running_service,
            unit_wanted_by,
        },
    };

    fn sample_boot_graph(units: &[SystemdUnit]) -> BootDependencyGraph {
        let target = SystemdUnit {
            sub: "active".to_owned(),
            ..unit_wanted_by("multi-user.target", &["graphical.target"])
        };
        let default_target = "graphical.target".to_owned();
        BootDependencyGraph { default_target, ..boot_graph_of(&[units, &[target]].concat()) }
    }

    fn sample_container(engine: ContainerEngine, name: &str, policy: RestartPolicy) -> Container {
        let id = format!("{name}-0123456789ab");
        Container { engine, id, policy, ..running_container(name) }
    }

    fn predict_workloads_after_reboot(
        boot: &BootDependencyGraph,
        containers: &[Container],
    ) -> Vec<(String, WorkloadAfterReboot)> {
        let record =
            WorkloadRecord::new(String::new(), Timestamp::UNIX_EPOCH, &boot.units, containers);
        let rows = RebootOutlook::predict(&record, boot).workloads;
        rows.into_iter().map(|row| (row.name, row.after_reboot)).collect()
    }

    #[test]
    fn unit_pulled_in_transitively_at_boot_comes_back_by_itself() {
        let boot = sample_boot_graph(&[
            running_service("web.service"),
            unit_wanted_by("part.service", &["web.service"]),
            unit_wanted_by("by-hand.service", &[]),
            unit_wanted_by("with-it.service", &["by-hand.service"]),
            unit_wanted_by("ring-a.service", &["ring-b.service"]),
            unit_wanted_by("ring-b.service", &["ring-a.service"]),
            unit_wanted_by("unknown.service", &["rescue.target"]),
            SystemdUnit {
                restore_policy: policy_with_mode(RestoreMode::No),
                ..unit_wanted_by("unwanted.service", &[])
            },
            SystemdUnit {
                restore_policy: policy_with_mode(RestoreMode::No),
                ..running_service("unwanted-and-enabled.service")
            },
        ]);
        let found = predict_workloads_after_reboot(&boot, &[]);
        let prediction =
            |name: &str| found.iter().find(|(n, _)| n == name).map(|(_, comes)| *comes);
        for (name, comes) in [
            ("web.service", WorkloadAfterReboot::ByItself),
            ("part.service", WorkloadAfterReboot::ByItself),
            ("by-hand.service", WorkloadAfterReboot::StartedByLockkeeper),
            ("with-it.service", WorkloadAfterReboot::StartedByLockkeeper),
            ("ring-a.service", WorkloadAfterReboot::StartedByLockkeeper),
            ("unknown.service", WorkloadAfterReboot::StartedByLockkeeper),
            ("unwanted.service", WorkloadAfterReboot::LeftDown),
            ("unwanted-and-enabled.service", WorkloadAfterReboot::ByItself),
        ] {
            assert_eq!(prediction(name), Some(comes), "{name}");
        }
    }

    #[test]
    fn container_prediction_follows_its_restart_policy_or_unit() {
        let named = |unit: &str| Some(unit.to_owned());
        let with = |unit: &str, name| Container {
            unit: named(unit),
            removes_itself: true,
            ..sample_container(ContainerEngine::Podman, name, RestartPolicy::No)
        };
        let all = [
            sample_container(ContainerEngine::Docker, "always", RestartPolicy::Always),
            sample_container(ContainerEngine::Docker, "by-hand", RestartPolicy::No),
            Container {
                restore_policy: policy_with_mode(RestoreMode::No),
                ..sample_container(ContainerEngine::Docker, "unwanted", RestartPolicy::No)
            },
            Container {
                removes_itself: true,
                ..sample_container(ContainerEngine::Docker, "thrown-away", RestartPolicy::No)
            },
            sample_container(ContainerEngine::Podman, "podman-always", RestartPolicy::Always),
            sample_container(ContainerEngine::Podman, "podman-until", RestartPolicy::UnlessStopped),
            with("db.service", "in-unit"),
            with("by-hand.service", "in-unit-by-hand"),
            with("gone.service", "in-no-unit"),
        ];
        let by_hand = hand_started_unit("by-hand.service");
        let predict = |boot: &BootDependencyGraph| {
            let found = predict_workloads_after_reboot(boot, &all);
            move |name: &str| {
                found.iter().find(|(n, _)| n.contains(&format!(" {name} "))).unwrap().1
            }
        };
        let without =
            predict(&sample_boot_graph(&[running_service("db.service"), by_hand.clone()]));
        for (name, comes) in [
            ("always", WorkloadAfterReboot::ByItself),
            ("by-hand", WorkloadAfterReboot::StartedByLockkeeper),
            ("unwanted", WorkloadAfterReboot::LeftDown),
            ("thrown-away", WorkloadAfterReboot::Lost),
            ("podman-always", WorkloadAfterReboot::StartedByLockkeeper),
            ("podman-until", WorkloadAfterReboot::StartedByLockkeeper),
            ("in-unit", WorkloadAfterReboot::ByItself),
            ("in-unit-by-hand", WorkloadAfterReboot::StartedByLockkeeper),
            ("in-no-unit", WorkloadAfterReboot::Lost),
        ] {
            assert_eq!(without(name), comes, "{name}");
        }
        let restart = SystemdUnit {
            sub: "exited".to_owned(),
            service_type: "oneshot".to_owned(),
            ..running_service(PODMAN_RESTART_UNIT)
        };
        let with_restart_unit =
            predict(&sample_boot_graph(&[running_service("db.service"), by_hand, restart]));
        assert_eq!(with_restart_unit("podman-always"), WorkloadAfterReboot::ByItself);
        assert_eq!(with_restart_unit("podman-until"), WorkloadAfterReboot::StartedByLockkeeper);
    }

    #[test]
    fn transient_units_are_lost_and_podman_health_check_units_are_omitted() {
        let transient = |name: &str| SystemdUnit {
            transient: true,
            wanted_by: vec![],
            file: String::new(),
            ..running_service(name)
        };
        let waiting = |sub: &str, name| SystemdUnit { sub: sub.to_owned(), ..transient(name) };
        let mut boot = sample_boot_graph(&[
            transient("run-u7.service"),
            waiting("waiting", "run-u8.timer"),
            waiting("elapsed", "run-u9.timer"),
            transient("db-0123456789ab-77.service"),
            transient("lockkeeper-user-1000-record.service"),
        ]);
        boot.machines.push(GuestMachine { name: "debian".to_owned(), why: "started by hand" });
        let found = predict_workloads_after_reboot(
            &boot,
            &[sample_container(ContainerEngine::Podman, "db", RestartPolicy::No)],
        );
        let lost: Vec<&str> = found
            .iter()
            .filter(|(_, comes)| *comes == WorkloadAfterReboot::Lost)
            .map(|(name, _)| name.as_str())
            .collect();
        assert_eq!(lost, ["run-u7.service", "run-u8.timer", "machine debian"]);
    }

    #[test]
    fn lost_workloads_are_at_risk_but_orchestrated_ones_are_not() {
        let mount = unit_wanted_by("srv-crypt.mount", &["vault.service"]);
        let with_file = |file: &str, name: &str| SystemdUnit {
            file: file.to_owned(),
            ..hand_started_unit(name)
        };
        let import = SystemdUnit {
            sub: "exited".to_owned(),
            file_state: "static".to_owned(),
            ..hand_started_unit("import.service")
        };
        let boot = sample_boot_graph(&[
            hand_started_unit("report.service"),
            hand_started_unit("vault.service"),
            mount,
            import,
            SystemdUnit {
                restore_policy: policy_with_mode(RestoreMode::No),
                ..hand_started_unit("unwanted.service")
            },
            with_file("/run/systemd/system/made.service", "made.service"),
            with_file("/run/systemd/generator/sysv.service", "sysv.service"),
        ]);
        let joined = Container {
            missing_namespace_owner: Some("78a4e3".to_owned()),
            ..running_container("torrent")
        };
        let task = Container { starter: Some(WorkloadStarter::Swarm), ..running_container("task") };
        let record =
            WorkloadRecord::new(String::new(), Timestamp::UNIX_EPOCH, &boot.units, &[joined, task]);
        let record = record
            .with_starters(&boot)
            .with_foreign_workloads_skipped(&ClusterManagers::default(), &[]);
        let rows = RebootOutlook::predict(&record, &boot).workloads;
        for (name, owner, comes, at_risk) in [
            (
                "report.service",
                WorkloadOwner::Person,
                WorkloadAfterReboot::StartedByLockkeeper,
                false,
            ),
            ("vault.service", WorkloadOwner::Person, WorkloadAfterReboot::LeftDown, true),
            ("srv-crypt.mount", WorkloadOwner::Person, WorkloadAfterReboot::LeftDown, true),
            ("import.service", WorkloadOwner::Job, WorkloadAfterReboot::LeftDown, true),
            ("unwanted.service", WorkloadOwner::Person, WorkloadAfterReboot::LeftDown, false),
            ("made.service", WorkloadOwner::Person, WorkloadAfterReboot::Lost, true),
            (
                "sysv.service",
                WorkloadOwner::Person,
                WorkloadAfterReboot::StartedByLockkeeper,
                false,
            ),
            ("container torrent (docker)", WorkloadOwner::Person, WorkloadAfterReboot::Lost, true),
            (
                "container task (docker)",
                WorkloadOwner::Orchestrator,
                WorkloadAfterReboot::LeftDown,
                false,
            ),
        ] {
            let row = rows.iter().find(|row| row.name == name).unwrap();
            let found = (row.owner, row.after_reboot, row.at_risk);
            assert_eq!(found, (Some(owner), comes, at_risk), "{row:?}");
        }
    }

    #[test]
    fn a_pattern_that_matches_no_image_gets_a_warning() {
        let (name, image, text) = (String::new(), "web:latest".to_owned(), String::new());
        let images = vec![ImageUpkeep { name, image, updated: true, text }];
        let mut outlook = RebootOutlook { images, ..RebootOutlook::default() };

        outlook.warn_of_unmatched_images(&["web", "web:*"].map(str::to_owned));

        assert_eq!(outlook.warnings, ["containers.update: no running image matches web"]);
    }

    #[test]
    fn quadlet_of_root_user_manager_is_predicted_from_that_manager() {
        let quadlet = Container {
            unit: Some("wiki.service".to_owned()),
            ..sample_container(ContainerEngine::Podman, "systemd-wiki", RestartPolicy::No)
        };
        for (by, lingers, comes) in [
            (&["multi-user.target"][..], true, WorkloadAfterReboot::ByItself),
            (&["multi-user.target"], false, WorkloadAfterReboot::Lost),
            (&[], true, WorkloadAfterReboot::Lost),
        ] {
            let root = Some(Box::new(sample_boot_graph(&[unit_wanted_by("wiki.service", by)])));
            let boot = BootDependencyGraph {
                root_user_manager: root,
                root_lingers: lingers,
                ..sample_boot_graph(&[])
            };
            let found = predict_workloads_after_reboot(&boot, std::slice::from_ref(&quadlet));
            let name = "container systemd-wiki (podman)";
            assert!(found.contains(&(name.to_owned(), comes)), "{by:?} {lingers}: {found:?}");
        }
    }
}
