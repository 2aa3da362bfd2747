//! Reads dpkg's database: which files a package has, and where they are on this machine.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use lockkeeper_packages::PackageError;

use super::{
    records::{DPKG_DIVERSIONS_PATH, SharedFileRecordFormat, SharedFileRecords},
    root::SystemRoot,
};
use crate::{control, exact::paths::percent_encode_bytes};

/// The directory with each package's file list, maintainer scripts and other control files.
pub(crate) const DPKG_INFO_DIR: &str = "/var/lib/dpkg/info";

/// Splits the path of a file in [`DPKG_INFO_DIR`] into package and kind: `libc6:amd64.list` gives
/// `libc6:amd64` and `list`.
pub(crate) fn parse_info_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix(DPKG_INFO_DIR)?.strip_prefix('/')?.rsplit_once('.')
}

/// Strips the architecture from a package name: `libc6:amd64` gives `libc6`.
pub(crate) fn without_architecture(package: &str) -> &str {
    package.split(':').next().unwrap_or(package)
}

/// A file that dpkg installs under another name (dpkg-divert(1)).
#[derive(Debug)]
pub(crate) struct Diversion {
    pub to: String,
    /// The package that made the diversion. That package's own file is not diverted.
    diverted_by: String,
}

/// Parses dpkg's diversions file into a map keyed by original path.
pub(crate) fn parse_diversions(content: &[u8]) -> HashMap<String, Diversion> {
    let lines: Vec<String> =
        content.split(|byte| *byte == b'\n').map(percent_encode_bytes).collect();
    let diversion = |[from, to, by]: &[String; 3]| {
        (from.clone(), Diversion { to: to.clone(), diverted_by: by.clone() })
    };
    lines.as_chunks().0.iter().map(diversion).collect()
}

#[derive(Debug)]
pub struct DpkgDatabase {
    diversions: HashMap<String, Diversion>,
    /// The paths of all files in [`DPKG_INFO_DIR`].
    pub info_paths: Vec<String>,
}

impl DpkgDatabase {
    pub fn read(root: &mut SystemRoot) -> Result<Self, PackageError> {
        let content = root
            .read_file_or_empty(DPKG_DIVERSIONS_PATH)
            .map_err(PackageError::io("read", DPKG_DIVERSIONS_PATH))?;
        let info =
            root.child_paths(DPKG_INFO_DIR).map_err(PackageError::io("read", DPKG_INFO_DIR))?;
        Ok(Self { diversions: parse_diversions(&content), info_paths: info })
    }

    /// Returns where a package's file `path` really is on this machine, after diversions and
    /// directory symlinks.
    pub(crate) fn real_file_location(
        &self,
        root: &mut SystemRoot,
        package: &str,
        path: &str,
    ) -> String {
        let diverted =
            self.diversions.get(path).filter(|diversion| diversion.diverted_by != package);
        root.resolve_parent_symlinks(diverted.map_or(path, |diversion| &diversion.to))
    }

    /// Returns each package's name with the path of its `.list` file.
    pub fn list_file_paths(&self) -> impl Iterator<Item = (&str, &str)> {
        self.info_paths.iter().filter_map(|path| match parse_info_path(path)? {
            (package, "list") => Some((without_architecture(package), path.as_str())),
            _ => None,
        })
    }
}

/// Returns the paths in a package's `.list` file, in the order in which they were unpacked.
pub(crate) fn read_dpkg_file_list(
    root: &mut SystemRoot,
    list: &str,
) -> Result<Vec<String>, PackageError> {
    let content = root.read_file_or_empty(list).map_err(PackageError::io("read", list))?;
    let paths = content.split(|byte| *byte == b'\n').filter(|path| path.starts_with(b"/"));
    Ok(paths.filter(|path| *path != b"/.").map(percent_encode_bytes).collect())
}

/// Returns the conffiles in a stanza of dpkg's status, each with the MD5 digest of the shipped
/// file. Conffiles that the package no longer ships have no digest.
pub fn parse_conffiles(stanza: &str) -> BTreeMap<String, Option<&str>> {
    let lines = stanza.lines().skip_while(|line| !line.starts_with("Conffiles:")).skip(1);
    let parse = |line| {
        let mut rest: &str = line;
        for flag in [" remove-on-upgrade", " obsolete"] {
            rest = rest.strip_suffix(flag).unwrap_or(rest);
        }
        let (path, digest) = rest.rsplit_once(' ')?;
        Some((percent_encode_bytes(path.as_bytes()), (rest == line).then_some(digest)))
    };
    lines.map_while(|line| line.strip_prefix(' ')).filter_map(parse).collect()
}

/// Reconstructs a package's control file from its stanza in dpkg's status.
pub fn reconstruct_control_file(stanza: &str) -> String {
    const CONTROL_FIELDS_ADDED_BY_DPKG: [&str; 5] =
        ["Status:", "Config-Version:", "Conffiles:", "Triggers-Pending:", "Triggers-Awaited:"];
    let mut is_kept = true;
    let lines = stanza.lines().filter(|line| {
        if !line.starts_with([' ', '\t']) {
            is_kept = !line.is_empty()
                && !CONTROL_FIELDS_ADDED_BY_DPKG.iter().any(|name| line.starts_with(name));
        }
        is_kept
    });
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// The installed versions of one package name across all architectures, according to dpkg's status.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct InstalledVersions {
    /// Pairs of architecture and version.
    pub versions: BTreeSet<(String, String)>,
    pub is_broken: bool,
}

/// Parses dpkg's status file into the packages that are fully or partly installed. Removed packages
/// with leftover conffiles are omitted.
pub(crate) fn parse_installed_versions(status: &[u8]) -> BTreeMap<String, InstalledVersions> {
    let mut packages: BTreeMap<String, InstalledVersions> = BTreeMap::new();
    for (_, stanza) in SharedFileRecords::parse(SharedFileRecordFormat::Packages, status).iter() {
        let stanza = String::from_utf8_lossy(stanza);
        let field = |name| control::stanza_field(&stanza, name).unwrap_or_default();
        let state = field("Status");
        if !state.ends_with(" config-files") && !state.ends_with(" not-installed") {
            let presence = packages.entry(field("Package").to_owned()).or_default();
            presence
                .versions
                .insert((field("Architecture").to_owned(), field("Version").to_owned()));
            presence.is_broken |= !state.ends_with(" ok installed");
        }
    }
    packages
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_DPKG_STATUS_STANZA: &str = "\
Package: web
Status: install ok triggers-pending
Version: 2
Config-Version: 1
Conffiles:
 /etc/a b 0123
 /etc/old 4567 obsolete
 /etc/older newconffile remove-on-upgrade
Description: a server
 Status: part of the description
Triggers-Pending: x
";

    #[test]
    fn control_file_omits_the_fields_that_dpkg_added() {
        let expected =
            "Package: web\nVersion: 2\nDescription: a server\n Status: part of the description\n";
        assert_eq!(reconstruct_control_file(SAMPLE_DPKG_STATUS_STANZA), expected);
    }

    #[test]
    fn only_conffiles_that_are_still_shipped_have_a_digest() {
        let found: Vec<_> = parse_conffiles(SAMPLE_DPKG_STATUS_STANZA).into_iter().collect();
        let expected = [("/etc/a b", Some("0123")), ("/etc/old", None), ("/etc/older", None)];
        assert_eq!(found, expected.map(|(path, digest)| (path.to_owned(), digest)));
    }
}
