//! Detects that this machine is in the middle of an upgrade to another release of its distribution.
//!
//! In such an upgrade, apt's sources change first, and one of the first packages changes
//! os-release. An upgrade that stops there leaves a mix of both releases. So each check stores the
//! releases in use, and packages of a new release are kept back until an administrator confirms
//! that the upgrade is done, or nothing is left to upgrade.

use std::collections::BTreeSet;

use jiff::Timestamp;
use lockkeeper_core::packages::{
    kept_back::{KeepBackCode, KeepBackReason},
    origin::{AptArchiveIdentity, LinuxDistribution},
};
use serde::{Deserialize, Serialize};

/// Schema version of [`DistroReleaseState`].
pub const DISTRO_RELEASE_STATE_SCHEMA: u32 = 1;
/// The lowest pin priority at which apt upgrades from an archive automatically.
const MIN_AUTO_UPGRADE_PIN_PRIORITY: i32 = 101;
/// Minimum number of packages needed to infer a release upgrade from their versions.
const MIN_PACKAGES_TO_INFER_UPGRADE: usize = 50;
/// A release upgrade is assumed if one in this many packages has a different upstream version. A
/// stable release changes far fewer in its whole lifetime.
const DISTRO_UPGRADE_SHARE_DIVISOR: usize = 4;

/// An archive in apt's sources, with its version and pin priority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfiguredArchive {
    /// The fields of the archive's Release file.
    pub release: AptArchiveIdentity,
    /// `v`: Version (`12.4`); testing and unstable have none.
    pub version: String,
    /// The pin priority that apt gives to versions from this archive.
    pub priority: i32,
}

/// The distribution releases that this machine uses, and any unfinished upgrade. The executor
/// stores this on disk between checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DistroReleaseState {
    schema: u32,
    /// The codename in os-release.
    codename: String,
    /// os-release had no `VERSION_ID`, as on Debian testing or unstable, where a change of codename
    /// is normal.
    #[serde(default)]
    #[serde(rename = "rolls")]
    is_rolling: bool,
    /// Codenames of the distribution releases that packages came from.
    releases: BTreeSet<String>,
    /// The release upgrade that has begun since the other fields were recorded.
    #[serde(default)]
    upgrade: Option<DistroUpgrade>,
    /// The last confirmation by an administrator that a release upgrade was done.
    #[serde(default)]
    confirmed: Option<DistroUpgradeConfirmation>,
}

/// An upgrade to another distribution release that has begun and is not confirmed as done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DistroUpgrade {
    /// Codename of the old release. Empty if lockkeeper never saw it.
    pub from: String,
    /// Codenames of the new releases, usually just one.
    pub to: BTreeSet<String>,
    /// The codename in os-release before the upgrade. Empty if lockkeeper never saw it.
    #[serde(default)]
    #[serde(rename = "home")]
    pub original_codename: String,
    /// No source offers the running release any more, but the upgrade itself has not started.
    #[serde(default)]
    pub stranded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DistroUpgradeConfirmation {
    release: String,
    by: String,
    at: Timestamp,
}

/// Counts of installed packages, by how their versions compare with the archives of the new
/// release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpgradeProgressCounts {
    /// Number of packages whose installed version is in the new release's archives.
    pub current: usize,
    /// Number of packages for which the new release's archives have only a newer version.
    pub older: usize,
    /// Number of `older` packages whose upstream version differs, not just their packaging
    /// revision.
    pub outdated: usize,
}

impl UpgradeProgressCounts {
    /// Counts a package that is older than its version in the new release.
    pub fn add_older(&mut self, installed: &str, newer: &str) {
        self.older += 1;
        self.outdated += usize::from(upstream_version(installed) != upstream_version(newer));
    }
}

