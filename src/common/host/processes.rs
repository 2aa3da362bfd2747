//! Scans `/proc` for processes that delay an update. Any user can choose the command line of their
//! own processes and lock any file that they can read, so the owner of each process is checked too.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_core::text;
use lockkeeper_workloads::{engine_commands, process::Process, running_jobs::RunningJob};

use super::accounts::UnixCredentials;
use crate::{boot, cgroup, node};

/// The clock ticks per second in which `/proc` reports times. It is 100 on every architecture
/// except Alpha and Itanium.
const USER_HZ: u64 = 100;

/// At most this many bytes of a process's command line are read.
const MAX_CMDLINE_BYTES: u64 = 64 << 10;

/// The flag `PF_FORKNOEXEC` in field 9 of `/proc/PID/stat`.
const FORKED_WITHOUT_EXEC: u32 = 0x40;

/// Returns the oldest running Compose command that changes containers, and whose owner `trusted` accepts. One
/// deployment often has two processes: Compose itself and the Docker CLI that launched it.
pub fn find_running_compose_deployment(
    trusted: impl Fn(&UnixCredentials) -> bool,
) -> io::Result<Option<RunningJob>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let proc_dir = entry?.path();
        let command = read_command_line(&proc_dir);
        if engine_commands::is_compose_deployment(&command)
            && UnixCredentials::from_process(&proc_dir).is_some_and(|user| trusted(&user))
            && let Some(started) = process_start_time(&proc_dir)?
        {
            found.push(RunningJob {
                name: text::sanitize_and_truncate_line(&command.join(" "), 120),
                started,
            });
        }
    }
    Ok(found.into_iter().min_by_key(|job| job.started))
}

