//! The keys that decide when an update cycle may begin, and how it goes.

use std::{path::PathBuf, time::Duration};

use lockkeeper_core::{
    glob::{matches_any_glob, matches_glob},
    reboot::{reboot_kind::FastRebootMode, stale::StaleRestartMode},
};

use crate::{
    address::base_url,
    choices::choices,
    keys::keys,
    names,
    reboot_times::{RebootTimes, reboot_times},
    value::{
        DAY, HOUR, MINUTE, SECOND, ZERO, boolean, duration, globs, keyword, optional_path, strings,
    },
};

keys! {
    /// [Conditions that postpone an update](blockers.md).
    struct BlockerSettings {
        /// What to do if [users are logged in](blockers.md#users) (logind's interactive sessions):
        /// `"warn"` them before the machine is disturbed, `"wait"` until all have logged out, or
        /// `"ignore"` them.
        users: LoggedInUsersPolicy = LoggedInUsersPolicy::Warn, keyword();
        /// With `"warn"`: the time between the warning and the update.
        notice: Duration = MINUTE, duration(ZERO, HOUR);
        /// How long after its start a [command that root runs over SSH](blockers.md#jobs) delays an
        /// update or a reboot. `"0s"`: not at all.
        ssh_commands: Duration = 15 * MINUTE, duration(ZERO, 2 * HOUR);
        /// No update begins while one of these units runs: `["backup-*.service"]`.
        units: Vec<String> = strings(&["apt-daily.service", "apt-daily-upgrade.service"]),
            globs("units", names::unit_glob);
        /// With `"wait"`, no update begins while the machine [runs on
        /// battery](blockers.md#battery).
        battery: BatteryPolicy = BatteryPolicy::Ignore, keyword();
        /// `None` without `alerts_url`.
        alerts as "alerts_": Option<AlertSettings>;
    }

    /// A Prometheus or an Alertmanager that is queried for firing alerts.
    struct AlertSettings {
        /// The base URL of a Prometheus or an Alertmanager. No update begins while [alerts
        /// fire](blockers.md#alerts), or while the server is unreachable.
        url: String = String::new(), base_url();
        /// Alerts that do not count.
        ignore: Vec<String> = Vec::new(), globs("names", names::workload_glob);
        /// The CA of the server's certificate, instead of the system's CAs.
        ca_file: Option<PathBuf> = None, optional_path();
        /// A file with a token, sent as `Authorization: Bearer`. It is read again for each request.
        token_file: Option<PathBuf> = None, optional_path();
    }

    /// Taking the machine out of service before an update.
    struct DrainSettings {
        /// How long to wait after this machine has announced that it is going out of service,
        /// before it is disturbed: time for load balancers to notice.
        wait: Duration = 5 * SECOND, duration(ZERO, HOUR);
    }

    /// [Hooks](hooks.md): the programs in `/etc/lockkeeper/hooks.d`.
    struct HookSettings {
        /// Time limit for a hook. After that it is killed, and counts as failed.
        timeout: Duration = 5 * MINUTE, duration(SECOND, DAY);
        /// Different limits for some hooks: `["pre-apply/10-pool=20m"]`. The first match counts.
        timeouts: Vec<String> = Vec::new(), globs("`POINT/NAME=DURATION`", names::hook_timeout);
        /// Hooks whose failures are only logged: `["post-boot/*"]`.
        advisory: Vec<String> = Vec::new(), globs("`POINT/NAME`", names::hook_glob);
    }

    /// When and how the machine is rebooted.
    struct RebootSettings {
        /// [When the machine reboots by itself](reboots.md#when-the-machine-reboots): in any
        /// maintenance `"window"`, only in those on some days (`"sun"`), at other times
        /// (`"sun 03:00-05:00"`), or only on request (`"manual"`, or `"never"`). Updates are installed
        /// in every maintenance window.
        when: RebootTimes = RebootTimes::Window, reboot_times();
        /// A reboot that has been pending for this long is a problem. `"0s"`: never.
        overdue_after: Duration = 14 * DAY, duration(ZERO, 365 * DAY);
        /// The reboot into a new kernel waits for up to this long while
        /// [Livepatch](kernels.md#livepatch) covers the running one.
        livepatch_limit: Duration = ZERO, duration(ZERO, 180 * DAY);
        /// Which [quicker kinds of reboot](reboots.md) may be used where they are enough.
        /// `"soft-reboot"`: restart only userspace, if nothing else needs the reboot (systemd 256
        /// or later). `"kexec"`: the same, or else start the next kernel without firmware and boot
        /// loader, if only the kernel or userspace needs the reboot (requires kexec-tools).
        /// Otherwise the whole machine reboots.
        fast: FastRebootMode = FastRebootMode::Never, keyword();
        /// If a requested reboot has not happened after this time, it is requested again.
        timeout: Duration = 10 * MINUTE, duration(10 * SECOND, DAY);
        /// Whether a [new kernel](kernels.md) is checked, booted once, and left for the previous
        /// one if it fails.
        kernel_trial: bool = true, boolean();
        /// The trial boot of a kernel is reset if it makes [no progress](kernels.md#slow-boots) for
        /// this long.
        kernel_deadline: Duration = 10 * MINUTE, duration(30 * SECOND, HOUR);
    }

    /// The [health check](health.md) after an update.
    struct HealthVerifySettings {
        /// How long systemd and the container engines get to start workloads, before lockkeeper
        /// does.
        grace: Duration = MINUTE, duration(ZERO, HOUR);
        /// The machine must be healthy for this long without interruption.
        settle: Duration = 30 * SECOND, duration(ZERO, HOUR);
        /// If the machine is not healthy after this time, the update has failed. Must be longer
        /// than `verify.settle`. Time during which a workload is [still
        /// starting](health.md#what-is-still-starting) does not count.
        timeout: Duration = 10 * MINUTE, duration(SECOND, DAY);
        /// Time limit for a program in `/etc/lockkeeper/health.d`. After that it counts as failed.
        check_timeout: Duration = 30 * SECOND, duration(SECOND, 2 * MINUTE);
        /// The update has failed if a service that it changed, or a part of the baseline, fails
        /// with the same error for this long. `"0s"`: wait for `verify.timeout`.
        fail_fast: Duration = MINUTE, duration(ZERO, DAY);
        /// [Ports, addresses and other facts](reachability.md) that need not hold after an update:
        /// `["port 8080/tcp", "dns *"]`. `config UNIT` disables a [configuration
        /// test](restarts.md#configuration-tests).
        ignore: Vec<String> = Vec::new(), globs("names", names::health_fact_glob);
        /// Whether to run the checks of [greenboot and
        /// health-checker](health.md#other-programs-checks) as well, if they exist.
        foreign_checks: bool = true, boolean();
        /// With `"require"`, the machine is healthy only when systemd's
        /// [boot-complete.target](health.md#systemds-boot-completetarget) is reached.
        boot_complete: BootCompletePolicy = BootCompletePolicy::Ignore, keyword();
    }

    /// How [maintenance windows](schedules.md) are used.
    struct ScheduleSettings {
        /// Machines begin at different times within this period after a window opens.
        spread: Duration = ZERO, duration(ZERO, 7 * DAY);
        /// No update begins when less than this is left of an opening. Every window must be longer.
        min_remaining: Duration = 15 * MINUTE, duration(ZERO, 7 * DAY);
        /// A machine that was off or asleep when a window opened installs its updates in the two hours after it
        /// is back. Reboots still wait for a window.
        catch_up: bool = false, boolean();
    }

    /// Services that [still use files which an update has replaced](restarts.md).
    struct ServiceRestartSettings {
        /// `"auto"`: restart them at the end of the update, and reboot if one cannot be restarted.
        /// `"list"`: only show them. `"off"`: do not scan for them.
        restart: StaleRestartMode = StaleRestartMode::Auto, keyword();
        /// These services are never restarted for replaced files: `["postgresql*"]`.
        never: Vec<String> = Vec::new(), globs("units", names::unit_glob);
        /// For these services the machine reboots, instead of restarting them.
        by_reboot: Vec<String> = Vec::new(), globs("units", names::unit_glob);
    }

    /// Which [units and containers](workloads.md) are started again and checked after an update.
    struct WorkloadSettings {
        /// Units and containers that lockkeeper neither starts again nor checks:
        /// `["backup*.service"]`. They can also have [settings of their
        /// own](workloads.md#settings-for-single-workloads).
        ignore: Vec<String> = Vec::new(), globs("names", names::workload_glob);
        /// What to do with a container that had been stopped, but that its engine has started again
        /// because of its restart policy: mention it in the journal, or [stop it
        /// again](workloads.md#special-cases).
        resurrected: ResurrectedPolicy = ResurrectedPolicy::Report, keyword();
        /// Users who linger (`loginctl enable-linger`), and whose units and containers are [started
        /// again and checked](user-workloads.md) like the machine's own: `["alice"]`. They can then
        /// prevent the machine from releasing its slot.
        users: Vec<String> = Vec::new(), globs("user names", names::user_glob);
        /// Units and containers to start again even if a cluster manager (Pacemaker, Corosync,
        /// keepalived, Patroni, repmgr, DRBD) [may have moved them to another
        /// machine](cluster-managers.md). Those that start at boot need no entry; mounts cannot be
        /// named.
        start_anyway: Vec<String> = Vec::new(), globs("names", names::workload_glob);
    }
}

