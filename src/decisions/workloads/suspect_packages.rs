//! Finds the packages of an update that may have caused a workload to fail. The result is added to
//! the failure reason, and tells which failed units the update has changed.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::packages::{
    plan::{PackageChange, Plan},
    version::NamedVersion,
};

use super::record::{RecordedUnit, Units};

/// The packages that all containers of an engine depend on, keyed by the engine's suffix in
/// workload names.
const CONTAINER_ENGINE_PACKAGES: &[(&str, &[&str])] = &[
    ("(docker)", &["docker.io", "docker-ce", "containerd", "containerd.io", "runc"]),
    ("(podman)", &["podman", "conmon", "crun", "runc", "netavark", "aardvark-dns"]),
];

/// A file that a unit uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUsedByUnit {
    pub unit: String,
    pub path: String,
    pub role: FileRole,
}

/// The closest tie comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileRole {
    /// The executable of the unit's main process before the update.
    MainProgram,
    /// The unit file, or another of its programs and scripts.
    Unit,
    Library,
}

/// The files that some units use, and the packages that those belong to.
#[derive(Clone, Debug, Default)]
pub struct UnitFiles {
    pub files: Vec<FileUsedByUnit>,
    /// By path.
    pub owners: BTreeMap<String, Vec<String>>,
    /// The packages that the owners depend on, directly or not.
    pub dependencies: BTreeSet<String>,
}

/// Returns the files of `units`, so that the caller can look up which packages own them.
#[must_use]
pub fn files_used_by_units(units: &Units, recorded: &[RecordedUnit]) -> Vec<FileUsedByUnit> {
    let mut files = Vec::new();
    let mut add = |unit: &str, path: &str, role| {
        files.push(FileUsedByUnit { unit: unit.to_owned(), path: path.to_owned(), role });
    };
    for unit in recorded.iter().filter(|unit| units.contains_key(&unit.name)) {
        unit.program.iter().for_each(|path| add(&unit.name, path, FileRole::MainProgram));
        unit.loaded.iter().for_each(|path| {
            add(
                &unit.name,
                path,
                if path.contains(".so") { FileRole::Library } else { FileRole::Unit },
            );
        });
    }
    for unit in units.values() {
        let commands = unit.exec_start_pre.iter().chain(&unit.exec_start);
        for path in commands.filter_map(|command| command.first()).chain([&unit.file]) {
            add(&unit.name, path, FileRole::Unit);
        }
    }
    files.retain(|file| file.path.starts_with('/'));
    files.sort_by_key(|file| file.role);
    files
}

