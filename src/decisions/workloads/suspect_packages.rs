//! Finds the packages of an update that may have caused a workload to fail. The result is added to
//! the failure reason, and tells which failed units the update has changed.

use std::collections::BTreeMap;

use lockkeeper_core::packages::{plan::Plan, version::NamedVersion};

use super::record::{RecordedUnit, Units};

/// The packages that all containers of an engine depend on, keyed by the engine's suffix in
/// workload names.
const CONTAINER_ENGINE_PACKAGES: &[(&str, &[&str])] = &[
    ("(docker)", &["docker.io", "docker-ce", "containerd", "containerd.io", "runc"]),
    ("(podman)", &["podman", "conmon", "crun", "runc", "netavark", "aardvark-dns"]),
];

/// A program or unit file that a unit uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUsedByUnit {
    pub unit: String,
    pub path: String,
    /// Whether this was the executable of the unit's main process before the update.
    pub is_main_program: bool,
}

/// Returns the programs and unit files of `units`, so that the caller can look up which packages
/// own them. The main programs, which only the record knows, come first.
#[must_use]
pub fn files_used_by_units(units: &Units, recorded: &[RecordedUnit]) -> Vec<FileUsedByUnit> {
    let mut files = Vec::new();
    for unit in recorded.iter().filter(|unit| units.contains_key(&unit.name)) {
        if let Some(path) = unit.program.clone() {
            files.push(FileUsedByUnit { unit: unit.name.clone(), path, is_main_program: true });
        }
    }
    for unit in units.values() {
        let commands = unit.exec_start_pre.iter().chain(&unit.exec_start);
        for path in commands.filter_map(|command| command.first()).chain([&unit.file]) {
            let (unit, path) = (unit.name.clone(), path.clone());
            files.push(FileUsedByUnit { unit, path, is_main_program: false });
        }
    }
    files.retain(|file| file.path.starts_with('/'));
    files
}

/// Returns each package in `plan` that a `missing` workload depends on, with a message, starting with
/// those that provide a main program. `files` are the files of the missing units, and `owners` maps
/// their paths to the packages that own them.
#[must_use]
pub fn describe_suspect_packages(
    missing: &[String],
    files: &[FileUsedByUnit],
    owners: &BTreeMap<String, Vec<String>>,
    plan: &Plan,
) -> Vec<(NamedVersion, String)> {
    let (mut first, mut others) = (Vec::new(), Vec::new());
    for package in &plan.packages {
        let by_file =
            files.iter().find(|file| is_file_owned_by_package(file, &package.name, owners));
        let engine = CONTAINER_ENGINE_PACKAGES.iter().find(|(engine, packages)| {
            packages.contains(&package.name.as_str())
                && missing.iter().any(|name| name.ends_with(engine))
        });
        let relation = match (by_file, engine) {
            (Some(file), _) => format!("provides {}", file.path),
            (None, Some((engine, _))) => {
                format!("is used to run {} containers", engine.trim_matches(['(', ')']))
            }
            (None, None) => continue,
        };
        let message =
            format!("{} {}, which this update has installed, {relation}", package.name, package.to);
        if by_file.is_some_and(|file| file.is_main_program) {
            first.push((package.source_version(), message));
        } else {
            others.push((package.source_version(), message));
        }
    }
    first.extend(others);
    first
}

/// Returns the sorted names of the units for which a package in `plan` provides one of `files`.
#[must_use]
pub fn find_units_changed_by_plan(
    files: &[FileUsedByUnit],
    owners: &BTreeMap<String, Vec<String>>,
    plan: &Plan,
) -> Vec<String> {
    let mut units: Vec<String> = files
        .iter()
        .filter(|file| {
            plan.packages
                .iter()
                .any(|package| is_file_owned_by_package(file, &package.name, owners))
        })
        .map(|file| file.unit.clone())
        .collect();
    units.sort_unstable();
    units.dedup();
    units
}

