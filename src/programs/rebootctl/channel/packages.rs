//! Makes sure that nodes can get the packages of a new release: keeps them in the channel, or asks the archives.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::{self, Path},
};

use lockkeeper_apt::channel_packages;
use lockkeeper_channel::names::package_file_name;
use lockkeeper_core::{
    error::format_error_chain,
    text::{abbreviated_list, counted, mask_secrets},
};
use lockkeeper_host::room::Room;
use lockkeeper_packages::durable::file_sha256_and_size;
use lockkeeper_publish::{
    ChannelPublisher,
    availability::{Availability, check_urls},
};
use lockkeeper_releases::release::{Release, ReleasePackage, ReleaseSystemSet};

use super::{set_file::PackageUrls, warnings::warn};
use crate::{error::CliError, output::ProgressLines};

const PACKAGES_PER_DOWNLOAD: usize = 50;
const LIST_AGAIN: &str = "update the machine, and run `rebootctl channel set` there again";

/// A file for the channel to keep.
pub(super) struct Download {
    pub name: String,
    pub sha256: String,
    pub url: String,
    pub size: u64,
}

impl Download {
    pub(super) fn of_package(package: &ReleasePackage, url: String) -> Self {
        let (name, sha256) =
            (package_file_name(&package.name, &package.sha256), package.sha256.clone());
        Self { name, sha256, url, size: package.size }
    }
}

/// Downloads files into the channel in `dir`. After a failure, the next call goes on with those that are missing.
pub(super) async fn keep_files(
    dir: &Path,
    publisher: &mut ChannelPublisher,
    downloads: &[Download],
) -> Result<(), CliError> {
    let incoming = path::absolute(dir)?.join(".incoming");
    lockkeeper_apt::create_download_dir(&incoming).map_err(CliError::from_error)?;
    let downloads: BTreeMap<&str, &Download> =
        downloads.iter().map(|one| (&*one.sha256, one)).collect();
    let is_there = |one: &Download| {
        file_sha256_and_size(&incoming.join(&one.sha256))
            .is_ok_and(|(sha256, _)| sha256 == one.sha256)
    };
    let missing: Vec<_> = downloads.values().filter(|one| !is_there(one)).collect();
    if !missing.is_empty() {
        let bytes = missing.iter().map(|one| one.size).sum::<u64>();
        let text = format!(
            "downloading {}, {} MB",
            counted(missing.len(), "file"),
            bytes.div_ceil(1_000_000)
        );
        ProgressLines::default().print_if_changed(&text);
        // A directory to publish to is usually on the same disk.
        let room = Room::measure(&incoming)?;
        if room.bytes.saturating_sub(2 * bytes) < room.floor_bytes {
            let text = format!(
                "{} lacks the room for {} MB and their published copy",
                dir.display(),
                bytes.div_ceil(1_000_000)
            );
            return Err(CliError::Failed(text));
        }
    }
    for batch in missing.chunks(PACKAGES_PER_DOWNLOAD) {
        let files: Vec<_> =
            batch.iter().map(|one| (&*one.sha256, &*one.url, incoming.join(&one.sha256))).collect();
        for (.., partial) in &files {
            let _ = fs::remove_file(partial);
        }
        channel_packages::download_files(&files)
            .await
            .map_err(|error| CliError::Failed(mask_secrets(&format_error_chain(&error))))?;
    }
    for (sha256, download) in downloads {
        // apt's own user must not be able to change what the channel serves.
        let (file, owner) = (incoming.join(sha256), fs::metadata(dir)?);
        let _ = chown(&file, Some(owner.uid()), Some(owner.gid()));
        publisher.keep_file(&download.name, sha256, &file)?;
    }
    Ok(fs::remove_dir_all(incoming)?)
}

