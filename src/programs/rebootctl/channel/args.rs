//! The arguments of `rebootctl channel`. The doc comments in this file are the text of `--help`.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use lockkeeper_publish::SigningKeyRole;
use lockkeeper_releases::{
    archive::AptArchive, listing::POLL_SECONDS, pins::ContainerImagePin, release::ReleaseUrgency,
};
use semver::{Version, VersionReq};

use crate::{etcd_args::LockSelectorArgs, values::parse_duration_arg};

/// Create, publish and inspect release channels.
#[derive(Debug, Args)]
pub struct ChannelArgs {
    /// Channel directory, which contains the signing keys and the files to publish.
    #[arg(long, short = 'C', value_name = "DIR", default_value = ".", global = true)]
    pub folder: PathBuf,
    /// Print JSON.
    #[arg(long, global = true)]
    pub json: bool,
    /// The `channel` subcommand to run.
    #[command(subcommand)]
    pub command: ChannelCommand,
}

/// The subcommands of `rebootctl channel`.
#[derive(Debug, Subcommand)]
pub enum ChannelCommand {
    /// Create new signing keys and empty channels.
    Init {
        /// Channel names, in the order in which they receive a release.
        #[arg(default_values_t = ["alpha", "beta", "stable"].map(str::to_owned))]
        channels: Vec<String>,
        /// Number of root keys to create.
        #[arg(long, default_value_t = 1)]
        root_keys: usize,
        /// Number of root keys that must sign a new root.
        #[arg(long, default_value_t = 1)]
        threshold: u64,
        #[command(flatten)]
        lifetimes: LifetimeArgs,
        #[command(flatten)]
        routine: RoutineArgs,
    },
    /// Do the timer's routine once: make a release from the archives, promote, prune, sign and publish.
    Run {
        #[command(flatten)]
        fleet: Box<LockSelectorArgs>,
    },
    /// Add an empty channel, open one that has ended, or set how often its machines check.
    Create {
        /// Name of the channel.
        channel: String,
        /// How often the channel's machines check for updates, from "10s" to "1d", or "0s" to leave
        /// that to their check.interval. The channel may exist already.
        #[arg(long, value_name = "DURATION", value_parser = parse_poll_interval)]
        poll: Option<Duration>,
    },
    /// Rename a channel. Its followers keep getting its releases, and are told of the new name.
    Rename {
        /// Current name of the channel.
        old: String,
        /// New name of the channel.
        new: String,
    },
    /// End a channel: it gets no more releases, and its followers report a problem.
    End {
        /// Name of the channel.
        channel: String,
        /// Reason, or what to follow instead; shown on every machine.
        #[arg(long, value_parser = parse_reason)]
        reason: String,
    },
    /// Print this machine's installed packages as JSON, for use with `add --set`.
    Set,
    /// Add a new release to a channel.
    Add(Box<AddReleaseArgs>),
    /// Copy a release from one channel to another, with the same conditions, unless that would skip a
    /// barrier.
    Promote {
        /// Version of the release.
        #[arg(value_name = "VERSION")]
        release: Version,
        /// Channel that has the release.
        #[arg(long, value_name = "CHANNEL")]
        from: String,
        /// Channel to copy the release to.
        #[arg(long, value_name = "CHANNEL")]
        to: String,
        /// Rollout schedule in the destination channel.
        #[command(flatten)]
        pace: RolloutScheduleArgs,
    },
    /// Pause or resume a rollout, or set the share of machines that it reaches.
    Rollout {
        /// The change to make to the rollout.
        #[command(subcommand)]
        change: RolloutChange,
    },
    /// Withdraw a release: machines discard it if it is staged, and no longer install it.
    Recall(Box<RecallArgs>),
    /// Remove a release's barrier, so that machines no longer have to install it before a later
    /// release.
    LiftBarrier {
        /// Version of the release.
        #[arg(value_name = "VERSION")]
        release: Version,
        /// Remove the barrier only in this channel (default: in all channels that have the
        /// release).
        #[arg(long)]
        channel: Option<String>,
    },
    /// Remove an old release, unless a machine or a recall may need it.
    Remove {
        /// Version of the release.
        #[arg(value_name = "VERSION")]
        release: Version,
        /// Remove the release only from this channel (default: from all channels that have it).
        #[arg(long)]
        channel: Option<String>,
    },
    /// Remove all old releases that no machine or recall needs.
    Prune {
        /// Number of newest releases to keep in each channel.
        #[arg(long, value_name = "COUNT")]
        keep: usize,
    },
    /// List each channel's releases, the machines that run them, and when the signatures expire.
    Show {
        #[command(flatten)]
        fleet: Box<LockSelectorArgs>,
    },
    /// Renew the channel's signatures before they expire. Needs only the online key.
    Refresh {
        /// Continue above all version numbers that machines can have seen, after both this directory and the
        /// published channel were restored from a backup. Needs the release key.
        #[arg(long)]
        renumber: bool,
        #[command(flatten)]
        lifetimes: LifetimeArgs,
    },
    /// Sign a new root, before the current one expires or to rotate keys. Machines that trust the
    /// old root accept the new one.
    RenewRoot {
        /// Generate new keys for this role (repeatable).
        #[arg(long, value_enum, value_name = "ROLE")]
        replace: Vec<KeyRoleArg>,
        /// File with a root key that is not in the channel directory (repeatable).
        #[arg(long, value_name = "FILE")]
        key: Vec<PathBuf>,
        #[command(flatten)]
        lifetimes: LifetimeArgs,
    },
    /// Replace this directory's channels with the published ones: to get a colleague's changes, or to start again
    /// from a backup of the keys.
    Pull {
        /// Location of the published channel: an http:// or https:// URL, or a path.
        source: String,
        /// Trusted root metadata file (default: the one in this directory or among its keys).
        #[arg(long, value_name = "FILE")]
        root: Option<PathBuf>,
    },
    /// Download a channel's metadata and verify all of it, as a machine would.
    Verify {
        /// Location of the published channel: an http:// or https:// URL, or a path.
        source: String,
        /// Trusted root metadata file, such as 1.root.json.
        #[arg(long, value_name = "FILE")]
        root: PathBuf,
    },
    /// Upload the channel to the directory, server or bucket that serves it.
    Publish {
        /// Destination: a local directory; HOST:DIR or rsync://… for rsync; or `s3://BUCKET/DIR`,
        /// which uses the AWS environment variables (such as `AWS_ACCESS_KEY_ID`, and
        /// `AWS_ENDPOINT_URL` for other S3 servers). Default: `publish` in the directory's routine.toml.
        target: Option<String>,
    },
    /// Verify a channel and copy it to a local mirror. Run this again to update the mirror.
    Mirror {
        /// Location of the published channel: an http:// or https:// URL, or a path.
        source: String,
        /// Directory to write the mirror to.
        target: PathBuf,
        /// Trusted root metadata file, such as 1.root.json.
        #[arg(long, value_name = "FILE")]
        root: PathBuf,
    },
}

