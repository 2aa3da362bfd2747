//! Measured facts that can explain a failure without a bad version.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Disturbance {
    pub kind: DisturbanceKind,
    /// A mount point, a workload, a package or an image.
    pub subject: String,
    /// The machine had this fault already when the attempt began.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_old: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DisturbanceKind {
    DiskFull,
    NoInodes,
    ReadOnly,
    IoErrors,
    /// A file system is no longer mounted, or does not answer.
    Away,
    OutOfMemory,
    /// systemd has ended a service that was still starting, as one does that waits for its cluster.
    TimedOut,
    /// The health check could not run, so nothing is known to have failed.
    Unchecked,
    /// By a signal from outside.
    Killed,
    /// By power cuts, or by the end of lockkeeper's own unit.
    Interrupted,
    /// An obstacle has kept the version's code from running at all.
    NotStarted,
}

impl Disturbance {
    #[must_use]
    pub fn new(kind: DisturbanceKind, subject: &str) -> Self {
        Self { kind, subject: subject.to_owned(), is_old: false }
    }

    #[must_use]
    pub fn interruption() -> Self {
        Self::new(DisturbanceKind::Interrupted, "the installation")
    }

    /// Returns whether the fault stays until somebody repairs it.
    pub(crate) fn is_lasting(&self) -> bool {
        use DisturbanceKind::{DiskFull, NoInodes, ReadOnly};
        matches!(self.kind, DiskFull | NoInodes | ReadOnly)
    }
}

impl fmt::Display for Disturbance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            DisturbanceKind::DiskFull => "is full",
            DisturbanceKind::NoInodes => "has no free inodes",
            DisturbanceKind::ReadOnly => "has become read-only",
            DisturbanceKind::IoErrors => "has I/O errors",
            DisturbanceKind::Away => "is not mounted, or does not answer",
            DisturbanceKind::OutOfMemory => "ran out of memory",
            DisturbanceKind::TimedOut => "did not finish starting",
            DisturbanceKind::Unchecked => "could not be checked",
            DisturbanceKind::Killed => "was killed",
            DisturbanceKind::Interrupted => "was interrupted",
            DisturbanceKind::NotStarted => "has not run",
        };
        write!(f, "{} {what}", self.subject)
    }
}
