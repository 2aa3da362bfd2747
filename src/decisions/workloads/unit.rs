//! The state of a systemd unit, and the rules that decide whether the unit belongs in the workload
//! record and whether it counts as failing.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::restore_policy::RestorePolicy;

/// A restarted workload that stays up, or keeps starting, for this long is not considered to be in
/// a restart loop.
pub const RESTART_LOOP_WINDOW: SignedDuration = SignedDuration::from_secs(60);

/// How long after its start a job or a Compose command is waited for. The limit exists
/// because some never finish.
pub(crate) const MAX_WAIT_FOR_JOB: SignedDuration = SignedDuration::from_hours(2);

/// The load states of a unit whose files have an error.
pub const LOAD_ERRORS: [&str; 2] = ["bad-setting", "error"];

/// Starting one of these after each boot would never let the machine come up.
const SHUTDOWN_TARGETS: [&str; 7] = [
    "exit.target",
    "halt.target",
    "kexec.target",
    "poweroff.target",
    "reboot.target",
    "shutdown.target",
    "soft-reboot.target",
];

/// The current properties of a systemd unit. States are the strings that systemd reports.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent systemd properties")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SystemdUnit {
    /// The unit name, such as `web.service`.
    pub name: String,
    /// systemd's `LoadState`: `loaded`, `not-found`, `masked`, `bad-setting` or `error`.
    pub load: String,
    /// systemd's `ActiveState`, such as `active`, `inactive`, `failed` or `activating`.
    pub active: String,
    /// systemd's `SubState`, such as `running` or `auto-restart`.
    pub sub: String,
    /// systemd's `Result` of the last run, such as `success` or `exit-code`.
    pub result: String,
    /// The `Type=` of a service, such as `simple` or `oneshot`, or the file system type of a mount.
    /// Empty for other units.
    pub service_type: String,
    /// The D-Bus name that the service acquires, or empty. For workloads, it is set only if the
    /// name is activatable.
    pub bus_name: String,
    /// Whether the unit was created at run time without a unit file, for example by `systemd-run`.
    pub transient: bool,
    /// The units that pull this unit in: `WantedBy`, `RequiredBy`, `BoundBy` and `UpheldBy`.
    pub wanted_by: Vec<String>,
    /// The sockets, timers, paths and automounts that start this unit on demand.
    pub triggered_by: Vec<String>,
    /// The units whose stop also stops this unit: `Requires`, `Requisite`, `BindsTo` and `PartOf`.
    pub requires: Vec<String>,
    /// The path of the unit file, or of the source file for a generated unit. Empty if there is
    /// none.
    pub file: String,
    /// systemd's `UnitFileState`, such as `enabled`, `disabled` or `static` (cannot be enabled).
    pub file_state: String,
    /// The paths of the unit file and its drop-ins, in the order in which systemd reads them.
    pub config_files: Vec<String>,
    /// The restore settings from the `[X-Lockkeeper]` section of the unit's files.
    pub restore_policy: RestorePolicy,
    /// The `ExecStart=` commands, each as a list of arguments.
    pub exec_start: Vec<Vec<String>>,
    /// The `ExecCondition=` and `ExecStartPre=` commands.
    pub exec_start_pre: Vec<Vec<String>>,
    /// The `ExecStop=` and `ExecStopPost=` commands.
    pub exec_stop: Vec<Vec<String>>,
    /// The unit's `WorkingDirectory=`. Empty for the root directory.
    pub working_directory: String,
    /// Whether systemd has a queued or running job for the unit.
    pub has_job: bool,
    /// How often systemd has restarted the unit automatically since it was started.
    pub restarts: u32,
    /// The `Restart=` of a service, such as `no` or `always`.
    pub restart: String,
    /// Whether the unit is a `nofail` mount, which the boot does not require.
    pub nofail: bool,
    /// Whether systemd stops the unit once no other unit needs it (`StopWhenUnneeded=`).
    pub stop_when_unneeded: bool,
    /// When an activating unit began to start. For any other unit, when its state last changed.
    pub since: Option<Timestamp>,
    /// When the unit last stopped. `None` if it has not run in this boot. `since` cannot tell,
    /// because a `daemon-reload` sets it for units that never ran.
    pub stopped_at: Option<Timestamp>,
    /// When the unit last began to start. Unlike `since`, a reload does not change this.
    pub last_start: Option<Timestamp>,
    /// The `Condition…=` and `Assert…=` settings that prevented the last start, as they are written
    /// in the unit file.
    pub unmet_conditions: Vec<String>,
    /// The id of a service's main process, or 0 if there is none.
    pub main_pid: u32,
    /// Whether a signal has ended the service's last main process.
    pub was_killed: bool,
    /// Whether systemd waits for ever for the service to start.
    pub has_no_start_timeout: bool,
}

