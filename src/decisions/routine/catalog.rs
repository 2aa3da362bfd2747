//! The releases that a directory has, and their packages.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::RoutineState;
use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::packages::{deb_version::compare_deb_versions, version::NamedVersion};
use lockkeeper_releases::{listing::ChannelListing, package_index::IndexEntry};
use semver::Version;

use crate::{
    compose::{installed_packages, package_key},
    followers::{Follower, System},
};

/// The packages of one release, for each system.
pub type Sets<'a> = BTreeMap<System, Vec<IndexEntry<'a>>>;

#[derive(Clone, Debug, Default)]
pub struct Catalog<'a> {
    /// The channels, without their copies under former names.
    pub listings: Vec<ChannelListing>,
    /// The releases that any of them lists.
    pub releases: BTreeMap<Version, Sets<'a>>,
}

impl<'a> Catalog<'a> {
    #[must_use]
    pub fn listing(&self, channel: &str) -> Option<&ChannelListing> {
        self.listings.iter().find(|listing| listing.channel == channel)
    }

    pub(crate) fn entries(
        &self,
        release: &Version,
    ) -> impl Iterator<Item = &IndexEntry<'a>> + use<'_, 'a> {
        self.releases.get(release).into_iter().flat_map(BTreeMap::values).flatten()
    }

    /// Returns the sources that `release` has in a newer version than `base`. A package that `base` lacks is
    /// compared with the machines of `followers`. A rebuild of a source that `base` has goes by its binary packages.
    pub(crate) fn changed_sources(
        &self,
        release: &Version,
        base: Option<&Version>,
        followers: &[Follower<'_>],
    ) -> BTreeSet<NamedVersion> {
        let is_behind = |one: &&Follower<'_>| one.release.as_ref() < Some(release);
        let behind = Vec::from_iter(followers.iter().filter(is_behind).cloned());
        let (installed, untouched) = (installed_packages(followers), installed_packages(&behind));
        let mut changed = BTreeSet::new();
        for (system, set) in self.releases.get(release).into_iter().flatten() {
            let old =
                base.and_then(|base| self.releases.get(base)?.get(system)).into_iter().flatten();
            let good: BTreeSet<_> = old.clone().map(IndexEntry::source).collect();
            let old: BTreeMap<_, _> =
                old.map(|entry| ((entry.name, entry.arch), entry.version)).collect();
            let differs = |entry: &&IndexEntry<'_>| {
                // A version that has come back is the one that the machines have always had.
                let is_older = |old| compare_deb_versions(entry.version, old).is_gt();
                if let Some(old) = old.get(&(entry.name, entry.arch)) {
                    return is_older(old);
                }
                let key = package_key(entry.name, entry.arch, &system.arch);
                let lowest = installed.get(system).and_then(|all| *all.get(&key)?);
                // If only machines with the release have the package, it may have come with that.
                let is_unknown = !old.is_empty()
                    && !good.contains(&entry.source())
                    && untouched.get(system).is_none_or(|all| !all.contains_key(&key));
                is_unknown || lowest.is_some_and(is_older)
            };
            let name = |entry: &IndexEntry<'_>| {
                if good.contains(&entry.source()) { entry.binary() } else { entry.source() }
            };
            changed.extend(set.iter().filter(differs).map(name));
        }
        changed
    }

    /// Returns the last release before `release` that has not failed.
    pub(crate) fn previous(&self, release: &Version, state: &RoutineState) -> Option<&Version> {
        let mut older = self.releases.range(..release).map(|(version, _)| version);
        older.rfind(|version| !state.failed.contains_key(version))
    }

    /// Returns `YEAR.MONTH.0`, or the next version after the highest one, whichever is higher.
    #[must_use]
    pub fn next_version(&self, now: Timestamp) -> Version {
        let date = TimeZone::UTC.to_datetime(now);
        let first =
            Version::new(date.year().unsigned_abs().into(), date.month().unsigned_abs().into(), 0);
        let highest = self.releases.keys().next_back();
        let next =
            highest.map(|last| Version::new(last.major, last.minor, last.patch.saturating_add(1)));
        next.into_iter().fold(first, Version::max)
    }
}

/// Returns the packages of `sets` that `base` lacks in that version.
#[must_use]
pub fn additions<'s, 'a>(sets: &'s Sets<'a>, base: Option<&Sets<'_>>) -> Vec<&'s IndexEntry<'a>> {
    let mut added = Vec::new();
    for (system, set) in sets {
        let old = base.and_then(|base| base.get(system)).into_iter().flatten();
        let old: BTreeSet<_> = old.map(|entry| (entry.name, entry.arch, entry.version)).collect();
        added.extend(
            set.iter().filter(|entry| !old.contains(&(entry.name, entry.arch, entry.version))),
        );
    }
    added
}
