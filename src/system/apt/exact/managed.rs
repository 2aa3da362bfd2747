//! Recognizes the files that packages own or manage. Where no write was observed, a rollback
//! restores only these.

use std::{collections::BTreeMap, io::Cursor, path::Path};

use super::{
    copies, database,
    manifest::{FileKind, FileManifest, ManifestFileEntry},
    rebuild::md5_hex,
    records::DPKG_STATUS_PATH,
};
use crate::{
    control,
    exact::paths::{is_path_within_dir, split_dir_and_file_name},
};

/// The files that maintainer scripts regenerate from the contributions of all packages.
const GENERATED_FILES: [&str; 3] =
    ["/etc/mailcap", "/etc/shells", "/etc/ssl/certs/ca-certificates.crt"];
const UCF_DIGESTS_PATH: &str = "/var/lib/ucf/hashfile";

/// Returns whether only the packages' tools make a path with these `states`: a generated file, a
/// leftover of dpkg's or ucf's, or a link that enables one of the `owned` units.
pub(super) fn is_made_by_package_tools(
    path: &str,
    states: [Option<&ManifestFileEntry>; 2],
    before: &FileManifest,
) -> bool {
    let is_owned_name = |target: &str| {
        let name = split_dir_and_file_name(target).1;
        before.owned.values().flatten().any(|owned| split_dir_and_file_name(owned).1 == name)
    };
    let is_managed = |entry: &ManifestFileEntry| match &entry.kind {
        FileKind::Symlink { target }
            if path.starts_with("/etc/systemd/") || path.starts_with("/etc/rc") =>
        {
            is_owned_name(target)
        }
        FileKind::Symlink { .. } => {
            path.starts_with("/etc/alternatives/") || path.starts_with("/etc/ssl/certs/")
        }
        // A directory is only removed if it is empty. A changed mode may be an administrator's.
        FileKind::Directory => states.contains(&None) && path.starts_with("/etc/systemd/"),
        FileKind::File { .. } => false,
    };
    let suffix = path.rsplit_once('.').map_or("", |(_, suffix)| suffix);
    !is_path_within_dir(path, "/etc")
        || GENERATED_FILES.contains(&path)
        || path.starts_with("/etc/pam.d/common-")
        || suffix.starts_with("dpkg-")
        || suffix.starts_with("ucf-")
        || states.into_iter().flatten().all(is_managed)
}

/// Decides whether a change between the manifests `before` and `after` is one that dpkg or ucf make.
pub(super) struct ShippedFiles<'a> {
    rollback_dir: &'a Path,
    before: &'a FileManifest,
    after: &'a FileManifest,
    /// The MD5 digest with which dpkg or ucf have installed each configuration file.
    digests: BTreeMap<String, String>,
}

impl<'a> ShippedFiles<'a> {
    pub fn load(rollback_dir: &'a Path, before: &'a FileManifest, after: &'a FileManifest) -> Self {
        let read = |path| {
            let content = copies::read_saved_file_copy(rollback_dir, &after.files, path);
            String::from_utf8_lossy(&content.unwrap_or_default()).into_owned()
        };
        let (status, ucf) = (read(DPKG_STATUS_PATH), read(UCF_DIGESTS_PATH));
        let conffiles = control::stanzas(&status).flat_map(database::parse_conffiles);
        let conffiles = conffiles.filter_map(|(path, digest)| Some((path, digest?.to_owned())));
        let by_ucf = ucf.lines().filter_map(|line| line.split_once("  "));
        let by_ucf = by_ucf.map(|(digest, path)| (path.to_owned(), digest.to_owned()));
        Self { rollback_dir, before, after, digests: conffiles.chain(by_ucf).collect() }
    }

    /// dpkg only ever writes a file as it is shipped. Any other content is someone's edit.
    pub fn explains_change(&self, path: &str) -> bool {
        let states = [self.before, self.after].map(|at| at.files.get(path));
        let is_owned = || self.before.owned.values().any(|owned| owned.contains(path));
        let has_shipped_content = |digest: &String| {
            let content = copies::read_saved_file_copy(self.rollback_dir, &self.after.files, path);
            content.is_ok_and(|content| md5_hex(Cursor::new(content)).ok().as_ref() == Some(digest))
        };
        is_made_by_package_tools(path, states, self.before)
            || match (states, self.digests.get(path)) {
                ([Some(before), Some(after)], _) if before.access != after.access => false,
                ([_, Some(_)], Some(digest)) => has_shipped_content(digest),
                ([_, None], Some(_)) => false,
                (_, None) => is_owned(),
            }
    }
}
