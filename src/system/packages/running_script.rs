//! Finds the maintainer script that dpkg runs in one of lockkeeper's units, by reading `/proc`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_core::packages::stalled::{MaintainerScriptProcess, MaintainerScriptSample};
use lockkeeper_host::cgroup;

/// `USER_HZ` is 100 on all architectures but Alpha and Itanium.
const MILLIS_PER_TICK: u64 = 10;

/// The fields of `/proc/PID/stat` that are needed to watch a maintainer script.
struct ProcPidStat {
    process: MaintainerScriptProcess,
    parent: u32,
    /// CPU time of the process and of the children that it has waited for, in clock ticks.
    cpu_ticks: u64,
}

/// Samples the maintainer script that is running now, if any. Only root can put a process into one
/// of lockkeeper's units, so other users cannot fake a script.
pub fn sample_running_script() -> io::Result<Option<MaintainerScriptSample>> {
    let entries = fs::read_dir("/proc")?.flatten();
    let stat = |entry: fs::DirEntry| {
        parse_proc_pid_stat(&read_proc_file_or_empty(&entry.path().join("stat")))
    };
    let all: Vec<ProcPidStat> = entries.filter_map(stat).collect();
    let is_ours = |pid| {
        cgroup::systemd_unit_of_process(&proc_dir(pid))
            .is_some_and(|unit| unit.starts_with("lockkeeper-"))
    };
    let dpkgs = all.iter().map(|stat| &stat.process).filter(|process| process.program == "dpkg");
    // Skip dpkg processes that a maintainer script has started.
    let dpkgs = dpkgs.filter(|dpkg| is_ours(dpkg.pid) && maintainer_script_env(dpkg.pid).is_none());
    let mut candidates = dpkgs.flat_map(|dpkg| child_processes(&all, dpkg.pid));
    Ok(candidates.find_map(|child| sample_process_tree(&all, child)))
}

fn sample_process_tree(
    all: &[ProcPidStat],
    script: &ProcPidStat,
) -> Option<MaintainerScriptSample> {
    let (package, name) = maintainer_script_env(script.process.pid)?;
    let (mut tree, mut next) = (vec![script], 0);
    // The bound guards against a cycle of reused pids, which is possible because `/proc` is not
    // read atomically.
    while next < tree.len().min(all.len()) {
        tree.extend(child_processes(all, tree[next].process.pid));
        next += 1;
    }
    // Find the log through standard error, because debconf takes over standard output.
    let log = fs::metadata(proc_dir(script.process.pid).join("fd/2"));
    Some(MaintainerScriptSample {
        package,
        name,
        processes: tree.iter().map(|stat| stat.process.clone()).collect(),
        cpu_millis: tree.iter().map(|stat| stat.cpu_ticks * MILLIS_PER_TICK).sum(),
        disk_bytes: tree.iter().map(|stat| process_disk_io_bytes(stat.process.pid)).sum(),
        log_bytes: log.map_or(0, |log| log.len()),
    })
}

fn child_processes(all: &[ProcPidStat], parent: u32) -> impl Iterator<Item = &ProcPidStat> {
    all.iter().filter(move |stat| stat.parent == parent)
}

/// Returns the package and script name that dpkg put into the environment of process `pid`, if any.
fn maintainer_script_env(pid: u32) -> Option<(String, String)> {
    let environment = read_proc_file_or_empty(&proc_dir(pid).join("environ"));
    let value =
        |key| environment.split('\0').find_map(|pair| pair.strip_prefix(key)).map(str::to_owned);
    value("DPKG_MAINTSCRIPT_PACKAGE=").zip(value("DPKG_MAINTSCRIPT_NAME="))
}

fn process_disk_io_bytes(pid: u32) -> u64 {
    let counters = read_proc_file_or_empty(&proc_dir(pid).join("io"));
    let counters = counters.lines().filter_map(|line| line.split_once(": "));
    let disk_counters = counters.filter(|(name, _)| ["read_bytes", "write_bytes"].contains(name));
    disk_counters.filter_map(|(_, count)| count.parse::<u64>().ok()).sum()
}

/// Parses `/proc/PID/stat` (see `proc_pid_stat(5)`). The program name may contain spaces and
/// parentheses.
fn parse_proc_pid_stat(text: &str) -> Option<ProcPidStat> {
    let (head, fields) = text.rsplit_once(") ")?;
    let (pid, program) = head.split_once(" (")?;
    let fields: Vec<&str> = fields.split(' ').collect();
    let ticks = fields.get(11..15)?.iter().map(|field| field.parse::<u64>().ok());
    Some(ProcPidStat {
        process: MaintainerScriptProcess { pid: pid.parse().ok()?, program: program.to_owned() },
        parent: fields.get(1)?.parse().ok()?,
        cpu_ticks: ticks.sum::<Option<u64>>()?,
    })
}

fn proc_dir(pid: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}"))
}

/// Reads a file in `/proc`. Returns an empty string if the process has exited.
fn read_proc_file_or_empty(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_when_the_program_name_contains_parentheses() {
        let stat =
            parse_proc_pid_stat("77 (a) (b) S 9 77 77 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 1 0 4242")
                .unwrap();
        assert_eq!(stat.process, MaintainerScriptProcess { pid: 77, program: "a) (b".to_owned() });
        assert_eq!((stat.parent, stat.cpu_ticks), (9, 26));
        assert!(parse_proc_pid_stat("77 (short) S 1").is_none());
    }
}
