//! What ties something that is missing after an update to that update.

use std::collections::BTreeMap;

use super::record::{Unit, Units};
use crate::packages::plan::Plan;

/// Packages that every container of an engine runs by.
const ENGINES: &[(&str, &[&str])] = &[
    ("(docker)", &["docker.io", "docker-ce", "containerd", "containerd.io", "runc"]),
    ("(podman)", &["podman", "conmon", "crun", "runc", "netavark", "aardvark-dns"]),
];

/// The files by which units may belong to a package.
#[must_use]
pub fn files(units: &Units) -> Vec<String> {
    units.values().flat_map(of).cloned().collect()
}

/// A unit's own file, and the programs that it runs.
fn of(unit: &Unit) -> impl Iterator<Item = &String> {
    let programs = unit.before.iter().chain(&unit.starts).filter_map(|command| command.first());
    programs.chain([&unit.file]).filter(|file| file.starts_with('/'))
}

/// A sentence for each package of `plan` that something `missing` runs by. `owners`: packages by file.
#[must_use]
pub fn ties(
    missing: &[String],
    units: &Units,
    owners: &BTreeMap<String, Vec<String>>,
    plan: &Plan,
) -> Vec<String> {
    let mut ties = Vec::new();
    for package in &plan.packages {
        let owns =
            |file: &&String| owners.get(*file).is_some_and(|names| names.contains(&package.name));
        let by_file = missing.iter().filter_map(|name| units.get(name)).flat_map(of).find(owns);
        let engine = ENGINES.iter().find(|(engine, packages)| {
            packages.contains(&package.name.as_str())
                && missing.iter().any(|name| name.ends_with(engine))
        });
        let what = match (by_file, engine) {
            (Some(file), _) => format!("has {file}"),
            (None, Some((engine, _))) => {
                format!("runs the containers of {}", engine.trim_matches(['(', ')']))
            }
            (None, None) => continue,
        };
        ties.push(format!(
            "{} {}, which this update has installed, {what}",
            package.name, package.to
        ));
    }
    ties
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{packages::plan::testing::plan, workloads::unit::testing::service};

    #[test]
    fn a_package_is_tied_by_its_files_or_as_an_engine() {
        let mut web = service("web.service");
        web.starts = vec![vec!["/usr/sbin/nginx".to_owned(), "-g".to_owned()]];
        let units: Units = [(web.name.clone(), web)].into();
        assert!(files(&units).contains(&"/usr/sbin/nginx".to_owned()));
        let owners = [("/usr/sbin/nginx".to_owned(), vec!["nginx-core".to_owned()])].into();
        let ties = |missing: &[&str], names: &[&str]| {
            let missing: Vec<String> = missing.iter().map(|name| (*name).to_owned()).collect();
            super::ties(&missing, &units, &owners, &plan(names))
        };
        let nginx = "nginx-core 2, which this update has installed, has /usr/sbin/nginx";
        assert_eq!(ties(&["web.service"], &["libc6", "nginx-core"]), [nginx]);
        assert_eq!(ties(&["web.service"], &["libc6", "docker.io"]), [""; 0]);
        let docker = "docker.io 2, which this update has installed, runs the containers of docker";
        assert_eq!(ties(&["container db (docker)"], &["docker.io", "podman"]), [docker]);
        assert_eq!(ties(&[], &["docker.io", "nginx-core"]), [""; 0]);
    }
}