/// Downloads the packages that the channel in `dir` does not keep yet, and adds an index for each set.
pub(super) async fn keep_packages(
    dir: &Path,
    publisher: &mut ChannelPublisher,
    release: &Release,
    urls: &PackageUrls,
) -> Result<(), CliError> {
    let failed = |why: String| CliError::Failed(format!("nothing was added: {why}; {LIST_AGAIN}"));
    let packages = release.sets.iter().flat_map(|set| &set.packages);
    let downloads =
        packages.filter(|package| publisher.kept_package(package).is_none()).map(|package| {
            let no_url = || {
                CliError::Failed(format!(
                    "the set has no address for {}: {LIST_AGAIN}",
                    package.name
                ))
            };
            Ok(Download::of_package(package, urls.get(&package.sha256).ok_or_else(no_url)?.clone()))
        });
    let downloads = downloads.collect::<Result<Vec<_>, CliError>>()?;
    keep_files(dir, publisher, &downloads).await.map_err(|error| failed(error.to_string()))?;
    for set in release.sets.iter().filter(|set| !set.packages.is_empty()) {
        let mut index = String::new();
        for package in &set.packages {
            let file = publisher.kept_package(package).unwrap_or_default();
            let entry = channel_packages::index_entry(&file, package).await;
            index += &entry.map_err(|error| failed(format_error_chain(&error)))?;
        }
        publisher.put_package_index(&release.version, set, index)?;
    }
    if publisher.is_release_key_online() {
        warn(
            "this channel's release key is online, so machines install only packages that their archives still list",
        );
    }
    Ok(())
}

/// Fails if an archive that a set names is not there. Its line could never be corrected.
pub(super) async fn check_archives(set: &ReleaseSystemSet) -> Result<(), CliError> {
    for archive in &set.archives {
        let urls = archive.release_file_urls();
        let found =
            check_urls(urls.iter().map(String::as_str)).await.map_err(CliError::from_error)?;
        if found.values().any(|one| *one == Availability::Present) {
            continue;
        }
        match first_doubt(found.values()) {
            Some(why) => warn(&format!("the archive could not be checked: {why}")),
            None => {
                return Err(CliError::Failed(format!(
                    "nothing was added: there is no archive at {}",
                    urls[0]
                )));
            }
        }
    }
    Ok(())
}

/// Fails if a package of a set is certainly in no archive, and warns if that is not known.
pub(super) async fn check_packages(
    set: &ReleaseSystemSet,
    urls: &PackageUrls,
) -> Result<(), CliError> {
    let addresses = |package: &ReleasePackage| -> Vec<String> {
        let Some(url) = urls.get(&package.sha256) else { return Vec::new() };
        set.archives.iter().map(|archive| archive.snapshot_url(url)).chain([url.clone()]).collect()
    };
    let addresses: Vec<Vec<String>> = set.packages.iter().map(addresses).collect();
    let found = check_urls(addresses.iter().flatten().map(String::as_str)).await;
    let found = found.map_err(CliError::from_error)?;
    let (mut gone, mut unknown) = (Vec::new(), Vec::new());
    for (package, addresses) in set.packages.iter().zip(&addresses) {
        let answers = || addresses.iter().filter_map(|url| found.get(url.as_str()));
        match first_doubt(answers()) {
            _ if answers().any(|one| *one == Availability::Present) => {}
            Some(why) => unknown.push(why),
            None if addresses.is_empty() => unknown.push("the set has no addresses"),
            None => gone.push(format!("{} {}", package.name, package.version)),
        }
    }
    let system = set.system_name();
    if !gone.is_empty() {
        let names = abbreviated_list(gone.iter().map(String::as_str), 5);
        let text =
            format!("{} for {system} cannot be fetched: {names}", counted(gone.len(), "package"));
        // An archive of one's own may have them under other paths.
        if set.archives.is_empty() {
            return Err(CliError::Failed(format!("nothing was added: {text}; {LIST_AGAIN}")));
        }
        warn(&format!("{text}, unless an --archive has them elsewhere"));
    }
    if let Some(why) = unknown.first() {
        warn(&format!(
            "{} for {system} could not be checked: {why}",
            counted(unknown.len(), "package")
        ));
    }
    if set.archives.is_empty() && !set.packages.is_empty() {
        warn(&format!(
            "machines can install this release, or go back to it, only while their archives have all its packages \
             for {system}; use --keep-packages"
        ));
    }
    Ok(())
}

fn first_doubt<'a>(mut answers: impl Iterator<Item = &'a Availability>) -> Option<&'a str> {
    answers.find_map(|answer| match answer {
        Availability::Unknown(why) => Some(why.as_str()),
        Availability::Present | Availability::Gone => None,
    })
}
