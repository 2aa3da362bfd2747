//! Recovers from an interrupted rpm transaction: reinstalls half-installed packages and removes
//! rpm's temporary files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_core::packages::plan::PackageChange;
use lockkeeper_host::layout::Layout;

use super::{
    course::{self, Course},
    installed::{self, Installed},
    program,
};
use crate::{PackageError, log::Log};

/// Finishes an interrupted transaction, and returns whether there was anything to do.
///
/// A package that is installed alongside the version it replaces is reinstalled, which makes rpm
/// erase the other version. If `resumed`, every package that is already at its target version is
/// reinstalled too, because it is unknown which of its scriptlets have run and which version each
/// of its files has.
pub async fn repair(
    layout: &Layout,
    course: &Course,
    have: &[Installed],
    resumed: bool,
    log: &Log,
) -> Result<bool, PackageError> {
    let is_due = |package: &&PackageChange| {
        let there = installed::versions(have, package).any(|version| version == package.to);
        there && (resumed || !installed::has_come(have, package))
    };
    let due: Vec<&PackageChange> = course.comes.iter().filter(is_due).collect();
    for package in &due {
        tracing::warn!("finishing the interrupted installation of {}", course::name(package));
        let mode = if package.from.is_some() { "-U" } else { "-i" };
        let rpm = program::rpm(layout, "rpm").args([mode, "--replacepkgs", "--oldpackage"]);
        // Skip the dependency check: the rest of the transaction installs the dependencies.
        let rpm = rpm.args(["--nodeps", "-v"]).arg(course.file(package));
        let status = rpm.run_apart(&log.file).await?;
        if !status.success() {
            let said = format!("rpm could not install {} again", course::name(package));
            return Err(PackageError::Said { doing: "finishing an interrupted transaction", said });
        }
    }
    Ok(!due.is_empty())
}

/// Removes the temporary files (`FILE;69679a3d`) that an interrupted rpm left for these packages.
/// The suffix comes from the clock, and rpm fails on a leftover file if the same suffix occurs
/// again.
pub async fn sweep(layout: &Layout, packages: &[PathBuf]) -> Result<(), PackageError> {
    let packages: Vec<&PathBuf> = packages.iter().filter(|path| path.exists()).collect();
    if packages.is_empty() {
        return Ok(());
    }
    let files = program::rpm(layout, "rpm").arg("-qpl").args(packages).output().await?;
    let mut folders: BTreeMap<&Path, BTreeSet<&str>> = BTreeMap::new();
    for file in files.lines().map(Path::new) {
        if let (Some(folder), Some(name)) = (file.parent(), file.file_name()) {
            folders.entry(folder).or_default().extend(name.to_str());
        }
    }
    for (folder, names) in folders {
        let folder = layout.at(&folder.to_string_lossy());
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let unfinished = name.to_str().and_then(unfinished).is_some_and(|n| names.contains(n));
            if unfinished && entry.file_type().is_ok_and(|kind| kind.is_file()) {
                fs::remove_file(entry.path()).map_err(PackageError::io("remove", entry.path()))?;
            }
        }
    }
    Ok(())
}

/// Returns the final name of one of rpm's temporary files, or `None` if `name` is not one.
fn unfinished(name: &str) -> Option<&str> {
    let (name, mark) = name.rsplit_once(';')?;
    let is_mark = mark.len() == 8 && mark.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    is_mark.then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_rpm_has_marked_is_unfinished() {
        assert_eq!(unfinished("51.data;6b0903d8"), Some("51.data"));
        for other in ["51.data", "51.data;6b0903", "51.data;6B0903D8", "51.data;6b0903d8.bak"] {
            assert_eq!(unfinished(other), None, "{other}");
        }
    }
}