impl UnitFiles {
    /// Returns each file that a package of `plan` provides, with that package.
    fn replaced_by<'a>(
        &'a self,
        plan: &'a Plan,
    ) -> impl Iterator<Item = (&'a FileUsedByUnit, &'a PackageChange)> {
        self.files.iter().flat_map(move |file| {
            let owners = self.owners.get(&file.path).map_or(&[][..], Vec::as_slice);
            plan.packages
                .iter()
                .filter(|package| owners.contains(&package.name))
                .map(move |package| (file, package))
        })
    }

    /// Returns the units for which `plan` replaces a file with this `role`, or a closer one.
    #[must_use]
    pub fn units_changed_by(&self, plan: &Plan, role: FileRole) -> BTreeSet<String> {
        self.replaced_by(plan)
            .filter(|(file, _)| file.role <= role)
            .map(|(file, _)| file.unit.clone())
            .collect()
    }

    /// Returns the installed packages that `plan` updates, as `NAME:ARCH`, by a unit that comes from their source.
    #[must_use]
    pub fn updated_packages_by_unit(&self, plan: &Plan) -> BTreeMap<String, Vec<String>> {
        let mut packages = BTreeMap::<String, Vec<String>>::new();
        for package in plan.packages.iter().filter(|package| package.from.is_some()) {
            let source = package.source_version();
            let own = self.replaced_by(plan).find(|(_, own)| own.source_version() == source);
            if let Some((file, _)) = own {
                let name = format!("{}:{}", package.name, package.arch);
                packages.entry(file.unit.clone()).or_default().push(name);
            }
        }
        packages
    }

    /// Returns the packages of `plan` that the `missing` workloads consist of, each with a message.
    /// The most likely cause is first.
    #[must_use]
    pub fn direct_suspects(&self, plan: &Plan, missing: &[String]) -> Vec<(NamedVersion, String)> {
        let own = self.replaced_by(plan).filter(|(file, _)| file.role != FileRole::Library);
        let by_file = own.map(|(file, package)| (package, format!("provides {}", file.path)));
        let engines = CONTAINER_ENGINE_PACKAGES
            .iter()
            .filter(|(engine, _)| missing.iter().any(|name| name.ends_with(engine)));
        let by_engine = engines.flat_map(|(engine, names)| {
            let relation = format!("is used to run {} containers", engine.trim_matches(['(', ')']));
            let packages =
                plan.packages.iter().filter(|package| names.contains(&package.name.as_str()));
            packages.map(move |package| (package, relation.clone()))
        });
        let mut seen = BTreeSet::new();
        let ties = by_file.chain(by_engine).filter(|(package, _)| seen.insert(&package.name));
        ties.map(|(package @ PackageChange { name, to, .. }, relation)| {
            (
                package.source_version(),
                format!("{name} {to}, which this update has installed, {relation}"),
            )
        })
        .collect()
    }

    /// Returns the sources that `plan` upgrades, and that the units load or depend on.
    #[must_use]
    pub fn upgraded_dependencies(&self, plan: &Plan) -> Vec<NamedVersion> {
        let needed =
            plan.packages.iter().filter(|package| self.dependencies.contains(&package.name));
        let all = self.replaced_by(plan).map(|(_, package)| package).chain(needed);
        all.filter(|package| package.from.is_some()).map(PackageChange::source_version).collect()
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::plan::testing::sample_update_plan;

    use super::*;
    use crate::testing::{record_of, running_service, to_strings, units_by_name};

    #[test]
    fn suspects_are_ordered_by_their_tie_to_the_failure() {
        let mut db = running_service("db.service");
        db.exec_start = vec![to_strings(&["/usr/bin/db-ctl", "-g"])];
        let mut record = record_of(&[db.clone()], &[]);
        record.units[0].program = Some("/usr/lib/db/server".to_owned());
        record.units[0].loaded = ["/usr/lib/libz.so.1.3".to_owned()].into();
        let owners = [
            ("/usr/bin/db-ctl", "wrapper"),
            ("/usr/lib/db/server", "server"),
            ("/usr/lib/libz.so.1.3", "zlib"),
        ];
        let used = UnitFiles {
            files: files_used_by_units(&units_by_name(&[db]), &record.units),
            owners: owners.map(|(path, name)| (path.to_owned(), to_strings(&[name]))).into(),
            dependencies: ["perl".to_owned()].into(),
        };
        let names = |versions: Vec<NamedVersion>| {
            versions.into_iter().map(|version| version.name).collect::<Vec<_>>().join(" ")
        };
        // The update and what is missing; the direct suspects, the dependencies, and whether db is changed.
        for (update, missing, expected) in [
            ("wrapper server less", "db.service", ("server wrapper", "server wrapper", true)),
            ("zlib perl less runc", "db.service", ("", "zlib perl", false)),
            ("server zlib", "db.service", ("server", "server zlib", true)),
            ("docker.io podman", "container db (docker)", ("docker.io", "", false)),
            ("less", "db.service", ("", "", false)),
        ] {
            let plan = sample_update_plan(&update.split(' ').collect::<Vec<_>>());
            let (direct, ties): (Vec<_>, Vec<_>) =
                used.direct_suspects(&plan, &to_strings(&[missing])).into_iter().unzip();
            assert!(
                direct
                    .iter()
                    .zip(&ties)
                    .all(|(one, tie)| tie.starts_with(&format!("{one}, which this update")))
            );
            let is_changed = used.units_changed_by(&plan, FileRole::Unit).contains("db.service");
            assert_eq!(
                (&*names(direct), &*names(used.upgraded_dependencies(&plan)), is_changed),
                expected,
                "{update}"
            );
        }
    }
}
