//! The command line.

use std::{path::PathBuf, time::Duration};

use clap::{Parser, Subcommand, ValueEnum};

use super::{
    channel::args::ChannelArgs,
    config::ConfigArgs,
    fleet_args::{Listing, Until},
    image_slots::SlotsArgs,
    rollback::RollbackArgs,
    values::duration,
    windows::WindowsArgs,
};

/// Show and control this machine's updates and reboots, and its fleet's reboot lock.
#[derive(Debug, Parser)]
#[command(name = "rebootctl", version, propagate_version = true)]
pub struct Args {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show who holds the lock, and what this machine is doing.
    Status(StatusArgs),
    /// Say why this machine is, or is not, being updated or rebooted.
    Explain {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Say whether this machine passed its health checks after the last update or reboot. If not, name what
    /// fails and exit with 1.
    Healthy {
        /// Wait up to this long for the result ("10m").
        #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "0s")]
        wait: Duration,
        /// Do not wait for a reboot that was asked for and has not begun.
        #[arg(long)]
        this_boot: bool,
    },
    /// Look for updates now, and stage what is found.
    #[command(visible_alias = "stage")]
    Check {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show what the last check has staged, what it kept back, and why.
    Plan {
        /// Show the changelogs of the staged packages, or of one.
        #[arg(long, value_name = "PACKAGE", num_args = 0..=1, default_missing_value = "")]
        changelog: Option<String>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// List services that use deleted or replaced files, and what will be done about each. Needs no agent;
    /// only root sees all processes.
    Stale {
        /// Print JSON.
        #[arg(long, conflicts_with = "names")]
        json: bool,
        /// Print only the units' names, one per line, without asking systemd.
        #[arg(long)]
        names: bool,
    },
    /// Show what a reboot would do to each service and container: it comes back by itself, lockkeeper starts
    /// it, or it is lost. Exits with 1 if something would block an update.
    Workloads {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// List the hooks for each point of an update. Exits with 1 if one cannot be run.
    Hooks {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Root of the configuration tree.
        #[arg(long, default_value = "/", hide = true)]
        config_root: PathBuf,
    },
    /// Make one network probe of the configuration. The executor calls this.
    #[command(hide = true)]
    Probe {
        /// The probe's name.
        name: String,
        /// Root of the configuration tree.
        #[arg(long, default_value = "/")]
        config_root: PathBuf,
    },
    /// Show the progress of staging and installing, until interrupted.
    Watch,
    /// Install the staged update without waiting for a maintenance window, and reboot only if needed. Still
    /// takes a slot, drains the machine and checks its health.
    Apply,
    /// Roll back the last successful update: show what would change, then take a slot, drain, install the
    /// earlier packages, reboot if needed, and check health.
    ///
    /// The rolled-back versions are not installed again until `allow`. Exits with 1 if the rollback is
    /// impossible, or was not requested.
    Rollback(RollbackArgs),
    /// Reboot this machine in its turn: take a slot, apply what is staged, reboot, verify.
    Reboot {
        /// Do not wait for a maintenance window. Still waits for a slot.
        #[arg(long)]
        now: bool,
    },
    /// Reboot this machine in its turn and install nothing, to see what survives a reboot: `explain` says
    /// afterwards what did not come back.
    Rehearse {
        /// Do not wait for a maintenance window. Still waits for a slot.
        #[arg(long)]
        now: bool,
    },
    /// Run a command in this machine's turn: take a slot, drain, run it, check health, give the slot back.
    ///
    /// Does not wait for a maintenance window. Exits with the command's code, or with 1 if the machine did
    /// not get its turn or is not healthy afterwards.
    Run {
        /// What other machines are told (default: the program's name).
        #[arg(long)]
        reason: Option<String>,
        /// Give up if the command cannot begin within this time ("30m").
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        timeout: Option<Duration>,
        /// The program and its arguments.
        #[arg(required = true, trailing_var_arg = true)]
        command: Vec<std::ffi::OsString>,
    },
    /// Accept this machine's state after a failed update or reboot: ignore what is missing or failing, give
    /// the slot back, and resume the group if this machine halted it.
    Accept {
        /// Only these: services, containers or checks, as `explain` names them (default: everything).
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Why; `explain` shows it afterwards.
        #[arg(long, default_value = "")]
        reason: String,
        /// Let the update that failed be tried here again.
        #[arg(long)]
        allow: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Cancel a requested reboot or rollback that has not begun.
    Cancel,
    /// Try a failed or rolled-back release, plan, package or container image again, or confirm that an upgrade to a new
    /// distribution release is complete. Then check for updates.
    Allow {
        /// The release's version, the plan's or image's first digits (as `explain` has them), the package's or
        /// image's name, or the codename of the distribution's release ("trixie").
        #[arg(value_name = "VERSION|PLAN|PACKAGE|IMAGE|CODENAME")]
        name: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Act as if an update needed a reboot: run the whole cycle, in this machine's turn and window.
    SendNeedReboot,
    /// Take a slot of the reboot lock by hand, for this node or another.
    Lock {
        /// Node: its id or the beginning of it, its host name, or its machine id (default: this node).
        id: Option<String>,
        /// Why; shown to everyone who waits.
        #[arg(long, default_value = "locked by an admin")]
        reason: String,
        /// How long the slot should be needed ("2h"): it is marked as overdue after that.
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        expected: Option<Duration>,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// Free a machine's slots, in all groups or in one. A running installation goes on, but the machine will
    /// not reboot. Check with `status` first that it is back, or gone for good.
    Unlock {
        /// Node: its id or the beginning of it, its host name, or its machine id (default: this node).
        id: Option<String>,
        /// Why, for the history.
        #[arg(long, default_value = "")]
        reason: String,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// Change how many nodes may be down at once.
    SetMax {
        /// At least 1.
        max: u32,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// Halt this machine's groups, or one: no machine gets a slot until `resume`. Fails if the halt would not
    /// reach the fleet.
    Halt {
        /// Why; shown to everyone.
        #[arg(long)]
        reason: String,
        /// End the halt by itself after this time ("2d"), by the lock store's clock.
        #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
        lasts: Option<Duration>,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// Lift a halt of this machine's groups, or of one, and print which halts remain. An admin's halt is
    /// lifted first; the halt of a failed update only if there is no other.
    Resume {
        /// Why, for the history.
        #[arg(long, default_value = "")]
        reason: String,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// List the machines that wait for a slot, in order.
    Queue {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// Show who locked, unlocked or halted what, and why.
    History {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// All nodes of the fleet and what each does.
    Nodes {
        /// Which machines, and how.
        #[command(flatten)]
        listing: Listing,
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// Forecast which machines will be out of service when.
    Forecast {
        /// How far to look ahead: a duration ("3d") or a time ("2027-01-08 18:00").
        #[arg(long, value_name = "WHEN", default_value = "24h")]
        until: Until,
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Which lock.
        #[command(flatten)]
        target: Target,
    },
    /// Print this machine's metrics for Prometheus.
    Metrics,
    /// Test the configured webhook, mail and ping. Exits with 1 if one of them fails.
    Notify {
        /// Send a test message now.
        #[arg(long, required = true)]
        test: bool,
    },
    /// Remove this machine from its fleet: stop the agent, give back its slot and its place in the queue, and
    /// delete its record. Starting the agent joins again. Exits with 1, and keeps the slot, if an update is
    /// half done.
    Leave,
    /// Find problems with this machine, the lock and etcd, and say how to fix them. Exits with 6 if something
    /// needs attention.
    Doctor {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Root of the configuration tree, and of the system that is looked at.
        #[arg(long, default_value = "/", hide = true)]
        config_root: PathBuf,
        /// What apt reads before anything else.
        #[arg(long, value_name = "FILE", hide = true)]
        apt_config: Option<PathBuf>,
        /// Which lock (default: this machine's, as configured).
        #[command(flatten)]
        target: Target,
    },
    /// Import another program's settings, or the limit and holders of its lock groups. A group that cannot be
    /// imported whole is left unchanged. Safe to run again.
    Migrate {
        /// Which program.
        #[command(subcommand)]
        from: Migration,
    },
    /// Keep a load balancer's configuration in step with the machines in service, using confd's templates.
    /// Runs until stopped.
    Balancer(BalancerArgs),
    /// Manage image slots: whole systems that are booted once, and rolled back unless confirmed. Needs root.
    Slots(SlotsArgs),
    /// Create, publish and inspect release channels.
    Channel(ChannelArgs),
    /// Show whether a maintenance window is open, and when the next ones are.
    Windows(WindowsArgs),
    /// Check or show the configuration.
    Config(ConfigArgs),
}

impl Command {
    /// Whether it runs on and on, and logs what it does.
    #[must_use]
    pub const fn is_a_service(&self) -> bool {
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
    pub format: Option<Format>,
    /// Print the login message: at most two lines about a running or failed update, a halt or a pending
    /// reboot. Usually empty.
    #[arg(long, conflicts_with_all = ["json", "format", "endpoint", "group"])]
    pub brief: bool,
    /// The lock to look at.
    #[command(flatten)]
    pub target: Target,
}

/// Formats of other programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// As `locksmithctl status` prints it, byte for byte.
    Locksmith,
}

/// Which lock: the agent's, or one in etcd directly.
#[derive(Debug, clap::Args)]
pub struct Target {
    /// Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or
    /// https://HOST:PORT with --cacert.
    #[arg(long, value_name = "URL")]
    pub endpoint: Vec<String>,
    /// Lock group (default: this node's, or "default" with --endpoint; where only one can be meant, this
    /// node's first).
    #[arg(long)]
    pub group: Option<String>,
    /// Key prefix, with --endpoint.
    #[arg(long, default_value = "/lockkeeper/v1", requires = "endpoint")]
    pub prefix: String,
    /// TLS and user.
    #[command(flatten)]
    pub credentials: Credentials,
}

/// How etcd at `--endpoint` is shown who we are, and who it is.
#[derive(Debug, clap::Args)]
pub struct Credentials {
    /// Certificate of the CA that signed etcd's, for https endpoints.
    #[arg(long, value_name = "FILE", requires = "endpoint")]
    pub cacert: Option<PathBuf>,
    /// Client certificate, if etcd wants one.
    #[arg(long, value_name = "FILE", requires_all = ["endpoint", "key"])]
    pub cert: Option<PathBuf>,
    /// Its private key.
    #[arg(long, value_name = "FILE", requires_all = ["endpoint", "cert"])]
    pub key: Option<PathBuf>,
    /// User of etcd.
    #[arg(long, value_name = "NAME", requires_all = ["endpoint", "password_file"])]
    pub user: Option<String>,
    /// File with the user's password.
    #[arg(long, value_name = "FILE", requires_all = ["endpoint", "user"])]
    pub password_file: Option<PathBuf>,
}

/// Where another program's lock is read from.
#[derive(Debug, Subcommand)]
pub enum Migration {
    /// From locksmith (Flatcar's reboot manager): etcd's v2 API. Stop every locksmithd first.
    Locksmith(SourceArgs),
    /// From airlock: etcd's v3 API. Stop airlock first.
    Airlock(SourceArgs),
    /// From unattended-upgrades: writes what its configuration means as a file in
    /// /etc/lockkeeper/conf.d, and lists what has no equivalent.
    UnattendedUpgrades(UnattendedArgs),
}

/// unattended-upgrades on this machine.
#[derive(Debug, clap::Args)]
pub struct UnattendedArgs {
    /// Show what would be done, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Also disable unattended-upgrades, with a file in apt.conf.d that you can remove again.
    #[arg(long)]
    pub switch_over: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    /// Root of the configuration tree.
    #[arg(long, default_value = "/", hide = true)]
    pub config_root: PathBuf,
    /// What apt reads before anything else.
    #[arg(long, value_name = "FILE", hide = true)]
    pub apt_config: Option<PathBuf>,
}

/// The other program's lock.
#[derive(Debug, clap::Args)]
pub struct SourceArgs {
    /// The etcd of the other program (repeatable). It is only read.
    #[arg(long, value_name = "URL", required = true)]
    pub endpoint: Vec<String>,
    /// Only this group (the one without a name is "default").
    #[arg(long)]
    pub group: Option<String>,
    /// Show what would be done, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
    /// TLS and user.
    #[command(flatten)]
    pub credentials: Credentials,
    /// Root of the configuration tree.
    #[arg(long, default_value = "/", hide = true)]
    pub config_root: PathBuf,
}

/// Which files are made, and of which keys.
#[derive(Debug, clap::Args)]
pub struct BalancerArgs {
    /// Folder with conf.d/*.toml and templates/.
    #[arg(long, value_name = "DIR", default_value = "/etc/confd")]
    pub confdir: PathBuf,
    /// Update the files once; exit with 1 if one cannot be updated.
    #[arg(long)]
    pub onetime: bool,
    /// Accept values other than plain words. Anyone who can write those keys can then put anything into the
    /// files.
    #[arg(long)]
    pub any_values: bool,
    /// Key prefix, instead of what each resource says.
    #[arg(long)]
    pub prefix: Option<String>,
    /// The etcd to read (repeatable; default: the one in this machine's configuration).
    #[arg(long, value_name = "URL")]
    pub endpoint: Vec<String>,
    /// TLS and user.
    #[command(flatten)]
    pub credentials: Credentials,
    /// Root of the configuration tree.
    #[arg(long, default_value = "/", hide = true)]
    pub config_root: PathBuf,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Args;

    #[test]
    fn the_commands_do_not_contradict_each_other() {
        Args::command().debug_assert();
    }
}