/// The options of `channel init` for channels that run by themselves.
#[derive(Debug, Args)]
pub struct RoutineArgs {
    /// Let a timer make, promote and publish the releases. TARGET is as for `channel publish`.
    #[arg(long, value_name = "TARGET")]
    pub publish: Option<String>,
    /// How long a machine must be healthy with a release before the next channel gets it.
    #[arg(long, value_name = "DURATION", value_parser = check_duration, default_value = DEFAULT_SOAK, requires = "publish")]
    pub soak: String,
    /// The same for a release with a security fix.
    #[arg(long, value_name = "DURATION", value_parser = check_duration, default_value = DEFAULT_SECURITY_SOAK, requires = "publish")]
    pub security_soak: String,
}

pub(super) const DEFAULT_SOAK: &str = "2d";
pub(super) const DEFAULT_SECURITY_SOAK: &str = "12h";

fn check_duration(text: &str) -> Result<String, String> {
    parse_duration_arg(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// Arguments of `channel recall`.
#[derive(Debug, Args)]
pub struct RecallArgs {
    /// Version of the release.
    #[arg(value_name = "VERSION")]
    pub release: Version,
    /// Reason for the recall; shown on every machine.
    #[arg(long, value_parser = parse_reason)]
    pub reason: String,
    /// Older release to roll machines back to (default: they keep the recalled release until
    /// there is a newer one).
    #[arg(long, value_name = "VERSION")]
    pub back_to: Option<Version>,
    /// Recall the release only in this channel (default: in all channels that have it).
    #[arg(long)]
    pub channel: Option<String>,
    /// Only say what the recall would do to which machines.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub fleet: LockSelectorArgs,
}

fn parse_reason(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("the reason is empty") } else { Ok(text.to_owned()) }
}

fn parse_poll_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration_arg(text).map_err(|error| error.to_string())?;
    let is_valid = interval.is_zero() || POLL_SECONDS.contains(&interval.as_secs());
    is_valid.then_some(interval).ok_or_else(|| "use between 10s and 1d, or 0s".to_owned())
}

