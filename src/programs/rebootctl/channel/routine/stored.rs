//! Reads the releases that a channel directory lists, with their apt indexes.

use std::{collections::BTreeSet, fmt::Write as _};

use lockkeeper_publish::{ChannelPublisher, PublishError};
use lockkeeper_releases::{
    listing::ChannelListing,
    package_index::parse_kept_index,
    release::{Release, ReleasePackage, ReleaseSystemSet},
    signed_index::SignedIndex,
};
use lockkeeper_routine::{catalog::Catalog, followers::System};
use semver::Version;

pub(super) struct StoredReleases {
    listings: Vec<ChannelListing>,
    /// The newest first, each with an index for each of its sets.
    releases: Vec<(Release, Vec<String>)>,
}

impl StoredReleases {
    pub(super) fn read(publisher: &ChannelPublisher) -> Result<Self, PublishError> {
        let listings = publisher.listings()?;
        let offers = listings.iter().flat_map(|listing| &listing.releases);
        let mut releases = Vec::new();
        for version in offers.map(|offer| &offer.version).collect::<BTreeSet<_>>().into_iter().rev()
        {
            let Some(release) = publisher.find_release(version)? else { continue };
            let index =
                |set| Ok(publisher.package_index(version, set)?.unwrap_or_else(|| bare_index(set)));
            let indexes = release.sets.iter().map(index).collect::<Result<_, PublishError>>()?;
            releases.push((release, indexes));
        }
        Ok(Self { listings, releases })
    }

    pub(super) fn catalog(&self) -> Catalog<'_> {
        let releases = self.releases.iter().map(|(release, indexes)| {
            let sets = release.sets.iter().zip(indexes).filter_map(|(set, index)| {
                let system = System::new(&set.distribution, &set.codename, &set.arch)?;
                Some((system, parse_kept_index(index).collect()))
            });
            (release.version.clone(), sets.collect())
        });
        Catalog { listings: self.listings.clone(), releases: releases.collect() }
    }

    pub(super) fn find(&self, version: &Version) -> Option<&Release> {
        self.releases.iter().map(|(release, _)| release).find(|release| release.version == *version)
    }

    pub(super) fn find_signed_index(&self, sha256: &str) -> Option<&SignedIndex> {
        let indexes = self.releases.iter().flat_map(|(release, _)| release.signed_indexes.values());
        indexes.flatten().find(|index| index.sha256 == sha256)
    }
}

/// Returns an index with only the names and versions, for a set whose packages the channel does not keep.
fn bare_index(set: &ReleaseSystemSet) -> String {
    set.packages.iter().fold(
        String::new(),
        |mut index, ReleasePackage { name, arch, version, .. }| {
            let _ = writeln!(index, "Package: {name}\nArchitecture: {arch}\nVersion: {version}\n");
            index
        },
    )
}
