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

use lockkeeper_core::reboot::stale::{
    ServiceRestartFacts, StaleProcess, StaleProcessScan, StaleRestartMode, StaleRestartRules,
    StaleUnitAction, StaleUnitsReport, classify_stale_units,
};
use lockkeeper_host::{
    boot::BootIdError, cgroup, mounts::parse_mount_table, state_file::StateFileError,
};
use lockkeeper_systemd::{Systemd, SystemdError};
use rustix::fs::{StatxFlags, major, makedev};

use self::{modules::InstalledPackages, stat::statx_cached};

mod exemptions;
pub mod in_use;
mod maps;
mod modules;
pub mod restarted;
mod roles;
mod script;
mod stat;

const DPKG_DIR: &str = "/var/lib/dpkg";

/// A failure to determine which processes use outdated files.
#[derive(Debug, thiserror::Error)]
pub enum StaleProcessCheckError {
    /// Scanning `/proc` failed.
    #[error(transparent)]
    Scan(#[from] ProcScanError),
    /// Querying systemd about the processes' units failed.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
    /// Accessing the list of already restarted services failed.
    #[error(transparent)]
    RestartedList(#[from] StateFileError),
    /// Reading the boot id failed.
    #[error(transparent)]
    BootId(#[from] BootIdError),
}

/// A failure to read `/proc`.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {path}")]
pub struct ProcScanError {
    path: PathBuf,
    source: io::Error,
}

/// Scans for processes that use outdated files, and decides by `rules` what to do about them.
/// Returns the report and systemd's properties of the affected services. `restarted` lists the
/// services that were already restarted for this update.
pub async fn check_stale_processes(
    systemd: &Systemd,
    rules: &StaleRestartRules,
    restarted: &[String],
) -> Result<(StaleUnitsReport, BTreeMap<String, ServiceRestartFacts>), StaleProcessCheckError> {
    if rules.mode == StaleRestartMode::Off {
        return Ok((StaleUnitsReport::default(), BTreeMap::new()));
    }
    let (scan, facts) = scan_with_service_facts(systemd).await?;
    let mut report = classify_stale_units(&scan, &facts, rules, restarted);
    let due = report.units_with_action(StaleUnitAction::Restart).collect();
    let exempted = exemptions::find_exemptions(Path::new("/"), due).await;
    report.skip_restarts(exempted);
    Ok((report, facts))
}

/// Like [`scan_for_stale_processes`], and asks systemd about their services.
pub async fn scan_with_service_facts(
    systemd: &Systemd,
) -> Result<(StaleProcessScan, BTreeMap<String, ServiceRestartFacts>), StaleProcessCheckError> {
    // The scan blocks, and can take a while on a machine with many processes.
    let scan = tokio::task::spawn_blocking(|| scan_for_stale_processes(Path::new("/proc"))).await;
    let mut scan = scan.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
    let facts = systemd.restart_facts_by_unit(&stale_service_names(&scan)).await?;
    roles::complete_roles(systemd, &mut scan.stale, &facts).await?;
    Ok((scan, facts))
}

fn stale_service_names(scan: &StaleProcessScan) -> Vec<String> {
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
pub fn scan_for_stale_processes(proc: &Path) -> Result<StaleProcessScan, ProcScanError> {
    let failed = |path: PathBuf| move |source| ProcScanError { path, source };
    let self_dir = proc.join("self");
    let mut scanner = ProcessScanner {
        own_root: device_and_inode(&self_dir.join("root"))
            .map_err(failed(self_dir.join("root")))?,
        own_mount_namespace: fs::read_link(self_dir.join("ns/mnt"))
            .map_err(failed(self_dir.join("ns/mnt")))?,
        own_user_namespace: fs::read_link(self_dir.join("ns/user"))
            .map_err(failed(self_dir.join("ns/user")))?,
        mount_namespaces: Vec::new(),
        unchanged_cache: HashMap::new(),
        maps_buffer: Vec::new(),
        packages: None,
    };
    let own_pid = std::process::id();
    let mut scan = StaleProcessScan::default();
    for entry in fs::read_dir(proc).map_err(failed(proc.to_owned()))? {
        let entry = entry.map_err(failed(proc.to_owned()))?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        if pid == own_pid {
            continue;
        }
        let proc_dir = entry.path();
        match scanner.inspect_process(&proc_dir) {
            Ok(ProcessFreshness::NoExecutable) => {}
            Ok(ProcessFreshness::Current) => scan.inspected += 1,
            Ok(ProcessFreshness::OtherRoot) => scan.in_other_root += 1,
            Ok(ProcessFreshness::Stale(files)) => {
                scan.inspected += 1;
                scan.stale.push(build_stale_process(pid, &proc_dir, files));
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => scan.inaccessible += 1,
            // The process has exited during the scan.
            Err(_) => {}
        }
    }
    // With `hidepid`, other users' processes are not even listed.
    scan.inaccessible += usize::from(!proc.join("1").exists());
    scan.stale.sort_by_key(|process| process.pid);
    Ok(scan)
}

fn build_stale_process(pid: u32, proc_dir: &Path, files: Vec<String>) -> StaleProcess {
    let name = fs::read_to_string(proc_dir.join("comm")).unwrap_or_default();
    // Any user can name a process, and backquotes mark the commands that lockkeeper advises.
    let name = name.trim_end().replace(|c: char| c.is_control() || "`/".contains(c), "?");
    let unit = cgroup::systemd_unit_of_process(proc_dir);
    let role = roles::role_by_cgroup(proc_dir, unit.as_deref());
    StaleProcess { pid, name, unit, role, files }
}

enum ProcessFreshness {
    /// A kernel thread, or a process that has exited.
    NoExecutable,
    /// The process has a different root directory, with its program in it, as in a container.
    OtherRoot,
    /// The process uses only files that are currently installed.
    Current,
    /// The process uses the given files, which have been deleted or replaced.
    Stale(Vec<String>),
}

/// Caches and buffers that are shared between the processes of one `/proc` scan.
struct ProcessScanner {
    /// The device and inode of the scanning process's root directory.
    own_root: (u64, u64),
    /// The mount namespace of the scanning process.
    own_mount_namespace: PathBuf,
    /// The user namespace of the scanning process.
    own_user_namespace: PathBuf,
    /// The mount namespaces encountered so far. The cache refers to them by index.
    mount_namespaces: Vec<PathBuf>,
    /// Caches each mapped file's path and whether that path still leads to the file, keyed by mount
    /// namespace, device and inode.
    unchanged_cache: HashMap<(usize, u64, u64), (String, bool)>,
    /// A reusable buffer for the contents of `/proc/PID/maps`.
    maps_buffer: Vec<u8>,
    /// Read when the first service with an interpreter is found.
    packages: Option<InstalledPackages>,
}

impl ProcessScanner {
    fn inspect_process(&mut self, proc_dir: &Path) -> io::Result<ProcessFreshness> {
        let program = match fs::read_link(proc_dir.join("exe")) {
            Ok(program) => program,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(ProcessFreshness::NoExecutable);
            }
            Err(error) => return Err(error),
        };
        let is_jailed = device_and_inode(&proc_dir.join("root"))? != self.own_root;
        if is_jailed && !has_jailed_itself(proc_dir, &program)? && !has_empty_root(proc_dir) {
            return Ok(ProcessFreshness::OtherRoot);
        }
        let name = program.to_string_lossy();
        let deleted = maps::strip_deleted_suffix(&name).filter(|path| !path.starts_with("/memfd:"));
        let mut files = Vec::from_iter(deleted.map(str::to_owned));
        let (stale, is_application_server) = self.find_stale_mappings(proc_dir, is_jailed)?;
        files.extend(stale);
        files.dedup();
        files.extend(script::find_changed_script(proc_dir, &program));
        let interpreter = if is_application_server { Path::new("python") } else { &program };
        if let Some((interpreter, service, started)) =
            script::find_interpreted_service(proc_dir, interpreter)
        {
            let packages =
                self.packages.get_or_insert_with(|| InstalledPackages::read(Path::new(DPKG_DIR)));
            files.extend(packages.changed_modules(
                interpreter,
                (&service, is_application_server || modules::is_own_service(&service)),
                started,
            ));
        }
        Ok(if files.is_empty() {
            ProcessFreshness::Current
        } else {
            ProcessFreshness::Stale(files)
        })
    }

    /// Returns the paths of the files that the process has mapped, and that have since been deleted or
    /// replaced. In a jail, the paths lead to other files or to none, so only deleted files count. Also returns
    /// whether the process [runs Python applications](maps::runs_python_applications).
    fn find_stale_mappings(
        &mut self,
        proc_dir: &Path,
        is_jailed: bool,
    ) -> io::Result<(Vec<String>, bool)> {
        let mut buffer = std::mem::take(&mut self.maps_buffer);
        let length = read_proc_file(&proc_dir.join("maps"), &mut buffer)?;
        // A path that is not valid UTF-8 cannot be looked up after the lossy conversion, but the
        // kernel's "(deleted)" marker still counts.
        let content = String::from_utf8_lossy(&buffer[..length]);
        let mut namespace = None;
        let mut last = None;
        let found = maps::parse_code_mappings(&content).filter_map(|mapping| match mapping {
            maps::CodeMapping::Deleted(path) => Some(path.to_owned()),
            // A library often has several consecutive mappings.
            maps::CodeMapping::NotDeleted(mapped) if is_jailed || last == Some(mapped) => None,
            maps::CodeMapping::NotDeleted(mapped) => {
                last = Some(mapped);
                let namespace =
                    *namespace.get_or_insert_with(|| self.mount_namespace_index_if_safe(proc_dir));
                let same = namespace
                    .is_none_or(|namespace| self.is_mapping_current(proc_dir, namespace, mapped));
                (!same).then(|| mapped.path.to_owned())
            }
        });
        let found = (found.collect(), maps::runs_python_applications(&content));
        drop(content);
        self.maps_buffer = buffer;
        Ok(found)
    }

    /// Returns the index of the process's mount namespace, if paths in it are safe to look up. They
    /// are not safe in a foreign user namespace, where any user can mount a file system that never
    /// responds.
    fn mount_namespace_index_if_safe(&mut self, proc_dir: &Path) -> Option<usize> {
        let namespace = fs::read_link(proc_dir.join("ns/mnt")).ok()?;
        // The scanner's own mount namespace belongs to its own user namespace, so it needs no
        // further check.
        if namespace != self.own_mount_namespace
            && fs::read_link(proc_dir.join("ns/user")).ok()? != self.own_user_namespace
        {
            return None;
        }
        let known = self.mount_namespaces.iter().position(|other| *other == namespace);
        Some(known.unwrap_or_else(|| {
            self.mount_namespaces.push(namespace);
            self.mount_namespaces.len() - 1
        }))
    }

    /// Returns whether a mapping's path still leads to the mapped file.
    ///
    /// A file that cannot be looked up counts as unchanged. So does a file on a file system without
    /// a block device (btrfs, overlayfs), because `stat` and `maps` report different numbers for
    /// such files. For overlayfs, `maps` shows the numbers of the underlying layer, which may have
    /// a real device.
    fn is_mapping_current(
        &mut self,
        proc_dir: &Path,
        namespace: usize,
        mapped: maps::MappedFile<'_>,
    ) -> bool {
        if mapped.major == 0 {
            return true;
        }
        let device = makedev(mapped.major, mapped.minor);
        let key = (namespace, device, mapped.inode);
        if let Some((_, same)) =
            self.unchanged_cache.get(&key).filter(|(path, _)| path == mapped.path)
        {
            return *same;
        }
        let path = proc_dir.join("root").join(mapped.path.trim_start_matches('/'));
        let same = device_and_inode(&path)
            .map_or(true, |file| may_be_same_file(file, (device, mapped.inode)));
        self.unchanged_cache.insert(key, (mapped.path.to_owned(), same));
        same
    }
}

/// Returns whether the process has left all file systems behind after its start, as pasta does. No container runs so.
fn has_empty_root(proc_dir: &Path) -> bool {
    let table = fs::read_to_string(proc_dir.join("mountinfo")).unwrap_or_default();
    let types = parse_mount_table(&table).map(|mount| mount.fs_type);
    types.eq(["tmpfs"])
}

/// Returns whether a process with another root directory is a service of this machine that has called chroot(2) after
/// its start, as Postfix and name servers do. Its program is then outside of that directory.
fn has_jailed_itself(proc_dir: &Path, program: &Path) -> io::Result<bool> {
    let pid_namespace = |dir: &Path| fs::read_link(dir.join("ns/pid"));
    Ok(script::system_service_of(proc_dir).is_some()
        && !program.starts_with(fs::read_link(proc_dir.join("root"))?)
        && pid_namespace(proc_dir)? == pid_namespace(&proc_dir.with_file_name("self"))?)
}

/// Reads a procfs file, whose size is not known in advance, into `buffer`. Grows the buffer as
/// needed, and returns the number of bytes read.
fn read_proc_file(path: &Path, buffer: &mut Vec<u8>) -> io::Result<usize> {
    let mut file = File::open(path)?;
    let mut length = 0;
    loop {
        // Reading into a full or empty buffer would look like the end of the file.
        if length == buffer.len() {
            buffer.resize((2 * length).max(64 * 1024), 0);
        }
        match file.read(&mut buffer[length..])? {
            0 => return Ok(length),
            more => length += more,
        }
    }
}

/// Returns whether the file with the given device and inode may be the mapped file.
fn may_be_same_file(file: (u64, u64), mapped: (u64, u64)) -> bool {
    major(file.0) == 0 || file == mapped
}

/// Returns the device and inode of `path` from the kernel's cache, without contacting a network
/// file server.
fn device_and_inode(path: &Path) -> io::Result<(u64, u64)> {
    let found = statx_cached(path, StatxFlags::INO)?;
    Ok((makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlay_file_is_not_stale_when_its_device_differs_from_its_layer() {
        let layer = (makedev(7, 0), 36_112);
        assert!(may_be_same_file(layer, layer));
        assert!(
            !may_be_same_file((makedev(254, 1), 36_112), layer),
            "a file on another device counts as replaced"
        );
        assert!(
            may_be_same_file((makedev(0, 27), 36_112), layer),
            "a file on an overlay counts as unchanged"
        );
    }

    /// Reading must work with an empty buffer, which the scanner is left with after a process exits
    /// during the scan.
    #[test]
    fn maps_are_read_into_an_empty_buffer() {
        assert_ne!(read_proc_file(Path::new("/proc/self/maps"), &mut Vec::new()).unwrap(), 0);
    }
}
