//! The arguments of the commands that request a cycle, and of `wait`.

use std::time::Duration;

use crate::values::parse_duration_arg;

/// Options for scripts.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct WaitArgs {
    /// Show the progress until the cycle has ended. Exits with 7 after an automatic rollback, and with
    /// 8 if the machine stays out of service. After a reboot, `rebootctl wait` gives the outcome.
    #[arg(long)]
    pub wait: bool,
    /// Like --wait, but exit with 9 after this time ("30m"). The request stands.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
    pub timeout: Option<Duration>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

impl WaitArgs {
    pub(crate) const fn waits(self) -> bool {
        self.wait || self.timeout.is_some()
    }
}

/// Arguments of `apply`.
#[derive(Debug, clap::Args)]
pub struct ApplyArgs {
    /// Check now, and install only these packages, with those from the same source and what they need.
    /// Does not wait for canaries or `packages.min_age`; all other rules apply.
    #[arg(value_name = "PACKAGE")]
    pub packages: Vec<String>,
    /// Have every machine of this lock group install the packages, and show the progress. The first
    /// failure stops all.
    #[arg(long, requires = "packages")]
    pub group: Option<String>,
    /// Like --group, for all groups.
    #[arg(long, requires = "packages", conflicts_with = "group")]
    pub fleet: bool,
    /// With --group or --fleet: no machine begins after this time.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg, default_value = "6h")]
    pub expires: Duration,
    /// With --group or --fleet: withdraw the order for these packages.
    #[arg(long)]
    pub withdraw: bool,
    /// Options for scripts.
    #[command(flatten)]
    pub script: WaitArgs,
}

/// Arguments of `reboot`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("order").multiple(true).args(["now", "withdraw"])))]
pub struct FleetRebootArgs {
    /// Reboot every machine of this lock group that has a reboot pending, each in its turn, and show
    /// the progress. The first failure stops all. Needs --now or --withdraw.
    #[arg(long, requires = "order")]
    pub group: Option<String>,
    /// Like --group, for all groups.
    #[arg(long, requires = "order", conflicts_with = "group")]
    pub fleet: bool,
    /// With --group or --fleet: withdraw the order to reboot.
    #[arg(long)]
    pub withdraw: bool,
    /// The arguments for one machine.
    #[command(flatten)]
    pub own: RebootArgs,
}

/// Arguments of `rehearse`, and of `reboot` for one machine.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct RebootArgs {
    /// Do not wait for a maintenance window. Still waits for a lock slot.
    #[arg(long)]
    pub now: bool,
    /// Options for scripts.
    #[command(flatten)]
    pub script: WaitArgs,
}