/// The option that changes how long signatures are valid.
#[derive(Debug, Args)]
pub struct LifetimeArgs {
    /// How long the signatures of a key (root, release or online) are valid from now on, such as "online=30d"
    /// (repeatable; at first 730d, 180d and 14d).
    #[arg(long, value_name = "KEY=DURATION", value_parser = parse_lifetime)]
    pub valid_for: Vec<(SigningKeyRole, Duration)>,
}

fn parse_lifetime(text: &str) -> Result<(SigningKeyRole, Duration), String> {
    const LIMITS: RangeInclusive<Duration> =
        Duration::from_secs(1)..=Duration::from_hours(100 * 365 * 24);
    let (name, lifetime) = text.split_once('=').unwrap_or_default();
    let role = SigningKeyRole::ALL.into_iter().find(|role| role.name() == name);
    let role = role.ok_or("write root=, release= or online=, and a duration")?;
    let lifetime = parse_duration_arg(lifetime).map_err(|error| error.to_string())?;
    LIMITS
        .contains(&lifetime)
        .then_some((role, lifetime))
        .ok_or_else(|| "use between 1s and 36500d".to_owned())
}

/// Arguments of `channel add`.
#[derive(Debug, Args)]
pub struct AddReleaseArgs {
    /// Version of the new release, as a semantic version (semver.org).
    #[arg(value_name = "VERSION")]
    pub release: Version,
    /// Channel to add the release to.
    #[arg(long = "to", value_name = "CHANNEL")]
    pub channel: String,
    /// The packages or the image that the release consists of.
    #[command(flatten)]
    pub source: ReleaseContentArgs,
    /// Download the packages into the channel, so that machines get them after the archives have dropped them.
    #[arg(long)]
    pub keep_packages: bool,
    /// Package archive that machines use in addition to their own, such as a snapshot, as a line of
    /// sources.list(5) (repeatable).
    #[arg(long = "archive", value_name = "LINE", value_parser = AptArchive::parse_sources_line)]
    pub archives: Vec<AptArchive>,
    /// System that the image is built for, as `ID CODENAME ARCHITECTURE` ("debian bookworm amd64";
    /// default: the system of the release's packages, or else this machine's).
    #[arg(long, value_name = "SYSTEM", requires = "image")]
    pub image_for: Option<String>,
    /// Version to display for the image (default: the release's version).
    #[arg(long, value_name = "VERSION", requires = "image")]
    pub image_version: Option<String>,
    /// Pin a container image to a digest (repeatable); no other image is then pulled.
    #[arg(long = "container", value_name = "NAME:TAG@sha256:DIGEST")]
    pub images: Vec<ContainerImagePin>,
    /// Rollout schedule of the release.
    #[command(flatten)]
    pub pace: RolloutScheduleArgs,
    /// Release notes, or a link to them.
    #[arg(long, default_value = "")]
    pub notes: String,
    /// Urgency of the release.
    #[arg(long, value_enum, default_value_t = UrgencyArg::Medium)]
    pub urgency: UrgencyArg,
    /// Make every machine install this release before any later one, for the given reason.
    #[arg(long, value_name = "REASON")]
    pub barrier: Option<String>,
    /// Allow no further updates on machines that run this release, for the given reason.
    #[arg(long, value_name = "REASON")]
    pub dead_end: Option<String>,
    /// Offer this release only to machines whose current release is in this version range
    /// (">=2026.1").
    #[arg(long = "from", value_name = "RANGE")]
    pub from: Option<VersionReq>,
    /// Oldest lockkeeper version that may install the release.
    #[arg(long, value_name = "VERSION")]
    pub min_agent: Option<Version>,
    /// Do not start installing the release after this time.
    #[arg(long, value_name = "RFC3339")]
    pub expires: Option<Timestamp>,
}

