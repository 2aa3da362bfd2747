//! The reasons why a node may not install a release.

use std::fmt;

use jiff::Timestamp;
use semver::{Version, VersionReq};

use super::pacing::PacerResponse;

/// A release that a node may not install, with the reason.
#[derive(Clone, Debug, PartialEq)]
pub struct HeldRelease {
    pub version: Version,
    pub reason: ReleaseHoldReason,
}

/// Why a node may not install a release.
#[derive(Clone, Debug, PartialEq)]
pub enum ReleaseHoldReason {
    /// The running release is a dead end: no update is allowed from it.
    DeadEnd(String),
    /// The release was withdrawn from the channel, for the given reason.
    Recalled(String),
    /// The release has no set for the node's system, which is named.
    NoSet(String),
    /// The release failed on this node earlier.
    Denied,
    /// The node's `channel.within` setting excludes the release.
    OutsideVersionRange(VersionReq),
    /// The pacing server does not currently allow the release on this node.
    HeldByPacer(PacerResponse),
    /// The node must first run an earlier barrier release.
    Barrier {
        /// The version of the barrier release.
        version: Version,
        /// Why every node must run the barrier release.
        reason: String,
    },
    /// The release is only available as an update from the given versions, and the node runs none
    /// of them.
    UnsupportedUpgradePath(VersionReq),
    /// The release needs at least the given lockkeeper version.
    AgentTooOld(Version),
    /// The release's offer expired at the given time.
    Expired(Timestamp),
    /// The rollout has not reached this node yet.
    Rollout {
        /// The fraction of nodes that the release is currently offered to.
        share: f64,
        /// This node's position in the rollout, between 0 and 1.
        position: f64,
        /// When the rollout reaches this node, or `None` if it does not advance automatically.
        at: Option<Timestamp>,
    },
}

impl ReleaseHoldReason {
    /// Returns whether the node stays behind until the publisher or its administrator acts, although
    /// neither has asked for that.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        matches!(
            self,
            Self::DeadEnd(_)
                | Self::NoSet(_)
                | Self::UnsupportedUpgradePath(_)
                | Self::AgentTooOld(_)
                | Self::Expired(_)
        )
    }
}

impl fmt::Display for HeldRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = &self.version;
        match &self.reason {
            ReleaseHoldReason::DeadEnd(why) => {
                write!(f, "{version}, which runs here, is a dead end: {why}")
            }
            ReleaseHoldReason::Recalled(why) => write!(f, "{version} was recalled: {why}"),
            ReleaseHoldReason::NoSet(system) => write!(f, "{version} has nothing for {system}"),
            ReleaseHoldReason::Denied => write!(
                f,
                "{version} failed on this machine (run `rebootctl allow {version}` to try it again)"
            ),
            ReleaseHoldReason::OutsideVersionRange(req) => {
                write!(f, "{version} is not within {req}")
            }
            ReleaseHoldReason::HeldByPacer(paced) => write!(f, "{version} is {paced}"),
            ReleaseHoldReason::Barrier { version: barrier, reason } => {
                write!(f, "{version} is held by barrier {barrier}: {reason}")
            }
            ReleaseHoldReason::UnsupportedUpgradePath(req) => {
                write!(f, "{version} can only be installed as an update from {req}")
            }
            ReleaseHoldReason::AgentTooOld(required) => {
                write!(f, "{version} needs lockkeeper {required}")
            }
            ReleaseHoldReason::Expired(at) => write!(f, "{version} expired at {at}"),
            ReleaseHoldReason::Rollout { share, position, at } => {
                let (share, position) = (format_percent(*share), format_percent(*position));
                write!(f, "{version} is offered to {share}, this machine is at {position}")?;
                match at {
                    Some(at) => write!(f, ", about {at}"),
                    None => f.write_str(", and the rollout does not advance automatically"),
                }
            }
        }
    }
}

/// Formats a fraction as `40 %`, with one decimal place if the percentage is not a whole number.
fn format_percent(fraction: f64) -> String {
    let percent = fraction * 100.0;
    if (percent - percent.round()).abs() < 0.05 {
        format!("{percent:.0} %")
    } else {
        format!("{percent:.1} %")
    }
}