/// Returns the program and its arguments; empty for a kernel thread or a process that has ended.
fn read_command_line(proc_dir: &Path) -> Vec<String> {
    let mut command = Vec::new();
    let _ = File::open(proc_dir.join("cmdline"))
        .and_then(|file| file.take(MAX_CMDLINE_BYTES).read_to_end(&mut command));
    let words = command.split(|byte| *byte == 0).filter(|word| !word.is_empty());
    words.map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

/// Lists the running processes, without kernel threads and setuid programs. A child of `sudo` counts as a child of its caller.
pub fn list_processes() -> io::Result<Vec<Process>> {
    let booted = Timestamp::from_second(boot::kernel_boot_time()?).map_err(io::Error::other)?;
    let (mut users, own_namespace) = (BTreeMap::new(), fs::read_link("/proc/self/ns/pid").ok());
    let mut hidden = BTreeMap::new();
    let mut read = |proc_dir: &Path| {
        let pid = proc_dir.file_name()?.to_str()?.parse().ok()?;
        let command = Some(read_command_line(proc_dir)).filter(|command| !command.is_empty())?;
        let stat = String::from_utf8_lossy(&fs::read(proc_dir.join("stat")).ok()?).into_owned();
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let age = Duration::from_secs(parse_process_start(&stat)?.as_secs());
        let fields: Vec<&str> = fields.split_whitespace().collect();
        let number = |field: usize| fields.get(field - 3)?.parse::<u32>().ok();
        let Some(UnixCredentials { uid, .. }) = UnixCredentials::from_process(proc_dir) else {
            hidden.insert(pid, number(4)?);
            return None;
        };
        let user = users
            .entry(uid)
            .or_insert_with(|| node::user_name_of_uid(uid).unwrap_or_else(|| uid.to_string()));
        let is_local = fs::read_link(proc_dir.join("ns/pid")).ok() == own_namespace;
        // Links are only read: their targets may be on a dead network mount.
        let directory = fs::read_link(proc_dir.join("cwd")).unwrap_or_default();
        let (unit, cgroup) = cgroup::unit_and_cgroup_of_process(proc_dir);
        Some(Process {
            pid,
            parent: number(4)?,
            group: number(5)?,
            foreground: number(8).filter(|group| *group != 0),
            is_fork: number(9)? & FORKED_WITHOUT_EXEC != 0,
            name: name.to_owned(),
            command,
            executable: executable_path(pid).filter(|_| is_local).unwrap_or_default(),
            directory: directory.to_string_lossy().trim_end_matches(" (deleted)").to_owned(),
            user: user.clone(),
            // The owner of the directory is the effective user.
            is_root: uid == 0 && fs::metadata(proc_dir).is_ok_and(|dir| dir.uid() == 0),
            started: booted.checked_add(age).ok()?,
            unit,
            cgroup,
        })
    };
    let mut all: Vec<Process> =
        fs::read_dir("/proc")?.flatten().filter_map(|entry| read(&entry.path())).collect();
    for process in &mut all {
        // The scan is not atomic, so reused ids could form a loop.
        let ancestors = std::iter::successors(Some(process.parent), |pid| hidden.get(pid).copied());
        process.parent = ancestors.take(hidden.len() + 1).last().unwrap_or(process.parent);
    }
    Ok(all)
}

/// Returns whether a process owned by root holds a flock(2) on `file`.
///
/// `/proc/locks` cannot tell: it names the process that took the lock, and in a shell script that is a
/// `flock` command that has ended.
pub fn is_flocked_by_root(file: &File) -> io::Result<bool> {
    let file = file.metadata()?;
    let holds_lock = |process: &Path| {
        let mut descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        descriptors.any(|descriptor| {
            let info = fs::read_to_string(process.join("fdinfo").join(descriptor.file_name()));
            // Only locked files are examined: stat(2) may hang on a dead network mount.
            info.is_ok_and(|info| info.contains(" FLOCK "))
                && fs::metadata(descriptor.path())
                    .is_ok_and(|open| (open.dev(), open.ino()) == (file.dev(), file.ino()))
        })
    };
    let mut processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
    Ok(processes.any(|process| {
        UnixCredentials::from_process(&process).is_some_and(|user| user.uid == 0)
            && holds_lock(&process)
    }))
}

/// Returns the path of a process's executable, even if the file has been replaced since.
#[must_use]
pub fn executable_path(pid: u32) -> Option<String> {
    let link = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    let path = link.to_str()?;
    Some(path.strip_suffix(" (deleted)").unwrap_or(path).to_owned())
}

fn process_start_time(proc_dir: &Path) -> io::Result<Option<Timestamp>> {
    let Ok(text) = fs::read_to_string(proc_dir.join("stat")) else { return Ok(None) };
    let Some(after) = parse_process_start(&text) else { return Ok(None) };
    let kernel = Timestamp::from_second(boot::kernel_boot_time()?).map_err(io::Error::other)?;
    Ok(kernel.checked_add(Duration::from_secs(after.as_secs())).ok())
}

/// Returns how long after the boot a process started, from field 22 of `/proc/PID/stat`. Field 2, the
/// command name, may contain any character, but no later field contains a parenthesis.
#[must_use]
pub fn parse_process_start(stat: &str) -> Option<Duration> {
    let ticks: u64 = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
    Some(Duration::from_millis(ticks * (1000 / USER_HZ)))
}

/// Returns whether the working directory or an open file of the process is below one of `directories`.
#[must_use]
pub fn uses_directory(pid: u32, directories: &[String]) -> bool {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let links = files.map(|entry| entry.path()).chain([format!("/proc/{pid}/cwd").into()]);
    let mut paths = links.filter_map(|link| fs::read_link(link).ok());
    paths.any(|path| directories.iter().any(|directory| path.starts_with(directory)))
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;
    use crate::clock;

    #[test]
    fn the_start_of_a_process_is_found_whatever_its_name() {
        let stat = "77 (a b) c) S 1 77 77 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 1 0 4242 9 9";
        assert_eq!(parse_process_start(stat), Some(Duration::from_millis(42_420)));
        let stat = "42 (a) b (c)) S 1 42 42 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 1 0 123456 1 1 1";
        assert_eq!(parse_process_start(stat), Some(Duration::from_millis(1_234_560)));
        assert_eq!(parse_process_start("77 (short) S 1"), None);
        let own = process_start_time(Path::new("/proc/self")).unwrap().unwrap();
        let age = clock::wall_clock_now().duration_since(own);
        assert!(
            age > -SignedDuration::from_secs(2) && age < SignedDuration::from_hours(1),
            "{age}"
        );
    }
}
