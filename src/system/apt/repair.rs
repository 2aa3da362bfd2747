//! Detects that dpkg was interrupted, and finishes its pending work.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    time::Duration,
};

use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    db_status::{HalfInstalledPackage, PackageDbLastWrite, PackageDbStatus},
    log::TransactionLog,
};

use super::{
    AptError, apt_get, hooks,
    installed::{self, DpkgPackage},
    locks,
    repository::{self, LocalRepository},
};

/// Returns whether dpkg has unfinished work. `dpkg --audit` is not used, because it also lists
/// packages that only lack checksums.
pub async fn has_unfinished_dpkg_work(layout: &SystemPathLayout) -> Result<bool, AptError> {
    Ok(is_dpkg_journal_dirty(layout)?
        || installed::query_dpkg_packages(layout).await?.iter().any(DpkgPackage::is_broken))
}

/// Runs `dpkg --configure -a`, keeping the administrator's configuration files.
///
/// A failure of dpkg is only logged: a half-unpacked package needs its .deb again, which the
/// transaction provides.
pub async fn configure_pending(layout: &SystemPathLayout, log: &File) -> Result<(), AptError> {
    configure(layout, &["-a".to_owned()], log).await
}

pub(crate) async fn configure(
    layout: &SystemPathLayout,
    packages: &[String],
    log: &File,
) -> Result<(), AptError> {
    let options = ["--force-confdef", "--force-confold", "--configure"];
    let dpkg = apt_get::dpkg_command(layout).args(options).args(packages);
    let status = hooks::run_dpkg_with_apt_hooks(layout, dpkg, log).await?;
    if !status.success() {
        tracing::warn!(%status, "dpkg --configure did not finish everything");
    }
    Ok(())
}

/// Finishes an interrupted dpkg run outside of any update, and logs dpkg's output to `repair.log`.
/// Another package manager may be doing so already, and is waited for up to `lock_timeout`.
pub async fn finish_interrupted(
    layout: &SystemPathLayout,
    lock_timeout: Duration,
) -> Result<(), AptError> {
    let _lock = locks::acquire_apt_daily_lock(layout, lock_timeout).await?.map_err(|held| {
        AptError::Failed {
            operation: "finishing the interrupted dpkg run",
            message: held.to_string(),
        }
    })?;
    if has_unfinished_dpkg_work(layout).await? {
        configure_pending(
            layout,
            &TransactionLog::open(layout.state_dir().join("repair.log"))?.file,
        )
        .await?;
    }
    Ok(())
}

/// Unpacks packages again if dpkg was interrupted after it had recorded their new version. apt
/// considers that version installed, and would leave the packages damaged.
pub(crate) async fn unpack_damaged_packages_again(
    layout: &SystemPathLayout,
    repository: &LocalRepository,
    log: &File,
) -> Result<(), AptError> {
    merge_dpkg_journal(layout).await?;
    let installed = installed::query_dpkg_packages(layout).await?;
    let damaged = repository.packages().iter().filter(|wanted| {
        installed::find_dpkg_entry_for_change(&installed, wanted)
            .is_some_and(|p| p.needs_reinstall && p.version == wanted.to)
    });
    let archives: Vec<_> =
        damaged.map(|wanted| repository::deb_path(repository.dir(), wanted)).collect();
    if archives.is_empty() {
        return Ok(());
    }
    let options = ["--force-confdef", "--force-confold", "--unpack"];
    let unpack = apt_get::dpkg_command(layout).args(options).args(archives);
    let status = hooks::run_dpkg_with_apt_hooks(layout, unpack, log).await?;
    if !status.success() {
        tracing::warn!(%status, "dpkg failed to unpack the half-installed packages again");
    }
    Ok(())
}

/// Makes dpkg merge its journal into its status file, without running any script. apt refuses to
/// work while the journal is not empty.
pub(crate) async fn merge_dpkg_journal(layout: &SystemPathLayout) -> Result<(), AptError> {
    if is_dpkg_journal_dirty(layout)? {
        // With empty input, `--set-selections` only opens the database for writing, which merges
        // the journal.
        apt_get::dpkg_command(layout).arg("--set-selections").output().await?;
    }
    Ok(())
}

/// Returns whether dpkg's journal has entries that are not yet merged into its status file.
pub fn is_dpkg_journal_dirty(layout: &SystemPathLayout) -> Result<bool, AptError> {
    let path = layout.path_under_root("var/lib/dpkg/updates");
    let entries = fs::read_dir(&path).map_err(AptError::io("read", &path))?;
    let is_update = |name: &str| name.starts_with(|c: char| c.is_ascii_digit());
    Ok(entries.flatten().any(|entry| entry.file_name().to_str().is_some_and(is_update)))
}

/// Reports whether a package manager is running, and which of dpkg's work is half done. Packages
/// that only lack checksums are not reported, because there is nothing to finish for them.
pub async fn inspect_dpkg_db_status(
    layout: &SystemPathLayout,
) -> Result<PackageDbStatus, AptError> {
    let locks = ["var/lib/dpkg/lock", "var/lib/dpkg/lock-frontend"]
        .map(|path| layout.path_under_root(path));
    let locks: Vec<_> = locks.into_iter().chain(locks::debconf_lock_held_by_root(layout)).collect();
    if let Some(locked) = PackageDbStatus::if_locked(&locks)? {
        return Ok(locked);
    }
    let records =
        ["var/lib/dpkg/status", "var/lib/dpkg/updates"].map(|path| layout.path_under_root(path));
    let packages = installed::query_dpkg_packages(layout).await?;
    let broken =
        packages.iter().filter(|package| package.is_broken()).map(|package| HalfInstalledPackage {
            text: package.describe_state(),
            affects_boot: affects_boot(layout, package),
        });
    Ok(PackageDbStatus {
        lock_holder: None,
        broken: broken.collect(),
        interrupted: is_dpkg_journal_dirty(layout)?,
        changed: PackageDbLastWrite::from_paths(&records),
    })
}

/// Returns whether a package has files that are needed for booting. A package without a file list
/// is assumed to have some.
fn affects_boot(layout: &SystemPathLayout, package: &DpkgPackage) -> bool {
    let files = installed::read_dpkg_info_file(layout, &package.name, &package.arch, "list");
    files.is_none_or(|files| {
        files.lines().any(|file| file.starts_with("/boot/") || file.contains("/lib/modules/"))
    })
}

/// The state of dpkg's database at one moment. Two values differ if dpkg has touched any package in
/// between.
#[derive(Debug, PartialEq, Eq)]
pub struct DpkgState {
    pub(crate) status_file: Option<(u64, i64, i64)>,
    /// Whether dpkg's journal has unmerged entries, which means that dpkg was interrupted.
    pub is_interrupted: bool,
    /// A description of each broken package, from [`installed::DpkgPackage::describe_state`].
    pub broken: Vec<String>,
}

pub async fn read_dpkg_state(layout: &SystemPathLayout) -> Result<DpkgState, AptError> {
    let meta = fs::metadata(layout.path_under_root("var/lib/dpkg/status")).ok();
    let packages = installed::query_dpkg_packages(layout).await?;
    Ok(DpkgState {
        // dpkg writes a new status file and renames it over the old one, so the inode and mtime
        // reveal any change.
        status_file: meta.map(|meta| (meta.ino(), meta.mtime(), meta.mtime_nsec())),
        is_interrupted: is_dpkg_journal_dirty(layout)?,
        broken: installed::describe_broken(&packages),
    })
}
