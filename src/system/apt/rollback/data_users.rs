//! Finds the data directories that a plan's packages name, and the services that use them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use lockkeeper_host::{cgroup, layout::SystemPathLayout};

use super::{data_directory::DataDirectory, prepared::PreparedRollback};
use crate::{exact::open_without_following_symlink, program::noninteractive_command, repository};

const DATA_PARENTS: [&str; 4] = ["/var/lib/", "/var/opt/", "/srv/", "/data/"];
const MAX_TEXT_BYTES: u64 = 8 << 20;
/// How many of a process's descriptors are examined. A server opens its data first.
const MAX_OPEN_FILES: usize = 256;

/// Returns each directory that may hold the data of one of `sources`, with that source's services.
pub(super) fn services_by_directory(
    sources: &BTreeMap<String, Source>,
) -> BTreeMap<String, BTreeSet<String>> {
    let mut named: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, source) in sources {
        let units = source.services();
        let stems =
            units.iter().map(|unit| unit.trim_end_matches(".service").trim_end_matches('@'));
        let by_name =
            stems.chain(source.packages.iter().map(String::as_str)).chain([name.as_str()]);
        let by_name = by_name.map(|name| format!("/var/lib/{name}"));
        for directory in find_data_directories(&source.text).into_iter().chain(by_name) {
            named.entry(directory).or_default().extend(units.iter().cloned());
        }
    }
    named
}

/// Adds the services that are no part of the plan: an administrator's that names a directory, and any
/// whose main process works in it.
pub(super) fn add_other_services(
    layout: &SystemPathLayout,
    directories: &mut [(DataDirectory, BTreeSet<String>)],
) {
    let list = |directory: PathBuf| {
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    let mut add = |unit: Option<&str>, uses: &dyn Fn(&DataDirectory) -> bool| {
        let Some(unit) = unit.filter(|unit| is_plain_name(unit) && unit.ends_with(".service"))
        else {
            return;
        };
        for (_, units) in directories.iter_mut().filter(|(directory, _)| uses(directory)) {
            units.insert(unit.to_owned());
        }
    };
    for file in list(layout.path_under_root("etc/systemd/system")) {
        let named = find_data_directories(&read_text(&file).unwrap_or_default());
        add(file.file_name().and_then(|name| name.to_str()), &|directory| {
            named.contains(&directory.path)
        });
    }
    // Only systemd's own children count. Others may be a login, or a job that cron has started.
    let children = fs::read_to_string(layout.path_under_root("proc/1/task/1/children"));
    for pid in children.unwrap_or_default().split_whitespace() {
        let process = layout.path_under_root("proc").join(pid);
        let links = list(process.join("fd")).take(MAX_OPEN_FILES).chain([process.join("cwd")]);
        let open: Vec<PathBuf> = links.filter_map(|link| link.read_link().ok()).collect();
        let unit = cgroup::systemd_unit_of_process(&process).filter(|unit| !is_for_logins(unit));
        add(unit.as_deref(), &|directory| {
            open.iter().any(|path| path.starts_with(&directory.location))
        });
    }
}

/// A process that a login or a job has left behind becomes a child of systemd, too.
fn is_for_logins(unit: &str) -> bool {
    ["ssh", "cron", "user@"].iter().any(|start| unit.starts_with(start)) || unit.contains("getty")
}

/// Returns whether a unit's name can be written into a command as it is.
fn is_plain_name(unit: &str) -> bool {
    unit.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"@._-".contains(&byte))
}

/// The packages of a plan that come from one source.
#[derive(Debug, Default)]
pub(super) struct Source {
    packages: Vec<String>,
    /// The installed files, one on each line.
    pub files: String,
    /// The file lists, the units, the main configuration files, and the maintainer scripts of both versions.
    text: String,
}

