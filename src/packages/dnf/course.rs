//! Describes the packages that one dnf transaction installs and removes, for a plan or for its
//! rollback, and the set of packages expected afterwards.

use std::{collections::BTreeSet, path::PathBuf};

use lockkeeper_core::packages::plan::{PackageChange, Plan};
use lockkeeper_host::{command::Command, layout::Layout};

use super::{
    installed::{self, Installed, full_name},
    program,
};
use crate::{
    PackageError, durable,
    plans::Way,
    way_back::{How, WayBack},
};

/// The packages that one dnf transaction installs and removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Course {
    /// Whether the transaction installs a plan or rolls it back.
    pub way: Way,
    /// The directory whose subdirectory `rpms` holds the package files to install.
    pub dir: PathBuf,
    /// The packages to install. Each one's version `to` replaces its version `from`.
    pub comes: Vec<PackageChange>,
    /// The packages to remove, each identified by its version `to`.
    pub goes: Vec<PackageChange>,
}

impl Course {
    /// Returns the changeset that installs `plan`.
    #[must_use]
    pub fn there(layout: &Layout, plan: &Plan) -> Self {
        let (dir, comes) = (layout.plan(&plan.id), plan.packages.clone());
        Self { way: Way::There, dir, comes, goes: Vec::new() }
    }

    /// Returns the changeset that rolls `plan` back as far as possible. It never removes the kernel
    /// with the release `running`, which the machine needs until it has booted another one.
    #[must_use]
    pub fn back(layout: &Layout, plan: &Plan, back: &WayBack, running: &str) -> Self {
        let goes = plan.packages.iter().zip(&back.packages);
        let goes = goes.filter(|(package, earlier)| {
            matches!(earlier.how, How::Remove { .. }) && !is_kernel(package, running)
        });
        Self {
            way: Way::Back,
            dir: layout.back(&plan.id),
            comes: back.changes(),
            goes: goes.map(|(package, _)| package.clone()).collect(),
        }
    }

    /// Returns the path of the rpm file for a package that the changeset installs.
    #[must_use]
    pub fn file(&self, package: &PackageChange) -> PathBuf {
        self.dir.join("rpms").join(format!("{}.{}.rpm", package.name, package.arch))
    }

    /// Returns the part of the changeset that is still to be done, given the packages installed
    /// `now`.
    #[must_use]
    pub fn rest(&self, now: &[Installed]) -> Self {
        let coming = self.comes.iter().filter(|package| !installed::has_come(now, package));
        let going = self.goes.iter().filter(|package| !installed::has_gone(now, package));
        Self {
            comes: coming.cloned().collect(),
            goes: going.cloned().collect(),
            dir: self.dir.clone(),
            way: self.way,
        }
    }

    /// Returns whether there is nothing to install or remove.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.comes.is_empty() && self.goes.is_empty()
    }

    /// Returns `name-evr.arch` of every package that must be installed after the transaction, given
    /// those installed `before`. No other package may change.
    #[must_use]
    pub fn expected(&self, before: &[Installed]) -> BTreeSet<String> {
        let stays = |have: &&Installed| {
            let replaced = |p: &PackageChange| p.from.is_some() && have.is_of(p);
            let removed = |p: &PackageChange| have.evr == p.to && have.is_of(p);
            !self.comes.iter().any(replaced) && !self.goes.iter().any(removed)
        };
        let stay = before.iter().filter(stays).map(full_name);
        stay.chain(self.comes.iter().map(name)).collect()
    }
}

/// Returns whether `package` belongs to the kernel `release` (`6.9.4-200.fc40.x86_64`, possibly
/// with a suffix such as `+debug`).
#[must_use]
pub(crate) fn is_kernel(package: &PackageChange, release: &str) -> bool {
    let release = release.split('+').next().unwrap_or(release);
    let version = package.to.split_once(':').map_or(package.to.as_str(), |(_, version)| version);
    package.name.starts_with("kernel") && format!("{version}.{}", package.arch) == release
}

/// Returns `name-evr.arch` for the new version of a package.
#[must_use]
pub fn name(package: &PackageChange) -> String {
    format!("{}-{}.{}", package.name, package.to, package.arch)
}

