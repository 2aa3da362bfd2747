//! What can go wrong with packages.

use std::{io, path::PathBuf};

use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::{command::CommandError, forgets::Volatile, state_file::StateFileError};

use super::{lack::Lack, snapshot::SnapshotError};

/// A step with packages that could not be done.
#[derive(Debug, thiserror::Error)]
pub enum PackageError {
    /// A source cannot be read, or is not to be trusted.
    #[error("the package lists cannot be refreshed: {0}")]
    Sources(String),
    /// apt or dpkg said no.
    #[error("{doing}: {said}")]
    Said {
        /// What was being done.
        doing: &'static str,
        /// What it said, short.
        said: String,
    },
    /// A program printed something we do not understand; to guess would be worse.
    #[error("{program} printed a line that makes no sense here: {line}")]
    Output {
        /// Which.
        program: &'static str,
        /// The line.
        line: String,
    },
    /// A source gives no SHA-256 for a package.
    #[error("no source gives a SHA-256 for {package}")]
    NoDigest {
        /// Which.
        package: String,
    },
    /// It cannot be determined what to ask for packages.
    #[error("it cannot be determined which package manager looks after this system: it has {0}")]
    NoManager(&'static str),
    /// Nothing that is installed would last.
    #[error(transparent)]
    Forgets(Volatile),
    /// No such plan here.
    #[error("plan {} is not known here (any more); check again", .0.short())]
    NoPlan(PlanId),
    /// A plan's files are not what they should be.
    #[error("the stage of plan {} is damaged: {why}", .id.short())]
    Damaged {
        /// Which.
        id: PlanId,
        /// What is wrong with it.
        why: String,
    },
    /// The stage would not install what the plan says.
    #[error("the stage would not give exactly plan {}: {why}", .id.short())]
    Differs {
        /// Which.
        id: PlanId,
        /// The difference.
        why: String,
    },
    /// The plan could not be undone, and such plans are not wanted.
    #[error(
        "cannot roll back {packages}; \
         packages.without_way_back = \"allow\" takes the update all the same"
    )]
    NoWayBack {
        /// Each package, its version and why it cannot be secured.
        packages: String,
    },
    /// A snapshot of the root.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// Nobody would take one.
    #[error("packages.snapshot is not possible with this system's package manager")]
    NoSnapshots,
    /// Nobody knows the rollback of them.
    #[error(
        "packages.removals = \"allow\" is not possible with this system's package manager: remove it"
    )]
    NoRemovals,
    /// The plan is being applied; its stage is not to be touched.
    #[error("plan {} is being applied", .0.short())]
    Busy(PlanId),
    /// A file system is too small for the plan.
    #[error("{lack}{}", and(.remedies))]
    Space {
        /// Which, and by how much.
        lack: Lack,
        /// What would make room.
        remedies: Vec<String>,
    },
    /// A file system ran full on the way.
    #[error("the file system {mount} is full")]
    Full {
        /// Where it is mounted.
        mount: PathBuf,
    },
    /// The file system said no.
    #[error("cannot {what} {path}")]
    Io {
        /// `read`, `write`, `remove`, …
        what: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// One of our documents.
    #[error(transparent)]
    Document(#[from] StateFileError),
    /// A program could not be run, or said no.
    #[error(transparent)]
    Command(#[from] CommandError),
}

/// Each behind a semicolon.
pub(crate) fn and(remedies: &[String]) -> String {
    remedies.iter().flat_map(|remedy| ["; ", remedy]).collect()
}

impl PackageError {
    /// A stable machine word.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Sources(_) => "sources",
            Self::Said { .. } => "apt",
            Self::Output { .. } => "output",
            Self::NoDigest { .. } => "no-digest",
            Self::NoManager(_) => "no-manager",
            Self::Forgets(_) => "forgets",
            Self::NoPlan(_) => "no-plan",
            Self::Damaged { .. } => "damaged",
            Self::Differs { .. } => "differs",
            Self::NoWayBack { .. } => "no-way-back",
            Self::Snapshot(_) | Self::NoSnapshots => "snapshot",
            Self::NoRemovals => "removals",
            Self::Busy(_) => "busy",
            Self::Space { .. } | Self::Full { .. } => "space",
            Self::Io { .. } => "io",
            Self::Document(_) => "document",
            Self::Command(_) => "command",
        }
    }

    /// An I/O error with its context; for `map_err`. A full file system gets its own name.
    pub(crate) fn io(
        what: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::Full { mount: lockkeeper_host::mounts::mount_point(&path) }
            }
            _ => Self::Io { what, path, source },
        }
    }
}
