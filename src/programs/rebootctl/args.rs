//! The command-line arguments of `rebootctl`. The doc comments in this file are the text of
//! `--help`, and the manual pages and shell completions are generated from them.

use std::{path::PathBuf, time::Duration};

use clap::{Parser, Subcommand, ValueEnum};

pub use super::etcd_args::{EtcdCredentials, LockCommandArgs, LockSelectorArgs};
use super::{
    audit_args::{PatchReportArgs, UpdateLogArgs},
    channel::args::ChannelArgs,
    config::ConfigCommand,
    fleet_args::{NodeListArgs, parse_forecast_end},
    hooks_args::HooksArgs,
    image_slots::ImageSlotsArgs,
    output::OutputFormat,
    quarantine::QuarantineArgs,
    request_args::{ApplyArgs, FleetRebootArgs, RebootArgs},
    rollback::RollbackArgs,
    setup::args::{InitArgs, JoinArgs},
    shared_args::SharedCommand,
    terminal::LayoutArgs,
    values::{TimeArg, parse_duration_arg},
    windows::MaintenanceWindowsArgs,
};

/// Show and control this machine's updates and reboots, and its fleet's reboot lock.
#[derive(Debug, Parser)]
#[command(name = "rebootctl", version, propagate_version = true)]
pub struct Args {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: CliCommand,
    #[command(flatten)]
    pub layout: LayoutArgs,
}