fn is_file_owned_by_package(
    file: &FileUsedByUnit,
    package: &str,
    owners: &BTreeMap<String, Vec<String>>,
) -> bool {
    owners.get(&file.path).is_some_and(|names| names.iter().any(|name| name == package))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use lockkeeper_core::packages::plan::testing::sample_update_plan;

    use super::*;
    use crate::{
        record::WorkloadRecord,
        unit::testing::{running_service, to_strings},
    };

    fn messages(suspects: Vec<(NamedVersion, String)>) -> Vec<String> {
        let (versions, messages): (Vec<_>, Vec<_>) = suspects.into_iter().unzip();
        assert!(
            versions.iter().zip(&messages).all(|(one, text)| text.starts_with(&one.to_string()))
        );
        messages
    }

    fn sample_units_running_program(name: &str, program: &str) -> Units {
        let mut unit = running_service(name);
        unit.exec_start = vec![to_strings(&[program, "-g"])];
        [(name.to_owned(), unit)].into()
    }

    #[test]
    fn package_is_suspect_if_it_owns_a_used_file_or_is_part_of_the_engine() {
        let files = files_used_by_units(
            &sample_units_running_program("web.service", "/usr/sbin/nginx"),
            &[],
        );
        let owners = BTreeMap::from([("/usr/sbin/nginx".to_owned(), to_strings(&["nginx-core"]))]);
        let suspects = |missing: &[&str], files: &[FileUsedByUnit], names: &[&str]| {
            let plan = sample_update_plan(names);
            messages(describe_suspect_packages(&to_strings(missing), files, &owners, &plan))
        };
        let nginx = "nginx-core 2, which this update has installed, provides /usr/sbin/nginx";
        assert_eq!(suspects(&["web.service"], &files, &["libc6", "nginx-core"]), [nginx]);
        assert_eq!(suspects(&["web.service"], &files, &["libc6", "docker.io"]), [""; 0]);
        let docker =
            "docker.io 2, which this update has installed, is used to run docker containers";
        assert_eq!(suspects(&["container db (docker)"], &[], &["docker.io", "podman"]), [docker]);
        assert_eq!(suspects(&[], &[], &["docker.io", "nginx-core"]), [""; 0]);
        assert_eq!(
            find_units_changed_by_plan(&files, &owners, &sample_update_plan(&["nginx-core"])),
            ["web.service"]
        );
        assert_eq!(
            find_units_changed_by_plan(&files, &owners, &sample_update_plan(&["libc6"])),
            [""; 0]
        );
    }

    #[test]
    fn package_of_the_main_program_comes_before_that_of_the_wrapper() {
        let units = sample_units_running_program("db.service", "/usr/bin/db-ctl");
        let mut record = WorkloadRecord::new(String::new(), Timestamp::UNIX_EPOCH, &units, &[]);
        record.units[0].program = Some("/usr/lib/db/server".to_owned());
        let files = files_used_by_units(&units, &record.units);
        let owners = BTreeMap::from([
            ("/usr/bin/db-ctl".to_owned(), to_strings(&["db-common"])),
            ("/usr/lib/db/server".to_owned(), to_strings(&["db-server"])),
        ]);
        let both = sample_update_plan(&["db-common", "db-server"]);
        assert_eq!(
            messages(describe_suspect_packages(
                &to_strings(&["db.service"]),
                &files,
                &owners,
                &both
            )),
            [
                "db-server 2, which this update has installed, provides /usr/lib/db/server",
                "db-common 2, which this update has installed, provides /usr/bin/db-ctl",
            ]
        );
        assert_eq!(find_units_changed_by_plan(&files, &owners, &both), ["db.service"]);
        assert_eq!(
            find_units_changed_by_plan(&files, &owners, &sample_update_plan(&["db-server"])),
            ["db.service"]
        );
        assert!(files_used_by_units(&Units::new(), &record.units).is_empty());
    }
}