choices! {
    LoggedInUsersPolicy, "logged-in users policy": {
        Warn = "warn", Wait = "wait", Ignore = "ignore"
    }
    BatteryPolicy, "battery policy": { Ignore = "ignore", Wait = "wait" }
    BootCompletePolicy, "boot-complete policy": { Ignore = "ignore", Require = "require" }
    ResurrectedPolicy, "resurrected-container policy": { Report = "report", Stop = "stop" }
}

impl RebootSettings {
    /// Returns whether updates may be installed long before their reboot.
    #[must_use]
    pub fn may_defer(&self) -> bool {
        self.when != RebootTimes::Window || !self.livepatch_limit.is_zero()
    }
}

impl HookSettings {
    /// Returns the timeout of a hook, given as `POINT/NAME`, such as `pre-apply/10-pool`.
    #[must_use]
    pub fn timeout_for(&self, hook: &str) -> Duration {
        let mut all = self.timeouts.iter().filter_map(|text| names::split_hook_timeout(text));
        all.find(|(glob, _)| matches_glob(glob, hook)).map_or(self.timeout, |(_, limit)| limit)
    }

    /// Returns whether a hook is advisory, which means that its failure does not affect the cycle.
    #[must_use]
    pub fn is_advisory(&self, hook: &str) -> bool {
        matches_any_glob(&self.advisory, hook)
    }
}
