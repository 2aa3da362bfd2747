//! Warnings about a recall that may not take the machines where its publisher expects.

use std::{collections::BTreeSet, path::Path};

use jiff::Timestamp;
use lockkeeper_core::{
    error::format_error_chain,
    packages::{plan::DataStep, version::NamedVersion},
    text::abbreviated_list,
};
use lockkeeper_packages::data_steps::load_data_packages;
use lockkeeper_publish::ChannelPublisher;
use lockkeeper_releases::{
    listing::ChannelListing,
    release::{Release, ReleasePackage},
};
use lockkeeper_selection::data_steps::one_for_each_product;
use semver::Version;

/// Returns the warnings about the recall of `version`, which `listing` has already.
pub(super) fn find(
    publisher: &ChannelPublisher,
    listing: &ChannelListing,
    version: &Version,
    now: Timestamp,
) -> Vec<String> {
    let load = |version: &Version| publisher.find_release(version).ok().flatten();
    let (Some(offer), Some(recalled)) = (listing.find_offer(version), load(version)) else {
        return Vec::new();
    };
    let good = || listing.releases.iter().filter(|other| other.recalled.is_none());
    let later = || good().filter(|other| other.supersedes(offer));
    let back_to = listing.rollback_target(offer);
    let mut warnings = Vec::new();
    if let Some(back_to) = back_to {
        let next =
            later().filter(|other| other.is_for_all_nodes(now)).map(|other| &other.version).max();
        let next = load(next.map_or(&back_to.version, |next| next.max(&back_to.version)));
        warnings.extend(next.iter().flat_map(|next| data_steps(&recalled, next)));
    }
    let earlier = good().filter(|other| other.version < *version && !other.supersedes(offer));
    if let Some(earlier) = back_to
        .or(earlier.max_by_key(|other| &other.version))
        .and_then(|other| load(&other.version))
    {
        warnings.extend(repeated_versions(
            &earlier,
            &recalled,
            later().filter_map(|other| load(&other.version)),
        ));
    }
    warnings
}

/// Warns of each product whose data the `next` release may be unable to use.
fn data_steps(recalled: &Release, next: &Release) -> Vec<String> {
    let known = match load_data_packages(Path::new("/")) {
        Ok(known) => known,
        Err(error) => {
            return vec![format!("cannot look for converted data: {}", format_error_chain(&error))];
        }
    };
    let named = |package: &ReleasePackage| NamedVersion::new(&package.name, &package.version);
    let mut steps = Vec::new();
    for (from, to) in
        recalled.sets.iter().filter_map(|from| Some((from, next.set_for_same_system(from)?)))
    {
        let (installed, older) =
            (from.packages.iter().map(named).collect::<Vec<_>>(), to.packages_older_than_in(from));
        let older = to.packages.iter().filter(|package| older.contains(&&*package.name));
        steps.extend(older.filter_map(|package| known.find_step(&named(package), &installed)));
    }
    let describe = |DataStep { package, from, to, .. }| {
        format!(
            "{} has converted the data of {package} from {to} to {from}, so machines that have it \
             stay on {0} and report a problem; add a later release that keeps {package} {from}",
            recalled.version
        )
    };
    one_for_each_product(steps).into_iter().map(describe).collect()
}

/// Warns if `later` releases have versions that came with the recalled one, because the fault may be in those.
fn repeated_versions(
    earlier: &Release,
    recalled: &Release,
    later: impl Iterator<Item = Release>,
) -> Option<String> {
    let brought = &package_files(recalled) - &package_files(earlier);
    let (mut releases, mut packages) = (Vec::new(), BTreeSet::new());
    for release in later {
        let same = &package_files(&release) & &brought;
        releases.extend((!same.is_empty()).then(|| release.version.to_string()));
        packages.extend(same.into_iter().map(|(name, version, _)| format!("{name} {version}")));
    }
    (!releases.is_empty()).then(|| {
        format!(
            "versions that {} brought are also in {}, to which machines go on: {}; \
             if the fault is in one of them, recall {1} too",
            recalled.version,
            abbreviated_list(releases.iter().map(String::as_str), 10),
            abbreviated_list(packages.iter().map(String::as_str), 10),
        )
    })
}

/// Returns the name, the version and the digest of each package.
pub(super) fn package_files(release: &Release) -> BTreeSet<(String, String, String)> {
    let packages = release.sets.iter().flat_map(|set| &set.packages);
    packages.map(|one| (one.name.clone(), one.version.clone(), one.sha256.clone())).collect()
}