/// Extracts the upstream version: `1:9.18.28+dfsg-1~deb12u2` → `9.18.28`.
fn upstream_version(version: &str) -> &str {
    let version = version.split_once(':').map_or(version, |(_, rest)| rest);
    let upstream = version.rsplit_once('-').map_or(version, |(upstream, _)| upstream);
    let upstream = upstream.split(['+', '~']).next().unwrap_or(upstream);
    upstream.split("ubuntu").next().unwrap_or(upstream)
}

/// Strips the suffix from a codename: `bookworm-security` → `bookworm`.
fn codename_without_suffix(codename: &str) -> &str {
    codename.split(['-', '/']).next().unwrap_or(codename)
}

/// Splits a release version into its numbers: `12.4` → `[12, 4]`.
fn release_version_numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|part| part.split('-').next()?.parse().ok()).collect()
}

/// A comparison of the current os-release and apt sources with the stored [`DistroReleaseState`].
#[derive(Debug)]
pub struct DistroReleaseComparison {
    before: Option<DistroReleaseState>,
    now: DistroReleaseState,
    /// The releases that the machine may be upgrading to. Empty if nothing has changed.
    to: BTreeSet<String>,
    /// The releases in `to` have newly appeared. If false, only the installed versions can reveal
    /// an upgrade.
    has_new_release: bool,
}

impl DistroReleaseComparison {
    /// Compares the stored state `before` with the current distribution and sources.
    #[must_use]
    pub fn new(
        before: Option<DistroReleaseState>,
        distribution: &LinuxDistribution,
        sources: &[ConfiguredArchive],
    ) -> Self {
        let codename = codename_without_suffix(&distribution.codename).to_owned();
        let is_rolling = distribution.version.is_empty();
        let original_codename = before.as_ref().map_or(&codename, |memory| &memory.codename);
        let known =
            before.as_ref().map(|memory| &memory.releases).filter(|known| !known.is_empty());
        let is_known = |source: &ConfiguredArchive| {
            let release = codename_without_suffix(&source.release.codename);
            match known {
                Some(known) => known.contains(release),
                None => expected_codename(distribution, &source.release, original_codename)
                    .is_none_or(|expected| expected == release),
            }
        };
        let release = |source: &ConfiguredArchive| {
            codename_without_suffix(&source.release.codename).to_owned()
        };
        let distribution_sources: Vec<&ConfiguredArchive> = sources
            .iter()
            .filter(|source| {
                is_own_or_base_archive(distribution, &source.release) && !release(source).is_empty()
            })
            .collect();
        let highest_priority = |is_included: &dyn Fn(&ConfiguredArchive) -> bool| {
            distribution_sources
                .iter()
                .filter(|source| is_included(source))
                .map(|source| source.priority)
                .max()
        };
        let has_running_release =
            distribution_sources.iter().any(|source| release(source) == codename);
        let is_chosen = |source: &ConfiguredArchive| {
            let same = |other: &ConfiguredArchive| release(other) == release(source);
            let known = |other: &ConfiguredArchive| {
                is_known(other) && other.release.origin == source.release.origin
            };
            // A release with a lower priority than the current one is a source for single packages,
            // not an upgrade target.
            highest_priority(&same)
                >= highest_priority(&known).max(Some(MIN_AUTO_UPGRADE_PIN_PRIORITY))
                && !(has_running_release && is_from_earlier_release(distribution, source))
        };
        let offered: BTreeSet<(String, bool)> = distribution_sources
            .iter()
            .filter(|source| is_known(source) || is_chosen(source))
            .map(|source| (release(source), is_known(source)))
            .collect();
        let mut to: BTreeSet<String> = offered
            .iter()
            .filter(|(_, known)| !known)
            .map(|(release, _)| release.clone())
            .collect();
        let releases: BTreeSet<String> = offered.into_iter().map(|(release, _)| release).collect();
        if *original_codename != codename && !known.is_some_and(|known| known.contains(&codename)) {
            to.insert(codename.clone());
        }
        to.remove("");
        if is_rolling && before.as_ref().is_none_or(|memory| memory.is_rolling) {
            to.clear();
        }
        let has_new_release = !to.is_empty();
        if known.is_none() && !has_new_release && !is_rolling {
            to.clone_from(&releases);
        }
        let releases = match known {
            Some(known) if releases.is_empty() => known.clone(),
            _ => releases,
        };
        let now = DistroReleaseState {
            schema: DISTRO_RELEASE_STATE_SCHEMA,
            codename,
            is_rolling,
            releases,
            ..DistroReleaseState::default()
        };
        Self { before, now, to, has_new_release }
    }

