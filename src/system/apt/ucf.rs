//! Finds the files that ucf has kept although nobody had edited them, as it does if it is told to keep all files.
//! It takes them for edited from then on.

use std::{fs, path::Path};

use md5::{Digest as _, Md5};

const DIGESTS: &str = "var/lib/ucf/hashfile";
/// ucf keeps this many earlier versions of its list, which has only the digests of packages' defaults.
const BACKUPS: u32 = 8;

/// Returns whether the file at the absolute `path` is an earlier default, and `path.ucf-dist` is the current one.
#[must_use]
pub fn is_kept_by_mistake(root: &Path, path: &str) -> bool {
    let is_listed = |file: &str, list: &str| {
        let (Ok(content), Ok(list)) = (
            fs::read(root.join(file.trim_start_matches('/'))),
            fs::read_to_string(root.join(list)),
        ) else {
            return false;
        };
        let digest = format!("{:032x}", u128::from_be_bytes(Md5::digest(content).into()));
        list.lines().any(|line| line.split_whitespace().eq([&*digest, path]))
    };
    is_listed(&format!("{path}.ucf-dist"), DIGESTS)
        && !is_listed(path, DIGESTS)
        && (0..BACKUPS).any(|number| is_listed(path, &format!("{DIGESTS}.{number}")))
}