/// systemd units, keyed by unit name.
pub type Units = BTreeMap<String, SystemdUnit>;

impl SystemdUnit {
    /// Returns the unit type from the name's suffix, such as `service` or `timer`.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }

    /// Returns whether the unit is active and can be expected to run after a reboot too.
    #[must_use]
    pub fn should_be_recorded(&self) -> bool {
        let kept = match self.kind() {
            "service" => {
                let runs = self.sub == "running" || self.is_reloading();
                (runs && self.service_type != "oneshot") || self.is_manual_remain_after_exit()
            }
            "timer" | "socket" | "path" => true,
            // snapd mounts each revision of a snap, and removes old ones at a refresh.
            "mount" => {
                !["snap-", "var-lib-snapd-snap-"].iter().any(|start| self.name.starts_with(start))
            }
            // A target that no unit pulls in was started or isolated by hand, or is the default
            // target.
            "target" => self.wanted_by.is_empty() && !SHUTDOWN_TARGETS.contains(&&*self.name),
            _ => false,
        };
        kept && (self.active == "active" || self.is_reloading())
            && !self.file.is_empty()
            && !self.is_on_demand()
            && self.is_workload()
    }

    /// Returns whether the service was started by hand and remains active after its command exited,
    /// like a tunnel, a firewall or a Compose project. Such services are left to systemd if the
    /// boot or a device starts them.
    fn is_manual_remain_after_exit(&self) -> bool {
        let by_hand = self.wanted_by.is_empty() && self.triggered_by.is_empty();
        let with_device = self.requires.iter().any(|name| name.ends_with(".device"));
        self.sub == "exited" && by_hand && !with_device
    }

    /// Returns whether the unit's command has exited and may be unsafe to run again. That is
    /// assumed if the unit has neither a stop command (`ExecStop=`) nor an `[Install]` section to
    /// start it at each boot.
    #[must_use]
    pub fn is_finished_one_off(&self) -> bool {
        let each_boot = !matches!(self.file_state.as_str(), "static" | "");
        self.sub == "exited" && self.exec_stop.is_empty() && !each_boot
    }

    #[must_use]
    pub fn has_load_error(&self) -> bool {
        LOAD_ERRORS.contains(&self.load.as_str())
    }

    pub(crate) fn describe_load_error(&self) -> String {
        format!("{} cannot be loaded ({})", self.name, self.load)
    }

    /// Returns whether the unit is running and reloading its configuration.
    fn is_reloading(&self) -> bool {
        matches!(self.active.as_str(), "reloading" | "refreshing")
    }

