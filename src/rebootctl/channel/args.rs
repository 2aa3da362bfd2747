//! Arguments of `rebootctl channel`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use lockkeeper_core::channel::{archive::Archive, pins::Pin, release::Urgency};
use lockkeeper_publish::Whose;
use semver::{Version, VersionReq};

use crate::values::duration;

/// Create, publish and inspect release channels.
#[derive(Debug, Args)]
pub struct ChannelArgs {
    /// The channel's folder, with its keys and what is published.
    #[arg(long, short = 'C', value_name = "DIR", default_value = ".", global = true)]
    pub folder: PathBuf,
    /// What to do.
    #[command(subcommand)]
    pub command: ChannelCommand,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum ChannelCommand {
    /// Create new keys and empty channels.
    Init {
        /// The channels, in the order in which they get a release.
        #[arg(default_values_t = ["alpha", "beta", "stable"].map(str::to_owned))]
        channels: Vec<String>,
        /// How many keys the root has.
        #[arg(long, default_value_t = 1)]
        root_keys: usize,
        /// How many of them must sign a new root.
        #[arg(long, default_value_t = 1)]
        threshold: u64,
    },
    /// Print the packages of this machine, as a release has them.
    Set,
    /// Put a release into a channel.
    Add(Box<AddArgs>),
    /// Put a release of one channel into another, on the same conditions.
    Promote {
        /// Which release.
        #[arg(value_name = "VERSION")]
        release: Version,
        /// The channel that has it.
        #[arg(long, value_name = "CHANNEL")]
        from: String,
        /// The channel that gets it.
        #[arg(long, value_name = "CHANNEL")]
        to: String,
        /// How it spreads there.
        #[command(flatten)]
        pace: PaceArgs,
    },
    /// Pause or resume a rollout, or set its share.
    Rollout {
        /// What to do with it.
        #[command(subcommand)]
        change: RolloutChange,
    },
    /// Withdraw a release: machines discard it if it is staged, and no longer install it.
    Recall {
        /// Which release.
        #[arg(value_name = "VERSION")]
        release: Version,
        /// Why; shown on every node.
        #[arg(long)]
        reason: String,
        /// The older release to roll machines back to (default: they stay until there is a newer one).
        #[arg(long, value_name = "VERSION")]
        back_to: Option<Version>,
        /// Only in this channel (default: in all that have it).
        #[arg(long)]
        channel: Option<String>,
    },
    /// Let nodes pass a barrier: they need not run it any more to get a later release.
    LiftBarrier {
        /// Which release.
        #[arg(value_name = "VERSION")]
        release: Version,
        /// Only in this channel (default: in all that have it).
        #[arg(long)]
        channel: Option<String>,
    },
    /// List each channel's releases.
    Show {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Renew the channel's signatures before they expire. Needs only the online key.
    Refresh,
    /// Sign a new root, before this one expires or to change keys. Machines that trust the old one follow.
    RenewRoot {
        /// Make new keys (repeatable).
        #[arg(long, value_enum, value_name = "WHOSE")]
        replace: Vec<WhoseArg>,
        /// A file with a root key that is not in the folder (repeatable).
        #[arg(long, value_name = "FILE")]
        key: Vec<PathBuf>,
    },
    /// Fetch a channel and check all of it, as a node would.
    Verify {
        /// Where its folder is: http://, https://, or a path.
        source: String,
        /// The root that is trusted.
        #[arg(long, value_name = "FILE")]
        root: PathBuf,
    },
    /// Upload the channel to the place that serves it.
    Publish {
        /// A folder; HOST:FOLDER or rsync://… for rsync; `s3://BUCKET/FOLDER`, with what the environment has
        /// for the tools of AWS (`AWS_ACCESS_KEY_ID` and its like, `AWS_ENDPOINT_URL` for other servers).
        target: String,
    },
    /// Verify and copy a channel for others to fetch. Run it again to update the copy.
    Mirror {
        /// Where its folder is: http://, https://, or a path.
        source: String,
        /// The folder that gets it.
        target: PathBuf,
        /// The root that is trusted.
        #[arg(long, value_name = "FILE")]
        root: PathBuf,
    },
}

/// A new release.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Its version (semver.org).
    #[arg(value_name = "VERSION")]
    pub release: Version,
    /// The channel that gets it.
    #[arg(long = "to", value_name = "CHANNEL")]
    pub channel: String,
    /// What it consists of.
    #[command(flatten)]
    pub source: SetSource,
    /// An archive that nodes ask beside their own, such as a snapshot, as a line of sources.list(5)
    /// (repeatable).
    #[arg(long = "archive", value_name = "LINE", value_parser = Archive::parse)]
    pub archives: Vec<Archive>,
    /// The system that the image is of, as `ID CODENAME ARCHITECTURE` ("debian bookworm amd64"; default:
    /// that of the packages, or else of this machine).
    #[arg(long, value_name = "SYSTEM", requires = "image")]
    pub image_for: Option<String>,
    /// The image's version, for people (default: the release's).
    #[arg(long, value_name = "VERSION", requires = "image")]
    pub image_version: Option<String>,
    /// Pin a container image to a digest (repeatable); no other image is then pulled.
    #[arg(long = "container", value_name = "NAME:TAG@sha256:DIGEST")]
    pub images: Vec<Pin>,
    /// How it spreads.
    #[command(flatten)]
    pub pace: PaceArgs,
    /// What it is about, or where to read that.
    #[arg(long, default_value = "")]
    pub notes: String,
    /// How urgent it is.
    #[arg(long, value_enum, default_value_t = UrgencyArg::Medium)]
    pub urgency: UrgencyArg,
    /// Make every machine install it before any later release, for this reason.
    #[arg(long, value_name = "WHY")]
    pub barrier: Option<String>,
    /// Allow no update from this release, for this reason.
    #[arg(long, value_name = "WHY")]
    pub dead_end: Option<String>,
    /// What a node must run to be updated to it (">=2026.1").
    #[arg(long = "from", value_name = "RANGE")]
    pub from: Option<VersionReq>,
    /// The oldest lockkeeper that may install it.
    #[arg(long, value_name = "VERSION")]
    pub min_agent: Option<Version>,
    /// Begin no installation of it after this time.
    #[arg(long, value_name = "RFC3339")]
    pub expires: Option<Timestamp>,
}

/// Where a release's packages are taken from.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub struct SetSource {
    /// Files that `rebootctl channel set` has printed, one for each system.
    #[arg(long = "set", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// The packages of this machine.
    #[arg(long)]
    pub from_node: bool,
    /// A whole system as one EROFS file, for nodes that are ready for images.
    #[arg(long, value_name = "FILE")]
    pub image: Option<PathBuf>,
}