impl Source {
    fn services(&self) -> BTreeSet<String> {
        let service = |path: &str| {
            let (directory, name) = path.rsplit_once('/')?;
            match directory {
                _ if !is_plain_name(name) => None,
                "/etc/init.d" => Some(format!("{name}.service")),
                _ => (directory.ends_with("/systemd/system")
                    && Path::new(name).extension()? == "service")
                    .then(|| name.to_owned()),
            }
        };
        self.files.lines().filter_map(service).collect()
    }
}

pub(super) async fn read_sources(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> BTreeMap<String, Source> {
    let read = |path: &str| read_text(&layout.path_under_root(path)).unwrap_or_default();
    let mut sources: BTreeMap<String, Source> = BTreeMap::new();
    for package in ready.plan.packages.iter().chain(ready.saved.packages()) {
        let planned = ready.plan.packages.iter().find(|planned| planned.name == package.name);
        let source = sources.entry(planned.unwrap_or(package).source_version().name).or_default();
        if ready.saved.packages().contains(package) {
            let control = noninteractive_command(layout, "dpkg-deb").arg("--ctrl-tarfile");
            let control = control.arg(repository::deb_path(ready.saved.dir(), package));
            source.text += &control.run_unchecked().await.map_or_default(|done| done.stdout);
            continue;
        }
        let info = |kind: &str| {
            let stem = format!("var/lib/dpkg/info/{}", package.name);
            read(&format!("{stem}.{kind}")) + &read(&format!("{stem}:{}.{kind}", package.arch))
        };
        let files = info("list");
        source.text.extend(files.lines().filter(|path| path.ends_with(".service")).map(read));
        source.text.extend(["list", "preinst", "postinst", "prerm", "postrm"].map(info));
        // Deeper files, such as AppArmor's profiles, are mostly about other packages.
        for text in files
            .lines()
            .filter(|path| path.starts_with("/etc/") && path.matches('/').count() <= 3)
            .map(read)
        {
            source.text.extend(text.split_inclusive('\n').filter(|line| !line.starts_with('#')));
        }
        source.packages.push(package.name.clone());
        source.files += &files;
    }
    sources
}

/// Reads a file that a service account may have replaced with a link, a pipe or a huge file.
fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    open_without_following_symlink(path)?.take(MAX_TEXT_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the data directories that scripts, file lists, units or configuration files name. For
/// `/var/lib/$NAME`, that may be any value that the text assigns.
fn find_data_directories(text: &str) -> BTreeSet<String> {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "+._-".contains(c);
    let mut starts = DATA_PARENTS.map(|parent| (parent, parent)).to_vec();
    starts.push(("StateDirectory=", "/var/lib/"));
    let with_variable =
        DATA_PARENTS.into_iter().filter(|parent| text.contains(&format!("{parent}$")));
    starts.extend(with_variable.map(|parent| ("=", parent)));
    let mut found = BTreeSet::new();
    for (start, parent) in starts {
        for (at, _) in text.match_indices(start) {
            let rest = text[at + start.len()..].trim_start_matches(['"', '\'']);
            let name = rest.split(|c| !is_in_name(c)).next().unwrap_or_default().trim_matches('.');
            let is_relative =
                start == parent && text[..at].ends_with(|c| c != '-' && is_in_name(c));
            found.extend((!is_relative && !name.is_empty()).then(|| format!("{parent}{name}")));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directories_are_found_in_scripts_and_units() {
        for (text, expected) in [
            (
                "DIR=${DIR:-/var/lib/mysql}; mv /srv/shop/db /usr/share/data/x",
                &["/srv/shop", "/var/lib/mysql"][..],
            ),
            ("See /var/opt/gitlab. Not /var/lib/../etc", &["/var/opt/gitlab"]),
            ("User=web\nStateDirectory=app/cache", &["/var/lib/app"]),
            ("NAME=\"shop\"; mv /var/lib/$NAME old", &["/var/lib/shop"]),
        ] {
            assert_eq!(Vec::from_iter(find_data_directories(text)), expected);
        }
    }
}