/// The subcommands of `rebootctl`.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Show what this machine is doing, and which machines hold the reboot lock.
    Status(StatusArgs),
    /// Explain why this machine is, or is not, being updated or rebooted.
    Explain(OutputFormat),
    /// Report whether this machine passed its health checks after the last update or reboot, and is
    /// still in service. If not, name the failures and exit with 1.
    Healthy {
        /// Wait up to this long for the result ("10m").
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg, default_value = "0s")]
        wait: Duration,
        /// Do not wait for a reboot or update that has been requested but has not started.
        #[arg(long)]
        this_boot: bool,
    },
    /// Check for updates now, and stage them: download and verify them without installing.
    #[command(visible_alias = "stage")]
    Check(OutputFormat),
    /// Show the staged update, and which packages are kept back and why.
    Plan {
        /// Show the changelogs of all staged packages, or only that of PACKAGE.
        #[arg(long, value_name = "PACKAGE", num_args = 0..=1, default_missing_value = "")]
        changelog: Option<String>,
        #[command(flatten)]
        output: OutputFormat,
    },
    /// List services that use deleted or replaced files, and whether each needs a restart or a
    /// reboot. Works without the agent; only root sees all processes.
    Stale {
        /// Print JSON.
        #[arg(long, conflicts_with = "names")]
        json: bool,
        /// Print only the unit names, one per line, without querying systemd.
        #[arg(long)]
        names: bool,
    },
    /// Show what a reboot would do to each service and container: it comes back by itself,
    /// lockkeeper starts it, or it is lost. Exits with 1 if something would block an update.
    Workloads(OutputFormat),
    /// List the hooks that run at each point of an update. Exits with 1 if a hook cannot be run,
    /// or a drain is never undone.
    Hooks(HooksArgs),
    /// Run one configured HTTP or TCP probe. For internal use by the executor.
    #[command(hide = true)]
    Probe {
        /// Name of the probe in the configuration.
        name: String,
        /// Root directory under which the configuration is read.
        #[arg(long, default_value = "/")]
        config_root: PathBuf,
    },
    /// List the newer tags of a container image. For internal use by the executor.
    #[command(hide = true)]
    ListTags,
    /// Request `GET /` from this machine's web servers. For internal use by the executor.
    #[command(hide = true)]
    GetSites,
    /// Show the progress of staging and installing, until interrupted.
    Watch,
    /// Install the staged update without waiting for a maintenance window, and reboot only if
    /// needed. Still takes a lock slot, drains the machine and checks its health.
    ///
    /// With --wait, --timeout or --json, checks for updates first if none is staged, and exits with 0
    /// if there is nothing to do.
    Apply(ApplyArgs),
    /// Wait for the end of the last requested update, reboot or rollback, also after a reboot. If that
    /// has succeeded earlier, wait for the automatic cycle that is under way. Exits with 7 after an
    /// automatic rollback, and with 8 if the machine stays out of service.
    Wait {
        /// Exit with 9 after this time ("30m").
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
        timeout: Option<Duration>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Roll back the last successful update: show what would change, then take a lock slot, drain,
    /// install the previous packages, images or snap, reboot if needed, and check health.
    ///
    /// The rolled-back versions are not installed again until you run `allow`. Exits with 1 if the
    /// rollback is impossible, or if you do not confirm it. On a machine whose update has failed, rolls
    /// that update back, also after an earlier attempt.
    Rollback(RollbackArgs),
    /// Request a coordinated reboot: take a lock slot, install the staged update, reboot, and check
    /// health.
    Reboot(FleetRebootArgs),
    /// Request a coordinated reboot that installs nothing, to test what survives a reboot.
    /// Afterwards, `explain` lists the workloads that did not come back.
    Rehearse(RebootArgs),
    /// Run a command under the reboot lock: take a slot, drain the machine, run the command, check
    /// health, and release the slot.
    ///
    /// Does not wait for a maintenance window. Exits with the command's exit code, or with 1 if the
    /// machine did not get a slot or is not healthy afterwards.
    Run {
        /// Reason for holding the slot, visible to the whole fleet (default: the program's name).
        #[arg(long)]
        reason: Option<String>,
        /// Give up if the command cannot start within this time ("30m").
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
        timeout: Option<Duration>,
        /// The program to run, and its arguments.
        #[arg(required = true, trailing_var_arg = true)]
        command: Vec<std::ffi::OsString>,
    },
    /// Accept this machine's state after a failed update or reboot: ignore missing workloads and
    /// failing checks, release the slot, and resume the group if this machine halted it. Between cycles,
    /// stop counting what keeps this machine out of service.
    Accept {
        /// Accept only these services, containers or checks, named as in `explain` (default: all).
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Reason for accepting; `explain` shows it afterwards.
        #[arg(long, default_value = "")]
        reason: String,
        /// Also allow the failed update to be tried again, here and on the other machines.
        #[arg(long)]
        allow: bool,
        #[command(flatten)]
        output: OutputFormat,
    },
    /// Cancel a requested update, reboot or rollback, or a cycle that has not changed anything yet.
    ///
    /// A drained machine returns to service. If `rebootctl run` was killed (`command-lost`), this tells
    /// the agent that its command has ended.
    Cancel(OutputFormat),
    /// Allow a failed or rolled-back release, plan, package or container image to be tried again,
    /// approve an update that converts data or the model of a Compose project, or confirm that an upgrade to a new distribution
    /// release is complete. Then check for updates. A quarantine is lifted for all machines.
    Allow {
        /// A release version, the first digits of a plan id or image digest (as shown by
        /// `explain`), a package or image name, the codename of a distribution release
        /// ("trixie"), or the path of a Compose project's directory.
        #[arg(value_name = "VERSION|PLAN|PACKAGE|IMAGE|CODENAME|DIRECTORY")]
        name: String,
        /// For a directory: approve it without a question, if its model has this digest. A run without
        /// this option shows both.
        #[arg(long, value_name = "DIGEST")]
        model: Option<String>,
        #[command(flatten)]
        output: OutputFormat,
    },
    /// List the versions that no machine installs, because they have failed on one. Add and lift
    /// entries for the whole fleet.
    Quarantine(QuarantineArgs),
    /// Act as if an update needed a reboot: run the full update cycle, once this machine has a
    /// maintenance window and a lock slot.
    SendNeedReboot {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Take a slot of the reboot lock manually, for this machine or another.
    Lock {
        /// Node id, id prefix, host name or machine id (default: this machine).
        id: Option<String>,
        /// Reason for taking the slot; shown on machines that wait for it.
        #[arg(long, default_value = "locked by an admin")]
        reason: String,
        /// Expected time to hold the slot ("2h"); after that, the slot is marked as overdue.
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
        expected: Option<Duration>,
        #[command(flatten)]
        options: LockCommandArgs,
    },
    /// Release a machine's lock slots, in all groups or in one. A running installation continues,
    /// but the machine will not reboot. First check with `status` that the machine is back, or
    /// permanently gone.
    Unlock {
        /// Node id, id prefix, host name or machine id (default: this machine).
        id: Option<String>,
        /// Reason to record in the lock's history.
        #[arg(long, default_value = "")]
        reason: String,
        #[command(flatten)]
        options: LockCommandArgs,
    },
    /// Set how many machines of a group may be down at once.
    SetMax {
        /// Number of lock slots; at least 1.
        max: u32,
        #[command(flatten)]
        options: LockCommandArgs,
    },
    /// Halt updates and reboots in this machine's groups, or in one group: no machine gets a slot
    /// until `resume`. Fails if the halt would not reach the rest of the fleet.
    Halt {
        /// Reason for the halt; shown on every machine of the group.
        #[arg(long)]
        reason: String,
        /// Lift the halt automatically after this time ("2d"), measured by the lock store's clock.
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration_arg)]
        lasts: Option<Duration>,
        /// Halt all groups of the fleet.
        #[arg(long, conflicts_with = "group")]
        fleet: bool,
        /// Halt the group of --group even if no machine is in it.
        #[arg(long, requires = "group")]
        force: bool,
        #[command(flatten)]
        options: LockCommandArgs,
    },
    /// Lift a halt of this machine's groups, or of one group, and print the halts that remain. An
    /// administrator's halt is lifted first; a halt caused by a failed update is lifted only if
    /// there is no other. Quarantined versions stay quarantined.
    Resume {
        /// Lift a halt in all groups of the fleet.
        #[arg(long, conflicts_with = "group")]
        fleet: bool,
        /// Reason to record in the lock's history.
        #[arg(long, default_value = "")]
        reason: String,
        #[command(flatten)]
        options: LockCommandArgs,
    },
    /// List the machines that are waiting for a lock slot, in queue order.
    Queue(LockCommandArgs),
    /// Show a group's history of locks, unlocks and halts, with who made each change and why.
    History(LockCommandArgs),
    /// List the machines of the fleet and what each is doing.
    Nodes {
        /// Options that filter, sort and format the list.
        #[command(flatten)]
        listing: NodeListArgs,
        #[command(flatten)]
        options: LockCommandArgs,
    },
    /// Show this machine's updates and reboots of the last year, with versions, CVE ids and outcomes.
    Log(UpdateLogArgs),
    /// Report each machine's patch status, and how long its security updates took. Needs root or the
    /// group lockkeeper.
    Report {
        /// The period and the format.
        #[command(flatten)]
        report: PatchReportArgs,
        /// Options that select the lock.
        #[command(flatten)]
        target: LockSelectorArgs,
    },
    /// Forecast which machines will be out of service, and when.
    Forecast {
        /// End of the forecast: a duration ("3d") or a time ("2027-01-08 18:00").
        #[arg(long, value_name = "WHEN", value_parser = parse_forecast_end, default_value = "24h")]
        until: TimeArg,
        #[command(flatten)]
        options: LockCommandArgs,
    },
    /// Print this machine's metrics in the Prometheus text format.
    Metrics,
    /// Test the configured notifications: webhook, mail and ping. Exits with 1 if one of them
    /// fails.
    Notify {
        /// Send a test message now.
        #[arg(long, required = true)]
        test: bool,
    },
    /// Remove this machine from its fleet: stop the agent, release its slot and its place in the
    /// queue, and delete its node record. It installs nothing until it joins again, unless this runs
    /// during a shutdown. Exits with 1, and keeps the slot, if an update is unfinished.
    Leave(OutputFormat),
    /// Remove another machine that is gone for good: release its slots, and delete its record.
    Forget {
        /// Its host name, node id or id prefix.
        machine: String,
        #[command(flatten)]
        options: LockCommandArgs,
    },
    /// Diagnose problems with this machine, the lock and etcd, and suggest fixes. Exits with 6 if
    /// something needs attention.
    Doctor {
        #[command(flatten)]
        output: OutputFormat,
        /// Root directory of the configuration and of the system to inspect.
        #[arg(long, default_value = "/", hide = true)]
        config_root: PathBuf,
        /// Configuration file that apt reads first (`APT_CONFIG`).
        #[arg(long, value_name = "FILE", hide = true)]
        apt_config: Option<PathBuf>,
        /// Options that select the lock (default: the lock in this machine's configuration).
        #[command(flatten)]
        target: LockSelectorArgs,
    },
    /// Set up this machine to update itself, and check for updates. Asks a few questions on a
    /// terminal. Needs root; safe to run again.
    Init(InitArgs),
    /// Join a fleet, by its hub's join string or its etcd, and check for updates. Tests the connection
    /// before it changes anything. Needs root; safe to run again.
    Join(JoinArgs),
    /// Import another program's settings, or the slot limits and holders of its lock groups. A
    /// group that cannot be imported completely is left unchanged. Safe to run again.
    Migrate {
        /// The program to migrate from.
        #[command(subcommand)]
        from: MigrateCommand,
    },
    /// Keep a load balancer's configuration in sync with the machines in service, using confd
    /// templates. Runs until stopped.
    Balancer(BalancerArgs),
    /// Manage image slots: complete system images that are booted once, and rolled back unless
    /// confirmed. Needs root.
    Slots(ImageSlotsArgs),
    /// Create, publish and inspect release channels.
    Channel(ChannelArgs),
    /// Show whether a maintenance window is open, and when the next ones open.
    Windows(MaintenanceWindowsArgs),
    /// Check or show the configuration, or change that of a group or the fleet.
    #[command(subcommand)]
    Config(AnyConfigCommand),
}

