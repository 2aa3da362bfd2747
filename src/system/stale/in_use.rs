//! Lists the files that would make a service stale if an update replaced them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use super::{maps, script};

/// Returns the programs, libraries and scripts that each system service uses. `proc` is the mount point
/// of procfs.
///
/// # Errors
/// Fails if `proc` cannot be listed, or if a service's process cannot be inspected.
pub fn list_files_used_by_services(proc: &Path) -> io::Result<BTreeMap<String, BTreeSet<String>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(proc)? {
        let entry = entry?;
        let proc_dir = entry.path();
        let is_process = entry.file_name().to_str().is_some_and(|name| name.parse::<u32>().is_ok());
        let Some(unit) = is_process.then(|| script::system_service_of(&proc_dir)).flatten() else {
            continue;
        };
        match add_files_of_process(&proc_dir, files.entry(unit).or_default()) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            // Any other error means that the process has exited.
            Ok(()) | Err(_) => {}
        }
    }
    Ok(files)
}

fn add_files_of_process(proc_dir: &Path, files: &mut BTreeSet<String>) -> io::Result<()> {
    let program = fs::read_link(proc_dir.join("exe"))?;
    let content = fs::read(proc_dir.join("maps"))?;
    for mapping in maps::parse_code_mappings(&String::from_utf8_lossy(&content)) {
        let path = match mapping {
            maps::CodeMapping::Deleted(path) => path,
            maps::CodeMapping::NotDeleted(mapped) => mapped.path,
        };
        files.insert(path.to_owned());
    }
    let script = script::find_service_script(proc_dir, &program);
    files.extend(script.map(|path| path.to_string_lossy().into_owned()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_services_are_listed_but_not_those_of_sessions_or_containers() {
        let proc = tempfile::tempdir().unwrap();
        for (pid, cgroup, program) in [
            ("7", "system.slice/shop.service", "/usr/bin/python3.11"),
            ("8", "user.slice/user-0.slice/session-3.scope", "/usr/bin/vim"),
            ("9", "kubepods.slice/cri-containerd-1.scope", "/usr/sbin/nginx"),
        ] {
            let dir = proc.path().join(pid);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("cgroup"), format!("0::/{cgroup}\n")).unwrap();
            fs::write(dir.join("cmdline"), "program\0/opt/shop/run.py\0").unwrap();
            fs::write(dir.join("maps"), format!("10-20 r-xp 00000000 fe:00 12 {program}\n"))
                .unwrap();
            std::os::unix::fs::symlink(program, dir.join("exe")).unwrap();
        }
        let files = list_files_used_by_services(proc.path()).unwrap();
        let expected = ["/opt/shop/run.py", "/usr/bin/python3.11"].map(str::to_owned).into();
        assert_eq!(files, [("shop.service".to_owned(), expected)].into());
    }
}
