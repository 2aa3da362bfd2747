//! Queries rpm for the installed packages, and compares them with a plan.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::packages::plan::{PackageChange, Plan};
use lockkeeper_host::layout::Layout;

use super::{program, version};
use crate::{Expected, PackageError};

const FORMAT: &str = "%{NAME}\\t%{ARCH}\\t%{EVR}\\t%{SIZE}\\t%{INSTALLTIME}\\n";

/// One installed rpm package. Kernels may be installed in several versions at once; other packages
/// only after an interrupted transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installed {
    /// Package name, without architecture.
    pub name: String,
    pub arch: String,
    /// Epoch (unless it is 0), version and release.
    pub evr: String,
    /// Installed size in bytes, as the package declares it.
    pub bytes: u64,
    /// When the package was installed, in seconds since the Unix epoch.
    pub since: i64,
}

impl Installed {
    /// Returns whether this is any version of `package`. An update may change a package between
    /// `noarch` and a specific architecture.
    #[must_use]
    pub fn is_of(&self, package: &PackageChange) -> bool {
        let any = || self.arch == "noarch" || package.arch == "noarch";
        self.name == package.name && (self.arch == package.arch || any())
    }
}

/// Lists all installed rpm packages.
pub async fn query(layout: &Layout) -> Result<Vec<Installed>, PackageError> {
    parse(&program::rpm(layout, "rpm").args(["-qa", "--qf", FORMAT]).output().await?)
}

/// Parses the output of `rpm -qa` in [`QUERY_FORMAT`].
pub(super) fn parse(text: &str) -> Result<Vec<Installed>, PackageError> {
    let package = |line: &str| {
        let mut fields = line.split('\t');
        let mut next = || fields.next().map(str::to_owned);
        Some(Installed {
            name: next()?,
            arch: next()?,
            evr: version::short(&next()?).to_owned(),
            bytes: next()?.parse().unwrap_or(0),
            since: next()?.parse().ok()?,
        })
    };
    // rpm lists imported keys as pseudo-packages.
    let lines = text.lines().filter(|line| !line.starts_with("gpg-pubkey\t"));
    lines
        .map(|line| {
            package(line)
                .ok_or_else(|| PackageError::Output { program: "rpm", line: line.to_owned() })
        })
        .collect()
}

/// Returns the installed versions of one of a plan's packages.
pub fn versions<'a>(
    installed: &'a [Installed],
    package: &'a PackageChange,
) -> impl Iterator<Item = &'a str> {
    installed.iter().filter(|have| have.is_of(package)).map(|have| have.evr.as_str())
}

/// Returns the newest installed version of the package `name` that is compatible with `arch`.
#[must_use]
pub fn newest<'a>(installed: &'a [Installed], name: &str, arch: &str) -> Option<&'a Installed> {
    let same = installed.iter().filter(|have| have.name == name);
    let fits = same.filter(|have| have.arch == arch || have.arch == "noarch" || arch == "noarch");
    fits.max_by(|a, b| version::compare(&a.evr, &b.evr))
}

/// Returns whether the new version of `package` is installed and the version that it replaces is
/// not.
#[must_use]
pub fn has_come(installed: &[Installed], package: &PackageChange) -> bool {
    let has = |evr: &String| versions(installed, package).any(|have| have == evr);
    has(&package.to) && !package.from.as_ref().is_some_and(has)
}

/// Returns whether the plan's version of `package` is not installed.
#[must_use]
pub(crate) fn has_gone(installed: &[Installed], package: &PackageChange) -> bool {
    versions(installed, package).all(|have| have != package.to)
}

/// Returns `name-evr.arch` of an installed package.
#[must_use]
pub(crate) fn full_name(have: &Installed) -> String {
    format!("{}-{}.{}", have.name, have.evr, have.arch)
}

/// Compares the packages installed `now` with the `expected` ones, and returns one sentence for
/// each difference.
#[must_use]
pub fn differences(expected: &BTreeSet<String>, now: &[Installed]) -> Vec<String> {
    let now: BTreeSet<String> = now.iter().map(full_name).collect();
    let lacks = expected.difference(&now).map(|name| format!("{name} is not installed"));
    let more = now.difference(expected).map(|name| format!("{name} is installed"));
    lacks.chain(more).collect()
}

