//! Finds the Unix sockets on which the recorded services listen. The kernel does not tell a Unix
//! socket's cgroup, so its owner is found among the open files of the main processes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use lockkeeper_workloads::{
    baseline::{
        BaselineFact,
        select::lasting_services,
        sockets::{is_lasting_socket_path, parse_listening_sockets},
    },
    record::WorkloadRecord,
};

/// The executor has a network namespace of its own, so it reads the list of process 1.
const SOCKET_TABLE: &str = "/proc/1/net/unix";
/// A server opens its listeners before its connections, of which it may have a million.
const MAX_DESCRIPTORS: usize = 64;

fn read_listening_sockets() -> Option<BTreeMap<u64, String>> {
    Some(parse_listening_sockets(&String::from_utf8_lossy(&fs::read(SOCKET_TABLE).ok()?)))
}

/// Returns a fact for each lasting socket of the services in a `record` that has just been taken.
#[must_use]
pub fn find_socket_facts(record: &WorkloadRecord) -> Vec<BaselineFact> {
    let mut sockets = read_listening_sockets().unwrap_or_default();
    sockets.retain(|_, path| is_lasting_socket_path(path));
    let mut facts = Vec::new();
    for unit in lasting_services(record) {
        // Listing the directory would make the kernel look at a thousand descriptors at a time.
        let inodes = (0..MAX_DESCRIPTORS).filter_map(|number| {
            let target = fs::read_link(format!("/proc/{}/fd/{number}", unit.main_pid?)).ok()?;
            target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
        });
        // A socket that was renamed, or is in a private directory, is not at its path.
        let paths = inodes
            .filter_map(|inode| sockets.remove(&inode))
            .filter(|path| fs::symlink_metadata(path).is_ok());
        facts.extend(paths.map(|path| BaselineFact::Socket { path, owner: unit.name.clone() }));
    }
    facts
}

/// Returns the paths of the listening sockets, and those of `facts` that are now links to one.
#[must_use]
pub fn list_open_sockets(facts: &[&BaselineFact]) -> Option<BTreeSet<String>> {
    let mut open: BTreeSet<String> = read_listening_sockets()?.into_values().collect();
    for fact in facts {
        if let BaselineFact::Socket { path, .. } = fact
            && !open.contains(path)
            && fs::canonicalize(path).is_ok_and(|target| open.contains(&*target.to_string_lossy()))
        {
            open.insert(path.clone());
        }
    }
    Some(open)
}
