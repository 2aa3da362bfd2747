//! Reads and edits what a channel directory offers: listings, releases, packages and images.

use std::{
    collections::BTreeSet,
    fs::File,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_channel::names::{
    channel_listing_file_name, channel_of_listing_file, chunk_data_file_name,
    chunk_index_file_name, is_release_content, package_file_name, package_index_file_name,
    release_file_name, signed_index_file_name,
};
use lockkeeper_core::packages::plan::SystemImage;
use lockkeeper_host::digest;
use lockkeeper_releases::{
    ChannelDocumentError,
    listing::ChannelListing,
    release::{Release, ReleasePackage, ReleaseSystemSet, validate_image_version_and_size},
    signatures::SignatureLifetimes,
    signed_index::SignedIndex,
};
use semver::Version;
use serde::Serialize;

use crate::{
    error::{PublishError, PublishResult},
    publisher::ChannelPublisher,
};

impl ChannelPublisher {
    /// Initializes a directory with new keys and the empty channels `names`. `root_keys` says how many root
    /// keys there are, and how many of them must sign a new root.
    pub async fn create(
        dir: &Path,
        names: &[String],
        root_keys: (usize, u64),
        lifetimes: SignatureLifetimes,
        now: Timestamp,
    ) -> PublishResult<Self> {
        let mut publisher = Self::create_keys(dir, root_keys, lifetimes, now).await?;
        for name in names {
            publisher.put_listing(&ChannelListing::new(name))?;
        }
        publisher.commit(now).await?;
        Ok(publisher)
    }

    /// Returns the listing of the channel `name`, including uncommitted changes. Fails for a former name.
    pub fn channel_listing(&self, name: &str) -> PublishResult<ChannelListing> {
        let listing = self.read_listing(name)?;
        match listing.renamed_to() {
            Some(new) => Err(PublishError::Renamed { old: name.to_owned(), new: new.to_owned() }),
            None => Ok(listing),
        }
    }

    /// Returns the listings of all channels, without their copies under former names.
    pub fn listings(&self) -> PublishResult<Vec<ChannelListing>> {
        let mut listings = self.listings_and_copies()?;
        listings.retain(|listing| listing.renamed_to().is_none());
        Ok(listings)
    }

    /// Returns the listings of all channels, and their copies under former names.
    pub fn listings_and_copies(&self) -> PublishResult<Vec<ChannelListing>> {
        self.channel_names().iter().map(|name| self.read_listing(name)).collect()
    }

    fn read_listing(&self, name: &str) -> PublishResult<ChannelListing> {
        let Some(text) = self.read_tuf_target(&channel_listing_file_name(name))? else {
            return Err(PublishError::UnknownChannel {
                name: name.to_owned(),
                known: self.channel_names(),
            });
        };
        ChannelListing::parse(&text, name)
            .map_err(|source| invalid_document_error(format!("channel {name}"), source))
    }

    /// Returns the release with the given version, committed or not, or `None` if there is none.
    pub fn find_release(&self, version: &Version) -> PublishResult<Option<Release>> {
        let Some(text) = self.read_tuf_target(&release_file_name(version))? else {
            return Ok(None);
        };
        let release = Release::parse(&text, version);
        release
            .map(Some)
            .map_err(|source| invalid_document_error(format!("release {version}"), source))
    }

    /// Returns the sorted names of all channels in the directory.
    #[must_use]
    pub fn channel_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .targets
            .keys()
            .filter_map(|file| Some(channel_of_listing_file(file)?.to_owned()))
            .collect();
        names.sort();
        names
    }

    /// Validates a listing and adds or replaces it, also under its former names. [`Self::commit`] publishes it.
    pub fn put_listing(&mut self, listing: &ChannelListing) -> PublishResult<()> {
        self.put_one_listing(listing)?;
        self.copy_to_former_names(listing, &listing.channel)
    }

    /// Gives a channel a new name. Its followers keep getting its releases under the old one.
    pub fn rename_channel(&mut self, old: &str, new: &str) -> PublishResult<()> {
        let mut listing = self.channel_listing(old)?;
        let mut others = self.listings_and_copies()?.into_iter();
        if others.any(|other| other.channel == new && other.renamed_to() != Some(old)) {
            return Err(PublishError::ChannelExists(new.to_owned()));
        }
        new.clone_into(&mut listing.channel);
        self.put_one_listing(&listing)?;
        self.put_one_listing(&listing.under_former_name(old))?;
        self.copy_to_former_names(&listing, old)
    }

    /// Replaces the copies that name the channel `renamed_to` with copies of `listing`.
    fn copy_to_former_names(
        &mut self,
        listing: &ChannelListing,
        renamed_to: &str,
    ) -> PublishResult<()> {
        for name in self.channel_names() {
            // One unreadable listing must not prevent a recall in the others.
            if self.read_listing(&name).is_ok_and(|copy| copy.renamed_to() == Some(renamed_to)) {
                self.put_one_listing(&listing.under_former_name(&name))?;
            }
        }
        Ok(())
    }

    fn put_one_listing(&mut self, listing: &ChannelListing) -> PublishResult<()> {
        let name = &listing.channel;
        let text = encode_json(listing);
        ChannelListing::parse(&text, name)
            .map_err(|source| invalid_document_error(format!("channel {name}"), source))?;
        self.put_tuf_target(channel_listing_file_name(name), text)
    }

    /// Validates and adds a release. [`Self::commit`] publishes it.
    ///
    /// # Errors
    /// Fails if the release is invalid, or if its version exists with different contents: releases
    /// are immutable.
    pub fn put_release(&mut self, release: &Release) -> PublishResult<()> {
        let version = &release.version;
        if let Some(known) = self.find_release(version)? {
            let mut again = release.clone();
            again.created = known.created;
            return if again == known {
                Ok(())
            } else {
                Err(PublishError::ReleaseExists(version.clone()))
            };
        }
        let text = encode_json(release);
        Release::parse(&text, version)
            .map_err(|source| invalid_document_error(format!("release {version}"), source))?;
        self.put_tuf_target(release_file_name(version), text)
    }

    /// Adds a system image and returns its digest and size. The data file is written to the
    /// published directory at once, but clients cannot see it before [`Self::commit`]. An image
    /// that the channel already has is not packed again.
    pub fn put_system_image(&mut self, image: &Path, version: &str) -> PublishResult<SystemImage> {
        let open = || File::open(image).map_err(PublishError::file(image));
        let size = open()?.metadata().map_err(PublishError::file(image))?.len();
        validate_image_version_and_size(version, size)
            .map_err(|error| PublishError::Image(image.to_owned(), error))?;
        let sha256 = sha256_of_file(image)?;
        let system_image = SystemImage { version: version.to_owned(), sha256, size };
        let (index, data) =
            (chunk_index_file_name(&system_image), chunk_data_file_name(&system_image));
        if self.targets.contains_key(&index) && self.targets.contains_key(&data) {
            return Ok(system_image);
        }
        // Keep the temporary file outside `public`, or rsync would upload it.
        let part = self.dir.join("image.part");
        let mut file = File::create(&part).map_err(PublishError::file(&part))?;
        let packed = lockkeeper_chunks::pack_image_into_chunks(&mut open()?, &mut file)
            .map_err(PublishError::file(image))?;
        if packed.sha256 != system_image.sha256 {
            return Err(PublishError::ImageChanged(image.to_owned()));
        }
        self.place_tuf_target(data, &part, &packed.data_sha256)?;
        self.put_tuf_target(index, packed.index.to_bytes())?;
        Ok(system_image)
    }

    /// Returns the file of a package that the channel keeps.
    #[must_use]
    pub fn kept_package(&self, package: &ReleasePackage) -> Option<PathBuf> {
        let file = self.target_file(&package_file_name(&package.name, &package.sha256))?;
        file.metadata().is_ok_and(|metadata| metadata.len() == package.size).then_some(file)
    }

    /// Returns whether the channel has the file `name`.
    #[must_use]
    pub fn keeps_file(&self, name: &str) -> bool {
        self.target_file(name).is_some_and(|file| file.exists())
    }

    /// Verifies a downloaded file, and puts it into the channel as `name`.
    pub fn keep_file(&mut self, name: &str, sha256: &str, file: &Path) -> PublishResult<()> {
        if sha256_of_file(file)? != sha256 {
            return Err(PublishError::WrongPackage(name.to_owned()));
        }
        self.place_tuf_target(name.to_owned(), file, sha256)
    }

    /// Returns the apt index of a set, if the channel keeps its packages.
    pub fn package_index(
        &self,
        version: &Version,
        set: &ReleaseSystemSet,
    ) -> PublishResult<Option<String>> {
        let index = self.read_tuf_target(&package_index_file_name(version, set))?;
        Ok(index.map(|index| String::from_utf8_lossy(&index).into_owned()))
    }

    /// Adds the apt index of a set, which tells nodes that the channel keeps its packages.
    pub fn put_package_index(
        &mut self,
        version: &Version,
        set: &ReleaseSystemSet,
        index: String,
    ) -> PublishResult<()> {
        self.put_tuf_target(package_index_file_name(version, set), index.into_bytes())
    }

    #[must_use]
    pub fn keeps_packages_of(&self, version: &Version, set: &ReleaseSystemSet) -> bool {
        self.targets.contains_key(&package_index_file_name(version, set))
    }

    /// Stops listing the releases, packages and images that no channel has. Returns their size in bytes.
    pub fn drop_unlisted_content(&mut self) -> PublishResult<u64> {
        let mut versions = BTreeSet::new();
        for listing in self.listings()? {
            versions.extend(listing.releases.into_iter().map(|offer| offer.version));
        }
        let (mut needed, mut is_all_known) = (BTreeSet::new(), true);
        for version in &versions {
            needed.insert(release_file_name(version));
            let release = self.find_release(version);
            is_all_known &= release.is_ok();
            let signed =
                release.iter().flatten().flat_map(|release| release.signed_indexes.values());
            let signed = signed.flatten().flat_map(SignedIndex::files);
            needed.extend(signed.map(|(_, sha256)| signed_index_file_name(sha256)));
            for set in release.iter().flatten().flat_map(|release| &release.sets) {
                let images = set.image.iter();
                needed.extend(
                    images.flat_map(|image| {
                        [chunk_index_file_name(image), chunk_data_file_name(image)]
                    }),
                );
                if self.keeps_packages_of(version, set) {
                    needed.insert(package_index_file_name(version, set));
                    needed.extend(
                        set.packages.iter().map(|one| package_file_name(&one.name, &one.sha256)),
                    );
                }
            }
        }
        let mut bytes = 0;
        self.targets.retain(|name, target| {
            // A release that cannot be read may need any package or image.
            let may_go =
                if is_all_known { is_release_content(name) } else { name.starts_with("release-") };
            let stays = needed.contains(name) || !may_go;
            bytes += target["length"].as_u64().filter(|_| !stays).unwrap_or_default();
            stays
        });
        Ok(bytes)
    }
}

fn sha256_of_file(path: &Path) -> PublishResult<String> {
    let digest =
        File::open(path).and_then(|mut file| digest::sha256_hex_of_reader(&mut file, |_| Ok(())));
    digest.map_err(PublishError::file(path))
}

fn invalid_document_error(subject: String, source: ChannelDocumentError) -> PublishError {
    PublishError::Document { subject, source }
}

fn encode_json<T: Serialize>(document: &T) -> Vec<u8> {
    // Serialization cannot fail: all map keys are strings, and all numbers were parsed from JSON.
    serde_json::to_vec_pretty(document).unwrap_or_default()
}