impl CliCommand {
    /// Returns whether the command is a long-running service, which needs logging to be set up.
    #[must_use]
    pub const fn is_long_running(&self) -> bool {
        matches!(self, Self::Balancer(_))
    }
}

/// Arguments of `status`.
#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Print JSON.
    #[arg(long, conflicts_with = "format")]
    pub json: bool,
    /// Print in another program's format.
    #[arg(long, value_enum)]
    pub format: Option<StatusCompatFormat>,
    /// Print the login message: one line about a running or failed update, a halt, a pending
    /// reboot or security updates. Usually prints nothing.
    #[arg(long, conflicts_with_all = ["json", "format", "endpoint", "group"])]
    pub brief: bool,
    /// Options that select the lock.
    #[command(flatten)]
    pub target: LockSelectorArgs,
}

/// Output formats that imitate other programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StatusCompatFormat {
    /// Exactly the output of `locksmithctl status`.
    Locksmith,
}

/// The programs that `rebootctl migrate` can import from.
#[derive(Debug, Subcommand)]
pub enum MigrateCommand {
    /// Import the lock of locksmith (Flatcar's reboot manager) through etcd's v2 API. Stop every
    /// locksmithd first.
    Locksmith(LockMigrationArgs),
    /// Import the lock of airlock through etcd's v3 API. Stop airlock first.
    Airlock(LockMigrationArgs),
    /// Translate the configuration of unattended-upgrades into a file in /etc/lockkeeper/conf.d,
    /// and list the options that have no equivalent.
    UnattendedUpgrades(UnattendedMigrationArgs),
}

