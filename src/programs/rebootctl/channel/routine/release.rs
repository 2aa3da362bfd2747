//! Makes the next release from the archives, if they have something new.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use lockkeeper_channel::names::signed_index_file_name;
use lockkeeper_core::text::{abbreviated_list, counted};
use lockkeeper_host::clock;
use lockkeeper_publish::ChannelPublisher;
use lockkeeper_releases::{
    listing::{ChannelListing, ReleaseOffer},
    package_index::IndexEntry,
    release::{Release, ReleaseSystemSet, ReleaseUrgency},
    rollout::Rollout,
    routine_report::RoutineReport,
    signed_index::SignedIndex,
};
use lockkeeper_routine::{
    catalog::{Sets, additions},
    compose::{Supply, Wanted, installed_packages, package_key},
    followers::{Follower, System},
    promotion::Evidence,
};

use super::{
    super::packages::{Download, keep_files},
    archives::SystemArchives,
    settings::{PackageList, read_package_lists},
    stored::StoredReleases,
};
use crate::error::CliError;

/// Adds a release to `first`, unless the latest one is as good. Returns what was done.
pub(super) async fn release_news(
    (dir, publisher): (&Path, &mut ChannelPublisher),
    stored: &StoredReleases,
    evidence: Evidence<'_, '_>,
    first: &mut ChannelListing,
    report: &mut RoutineReport,
) -> Result<Option<String>, CliError> {
    let Evidence { catalog, blame, state, now, .. } = evidence;
    let latest = first.releases.iter().map(|offer| &offer.version).max();
    let latest = latest.and_then(|version| catalog.releases.get_key_value(version));
    let lists = read_package_lists(dir)?;
    let wanted = wanted_packages(evidence, &lists, latest.map(|(_, sets)| sets), report);
    let config = lockkeeper_config::load_config(Path::new("/"));
    let config = config.map_err(|_| {
        CliError::failed("this machine's configuration has errors: run `rebootctl config check`")
    })?;
    let mut archives = BTreeMap::new();
    for (system, wanted) in &wanted {
        let fetched =
            SystemArchives::fetch(dir, system, wanted, &config.settings.packages.origins).await;
        let (found, problems) =
            fetched.unwrap_or_else(|why| (SystemArchives::default(), vec![why]));
        report.problems.extend(problems.iter().map(|why| format!("for {system}, {why}")));
        archives.insert(system.clone(), found);
    }
    let mut supplies = BTreeMap::new();
    for ((system, wanted), archives) in wanted.iter().zip(archives.values()) {
        let offered = archives.entries().map(|(list, entry)| (list.priority, entry));
        let earlier = catalog.releases.values().rev().filter_map(|sets| sets.get(system)).flatten();
        // A release that was made by hand has nothing that nodes could verify.
        let earlier = earlier.filter(|entry| entry.signed_index().is_some());
        let supply = Supply::new(&system.arch, wanted.clone(), offered, earlier.copied());
        if !archives.0.is_empty() {
            report_unknown_packages((system, &supply), &lists, evidence.followers, report);
        }
        supplies.insert(system.clone(), supply);
    }
    let proposal = blame.propose(&supplies);
    blame.report_held(&proposal, report);
    if !blame.is_news(&proposal, latest, state) {
        return Ok(None);
    }
    let mut release = Release::new(catalog.next_version(now), now, Vec::new());
    let good = catalog.releases.iter().rfind(|(version, _)| !state.failed.contains_key(version));
    let news = additions(&proposal.sets, good.map(|(_, sets)| sets));
    release.notes = describe_news(&news, good.map(|(version, _)| version));
    if news.iter().any(|entry| entry.is_security) {
        release.urgency = ReleaseUrgency::High;
    }
    release.images = latest.and_then(|(version, _)| stored.find(version)?.images.clone());
    let (mut downloads, mut indexes) = (Vec::new(), Vec::new());
    for (system, entries) in &proposal.sets {
        let draft = SetDraft::new(system, entries, (&archives[system], stored), publisher)?;
        release.signed_indexes.insert(draft.set.system_name(), draft.signed.into_iter().collect());
        release.sets.push(draft.set);
        indexes.push(draft.index);
        downloads.extend(draft.downloads);
    }
    release.validate().map_err(CliError::from_error)?;
    let version = release.version.clone();
    let mut listing = first.clone();
    listing.add_release(ReleaseOffer::new(version.clone(), Rollout::ALL_NODES))?;
    keep_files(dir, publisher, &downloads).await?;
    for (set, index) in release.sets.iter().zip(indexes) {
        publisher.put_package_index(&version, set, index)?;
    }
    publisher.put_release(&release)?;
    publisher.put_listing(&listing)?;
    publisher.commit(clock::wall_clock_now()).await?;
    *first = listing;
    Ok(Some(format!("release {version} is in {}: {}", first.channel, release.notes)))
}