    /// Returns the releases that the installed packages must be compared with, or `None` if no
    /// comparison is needed.
    #[must_use]
    pub fn possible_upgrade_targets(&self) -> Option<&BTreeSet<String>> {
        (!self.to.is_empty()).then_some(&self.to)
    }

    /// Decides whether a release upgrade is in progress, and returns the state to store. `counts`
    /// compares the installed packages with the [possible targets](Self::possible_upgrade_targets).
    /// `unfinished` means that dpkg has work left to do.
    #[must_use]
    pub fn into_state(self, counts: UpgradeProgressCounts, unfinished: bool) -> DistroReleaseState {
        let Self { before, now, to, has_new_release } = self;
        let under_way = if has_new_release {
            // The upgrade is complete once no package of the old release is left.
            counts.current == 0 || counts.older > 0 || unfinished
        } else {
            !to.is_empty()
                && counts.current + counts.older >= MIN_PACKAGES_TO_INFER_UPGRADE
                && counts.outdated * DISTRO_UPGRADE_SHARE_DIVISOR >= counts.current + counts.older
        };
        let confirmed = before.as_ref().and_then(|memory| memory.confirmed.clone());
        if !under_way {
            return DistroReleaseState { confirmed, ..now };
        }
        let original_codename = match &before {
            Some(memory) => memory.codename.clone(),
            None if has_new_release => now.codename.clone(),
            None => String::new(),
        };
        // A derivative's codename differs from that of the base release that is being replaced.
        let known = before
            .as_ref()
            .map(|memory| &memory.releases)
            .filter(|releases| !releases.contains(&original_codename));
        let gone = known.and_then(|known| known.difference(&now.releases).next());
        let from = gone.unwrap_or(&original_codename).clone();
        let stranded = from == now.codename && !now.releases.contains(&from);
        let upgrade = Some(DistroUpgrade { from, to, original_codename, stranded });
        match before {
            Some(memory) => DistroReleaseState { upgrade, ..memory },
            // The old release is unknown. Store no releases, or the next check would take the new
            // one for the old.
            None if has_new_release => {
                DistroReleaseState { releases: BTreeSet::new(), upgrade, ..now }
            }
            None => DistroReleaseState {
                codename: String::new(),
                releases: BTreeSet::new(),
                upgrade,
                ..now
            },
        }
    }
}

/// Why an upgrade cannot be confirmed as done.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfirmDistroUpgradeError {
    /// No upgrade to this release is in progress.
    #[error("no upgrade to {0} is known")]
    Unknown(String),
    /// The sources name the new release, but os-release still names the old one.
    #[error(
        "this machine still runs {from} (/etc/os-release): upgrade it to {to} first, or change the sources back to {from}"
    )]
    NotBegun {
        /// Codename of the running release.
        from: String,
        /// Codename of the release that the administrator tried to confirm.
        to: String,
    },
}

impl DistroReleaseState {
    /// Returns the release upgrade that is in progress, if any.
    #[must_use]
    pub fn upgrade_in_progress(&self) -> Option<&DistroUpgrade> {
        self.upgrade.as_ref()
    }

    /// Returns the codenames of the releases that this machine uses.
    #[must_use]
    pub fn codenames_in_use(&self) -> &BTreeSet<String> {
        &self.releases
    }

