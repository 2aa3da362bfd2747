//! The arguments of `rebootctl hooks`.

use std::path::PathBuf;

/// The arguments of `hooks`. Without a subcommand, it lists the hooks.
#[derive(Debug, clap::Args)]
pub struct HooksArgs {
    #[command(subcommand)]
    pub action: Option<HooksAction>,
    /// Print JSON.
    #[arg(long, global = true)]
    pub json: bool,
    /// Root directory under which the configuration is read.
    #[arg(long, default_value = "/", hide = true, global = true)]
    pub config_root: PathBuf,
}

/// The subcommands of `hooks`.
#[derive(Debug, clap::Subcommand)]
pub enum HooksAction {
    /// Link a shipped drain at all its hook points.
    Enable {
        /// The hook: alertmanager, docker-swarm, ecs, galera, haproxy, kubectl, patroni, rabbitmq,
        /// redis-sentinel or stop-containers.
        name: String,
    },
    /// Remove all links to a shipped drain.
    Disable {
        /// The hook's name, as for `enable`.
        name: String,
    },
}
