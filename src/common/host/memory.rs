//! Measures how much memory a new program can get before the kernel kills something.

use std::{fs, path::Path};

/// Returns the bytes that are available in memory and swap, or `None` if the kernel does not tell.
#[must_use]
pub fn available_memory(root: &Path) -> Option<u64> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let meminfo = read("proc/meminfo");
    let kibibytes = |name| last_number(&meminfo, name).map(|count| count.saturating_mul(1024));
    // The kernel does not count the cache of ZFS, which shrinks on demand.
    let arc = read("proc/spl/kstat/zfs/arcstats");
    let arc = last_number(&arc, "size").zip(last_number(&arc, "c_min"));
    let arc = arc.map_or(0, |(size, least)| size.saturating_sub(least));
    let of_machine = kibibytes("MemAvailable:")?.saturating_add(arc);
    // Only a container has a limit on the root of its cgroups.
    let number = |name: &str| read(&format!("sys/fs/cgroup/{name}")).trim().parse::<u64>().ok();
    let left = |kind: &str| {
        Some(number(&format!("{kind}.max"))?.saturating_sub(number(&format!("{kind}.current"))?))
    };
    let stat = read("sys/fs/cgroup/memory.stat");
    let reclaimable = ["active_file", "inactive_file", "slab_reclaimable"];
    let cached: u64 = reclaimable.iter().filter_map(|name| last_number(&stat, name)).sum();
    let memory = left("memory").map_or(of_machine, |left| of_machine.min(left + cached));
    let swap = kibibytes("SwapFree:").unwrap_or(0).min(left("memory.swap").unwrap_or(u64::MAX));
    Some(memory.saturating_add(swap))
}

/// Returns the last number in the line that begins with the word `name`.
fn last_number(table: &str, name: &str) -> Option<u64> {
    let line = table.lines().find(|line| line.split_whitespace().next() == Some(name))?;
    line.split_whitespace().rev().find_map(|word| word.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swap_and_the_cache_of_zfs_count_and_a_container_has_its_own_limits() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(available_memory(root.path()), None);
        for (path, text, expected) in [
            ("proc/meminfo", "MemFree:  1 kB\nMemAvailable:  10 kB\nSwapFree:  0 kB\n", 10_240),
            ("proc/meminfo", "MemAvailable:  10 kB\nSwapFree:  1 kB\n", 11_264),
            ("proc/spl/kstat/zfs/arcstats", "c_min  4  100\nsize  4  300\n", 11_464),
            ("sys/fs/cgroup/memory.max", "max\n", 11_464),
            ("sys/fs/cgroup/memory.current", "900\n", 11_464),
            ("sys/fs/cgroup/memory.max", "1000\n", 1124),
            ("sys/fs/cgroup/memory.stat", "anon 800\ninactive_file 30\nactive_file 20\n", 1174),
            ("sys/fs/cgroup/memory.swap.current", "0\n", 1174),
            ("sys/fs/cgroup/memory.swap.max", "0\n", 150),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            assert_eq!(available_memory(root.path()), Some(expected), "{}", path.display());
        }
    }
}
