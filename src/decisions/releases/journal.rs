//! A node's record of what each release has changed on it, so that a recall can undo exactly that.

use std::collections::BTreeMap;

use jiff::Timestamp;
use lockkeeper_core::packages::{
    deb_version::compare_deb_versions,
    plan::{PackageRemoval, Plan, PlanId},
};
use semver::Version;
use serde::{Deserialize, Serialize};

/// The schema version of [`ReleaseJournal`].
pub const RELEASE_JOURNAL_SCHEMA: u32 = 1;

/// Older installations are forgotten. A recall that reaches back so far compares the releases instead.
const MAX_INSTALLATIONS: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseJournal {
    schema: u32,
    /// The oldest first.
    pub(super) installations: Vec<Installation>,
    /// What the last recall has not undone.
    pub leftovers: Vec<Leftover>,
    /// The updates that an administrator has rolled back last, as names and versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    taken_back: Option<(Version, Vec<(String, String)>)>,
}

/// One installation of a release's plan. It may have failed halfway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Installation {
    plan: PlanId,
    /// Tells two installations of one plan apart.
    ended: Timestamp,
    pub release: Version,
    pub changes: Vec<VersionChange>,
}

/// A package's versions before and after an installation. `None` means that it is not installed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VersionChange {
    pub name: String,
    pub arch: String,
    pub from: Option<String>,
    pub to: Option<String>,
}

/// A version that a package returns to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoTarget {
    pub name: String,
    pub arch: String,
    pub version: String,
    /// `None` if the recalled release has removed the package.
    pub installed: Option<String>,
    /// Whether the allowed release has this version. If not, the node had it before, and only its
    /// own archives vouch for it.
    pub is_listed: bool,
}

/// What undoes a recalled release on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Undo {
    pub targets: Vec<UndoTarget>,
    /// The packages that the release has added. They go unless something needs them.
    pub brought: Vec<PackageRemoval>,
}

/// A package that stays as a recalled release has left it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// The release that takes the place of the recalled one.
    pub release: Version,
    /// As `name:arch`.
    pub package: String,
    /// `None` if the recalled release has removed the package.
    pub version: Option<String>,
    /// Names the package, and says why.
    pub text: String,
}

impl Default for ReleaseJournal {
    fn default() -> Self {
        let (installations, leftovers) = Default::default();
        Self { schema: RELEASE_JOURNAL_SCHEMA, installations, leftovers, taken_back: None }
    }
}

impl ReleaseJournal {
    /// Records the installation of `plan` that `ended` then, unless it is known.
    pub fn record(&mut self, release: Version, plan: &Plan, ended: Timestamp) {
        if self.installations.iter().any(|known| known.plan == plan.id && known.ended == ended) {
            return;
        }
        let installed = plan.packages.iter().map(|package| VersionChange {
            name: package.name.clone(),
            arch: package.arch.clone(),
            from: package.from.clone(),
            to: Some(package.to.clone()),
        });
        let removed = plan.removes.iter().map(|package| VersionChange {
            name: package.name.clone(),
            arch: package.arch.clone(),
            from: Some(package.version.clone()),
            to: None,
        });
        let changes = installed.chain(removed).collect();
        self.installations.push(Installation { plan: plan.id.clone(), ended, release, changes });
        self.installations.drain(..self.installations.len().saturating_sub(MAX_INSTALLATIONS));
    }

    /// Notes that an administrator rolls `plan` of `release` back.
    pub fn note_taken_back(&mut self, release: Version, plan: &Plan) {
        let updates = plan.packages.iter().filter(|package| package.from.is_some());
        let updates = updates.map(|package| (package.name.clone(), package.to.clone()));
        self.taken_back = Some((release, updates.collect()));
    }

    /// Returns the release that was taken back, if `plan` has all of its updates, and so the bad one too.
    #[must_use]
    pub fn release_repeated_by(&self, plan: &Plan) -> Option<&Version> {
        let (release, updates) = self.taken_back.as_ref()?;
        let is_planned = |(name, version): &(String, String)| {
            plan.packages.iter().any(|package| (&package.name, &package.to) == (name, version))
        };
        (!updates.is_empty() && updates.iter().all(is_planned)).then_some(release)
    }

    /// Returns whether somebody has downgraded a package that `release` had upgraded. `installed` has the versions
    /// by `name:arch`.
    #[must_use]
    pub fn is_downgraded(&self, release: &Version, installed: &BTreeMap<String, String>) -> bool {
        let last = self.installations.last().filter(|last| last.release == *release);
        last.into_iter().flat_map(|last| &last.changes).any(|change| {
            let now = installed.get(&format!("{}:{}", change.name, change.arch));
            now.zip(change.to.as_ref())
                .is_some_and(|(now, to)| compare_deb_versions(now, to).is_lt())
        })
    }

    /// Forgets an installation that was rolled back.
    pub fn forget(&mut self, plan: &PlanId, ended: Timestamp) {
        self.installations.retain(|known| known.plan != *plan || known.ended != ended);
    }
}
