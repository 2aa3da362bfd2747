//! Reads Supervisor's configuration and processes, to find the programs that a reboot would lose.

use std::{
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
};

use lockkeeper_core::glob;
use lockkeeper_host::{cgroup, trust};
use lockkeeper_workloads::supervisor::{
    SUPERVISOR_CONFIG_DIR, SUPERVISOR_UNIT_NAME, SupervisorConfig, SupervisordProcessNames,
};

/// At most this many bytes of a configuration file or of a process's environment are read.
const MAX_SUPERVISOR_FILE_BYTES: u64 = 256 << 10;
/// At most this many entries of a directory are examined, and this many included files are read.
const MAX_SUPERVISOR_CONFIG_FILES: usize = 1000;

/// Returns the running programs that have `autostart=false`. Files that another user than root can
/// change are skipped.
#[must_use]
pub fn manually_started_supervisor_programs() -> Vec<String> {
    read_supervisor_config(Path::new("/")).manually_started_programs(&list_supervisor_processes())
}

fn read_supervisor_config(root: &Path) -> SupervisorConfig {
    let read = |path: &Path| read_size_limited_file(&trust::resolve_trusted_file(root, path).ok()?);
    let dir = Path::new(SUPERVISOR_CONFIG_DIR);
    let mut config = SupervisorConfig::default();
    config.add_file(&read(&dir.join("supervisord.conf")).unwrap_or_default());
    let globs = config.include_globs();
    let included = globs.iter().flat_map(|pattern| expand_glob(root, &dir.join(pattern)));
    for path in included.take(MAX_SUPERVISOR_CONFIG_FILES) {
        config.add_file(&read(&path).unwrap_or_default());
    }
    config
}

/// Returns the sorted paths, relative to `root`, that match `pattern`. The only wildcard is `*`,
/// which does not match hidden files.
fn expand_glob(root: &Path, pattern: &Path) -> Vec<PathBuf> {
    let mut paths = vec![PathBuf::new()];
    for part in pattern.to_string_lossy().split('/').filter(|part| !part.is_empty()) {
        let mut next = Vec::new();
        for dir in &paths {
            if !part.contains('*') {
                next.push(dir.join(part));
                continue;
            }
            let entries = fs::read_dir(root.join(dir)).into_iter().flatten().flatten();
            let names = entries
                .take(MAX_SUPERVISOR_CONFIG_FILES)
                .filter_map(|entry| entry.file_name().into_string().ok());
            let names =
                names.filter(|name| !name.starts_with('.') && glob::matches_glob(part, name));
            next.extend(names.map(|name| dir.join(name)));
        }
        next.sort();
        next.truncate(MAX_SUPERVISOR_CONFIG_FILES);
        paths = next;
    }
    paths
}

fn list_supervisor_processes() -> Vec<SupervisordProcessNames> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path());
    processes
        .filter(|process| {
            cgroup::systemd_unit_of_process(process).as_deref() == Some(SUPERVISOR_UNIT_NAME)
        })
        .filter_map(|process| {
            SupervisordProcessNames::from_environment(&read_size_limited_file(
                &process.join("environ"),
            )?)
        })
        .collect()
}

fn read_size_limited_file(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(MAX_SUPERVISOR_FILE_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn included_files_are_read_unless_others_can_write_them() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("etc/supervisor");
        fs::create_dir_all(dir.join("conf.d")).unwrap();
        for path in dir.join("conf.d").ancestors().take(4) {
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        for (path, text, mode) in [
            ("supervisord.conf", "[include]\nfiles = /etc/supervisor/conf.d/*.conf\n", 0o644),
            ("conf.d/a.conf", "[program:a]\nautostart=false\n", 0o644),
            ("conf.d/b.conf", "[program:b]\nautostart=false\n", 0o666),
            ("conf.d/c.conf.old", "[program:c]\nautostart=false\n", 0o644),
        ] {
            fs::write(dir.join(path), text).unwrap();
            fs::set_permissions(dir.join(path), fs::Permissions::from_mode(mode)).unwrap();
        }
        let running = ["a", "b", "c"].map(|name| {
            let names = format!("SUPERVISOR_PROCESS_NAME={name}\0SUPERVISOR_GROUP_NAME={name}");
            SupervisordProcessNames::from_environment(&names).unwrap()
        });
        assert_eq!(read_supervisor_config(root.path()).manually_started_programs(&running), ["a"]);
    }
}