    /// Records an administrator's confirmation that the upgrade to `release` is done. Returns
    /// `false` if the machine already uses that release.
    ///
    /// # Errors
    /// If there is no upgrade to `release`, or only the sources have changed so far.
    pub fn confirm_distribution_upgrade(
        &mut self,
        release: &str,
        by: &str,
        at: Timestamp,
        distribution: &LinuxDistribution,
    ) -> Result<bool, ConfirmDistroUpgradeError> {
        let Some(upgrade) = self.upgrade.as_ref().filter(|upgrade| upgrade.to.contains(release))
        else {
            let known = self.releases.contains(release);
            return if known {
                Ok(false)
            } else {
                Err(ConfirmDistroUpgradeError::Unknown(release.to_owned()))
            };
        };
        let codename = codename_without_suffix(&distribution.codename);
        if codename == upgrade.from {
            return Err(ConfirmDistroUpgradeError::NotBegun {
                from: upgrade.from.clone(),
                to: release.to_owned(),
            });
        }
        self.releases.extend(upgrade.to.iter().cloned());
        codename.clone_into(&mut self.codename);
        self.is_rolling = distribution.version.is_empty();
        self.upgrade = None;
        self.confirmed =
            Some(DistroUpgradeConfirmation { release: release.to_owned(), by: by.to_owned(), at });
        Ok(true)
    }
}

impl DistroUpgrade {
    /// Returns whether `release` is an archive for the new release, from the distribution or from a
    /// third party.
    #[must_use]
    pub fn is_target_archive(&self, release: &AptArchiveIdentity) -> bool {
        [&release.codename, &release.suite]
            .iter()
            .any(|name| self.to.contains(codename_without_suffix(name)))
    }

    /// Returns the reason for keeping back packages of the new release.
    #[must_use]
    pub fn keep_back_reason(&self) -> KeepBackReason {
        let Self { from, to, stranded, .. } = self;
        let to = to.iter().map(String::as_str).collect::<Vec<_>>();
        let confirm = format!("`rebootctl allow {}`", to.first().unwrap_or(&""));
        let to = to.join(" and ");
        let text = if *stranded {
            format!(
                "the sources name {to} and no longer {from}, which this machine runs, so it gets no updates, \
                    not even security updates: upgrade the machine and confirm that with {confirm}, or change the \
                    sources back to {from}"
            )
        } else {
            let from = if from.is_empty() { String::new() } else { format!(" from {from}") };
            format!(
                "this machine is in the middle of an upgrade{from} to {to}: no packages from {to} are \
                    installed until an administrator confirms that the upgrade is done ({confirm})"
            )
        };
        KeepBackReason::new(KeepBackCode::NewRelease, text)
    }
}

/// Returns whether `release` is an archive of `distribution` or of one that it derives from.
fn is_own_or_base_archive(distribution: &LinuxDistribution, release: &AptArchiveIdentity) -> bool {
    let same = |name: &str| name.eq_ignore_ascii_case(&release.origin);
    !release.origin.is_empty()
        && (same(&distribution.id) || distribution.like.split_whitespace().any(same))
}

/// Returns the codename that the archive `release` should have according to os-release, if that
/// is known.
fn expected_codename<'a>(
    distribution: &'a LinuxDistribution,
    release: &AptArchiveIdentity,
    own_codename: &'a str,
) -> Option<&'a str> {
    let own = distribution.id.eq_ignore_ascii_case(&release.origin);
    Some(if own { own_codename } else { codename_without_suffix(&distribution.base) })
        .filter(|name| !name.is_empty())
}

/// Returns whether `source` is an archive of an earlier release of `distribution`. Such
/// a leftover in the sources is harmless.
fn is_from_earlier_release(distribution: &LinuxDistribution, source: &ConfiguredArchive) -> bool {
    let (own, other) =
        (release_version_numbers(&distribution.version), release_version_numbers(&source.version));
    let is_own = distribution.id.eq_ignore_ascii_case(&source.release.origin);
    is_own && !other.is_empty() && own > other
}

#[cfg(test)]
mod tests;