/// Builds the offline dnf command that carries out a changeset. For a rollback, also writes the
/// script for `dnf shell`.
pub(super) fn command(layout: &Layout, course: &Course) -> Result<Command, PackageError> {
    let dnf = program::offline(layout);
    let files = course.comes.iter().map(|package| course.file(package));
    match course.way {
        Way::There => Ok(dnf.arg("upgrade").args(files)),
        Way::Back => {
            // Put all files on one line: `dnf shell` would use only the first of several such
            // lines.
            let files: Vec<String> = files.map(|file| file.display().to_string()).collect();
            let names: Vec<String> = course.goes.iter().map(name).collect();
            let line = |verb: &str, what: &[String]| match what {
                [] => String::new(),
                _ => format!("{verb} {}\n", what.join(" ")),
            };
            let script = [line("downgrade", &files), line("remove", &names), "run\n".to_owned()];
            let script = script.concat();
            let path = course.dir.join("script");
            durable::write(&path, &script)?;
            Ok(dnf.arg("shell").arg(path))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use lockkeeper_core::packages::plan::testing;

    use super::*;
    use crate::way_back::Earlier;

    fn change(name: &str, from: Option<&str>, to: &str) -> PackageChange {
        testing::change(name, "noarch", from, to)
    }

    fn have(packages: &[&str]) -> Vec<Installed> {
        let line = |package: &&str| {
            let (name, evr) = package.split_once(' ').unwrap();
            format!("{name}\tnoarch\t{evr}\t1\t7\n")
        };
        installed::parse(&packages.iter().map(line).collect::<String>()).unwrap()
    }

    fn courses() -> (Course, Course) {
        let plan = vec![change("a", Some("1-1"), "2-1"), change("kernel", None, "3-1")];
        let plan = Plan::new(plan).unwrap();
        let earlier = |name: &str, how| Earlier { name: name.to_owned(), how };
        let back = WayBack {
            packages: vec![
                earlier("a", How::Archive { package: change("a", Some("2-1"), "1-1") }),
                earlier("kernel", How::Remove { purge: true }),
            ],
            ..WayBack::default()
        };
        let layout = Layout::system(Path::new("/nonexistent"));
        (Course::there(&layout, &plan), Course::back(&layout, &plan, &back, "2-1.noarch"))
    }

    #[test]
    fn there_and_back_change_what_the_plan_names_and_nothing_else() {
        let (there, back) = courses();
        let before = have(&["a 1-1", "b 1-1", "kernel 1-1", "kernel 2-1"]);
        let after = have(&["a 2-1", "b 1-1", "kernel 1-1", "kernel 2-1", "kernel 3-1"]);
        let cut = have(&["a 1-1", "a 2-1", "b 1-1", "kernel 1-1", "kernel 2-1", "kernel 3-1"]);
        for start in [&before, &cut, &after] {
            assert!(installed::differences(&there.expected(start), &after).is_empty());
            assert!(installed::differences(&back.expected(start), &before).is_empty());
        }
        assert_eq!(
            installed::differences(&there.expected(&before), &cut),
            ["a-1-1.noarch is installed"]
        );
        let without = have(&["a 2-1", "kernel 1-1", "kernel 2-1", "kernel 3-1"]);
        assert_eq!(
            installed::differences(&there.expected(&before), &without),
            ["b-1-1.noarch is not installed"]
        );
    }

    #[test]
    fn the_running_kernel_stays_with_all_its_parts() {
        for (name, to, running, expected) in [
            ("kernel-core", "6.9.4-200.fc40", "6.9.4-200.fc40.noarch", true),
            ("kernel-modules", "6.9.4-200.fc40", "6.9.4-200.fc40.noarch+debug", true),
            ("kernel-core", "6.9.5-200.fc40", "6.9.4-200.fc40.noarch", false),
            ("web", "6.9.4-200.fc40", "6.9.4-200.fc40.noarch", false),
        ] {
            assert_eq!(is_kernel(&change(name, None, to), running), expected, "{name} {to}");
        }
    }

    #[test]
    fn what_is_there_twice_is_on_neither_end_of_the_way() {
        let (there, back) = courses();
        let names = |course: Course| {
            let names = course.comes.iter().chain(&course.goes).map(name);
            names.collect::<Vec<_>>().join(" ")
        };
        for (now, to_come, to_go_back) in [
            (&["a 1-1"][..], "a-2-1.noarch kernel-3-1.noarch", ""),
            (&["a 1-1", "kernel 3-1"], "a-2-1.noarch", "kernel-3-1.noarch"),
            (&["a 2-1", "kernel 3-1"], "", "a-1-1.noarch kernel-3-1.noarch"),
            (&["a 1-1", "a 2-1"], "a-2-1.noarch kernel-3-1.noarch", "a-1-1.noarch"),
        ] {
            let now = have(now);
            assert_eq!(names(there.rest(&now)), to_come, "{now:?}");
            assert_eq!(names(back.rest(&now)), to_go_back, "{now:?}");
        }
        assert!(there.rest(&have(&["a 2-1", "kernel 3-1"])).is_empty());
    }
}