/// Returns the packages of the followers and of the `lists`. While an inventory is missing, those of the `latest`
/// release stay, too.
fn wanted_packages<'a>(
    evidence: Evidence<'a, '_>,
    lists: &'a [PackageList],
    latest: Option<&'a Sets<'_>>,
    report: &mut RoutineReport,
) -> BTreeMap<System, Wanted<'a>> {
    let mut wanted = installed_packages(evidence.followers);
    let mut add = |system: &'a System, name, arch| {
        wanted
            .entry(system.clone())
            .or_default()
            .entry(package_key(name, arch, &system.arch))
            .or_default();
    };
    for (system, names) in lists {
        for (name, arch) in names {
            add(system, name, arch);
        }
    }
    let unknown = evidence.followers.iter().filter(|follower| follower.system.is_none());
    let unknown = abbreviated_list(unknown.map(|follower| follower.name), 5);
    if !unknown.is_empty() {
        report.waits.push(format!("the packages or the distribution of {unknown} are not known yet, so releases may lack them"));
        for (system, set) in latest.into_iter().flatten() {
            for entry in set {
                add(system, entry.name, entry.arch);
            }
        }
    }
    if wanted.is_empty() && unknown.is_empty() {
        report.waits.push(
            "no release is made until a machine follows a channel, or `lists` names packages"
                .to_owned(),
        );
    }
    wanted
}

/// Reports the packages that somebody wants updated, and that no source of the publisher has.
fn report_unknown_packages(
    (system, supply): (&System, &Supply<'_>),
    lists: &[PackageList],
    followers: &[Follower<'_>],
    report: &mut RoutineReport,
) {
    let is_unknown = |name: &str, arch: &str| !supply.has(package_key(name, arch, &system.arch));
    let listed = lists.iter().filter(|(other, _)| other == system).flat_map(|(_, names)| names);
    let listed = listed.filter(|(name, arch)| is_unknown(name, arch)).map(|(name, _)| &**name);
    let listed = abbreviated_list(listed, 5);
    if !listed.is_empty() {
        report.waits.push(format!("left out: {listed}: no archive for {system} has it"));
    }
    let (mut names, mut machines) = (BTreeSet::new(), BTreeSet::new());
    for follower in followers.iter().filter(|one| one.system.as_ref() == Some(system)) {
        for update in follower.awaited.iter().filter(|one| is_unknown(&one.name, &one.arch)) {
            names.insert(&*update.name);
            machines.insert(follower.name);
        }
    }
    if !names.is_empty() {
        report.problems.push(format!(
            "left out: {}: the updates that {} would take are in no source of the publisher; \
             put all their sources into sources/{}-{}.sources",
            abbreviated_list(names, 5),
            abbreviated_list(machines, 3),
            system.distribution,
            system.codename
        ));
    }
}

fn describe_news(news: &[&IndexEntry<'_>], base: Option<&semver::Version>) -> String {
    let Some(base) = base else { return counted(news.len(), "package") };
    let sources: BTreeSet<_> =
        news.iter().map(|entry| (!entry.is_security, entry.source())).collect();
    let mark = |(is_ordinary, source): &(bool, _)| {
        format!("{source}{}", if *is_ordinary { "" } else { " (security)" })
    };
    let names: Vec<String> = sources.iter().map(mark).collect();
    match abbreviated_list(names.iter().map(String::as_str), 8) {
        none if none.is_empty() => format!("nothing newer than in {base}"),
        names => names,
    }
}

/// One set of a new release, and what the channel needs for it.
struct SetDraft {
    set: ReleaseSystemSet,
    /// The index for nodes before 0.5, and for the next releases.
    index: String,
    signed: BTreeSet<SignedIndex>,
    downloads: Vec<Download>,
}

impl SetDraft {
    fn new(
        system: &System,
        entries: &[IndexEntry<'_>],
        (archives, stored): (&SystemArchives, &StoredReleases),
        publisher: &ChannelPublisher,
    ) -> Result<Self, CliError> {
        let System { distribution, codename, arch } = system.clone();
        let set = ReleaseSystemSet {
            distribution,
            codename,
            arch,
            archives: Vec::new(),
            packages: Vec::new(),
            image: None,
        };
        let mut draft =
            Self { set, index: String::new(), signed: BTreeSet::new(), downloads: Vec::new() };
        for entry in entries {
            let no_digest =
                || CliError::Failed(format!("the archive gives no SHA-256 for {}", entry.binary()));
            let package = entry.to_release_package().ok_or_else(no_digest)?;
            let list = archives.list_of(entry);
            if let Some(list) = list.filter(|_| publisher.kept_package(&package).is_none()) {
                let url =
                    format!("{}{}", list.base_url, entry.field("Filename").unwrap_or_default());
                draft.downloads.push(Download::of_package(&package, url));
            }
            let signed = match list {
                Some(list) => list.signed.as_ref().map(|(index, _)| index),
                None => entry.signed_index().and_then(|sha256| stored.find_signed_index(sha256)),
            };
            draft.index += &entry.to_kept_entry(&package, signed.map(|index| &*index.sha256));
            draft.signed.extend(signed.cloned());
            draft.set.packages.push(package);
        }
        let fetched = archives.0.iter().filter_map(|(list, _)| list.signed.as_ref());
        for (sha256, url) in
            fetched.filter(|(index, _)| draft.signed.contains(index)).flat_map(|(_, urls)| urls)
        {
            let name = signed_index_file_name(sha256);
            if !publisher.keeps_file(&name) {
                draft.downloads.push(Download {
                    name,
                    sha256: sha256.clone(),
                    url: url.clone(),
                    size: 0,
                });
            }
        }
        Ok(draft)
    }
}