/// Checks a plan's packages after an installation attempt, and returns one sentence for each
/// problem. There is none if each package is at the plan's version or newer, or if `expected`
/// allows a rollback and all are at their previous versions.
#[must_use]
pub fn problems(plan: &Plan, installed: &[Installed], expected: Expected) -> Vec<String> {
    if expected == Expected::InstalledOrUndone
        && plan.packages.iter().all(|package| is_undone(installed, package))
    {
        return Vec::new();
    }
    let ail = |package: &PackageChange| {
        let mut there: Vec<&str> = versions(installed, package).collect();
        there.sort_by(|a, b| version::compare(a, b));
        match (there.last(), there.len()) {
            (None, _) => Some(format!("{} {} is not installed", package.name, package.to)),
            (Some(_), 2..) if package.from.is_some() => {
                Some(format!("{} is installed twice: {}", package.name, there.join(", ")))
            }
            (Some(have), _) if version::compare(have, &package.to).is_lt() => {
                Some(format!("{} is at {have}, not {}", package.name, package.to))
            }
            _ => None,
        }
    };
    plan.packages.iter().filter_map(ail).collect()
}

fn is_undone(installed: &[Installed], package: &PackageChange) -> bool {
    match &package.from {
        Some(from) => versions(installed, package).eq([from.as_str()]),
        // A new package may stay after a rollback, because it may be the running kernel.
        None => true,
    }
}

/// Returns the newest installed version of each package, keyed by `name:arch`.
#[must_use]
pub(crate) fn by_name(installed: Vec<Installed>) -> BTreeMap<String, String> {
    let mut newest: BTreeMap<String, String> = BTreeMap::new();
    for have in installed {
        let known = newest.entry(format!("{}:{}", have.name, have.arch)).or_default();
        if version::compare(known, &have.evr).is_lt() {
            *known = have.evr;
        }
    }
    newest
}

/// Maps each of `files` to the packages that own it. Files that no package owns are omitted.
pub async fn owners(
    layout: &Layout,
    files: &[String],
) -> Result<BTreeMap<String, Vec<String>>, PackageError> {
    let mut owners = BTreeMap::new();
    for file in files {
        let query = program::rpm(layout, "rpm").args(["-qf", "--qf", "%{NAME}\n", file]);
        let done = query.finish().await?;
        if done.status.success() {
            owners.insert(file.clone(), done.stdout.lines().map(str::to_owned).collect());
        }
    }
    Ok(owners)
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::plan::testing;

    use super::*;

    fn change(name: &str, from: Option<&str>, to: &str) -> PackageChange {
        testing::change(name, "noarch", from, to)
    }

    fn have(packages: &[&str]) -> Vec<Installed> {
        let line = |package: &&str| {
            let (name, evr) = package.split_once(' ').unwrap();
            format!("{name}\tnoarch\t{evr}\t1\t7\n")
        };
        parse(&packages.iter().map(line).collect::<String>()).unwrap()
    }

    #[test]
    fn keys_are_no_packages_and_an_epoch_of_zero_is_none() {
        let found = parse("gpg-pubkey\t(none)\tab-cd\t0\t5\na\tnoarch\t0:1-1\t12\t5\n").unwrap();
        assert_eq!(found.len(), 1);
        assert_eq!((full_name(&found[0]).as_str(), found[0].bytes), ("a-1-1.noarch", 12));
        assert!(matches!(parse("a\tnoarch\t1-1\n"), Err(PackageError::Output { .. })));
    }

    #[test]
    fn a_node_is_mended_forwards_or_by_undoing_all() {
        let plan =
            Plan::new(vec![change("a", Some("1-1"), "2-1"), change("n", None, "1-1")]).unwrap();
        for (there, state, expected) in [
            (&["a 2-1", "n 1-1"][..], Expected::Installed, ""),
            (&["a 2.1-1", "n 1-1"], Expected::Installed, ""),
            (&["a 1-1"], Expected::InstalledOrUndone, ""),
            (&["a 1-1"], Expected::Installed, "a is at 1-1, not 2-1; n 1-1 is not installed"),
            (
                &["a 1-1", "a 2-1", "n 1-1"],
                Expected::InstalledOrUndone,
                "a is installed twice: 1-1, 2-1",
            ),
        ] {
            assert_eq!(problems(&plan, &have(there), state).join("; "), expected, "{there:?}");
        }
    }
}
