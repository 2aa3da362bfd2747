//! Finds the system unit that a process belongs to, from `/proc/PID/cgroup` (cgroups(7)).

use std::{collections::BTreeSet, fs, io, path::Path};

/// Returns the system unit of the process whose `/proc` directory is `proc_dir`.
#[must_use]
pub fn systemd_unit_of_process(proc_dir: &Path) -> Option<String> {
    parse_unit_from_cgroup_file(&fs::read_to_string(proc_dir.join("cgroup")).ok()?)
}

/// Returns the unit of a user's own service manager that the process is in, if it is. The user may give a cgroup any
/// name.
#[must_use]
pub fn user_unit_of_process(proc_dir: &Path) -> Option<String> {
    parse_user_unit(&fs::read_to_string(proc_dir.join("cgroup")).ok()?).map(str::to_owned)
}

fn parse_user_unit(text: &str) -> Option<&str> {
    text.lines().find_map(|line| {
        let mut units = line.split('/').filter(|part| is_unit_with_processes(part));
        units.next().filter(|manager| manager.starts_with("user@")).and(units.next())
    })
}

fn is_unit_with_processes(name: &str) -> bool {
    [".service", ".scope", ".mount"].iter().any(|kind| name.ends_with(kind))
}

/// Like [`systemd_unit_of_process`], with the last part of the cgroup's path.
pub(crate) fn unit_and_cgroup_of_process(proc_dir: &Path) -> (Option<String>, String) {
    let text = fs::read_to_string(proc_dir.join("cgroup")).unwrap_or_default();
    (
        parse_unit_from_cgroup_file(&text),
        text.trim_end().rsplit('/').next().unwrap_or_default().to_owned(),
    )
}

/// Returns the innermost cgroups of all processes, which include the scopes of users' own managers.
pub fn innermost_cgroups() -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for process in fs::read_dir("/proc")?.flatten() {
        let text = fs::read_to_string(process.path().join("cgroup")).unwrap_or_default();
        names.extend(text.lines().filter_map(|line| line.rsplit('/').next()).map(str::to_owned));
    }
    Ok(names)
}

/// Returns the first service, scope or mount in the cgroup path. Anything below it, such as a user's units
/// or a service's own subgroups, is internal to that unit.
///
/// With two hierarchies, systemd may use either. The one named `systemd` is preferred, but a
/// container may see its host's hierarchy of that name, so the unified one is the fallback.
fn parse_unit_from_cgroup_file(text: &str) -> Option<String> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_by_key(|line| !line.contains(":name=systemd:"));
    lines.into_iter().find_map(parse_unit_from_cgroup_line)
}

fn parse_unit_from_cgroup_line(line: &str) -> Option<String> {
    let (number, rest) = line.split_once(':')?;
    let (controllers, path) = rest.split_once(':')?;
    if controllers != "name=systemd" && !(number == "0" && controllers.is_empty()) {
        return None;
    }
    let found = path.split('/').find(|part| is_unit_with_processes(part))?;
    // systemd prefixes "_" to names that could clash with the kernel's cgroup files.
    Some(found.strip_prefix('_').unwrap_or(found).to_owned())
}

#[cfg(test)]
mod tests {
    use super::parse_unit_from_cgroup_file;

    #[test]
    fn first_unit_in_the_cgroup_path_is_chosen() {
        for (text, expected) in [
            ("0::/system.slice/ssh.service\n", Some("ssh.service")),
            ("0::/init.scope\n", Some("init.scope")),
            ("0::/system.slice/system-getty.slice/getty@tty1.service", Some("getty@tty1.service")),
            ("0::/user.slice/user-0.slice/session-3.scope\n", Some("session-3.scope")),
            (
                "0::/user.slice/user-1000.slice/user@1000.service/app.slice/web.service\n",
                Some("user@1000.service"),
            ),
            ("0::/system.slice/db.service/init.scope\n", Some("db.service")),
            ("0::/system.slice/_cpu.service\n", Some("cpu.service")),
            ("0::/system.slice/mnt-pool.mount\n", Some("mnt-pool.mount")),
            ("0::/user.slice\n", None),
            ("0::/\n", None),
            ("", None),
            (
                "12:memory:/system.slice/x.service\n1:name=systemd:/system.slice/a.service\n\
                 0::/system.slice/b.service\n",
                Some("a.service"),
            ),
            ("8:pids:/\n1:name=systemd:/\n0::/system.slice/b.service\n", Some("b.service")),
        ] {
            assert_eq!(parse_unit_from_cgroup_file(text).as_deref(), expected, "{text}");
        }
    }
}
