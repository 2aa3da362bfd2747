//! `rebootctl channel add`: makes a release from sets of packages and an image.

use std::{fs::File, os::unix::fs::FileExt as _, path::Path};

use jiff::Timestamp;
use lockkeeper_host::clock;
use lockkeeper_packages::distribution_and_arch;
use lockkeeper_publish::ChannelPublisher;
use lockkeeper_releases::{
    archive::AptArchive,
    listing::ReleaseOffer,
    release::{Release, ReleaseSystemSet},
    sets::merge_sets,
};

use super::{
    args::{AddReleaseArgs, ReleaseContentArgs},
    packages,
    set_file::{PackageUrls, SetFile},
    warnings::warn_about_new_release,
};
use crate::{error::CliError, output::print_text};

const EROFS_MAGIC: u32 = 0xE0F5_E1E2;
const EROFS_MAGIC_OFFSET: u64 = 1024;

pub(super) async fn add_release_to_channel(
    dir: &Path,
    args: AddReleaseArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut publisher = ChannelPublisher::open(dir)?;
    if publisher.is_release_key_online() && args.source.image.is_some() {
        return Err(CliError::failed(
            "machines accept no system image from a channel whose release key is online, as the \
             timer's is: publish it in another channel directory",
        ));
    }
    let mut listing = publisher.channel_listing(&args.channel)?;
    let version = args.release;
    let (mut sets, urls) = load_release_sets(&args.source, &args.archives).await?;
    let mut offer = ReleaseOffer::new(version.clone(), args.pace.to_rollout(now));
    offer.barrier = args.barrier;
    offer.dead_end = args.dead_end;
    offer.from = args.from;
    offer.min_agent = args.min_agent;
    offer.expires = args.expires;
    listing.add_release(offer)?;
    if let Some(file) = &args.source.image {
        // Importing an image is slow, so check for a version conflict first.
        if publisher.find_release(&version)?.is_some() {
            let message =
                format!("release {version} already exists, and releases cannot be changed");
            return Err(CliError::Failed(message));
        }
        let image_version = args.image_version.unwrap_or_else(|| version.to_string());
        let set = find_or_add_release_set_for_image(&mut sets, args.image_for.as_deref()).await?;
        set.image = Some(publisher.put_system_image(file, &image_version)?);
        if !is_erofs(file) {
            eprintln!(
                "warning: {} is no EROFS image, so every machine will refuse it",
                file.display()
            );
        }
    }
    let mut release = Release::new(version.clone(), now, sets);
    release.notes = args.notes;
    release.urgency = args.urgency.into();
    release.images = Some(args.images).filter(|images| !images.is_empty());
    let count: usize = release.sets.iter().map(|set| set.packages.len()).sum();
    let image = if args.source.image.is_some() { " and an image" } else { "" };
    let systems: Vec<String> = release.sets.iter().map(ReleaseSystemSet::system_name).collect();
    publisher.put_release(&release)?;
    for set in &release.sets {
        packages::check_archives(set).await?;
        if !args.keep_packages && !publisher.keeps_packages_of(&version, set) {
            packages::check_packages(set, &urls).await?;
        }
    }
    if args.keep_packages {
        packages::keep_packages(dir, &mut publisher, &release, &urls).await?;
    }
    publisher.put_listing(&listing)?;
    // Downloading and packing can take much of a signature's lifetime.
    publisher.commit(clock::wall_clock_now()).await?;
    warn_about_new_release(&publisher, &listing, &version);
    print_text(&format!(
        "release {version} is in {}: {count} packages{image} for {}; publish the channel\n",
        args.channel,
        systems.join(", ")
    ))
}

/// Returns the release's entry (packages and image) for the distribution, codename and architecture
/// that the image is built for. Adds an empty entry if there is none.
async fn find_or_add_release_set_for_image<'a>(
    sets: &'a mut Vec<ReleaseSystemSet>,
    system: Option<&str>,
) -> Result<&'a mut ReleaseSystemSet, CliError> {
    let (id, codename, arch) = match (system, sets.as_slice()) {
        (Some(system), _) => {
            let words: Vec<&str> = system.split_whitespace().collect();
            let [id, codename, arch] = words[..] else {
                let message = format!(
                    "{system:?} is not a valid system: use the form \"debian bookworm amd64\""
                );
                return Err(CliError::Failed(message));
            };
            (id.to_owned(), codename.to_owned(), arch.to_owned())
        }
        (None, [set]) => (set.distribution.clone(), set.codename.clone(), set.arch.clone()),
        (None, []) => {
            let found = distribution_and_arch().await.map_err(CliError::from_error)?;
            (found.0.id, found.0.codename, found.1)
        }
        (None, _) => {
            let message =
                "the release has several systems: select the image's system with --image-for";
            return Err(CliError::failed(message));
        }
    };
    let is_same_system = |set: &ReleaseSystemSet| {
        set.distribution == id && set.codename == codename && set.arch == arch
    };
    let index = sets.iter().position(is_same_system).unwrap_or_else(|| {
        let (distribution, archives, packages) = (id.clone(), Vec::new(), Vec::new());
        let (codename, arch) = (codename.clone(), arch.clone());
        sets.push(ReleaseSystemSet {
            distribution,
            codename,
            arch,
            archives,
            packages,
            image: None,
        });
        sets.len() - 1
    });
    Ok(&mut sets[index])
}

/// Returns one set for each system, and the addresses of their packages.
async fn load_release_sets(
    source: &ReleaseContentArgs,
    archives: &[AptArchive],
) -> Result<(Vec<ReleaseSystemSet>, PackageUrls), CliError> {
    let mut files =
        source.files.iter().map(|file| SetFile::read(file)).collect::<Result<Vec<_>, _>>()?;
    if source.from_node {
        files.push(SetFile::of_this_machine().await?);
    }
    let urls = files.iter_mut().flat_map(|file| std::mem::take(&mut file.urls)).collect();
    let sets = merge_sets(files.into_iter().map(|file| file.set).collect());
    let mut sets = sets.map_err(CliError::from_error)?;
    for set in &mut sets {
        set.archives.extend(archives.iter().cloned());
    }
    Ok((sets, urls))
}

fn is_erofs(file: &Path) -> bool {
    let mut magic = [0; 4];
    File::open(file).and_then(|file| file.read_exact_at(&mut magic, EROFS_MAGIC_OFFSET)).is_ok()
        && u32::from_le_bytes(magic) == EROFS_MAGIC
}