/// Arguments of `migrate unattended-upgrades`.
#[derive(Debug, clap::Args)]
pub struct UnattendedMigrationArgs {
    /// Show what would be done, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Also disable unattended-upgrades, with a file in apt.conf.d; remove that file to enable it
    /// again.
    #[arg(long)]
    pub switch_over: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    /// Root directory under which the configuration is read and written.
    #[arg(long, default_value = "/", hide = true)]
    pub config_root: PathBuf,
    /// Configuration file that apt reads first (`APT_CONFIG`).
    #[arg(long, value_name = "FILE", hide = true)]
    pub apt_config: Option<PathBuf>,
}

/// Arguments of `migrate locksmith` and `migrate airlock`.
#[derive(Debug, clap::Args)]
pub struct LockMigrationArgs {
    /// Endpoint of the other program's etcd (repeatable). Its keys are only read.
    #[arg(long, value_name = "URL", required = true, value_delimiter = ',')]
    pub endpoint: Vec<String>,
    /// Import only this group (the unnamed group is called "default").
    #[arg(long)]
    pub group: Option<String>,
    /// Show what would be done, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    /// TLS and login options for etcd.
    #[command(flatten)]
    pub credentials: EtcdCredentials,
    /// Root directory under which the configuration is read.
    #[arg(long, default_value = "/", hide = true)]
    pub config_root: PathBuf,
}

/// Arguments of `balancer`.
#[derive(Debug, clap::Args)]
pub struct BalancerArgs {
    /// confd directory, which contains conf.d/*.toml and templates/.
    #[arg(long, value_name = "DIR", default_value = "/etc/confd")]
    pub confdir: PathBuf,
    /// Update the files once and exit; exits with 1 if a file cannot be updated.
    #[arg(long)]
    pub onetime: bool,
    /// Also use keys and values that contain spaces, quotes or other special characters. Anyone who
    /// can write those keys can then inject arbitrary text into the files.
    #[arg(long)]
    pub any_values: bool,
    /// Key prefix; overrides the prefix of each template resource.
    #[arg(long)]
    pub prefix: Option<String>,
    /// Read from this etcd endpoint (repeatable; default: the endpoints in this machine's
    /// configuration).
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub endpoint: Vec<String>,
    /// TLS and login options for etcd.
    #[command(flatten)]
    pub credentials: EtcdCredentials,
    /// Root directory under which the configuration is read.
    #[arg(long, default_value = "/", hide = true)]
    pub config_root: PathBuf,
}

/// The subcommands of `rebootctl config`.
#[derive(Debug, Subcommand)]
pub enum AnyConfigCommand {
    #[command(flatten)]
    Own(ConfigCommand),
    #[command(flatten)]
    Shared(Box<SharedCommand>),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Args;

    #[test]
    fn argument_definitions_pass_clap_validation() {
        Args::command().debug_assert();
    }
}
