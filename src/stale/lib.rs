//! Finds processes that still use deleted or replaced files, by reading `/proc`, and remembers which services
//! were restarted for that. `lockkeeper_core::reboot::stale` decides what to do about them.
//!
//! Files found through `/proc` are never executed or opened; only their inodes are examined. A user
//! can choose file names and arrange mounts so that anything more would be dangerous or would hang.

use std::{
    collections::{BTreeMap, HashMap},
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use lockkeeper_core::reboot::stale::{Facts, Mode, Process, Report, Rules, Scan, judge};
use lockkeeper_host::{boot::BootIdError, cgroup, state_file::StateFileError};
use lockkeeper_systemd::{Systemd, SystemdError};
use rustix::fs::{StatxFlags, major, makedev};

use self::look_up::look_up;

mod look_up;
mod maps;
pub mod restarted;
mod script;

/// A failure to determine which processes use outdated files.
#[derive(Debug, thiserror::Error)]
pub enum LookError {
    /// Scanning `/proc` failed.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// Querying systemd about the processes' units failed.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
    /// Accessing the list of already restarted services failed.
    #[error(transparent)]
    Restarted(#[from] StateFileError),
    /// Reading the boot id failed.
    #[error(transparent)]
    BootId(#[from] BootIdError),
}

/// A failure to read `/proc`.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {path}")]
pub struct ScanError {
    path: PathBuf,
    source: io::Error,
}

/// Scans for processes that use outdated files, and decides by `rules` what to do about them.
/// Returns the report and systemd's properties of the affected services. `restarted` lists the
/// services that were already restarted for this update.
pub async fn look(
    systemd: &Systemd,
    rules: &Rules,
    restarted: &[String],
) -> Result<(Report, BTreeMap<String, Facts>), LookError> {
    if rules.mode == Mode::Off {
        return Ok((Report::default(), BTreeMap::new()));
    }
    // The scan blocks, and can take a while on a machine with many processes.
    let scan = tokio::task::spawn_blocking(|| scan(Path::new("/proc"))).await;
    let scan = scan.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
    let facts = systemd.facts(&services(&scan)).await?;
    Ok((judge(&scan, &facts, rules, restarted), facts))
}

fn services(scan: &Scan) -> Vec<String> {
    let units = scan.stale.iter().filter_map(|process| process.unit.clone());
    let mut names: Vec<String> = units.filter(|unit| unit.ends_with(".service")).collect();
    names.sort();
    names.dedup();
    names
}

/// Scans all processes except the current one for outdated files. `proc` is the mount point of
/// procfs.
///
/// # Errors
/// Fails if `proc` cannot be listed, or if the current process's entry cannot be read.
pub fn scan(proc: &Path) -> Result<Scan, ScanError> {
    let failed = |path: PathBuf| move |source| ScanError { path, source };
    let own = proc.join("self");
    let mut look = Look {
        root: identity(&own.join("root")).map_err(failed(own.join("root")))?,
        mounts: fs::read_link(own.join("ns/mnt")).map_err(failed(own.join("ns/mnt")))?,
        users: fs::read_link(own.join("ns/user")).map_err(failed(own.join("ns/user")))?,
        met: Vec::new(),
        same: HashMap::new(),
        text: vec![0; 64 * 1024],
    };
    let ourselves = std::process::id();
    let mut scan = Scan::default();
    for entry in fs::read_dir(proc).map_err(failed(proc.to_owned()))? {
        let entry = entry.map_err(failed(proc.to_owned()))?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        if pid == ourselves {
            continue;
        }
        let folder = entry.path();
        match look.at(&folder) {
            Ok(Found::Nothing) => {}
            Ok(Found::Current) => scan.seen += 1,
            Ok(Found::Elsewhere) => scan.elsewhere += 1,
            Ok(Found::Stale(file)) => {
                scan.seen += 1;
                scan.stale.push(process(pid, &folder, file));
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => scan.hidden += 1,
            // The process has exited during the scan.
            Err(_) => {}
        }
    }
    scan.stale.sort_by_key(|process| process.pid);
    Ok(scan)
}

fn process(pid: u32, folder: &Path, file: String) -> Process {
    let name = fs::read_to_string(folder.join("comm")).unwrap_or_default();
    Process { pid, name: name.trim_end().to_owned(), unit: cgroup::unit(folder), file }
}

enum Found {
    /// A kernel thread, or a process that has exited.
    Nothing,
    /// The process has a different root directory, as in a container or chroot.
    Elsewhere,
    /// The process uses only files that are currently installed.
    Current,
    /// The process uses the given file, which has been deleted or replaced.
    Stale(String),
}

/// Caches and buffers that are shared between the processes of one `/proc` scan.
struct Look {
    /// The device and inode of the scanning process's root directory.
    root: (u64, u64),
    /// The mount namespace of the scanning process.
    mounts: PathBuf,
    /// The user namespace of the scanning process.
    users: PathBuf,
    /// The mount namespaces encountered so far. The cache refers to them by index.
    met: Vec<PathBuf>,
    /// Caches each mapped file's path and whether that path still leads to the file, keyed by mount
    /// namespace, device and inode.
    same: HashMap<(usize, u64, u64), (String, bool)>,
    /// A reusable buffer for the contents of `/proc/PID/maps`.
    text: Vec<u8>,
}

impl Look {
    fn at(&mut self, folder: &Path) -> io::Result<Found> {
        let program = match fs::read_link(folder.join("exe")) {
            Ok(program) => program,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::Nothing),
            Err(error) => return Err(error),
        };
        if identity(&folder.join("root"))? != self.root {
            return Ok(Found::Elsewhere);
        }
        let name = program.to_string_lossy();
        if let Some(deleted) = maps::deleted(&name).filter(|path| !path.starts_with("/memfd:")) {
            return Ok(Found::Stale(deleted.to_owned()));
        }
        if let Some(file) = self.mapped(folder)? {
            return Ok(Found::Stale(file));
        }
        Ok(script::changed(folder, &program).map_or(Found::Current, Found::Stale))
    }

    /// Returns the path of a file that the process has mapped, and that has since been deleted or
    /// replaced.
    fn mapped(&mut self, folder: &Path) -> io::Result<Option<String>> {
        let mut room = std::mem::take(&mut self.text);
        let length = read(&folder.join("maps"), &mut room)?;
        // A path that is not valid UTF-8 cannot be looked up after the lossy conversion, but the
        // kernel's "(deleted)" marker still counts.
        let content = String::from_utf8_lossy(&room[..length]);
        let mut mounts = None;
        let mut last = None;
        let found = maps::code(&content).find_map(|mapping| match mapping {
            maps::Code::Deleted(path) => Some(path.to_owned()),
            // A library often has several consecutive mappings.
            maps::Code::There(mapped) if last == Some(mapped) => None,
            maps::Code::There(mapped) => {
                last = Some(mapped);
                let mounts = *mounts.get_or_insert_with(|| self.mounts(folder));
                let same = mounts.is_none_or(|mounts| self.is_same(folder, mounts, mapped));
                (!same).then(|| mapped.path.to_owned())
            }
        });
        drop(content);
        self.text = room;
        Ok(found)
    }

    /// Returns the index of the process's mount namespace, if paths in it are safe to look up. They
    /// are not safe in a foreign user namespace, where any user can mount a file system that never
    /// responds.
    fn mounts(&mut self, folder: &Path) -> Option<usize> {
        let mounts = fs::read_link(folder.join("ns/mnt")).ok()?;
        // The scanner's own mount namespace belongs to its own user namespace, so it needs no
        // further check.
        if mounts != self.mounts && fs::read_link(folder.join("ns/user")).ok()? != self.users {
            return None;
        }
        let known = self.met.iter().position(|met| *met == mounts);
        Some(known.unwrap_or_else(|| {
            self.met.push(mounts);
            self.met.len() - 1
        }))
    }

    /// Returns whether a mapping's path still leads to the mapped file.
    ///
    /// A file that cannot be looked up counts as unchanged. So does a file on a file system without
    /// a block device (btrfs, overlayfs), because `stat` and `maps` report different numbers for
    /// such files. For overlayfs, `maps` shows the numbers of the underlying layer, which may have
    /// a real device.
    fn is_same(&mut self, folder: &Path, mounts: usize, mapped: maps::Mapped<'_>) -> bool {
        if mapped.major == 0 {
            return true;
        }
        let device = makedev(mapped.major, mapped.minor);
        let key = (mounts, device, mapped.inode);
        if let Some((_, same)) = self.same.get(&key).filter(|(path, _)| path == mapped.path) {
            return *same;
        }
        let path = folder.join("root").join(mapped.path.trim_start_matches('/'));
        let same = identity(&path).map_or(true, |file| is_it(file, (device, mapped.inode)));
        self.same.insert(key, (mapped.path.to_owned(), same));
        same
    }
}

/// Reads a procfs file, whose size is not known in advance, into `buffer`. Grows the buffer as
/// needed, and returns the number of bytes read.
fn read(path: &Path, room: &mut Vec<u8>) -> io::Result<usize> {
    let mut file = File::open(path)?;
    let mut length = 0;
    loop {
        match file.read(&mut room[length..])? {
            0 => return Ok(length),
            more => length += more,
        }
        if length == room.len() {
            room.resize(2 * length, 0);
        }
    }
}

/// Returns whether the file with the given device and inode may be the mapped file.
fn is_it(file: (u64, u64), mapped: (u64, u64)) -> bool {
    major(file.0) == 0 || file == mapped
}

/// Returns the device and inode of `path` from the kernel's cache, without contacting a network
/// file server.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    let found = look_up(path, StatxFlags::INO)?;
    Ok((makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_an_overlay_is_not_taken_for_another_by_the_numbers_of_its_layer() {
        let layer = (makedev(7, 0), 36_112);
        assert!(is_it(layer, layer));
        assert!(!is_it((makedev(254, 1), 36_112), layer), "a file on another device counts as replaced");
        assert!(is_it((makedev(0, 27), 36_112), layer), "a file on an overlay counts as unchanged");
    }
}