/// How a release spreads.
#[derive(Clone, Copy, Debug, Args)]
pub struct PaceArgs {
    /// How long the rollout takes to reach all machines ("24h"; default: at once).
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "0s")]
    pub over: Duration,
    /// When that begins (default: now).
    #[arg(long, value_name = "RFC3339")]
    pub start: Option<Timestamp>,
}

/// What is done with a rollout.
#[derive(Debug, Subcommand)]
pub enum RolloutChange {
    /// Pause the rollout at its current share.
    Pause(Which),
    /// Continue the rollout from its current share.
    Resume {
        /// Which one.
        #[command(flatten)]
        which: Which,
        /// How.
        #[command(flatten)]
        pace: PaceArgs,
    },
    /// Offer the release to a fixed share of the machines.
    Set {
        /// Which one.
        #[command(flatten)]
        which: Which,
        /// Per cent of the nodes, 0 to 100.
        #[arg(value_name = "PERCENT")]
        percent: f64,
    },
}

/// A release in a channel.
#[derive(Debug, Args)]
pub struct Which {
    /// The channel.
    pub channel: String,
    /// The release.
    #[arg(value_name = "VERSION")]
    pub release: Version,
}

/// [`Urgency`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum UrgencyArg {
    /// Whenever.
    Low,
    /// As usual.
    Medium,
    /// Fixes a flaw that is likely to be exploited.
    High,
    /// Fixes a flaw that is being exploited.
    Critical,
}

impl From<UrgencyArg> for Urgency {
    fn from(urgency: UrgencyArg) -> Self {
        match urgency {
            UrgencyArg::Low => Self::Low,
            UrgencyArg::Medium => Self::Medium,
            UrgencyArg::High => Self::High,
            UrgencyArg::Critical => Self::Critical,
        }
    }
}

/// [`Whose`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum WhoseArg {
    /// The root's own keys.
    Root,
    /// The key that signs releases.
    Release,
    /// The online key, which signs timestamps and snapshots.
    Online,
}

impl From<WhoseArg> for Whose {
    fn from(whose: WhoseArg) -> Self {
        match whose {
            WhoseArg::Root => Self::Root,
            WhoseArg::Release => Self::Release,
            WhoseArg::Online => Self::Online,
        }
    }
}
