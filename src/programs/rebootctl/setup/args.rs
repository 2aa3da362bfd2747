//! The arguments of `rebootctl init` and `rebootctl join`.

use std::path::PathBuf;

use clap::{ArgGroup, builder::Resettable};

use super::{fingerprint::parse_fingerprint, window::WindowChoice};
use crate::etcd_args::EtcdCredentials;

/// clap does not enforce `requires = "endpoint"` if an argument that excludes `--endpoint` is given.
const ETCD_OPTIONS: [&str; 5] = ["prefix", "cert", "key", "user", "password_file"];

const FLEET_ARGUMENTS: [&str; 4] = ["string", "file", "endpoint", "repair"];
const OTHER_CHANGES: [&str; 4] = ["group", "channel", "channel_url", "channel_root"];
const CACERT_HELP: &str =
    "The CA of etcd's certificate, or of the hub's if the system does not trust it";

/// Arguments of `init`.
#[derive(Debug, clap::Args)]
pub struct InitArgs {
    /// Ask nothing, and take the defaults. Every other option implies this.
    #[arg(long, short)]
    pub yes: bool,
    /// The settings to change.
    #[command(flatten)]
    pub options: SetupOptions,
}

/// Arguments of `join`.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("fleet").args(FLEET_ARGUMENTS)))]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args(FLEET_ARGUMENTS).args(OTHER_CHANGES)))]
#[command(mut_arg("cacert", |cacert| cacert.requires(Resettable::Reset).help(CACERT_HELP)))]
pub struct JoinArgs {
    /// The join string that `lockkeeper-hub init` has printed, or "-" to read it from standard
    /// input. It is a secret, and other users can see a command's arguments. Without its last
    /// part, it tells a machine that has joined of the hub's new address.
    #[arg(conflicts_with_all = ETCD_OPTIONS)]
    pub string: Option<String>,
    /// Read the join string from this file.
    #[arg(long, conflicts_with_all = ETCD_OPTIONS)]
    pub file: Option<PathBuf>,
    /// Only take an administrator's token away from the agent, and keep it for root. The package does
    /// this when it is upgraded.
    #[arg(long)]
    pub repair: bool,
    /// Join the fleet whose lock is in this etcd (repeatable, or separated by commas).
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub endpoint: Vec<String>,
    /// Prefix of lockkeeper's keys in etcd (default: /lockkeeper/v1).
    #[arg(long)]
    pub prefix: Option<String>,
    /// TLS and login options for etcd.
    #[command(flatten)]
    pub credentials: EtcdCredentials,
    /// This machine's lock group (default: "default"; repeatable with etcd). Without a join string
    /// or --endpoint, a machine that has joined moves to this group, and keeps its rights.
    #[arg(long)]
    pub group: Vec<String>,
    /// The other settings to change.
    #[command(flatten)]
    pub options: SetupOptions,
}

/// The options that `init` and `join` share. A setting without an option keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag on the command line")]
pub struct SetupOptions {
    /// When updates may be installed: "sun 03:00-05:00", "mon-fri 22:00-04:00", or "any" (default
    /// at the first setup: as unattended-upgrades did, or else daily 03:00-05:00).
    #[arg(long)]
    pub window: Option<WindowChoice>,
    /// When the machine reboots by itself: in any "window", on some days ("sun"), at other times
    /// ("sun 03:00-05:00"), or "never" (default at the first setup: as unattended-upgrades did, or else
    /// "window").
    #[arg(long, value_name = "WHEN")]
    pub reboot: Option<String>,
    /// Who refreshes snaps: lockkeeper in this machine's turn, or snapd at any time (the default).
    #[arg(long, value_parser = ["lockkeeper", "snapd"])]
    pub snaps: Option<String>,
    /// Which updates to install: the distribution's, only its security updates, or those of all
    /// archives.
    #[arg(long, value_parser = ["distribution", "security", "all"])]
    pub updates: Option<String>,
    /// Follow this release channel, such as "stable". The first time, give --channel-url and
    /// --channel-root too.
    #[arg(long, value_name = "NAME")]
    pub channel: Option<String>,
    /// Where the channel is published (repeatable, the preferred mirror first).
    #[arg(long, value_name = "URL")]
    pub channel_url: Vec<String>,
    /// The fingerprint of the channel's root of trust, from its publisher: the SHA-256 of its
    /// metadata/1.root.json, with or without "sha256:".
    #[arg(long, value_name = "FINGERPRINT", value_parser = parse_fingerprint)]
    pub channel_root: Option<String>,
    /// Send messages to this mail address (repeatable), or to "none".
    #[arg(long, value_name = "ADDRESS")]
    pub mail: Vec<String>,
    /// Send messages to this webhook: its URL, or the absolute path of a file with the URL.
    #[arg(long, value_name = "URL|FILE")]
    pub webhook: Option<String>,
    /// The webhook's format: json, slack, mattermost, teams, discord or ntfy.
    #[arg(long, value_name = "FORMAT")]
    pub webhook_format: Option<String>,
    /// Take over the settings of unattended-upgrades, and disable it (default at the first setup).
    #[arg(long, conflicts_with = "keep_unattended_upgrades")]
    pub replace_unattended_upgrades: bool,
    /// Leave unattended-upgrades as it is.
    #[arg(long)]
    pub keep_unattended_upgrades: bool,
    /// Update the images that podman-auto-update.timer updates, and disable that timer.
    #[arg(long)]
    pub replace_podman_auto_update: bool,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}