    /// Returns whether the unit is a required workload that has failed or is waiting for an
    /// automatic restart.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        (self.active == "failed" || self.is_awaiting_restart())
            && self.is_workload()
            && self.is_required()
    }

    /// Returns whether this is an init script without a process. systemd keeps it active when its daemon dies.
    pub(crate) fn is_init_script_without_daemon(&self) -> bool {
        self.sub == "exited"
            && self.file.starts_with("/etc/init.d/")
            && !self.is_manual_remain_after_exit()
    }

    pub(crate) fn has_timer(&self) -> bool {
        self.triggered_by.iter().any(|by| by.rsplit('.').next() == Some("timer"))
    }

    /// Returns whether a timer starts the unit, and it is meant to end. Jobs are often enabled and retried
    /// too, so only an enabled unit with `Restart=always` counts as a daemon.
    #[must_use]
    pub fn is_timers_job(&self) -> bool {
        self.has_timer() && (self.wanted_by.is_empty() || self.restart != "always")
    }

    /// Returns whether the unit does some work and ends: a timer starts it, whatever its `Type=`, or it is a
    /// `oneshot` service that no boot starts, but a person or a program such as cron.
    #[must_use]
    pub(crate) fn is_job(&self) -> bool {
        self.has_timer() || (self.service_type == "oneshot" && self.wanted_by.is_empty())
    }

    /// Returns whether the unit is a `oneshot` service whose command is still running.
    #[must_use]
    pub(crate) fn is_running_oneshot(&self) -> bool {
        self.service_type == "oneshot" && self.active == "activating"
    }

    /// Describes the unit's state for messages, such as `db.service is activating (start)`.
    #[must_use]
    pub fn describe_state(&self) -> String {
        format!("{} is {} ({})", self.name, self.active, self.sub)
    }

    /// Describes an inactive unit, with the conditions that prevented its start.
    #[must_use]
    pub(crate) fn describe_not_running(&self) -> String {
        let name = &self.name;
        match self.unmet_conditions.as_slice() {
            [] => format!("{name} is not running"),
            [one] => format!("{name} is not running, because its {one} is false"),
            all => format!("{name} is not running, because its {} are false", all.join(" and ")),
        }
    }

    /// Returns whether systemd is still waiting for the unit to start, reload or stop. systemd
    /// enforces its own timeout, which the service may extend. A unit that was restarted
    /// automatically only recently does not count, because it may be in a restart loop.
    #[must_use]
    pub fn is_still_starting(&self, now: Option<Timestamp>) -> bool {
        let age = now.zip(self.since).map(|(now, since)| now.duration_since(since));
        let recently_restarted =
            self.restarts > 0 && age.is_none_or(|age| age < RESTART_LOOP_WINDOW);
        match self.active.as_str() {
            "activating" => !self.is_awaiting_restart() && !recently_restarted,
            "reloading" | "refreshing" => true,
            "deactivating" => self.has_job,
            _ => false,
        }
    }

    /// Returns whether the unit exists and is down, and is neither a job nor started on demand.
    #[must_use]
    pub fn is_stopped_daemon(&self) -> bool {
        let runs_at_times = self.service_type == "oneshot" || !self.triggered_by.is_empty();
        self.load != "not-found"
            && self.active != "active"
            && !self.is_reloading()
            && (self.is_failing() || !runs_at_times)
    }

    /// Returns whether systemd is waiting to restart the unit after a failure.
    #[must_use]
    pub(crate) fn is_awaiting_restart(&self) -> bool {
        self.active == "activating" && self.sub.starts_with("auto-restart")
    }

    /// Returns whether a failure of the unit makes the node unhealthy.
    #[must_use]
    pub fn is_required(&self) -> bool {
        self.restore_policy.is_required()
    }

    /// Returns `false` for login sessions, transient units and lockkeeper's own units, which are
    /// neither restored nor checked. The hub and the balancer serve other machines, so they count
    /// as ordinary workloads. So does a unit that a hook starts to make lockkeeper wait.
    #[must_use]
    pub fn is_workload(&self) -> bool {
        const NON_WORKLOAD_UNIT_PREFIXES: [&str; 3] = ["user@", "user-runtime-dir@", "lockkeeper"];
        const LOCKKEEPER_WORKLOADS: [&str; 2] =
            ["lockkeeper-hub.service", "lockkeeper-balancer.service"];
        let excluded = NON_WORKLOAD_UNIT_PREFIXES.iter().any(|n| self.name.starts_with(n));
        let session = self.name.starts_with("session-") && self.kind() == "scope";
        self.name.starts_with("lockkeeper-wait-")
            || (!self.transient
                && !session
                && (!excluded || LOCKKEEPER_WORKLOADS.contains(&self.name.as_str())))
    }

    /// Returns whether the unit is started on demand and stops when it is no longer needed.
    fn is_on_demand(&self) -> bool {
        const GETTY_PREFIXES: [&str; 4] =
            ["getty@", "serial-getty@", "container-getty@", "console-getty."];
        let pulled = !self.wanted_by.is_empty();
        let on_demand = !self.triggered_by.is_empty() || !self.bus_name.is_empty();
        let by_device = pulled && self.wanted_by.iter().all(|w| w.ends_with(".device"));
        let internal = self.name.starts_with("systemd-")
            && self.kind() == "service"
            && !self.name.starts_with("systemd-nspawn@")
            && (!pulled || !self.bus_name.is_empty());
        GETTY_PREFIXES.iter().any(|n| self.name.starts_with(n))
            || (on_demand && !pulled)
            || by_device
            || internal
    }
}

/// Unit fixtures for tests.
#[cfg(test)]
pub(crate) mod testing {
    use super::SystemdUnit;

    pub fn running_service(name: &str) -> SystemdUnit {
        SystemdUnit {
            name: name.to_owned(),
            load: "loaded".to_owned(),
            active: "active".to_owned(),
            sub: "running".to_owned(),
            result: "success".to_owned(),
            service_type: "simple".to_owned(),
            wanted_by: vec!["multi-user.target".to_owned()],
            file: format!("/lib/systemd/system/{name}"),
            ..SystemdUnit::default()
        }
    }

