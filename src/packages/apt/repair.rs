//! dpkg after an interruption: seeing it, and finishing what it had begun.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    time::Duration,
};

use lockkeeper_host::layout::Layout;

use super::{
    AptError, apt_get, hooks,
    installed::{self, Installed},
    locks,
    repository::{self, Repository},
};
use crate::{
    condition::{Broken, Changed, Condition, at_work},
    log::Log,
};

/// Whether dpkg has unfinished work. `dpkg --audit` would also list packages that only lack checksums.
pub async fn is_needed(layout: &Layout) -> Result<bool, AptError> {
    Ok(journal_is_dirty(layout)?
        || installed::query(layout).await?.iter().any(Installed::is_broken))
}

/// Finishes what dpkg had begun, as far as it goes, keeping the admin's configuration files.
///
/// It may fail: a half-unpacked package needs its archive again, which the transaction brings.
pub async fn configure(layout: &Layout, log: &File) -> Result<(), AptError> {
    let options = ["--force-confdef", "--force-confold", "--configure", "-a"];
    let status = hooks::around(layout, apt_get::dpkg(layout).args(options), log).await?;
    if !status.success() {
        tracing::warn!(%status, "dpkg --configure -a did not finish everything");
    }
    Ok(())
}

/// The same for its own sake; what dpkg says is kept in `repair.log`. Others may take it up meanwhile:
/// `limit` is for how long they are waited for.
pub async fn finish(layout: &Layout, limit: Duration) -> Result<(), AptError> {
    let _lock = locks::take(layout, limit).await?.map_err(|held| AptError::Said {
        doing: "finishing what dpkg was cut off in",
        said: held.to_string(),
    })?;
    if is_needed(layout).await? {
        configure(layout, &Log::open(layout.state().join("repair.log"))?.file).await?;
    }
    Ok(())
}

/// Unpacks once more what dpkg was cut off in after it had noted the new version: apt sees that version
/// installed, and would leave it damaged.
pub(crate) async fn unpack_damaged(
    layout: &Layout,
    repository: &Repository,
    log: &File,
) -> Result<(), AptError> {
    merge_journal(layout).await?;
    let have = installed::query(layout).await?;
    let damaged = repository.packages().iter().filter(|wanted| {
        installed::find(&have, wanted).is_some_and(|p| p.reinstall && p.version == wanted.to)
    });
    let archives: Vec<_> =
        damaged.map(|wanted| repository::deb_path(repository.dir(), wanted)).collect();
    if archives.is_empty() {
        return Ok(());
    }
    let options = ["--force-confdef", "--force-confold", "--unpack"];
    let unpack = apt_get::dpkg(layout).args(options).args(archives);
    let status = hooks::around(layout, unpack, log).await?;
    if !status.success() {
        tracing::warn!(%status, "dpkg could not unpack again what it was cut off in");
    }
    Ok(())
}

/// Lets dpkg merge its journal into its status, and does nothing else. As long as there is one apt
/// does nothing at all.
pub(crate) async fn merge_journal(layout: &Layout) -> Result<(), AptError> {
    if journal_is_dirty(layout)? {
        // It opens its database for writing, and finds nothing to select.
        apt_get::dpkg(layout).arg("--set-selections").output().await?;
    }
    Ok(())
}

/// Updates that dpkg has written down and not yet merged into its status.
pub fn journal_is_dirty(layout: &Layout) -> Result<bool, AptError> {
    let path = layout.at("var/lib/dpkg/updates");
    let entries = fs::read_dir(&path).map_err(AptError::io("read", &path))?;
    let is_update = |name: &str| name.starts_with(|c: char| c.is_ascii_digit());
    Ok(entries.flatten().any(|entry| entry.file_name().to_str().is_some_and(is_update)))
}

/// Who is at work, and what of dpkg's is half done. That of its audit which only says that a package has no
/// checksums is not meant: there is nothing to finish.
pub async fn condition(layout: &Layout) -> Result<Condition, AptError> {
    let locks = ["var/lib/dpkg/lock", "var/lib/dpkg/lock-frontend"].map(|path| layout.at(path));
    if let Some(who) = at_work(locks)? {
        return Ok(Condition { at_work: Some(who.to_string()), ..Condition::default() });
    }
    let records = ["var/lib/dpkg/status", "var/lib/dpkg/updates"].map(|path| layout.at(path));
    let packages = installed::query(layout).await?;
    let broken = packages.iter().filter(|package| package.is_broken()).map(|package| Broken {
        text: package.sentence(),
        starts: starts_machine(layout, package),
    });
    Ok(Condition {
        at_work: None,
        broken: broken.collect(),
        interrupted: journal_is_dirty(layout)?,
        changed: Changed::of(&records),
    })
}

/// Has a package files that the machine starts from? One whose files nobody knows may have some.
fn starts_machine(layout: &Layout, package: &Installed) -> bool {
    let files = installed::info(layout, &package.name, &package.arch, "list");
    files.is_none_or(|files| {
        files.lines().any(|file| file.starts_with("/boot/") || file.contains("/lib/modules/"))
    })
}

/// A mark that changes whenever dpkg has touched a package, and the broken packages of the moment.
#[derive(Debug, PartialEq, Eq)]
pub struct Snapshot {
    status_file: Option<(u64, i64, i64)>,
    /// dpkg has been interrupted.
    pub journal: bool,
    /// One sentence a package, see [`installed::Installed::sentence`].
    pub broken: Vec<String>,
}

/// Takes a [`Snapshot`].
pub async fn snapshot(layout: &Layout) -> Result<Snapshot, AptError> {
    let meta = fs::metadata(layout.at("var/lib/dpkg/status")).ok();
    let packages = installed::query(layout).await?;
    Ok(Snapshot {
        // dpkg writes a new file and renames it over the old one.
        status_file: meta.map(|meta| (meta.ino(), meta.mtime(), meta.mtime_nsec())),
        journal: journal_is_dirty(layout)?,
        broken: packages.iter().filter(|p| p.is_broken()).map(Installed::sentence).collect(),
    })
}

#[cfg(test)]
impl Snapshot {
    /// A made-up one.
    pub(super) fn of(mark: (u64, i64, i64), journal: bool, broken: Vec<String>) -> Self {
        Self { status_file: Some(mark), journal, broken }
    }
}
