//! The names of a channel's files.

use lockkeeper_core::packages::plan::SystemImage;
use lockkeeper_releases::release::ReleaseSystemSet;
use semver::Version;

/// The placeholder base URL that `tough` sees. The transport maps it to the channel's real location.
pub(crate) const PLACEHOLDER_BASE_URL: &str = "https://channel.invalid/";

/// The only file whose contents change under the same name. It is written last, because it tells
/// readers that all other files are in place.
pub const TIMESTAMP_PATH: &str = "metadata/timestamp.json";

/// Returns the path of a target file below the channel's base directory.
#[must_use]
pub fn target_path(sha256: &str, name: &str) -> String {
    format!("targets/{sha256}.{name}")
}

/// Returns the path of a numbered metadata file, such as `metadata/3.root.json`.
#[must_use]
pub fn metadata_path(number: u64, role: &str) -> String {
    format!("metadata/{number}.{role}.json")
}

/// Returns the number in the path of a numbered metadata file of `role`.
#[must_use]
pub fn metadata_number(path: &str, role: &str) -> Option<u64> {
    let stem = path.strip_prefix("metadata/")?.strip_suffix(".json")?;
    stem.strip_suffix(role)?.strip_suffix('.')?.parse().ok()
}

/// Returns the file name of a channel's listing.
#[must_use]
pub fn channel_listing_file_name(channel: &str) -> String {
    format!("channel-{channel}.json")
}

/// Returns the channel's name if `file` is the file name of a listing.
#[must_use]
pub fn channel_of_listing_file(file: &str) -> Option<&str> {
    file.strip_prefix("channel-")?.strip_suffix(".json")
}

/// Returns the file name of a release. Target files have no subdirectories, because TUF clients
/// disagree on where the digest prefix goes in a path with directories.
#[must_use]
pub fn release_file_name(version: &Version) -> String {
    format!("release-{version}.json")
}

/// Returns the file name of a system image's chunk index.
#[must_use]
pub fn chunk_index_file_name(image: &SystemImage) -> String {
    format!("image-{}.index", image.sha256)
}

/// Returns the name of the data file that holds a system image's chunks.
#[must_use]
pub fn chunk_data_file_name(image: &SystemImage) -> String {
    format!("image-{}.data", image.sha256)
}

/// Returns the name of the apt index of a set whose packages the channel keeps.
#[must_use]
pub fn package_index_file_name(version: &Version, set: &ReleaseSystemSet) -> String {
    format!("packages-{version}-{}-{}-{}.txt", set.distribution, set.codename, set.arch)
}

/// Returns the name of a package that the channel keeps. Releases share the file.
#[must_use]
pub fn package_file_name(package: &str, sha256: &str) -> String {
    format!("{package}-{}.deb", sha256.get(..16).unwrap_or(sha256))
}

/// The directory of the agent's spool that has the packages which it downloaded from the channel.
pub const SPOOLED_PACKAGES_DIR: &str = "packages";

/// Returns the path of a downloaded package in the agent's spool.
#[must_use]
pub fn spooled_package_path(sha256: &str) -> String {
    format!("{SPOOLED_PACKAGES_DIR}/{sha256}.deb")
}

/// Returns whether a target file belongs to a release, by its name.
#[must_use]
pub fn is_release_content(name: &str) -> bool {
    ["release-", "image-", "packages-"].iter().any(|start| name.starts_with(start))
        || name.rsplit('.').next() == Some("deb")
}

/// Returns the name of a file of an archive's signed index. Releases share the file.
#[must_use]
pub fn signed_index_file_name(sha256: &str) -> String {
    format!("packages-{}.signed", sha256.get(..16).unwrap_or(sha256))
}