    pub fn to_strings(list: &[&str]) -> Vec<String> {
        list.iter().map(|w| (*w).to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{
        hand_started_unit, running_service, to_strings, unit_in_state, unit_wanted_by,
    };

    #[test]
    fn long_running_units_are_recorded_but_on_demand_units_are_not() {
        let by_hand = hand_started_unit("by-hand.service");
        let tunnel = SystemdUnit {
            sub: "exited".to_owned(),
            service_type: "oneshot".to_owned(),
            ..by_hand.clone()
        };
        let with_bus = |name: &str, unit| SystemdUnit { bus_name: name.to_owned(), ..unit };
        let triggered_by = |by, unit| SystemdUnit { triggered_by: to_strings(&[by]), ..unit };
        for unit in [
            running_service("web.service"),
            by_hand.clone(),
            running_service("systemd-networkd.service"),
            hand_started_unit("systemd-nspawn@db.service"),
            triggered_by("docker.socket", running_service("docker.service")),
            with_bus("org.example", running_service("broker.service")),
            unit_in_state("tidy.timer", "active", "waiting"),
            unit_in_state("web.socket", "active", "listening"),
            unit_in_state("srv.mount", "active", "mounted"),
            hand_started_unit("shop.target"),
            tunnel.clone(),
            running_service("session-cache.service"),
            running_service("lockkeeper-hub.service"),
            running_service("lockkeeper-balancer.service"),
            unit_in_state("nginx.service", "reloading", "reload"),
        ] {
            assert!(unit.should_be_recorded(), "{unit:?}");
        }
        let device = to_strings(&["sys-subsystem-net-devices-eth0.device"]);
        for unit in [
            running_service("network-online.target"),
            hand_started_unit("reboot.target"),
            SystemdUnit {
                file: String::new(),
                ..unit_in_state("run-x.mount", "active", "mounted")
            },
            triggered_by("web.socket", by_hand.clone()),
            with_bus("org.example", by_hand),
            with_bus("org.x.hostname1", running_service("systemd-hostnamed.service")),
            hand_started_unit("systemd-ask-password-wall.service"),
            unit_wanted_by("usb.service", &["dev-bus-usb.device"]),
            SystemdUnit { service_type: "oneshot".to_owned(), ..running_service("job.service") },
            unit_in_state("old.service", "active", "exited"),
            SystemdUnit { requires: device, ..tunnel },
            unit_in_state("multi-user.target", "reloading", "reload"),
            SystemdUnit { transient: true, ..running_service("run-u7.service") },
            running_service("getty@tty1.service"),
            running_service("user@1000.service"),
            running_service("session-3.scope"),
            running_service("lockkeeper-boot-complete.service"),
            running_service("lockkeeperd.service"),
            running_service("lockkeeper-apply-0123456789ab.service"),
            unit_in_state("bad.service", "failed", "failed"),
        ] {
            assert!(!unit.should_be_recorded(), "{unit:?}");
        }
    }

    #[test]
    fn exited_unit_is_repeatable_with_exec_stop_or_install_section() {
        let stop = vec![to_strings(&["wg-quick", "down", "wg0"])];
        for (state, ends, done) in [
            ("static", vec![], true),
            ("static", stop.clone(), false),
            ("disabled", vec![], false),
            ("disabled", stop, false),
        ] {
            let file_state = state.to_owned();
            let unit = SystemdUnit {
                sub: "exited".to_owned(),
                file_state,
                exec_stop: ends,
                ..running_service("a.service")
            };
            assert_eq!(unit.is_finished_one_off(), done, "{unit:?}");
            assert!(!SystemdUnit { sub: "running".to_owned(), ..unit }.is_finished_one_off());
        }
    }

    #[test]
    fn unit_is_failing_when_failed_or_awaiting_restart() {
        let failed = unit_in_state("a.service", "failed", "failed");
        let looping = unit_in_state("b.service", "activating", "auto-restart");
        let queued = SystemdUnit { sub: "auto-restart-queued".to_owned(), ..looping.clone() };
        let starting = SystemdUnit { sub: "start".to_owned(), ..looping.clone() };
        assert!(failed.is_failing() && looping.is_failing() && queued.is_failing());
        assert!(!starting.is_failing() && !running_service("c.service").is_failing());
        assert!(!SystemdUnit { transient: true, ..failed.clone() }.is_failing());
        assert!(
            !SystemdUnit { name: "lockkeeperd.service".to_owned(), ..failed.clone() }.is_failing()
        );
        assert!(!SystemdUnit { name: "user@1000.service".to_owned(), ..failed }.is_failing());
    }

    #[test]
    fn inactive_unit_is_described_with_its_unmet_conditions() {
        let describe = |unmet: &[&str]| {
            SystemdUnit { unmet_conditions: to_strings(unmet), ..running_service("a.service") }
                .describe_not_running()
        };
        assert_eq!(describe(&[]), "a.service is not running");
        assert_eq!(
            describe(&["ConditionPathExists=!/a"]),
            "a.service is not running, because its ConditionPathExists=!/a is false"
        );
    }
}