/// Options that give the contents of a release: package lists, an image, or both.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct ReleaseContentArgs {
    /// File with the output of `rebootctl channel set` (repeatable; sets for the same system are merged).
    #[arg(long = "set", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Use the packages that are installed on this machine.
    #[arg(long)]
    pub from_node: bool,
    /// Complete system image as one EROFS file, for machines that are prepared for image slots.
    #[arg(long, value_name = "FILE")]
    pub image: Option<PathBuf>,
}

/// Options that schedule the gradual rollout of a release.
#[derive(Clone, Copy, Debug, Args)]
pub struct RolloutScheduleArgs {
    /// How long the rollout takes to reach all machines ("24h"; default: at once).
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg, default_value = "0s")]
    pub over: Duration,
    /// When the rollout starts (default: now).
    #[arg(long, value_name = "RFC3339")]
    pub start: Option<Timestamp>,
}

/// The subcommands of `rebootctl channel rollout`.
#[derive(Debug, Subcommand)]
pub enum RolloutChange {
    /// Pause the rollout at its current share of machines, or at none if it has reached all.
    Pause(ReleaseSelectorArgs),
    /// Continue the rollout from its current share of machines.
    Resume {
        /// The channel and the release.
        #[command(flatten)]
        which: ReleaseSelectorArgs,
        /// How long the rest of the rollout takes ("24h", or "0s" for at once; default: it keeps its
        /// earlier pace).
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
        over: Option<Duration>,
        /// When the rollout continues (default: now, but not before its original start).
        #[arg(long, value_name = "RFC3339")]
        start: Option<Timestamp>,
    },
    /// Offer the release to a fixed share of the machines.
    Set {
        /// The channel and the release.
        #[command(flatten)]
        which: ReleaseSelectorArgs,
        /// Percentage of the machines, from 0 to 100.
        #[arg(value_name = "PERCENT")]
        percent: f64,
    },
}

/// Arguments that identify a release in a channel.
#[derive(Debug, Args)]
pub struct ReleaseSelectorArgs {
    /// Name of the channel.
    pub channel: String,
    /// Version of the release.
    #[arg(value_name = "VERSION")]
    pub release: Version,
}

/// The values of `--urgency`, which map to [`ReleaseUrgency`].
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum UrgencyArg {
    /// Can be installed at any time.
    Low,
    /// An ordinary update.
    Medium,
    /// Fixes a vulnerability that is likely to be exploited.
    High,
    /// Fixes a vulnerability that is being exploited.
    Critical,
}

impl From<UrgencyArg> for ReleaseUrgency {
    fn from(urgency: UrgencyArg) -> Self {
        match urgency {
            UrgencyArg::Low => Self::Low,
            UrgencyArg::Medium => Self::Medium,
            UrgencyArg::High => Self::High,
            UrgencyArg::Critical => Self::Critical,
        }
    }
}

/// The values of `renew-root --replace`: the roles whose signing keys can be rotated.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum KeyRoleArg {
    /// The root keys, which sign new roots.
    Root,
    /// The key that signs releases.
    Release,
    /// The online key, which signs timestamps and snapshots.
    Online,
}

impl From<KeyRoleArg> for SigningKeyRole {
    fn from(role: KeyRoleArg) -> Self {
        match role {
            KeyRoleArg::Root => Self::Root,
            KeyRoleArg::Release => Self::Release,
            KeyRoleArg::Online => Self::Online,
        }
    }
}
