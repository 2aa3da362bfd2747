//! Queries dpkg for the installed packages, and compares them with a plan.

use std::{collections::BTreeMap, fs};

use lockkeeper_core::packages::{
    deb_version::compare,
    plan::{PackageChange, Plan, Removal},
};
use lockkeeper_host::layout::Layout;

use super::{AptError, apt_get, simulation};
use crate::Expected;

const FORMAT: &str = "${Package}\t${Architecture}\t${Version}\t${db:Status-Status}\t\
                      ${db:Status-Eflag}\t${Installed-Size}\n";

/// A package in dpkg's database, in any state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installed {
    /// The package name, without architecture.
    pub name: String,
    pub arch: String,
    /// The version that is fully or partly installed.
    pub version: String,
    /// dpkg's package state: `installed`, `half-configured`, `config-files`, …
    pub status: String,
    /// Whether dpkg requires the package to be unpacked again (`reinstreq`).
    pub reinstall: bool,
    /// The package's `Installed-Size`, in bytes.
    pub bytes: u64,
}

impl Installed {
    /// Returns whether the package is fully unpacked and configured.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.status == "installed" && !self.reinstall
    }

    /// Returns whether apt's `name` or `name:arch` refers to this package.
    #[must_use]
    pub(crate) fn is_called(&self, name: &str) -> bool {
        simulation::calls(name, &self.name, &self.arch)
    }

    /// Returns whether the package is not installed, apart from any remaining configuration files.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        matches!(self.status.as_str(), "not-installed" | "config-files")
    }

    /// Returns whether the package is neither fully installed nor fully removed.
    #[must_use]
    pub(crate) fn is_broken(&self) -> bool {
        !self.is_complete() && !self.is_gone()
    }

    /// Describes the package's state, for example `alpha 1.1 is half-configured`.
    #[must_use]
    pub fn sentence(&self) -> String {
        let state = if self.reinstall { "damaged" } else { &self.status };
        format!("{} {} is {state}", self.name, self.version)
    }
}

/// Returns all packages in dpkg's database.
pub async fn query(layout: &Layout) -> Result<Vec<Installed>, AptError> {
    parse(&apt_get::dpkg_query(layout).args(["-W", "-f", FORMAT]).output().await?)
}

/// Returns the version of each installed package, keyed by `name:arch`. Fails if a package is
/// broken.
pub async fn versions(layout: &Layout) -> Result<BTreeMap<String, String>, AptError> {
    let installed = query(layout).await?;
    if let Some(broken) = installed.iter().find(|package| package.is_broken()) {
        return Err(AptError::Said { doing: "listing the installed packages", said: broken.sentence() });
    }
    let complete = installed.into_iter().filter(Installed::is_complete);
    Ok(complete.map(|p| (format!("{}:{}", p.name, p.arch), p.version)).collect())
}

/// Returns the `name:arch` of each package that is on hold.
pub async fn held(layout: &Layout) -> Result<Vec<String>, AptError> {
    let format = "${Package}:${Architecture}\t${db:Status-Want}\n";
    let text = apt_get::dpkg_query(layout).args(["-W", "-f", format]).output().await?;
    let held = text.lines().filter_map(|line| line.strip_suffix("\thold"));
    Ok(held.map(str::to_owned).collect())
}

/// Returns the `name:arch` of each package that is marked `Essential` or `Protected`.
pub async fn essential(layout: &Layout) -> Result<Vec<String>, AptError> {
    let format = "${Package}:${Architecture}\t${Essential}\t${Protected}\n";
    let text = apt_get::dpkg_query(layout).args(["-W", "-f", format]).output().await?;
    let essential = text.lines().filter_map(|line| {
        let (name, says) = line.split_once('\t')?;
        says.split('\t').any(|word| word == "yes").then(|| name.to_owned())
    });
    Ok(essential.collect())
}

/// Finds the installed package that apt calls `name` or `name:arch`. Without an architecture the
/// first match is returned, because dpkg lists the native architecture first.
#[must_use]
pub fn named<'a>(installed: &'a [Installed], name: &str) -> Option<&'a Installed> {
    installed.iter().find(|p| p.is_called(name) && p.status != "config-files")
}

/// Parses the output of dpkg-query in [`QUERY_FORMAT`].
pub fn parse(text: &str) -> Result<Vec<Installed>, AptError> {
    text.lines()
        .map(|line| {
            package(line)
                .ok_or_else(|| AptError::Output { program: "dpkg-query", line: line.to_owned() })
        })
        .collect()
}

fn package(line: &str) -> Option<Installed> {
    let mut fields = line.split('\t');
    let mut next = || fields.next().map(str::to_owned);
    Some(Installed {
        name: next()?,
        arch: next()?,
        version: next()?,
        status: next()?,
        reinstall: next()? != "ok",
        bytes: next()?.parse::<u64>().unwrap_or(0).saturating_mul(1024),
    })
}

/// Finds dpkg's entry for a package of a plan, in any version and state.
#[must_use]
pub fn find<'a>(installed: &'a [Installed], wanted: &PackageChange) -> Option<&'a Installed> {
    let same_name = || installed.iter().filter(|p| p.name == wanted.name);
    same_name().find(|p| p.arch == wanted.arch).or_else(|| {
        // A package may change between `all` and a specific architecture from one version to the
        // next.
        same_name().find(|p| p.arch == "all" || wanted.arch == "all")
    })
}

/// Returns whether a package is installed and configured at exactly the planned version.
#[must_use]
pub(crate) fn is_done(installed: &[Installed], wanted: &PackageChange) -> bool {
    find(installed, wanted).is_some_and(|have| have.is_complete() && have.version == wanted.to)
}

/// Returns whether a package is present at the planned version, even if it is only partly
/// installed.
#[must_use]
pub(crate) fn is_at(installed: &[Installed], wanted: &PackageChange) -> bool {
    find(installed, wanted).is_some_and(|have| !have.is_gone() && have.version == wanted.to)
}

/// Reads a package's file in /var/lib/dpkg/info. `kind` is the extension, such as `list` or
/// `postinst`.
#[must_use]
pub fn info(layout: &Layout, name: &str, arch: &str, kind: &str) -> Option<String> {
    let files = [format!("{name}.{kind}"), format!("{name}:{arch}.{kind}")];
    let read = |file| fs::read(layout.at("var/lib/dpkg/info").join(file)).ok();
    files.iter().find_map(read).map(|text| String::from_utf8_lossy(&text).into_owned())
}

/// Describes each change of a plan that has not been applied, one sentence per package. The result
/// is empty if the plan is fully installed.
#[must_use]
pub fn lacks(plan: &Plan, installed: &[Installed]) -> Vec<String> {
    let lack = |wanted: &PackageChange| match find(installed, wanted) {
        Some(have) if have.is_broken() => Some(have.sentence()),
        Some(have) if have.version == wanted.to && have.is_complete() => None,
        Some(have) if have.is_complete() => {
            Some(format!("{} is at {}, not {}", wanted.name, have.version, wanted.to))
        }
        _ => Some(format!("{} {} is not installed", wanted.name, wanted.to)),
    };
    let stays = |going: &Removal| {
        let have = there(installed, going)?;
        Some(format!("{} {} is still installed", have.name, have.version))
    };
    plan.packages.iter().filter_map(lack).chain(plan.removes.iter().filter_map(stays)).collect()
}

/// Describes the problems of a plan's packages after an attempt to install it. There are none if
/// each package is fully installed at the planned version or a newer one (an administrator may have
/// fixed it by upgrading). If `expected` allows a rollback, there are also none if all packages are
/// back at their previous versions.
#[must_use]
pub fn problems(plan: &Plan, installed: &[Installed], expected: Expected) -> Vec<String> {
    let complete = |wanted: &PackageChange| find(installed, wanted).filter(|p| p.is_complete());
    let undone = plan.packages.iter().all(|wanted| match &wanted.from {
        Some(from) => complete(wanted).is_some_and(|have| have.version == *from),
        None => find(installed, wanted).is_none_or(|have| !have.is_broken()),
    }) && plan.removes.iter().all(|going| {
        there(installed, going)
            .is_some_and(|have| have.is_complete() && have.version == going.version)
    });
    let newer = |wanted: &PackageChange| {
        complete(wanted).is_some_and(|have| compare(&have.version, &wanted.to).is_ge())
    };
    if expected == Expected::InstalledOrUndone && undone {
        return Vec::new();
    }
    let rest = plan.packages.iter().filter(|wanted| !newer(wanted)).cloned().collect();
    let mut problems = Plan::new(rest).map_or_else(Vec::new, |rest| lacks(&rest, installed));
    // A removed package may have been reinstalled since, so it only counts as a problem if it is
    // broken.
    let half = plan.removes.iter().filter_map(|going| there(installed, going));
    problems.extend(half.filter(|have| have.is_broken()).map(Installed::sentence));
    problems
}

/// Returns `name:arch=version`, which identifies exactly one package to apt.
#[must_use]
pub(crate) fn exact_name(package: &PackageChange) -> String {
    format!("{}:{}={}", package.name, package.arch, package.to)
}

/// Finds dpkg's entry for a package that a plan removes, if the package is still present.
#[must_use]
pub fn there<'a>(installed: &'a [Installed], going: &Removal) -> Option<&'a Installed> {
    let is_it = |have: &&Installed| (&have.name, &have.arch) == (&going.name, &going.arch);
    installed.iter().find(is_it).filter(|have| !have.is_gone())
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::plan::testing::{change, plan};

    use super::*;

    const BOOKWORM: &str = include_str!("../../../tests/fixtures/apt/debian-12/dpkg-query.txt");

    #[test]
    fn a_node_is_mended_forwards_or_by_undoing_all() {
        let plan = plan(&["a", "b"]);
        let problems = |a: &str, b: &str| {
            let text = format!("a\tall\t{a}\tinstalled\tok\t1\nb\tall\t{b}\tinstalled\tok\t1\n");
            super::problems(&plan, &parse(&text).unwrap(), Expected::InstalledOrUndone)
        };
        assert!(problems("2", "2").is_empty());
        assert!(problems("2", "2.1").is_empty());
        assert!(problems("1", "1").is_empty());
        assert_eq!(problems("1", "2"), ["a is at 1, not 2"]);
        let broken = parse("a\tall\t2\thalf-configured\tok\t1\nb\tall\t2\tinstalled\tok\t1\n");
        assert_eq!(super::problems(&plan, &broken.unwrap(), Expected::InstalledOrUndone).len(), 1);
        let before = parse("a\tall\t1\tinstalled\tok\t1\nb\tall\t1\tinstalled\tok\t1\n").unwrap();
        assert_eq!(super::problems(&plan, &before, Expected::Installed).len(), 2);
    }

    #[test]
    fn states_of_a_broken_system_are_told_apart() {
        let found = parse(BOOKWORM).unwrap();
        let broken: Vec<_> =
            found.iter().filter(|p| p.is_broken()).map(Installed::sentence).collect();
        assert_eq!(
            broken,
            [
                "lab-bad 1.1 is half-configured",
                "lab-dep 1.1 is unpacked",
                "lab-many 1.0 is damaged"
            ]
        );
    }

    #[test]
    fn a_plan_lacks_what_is_missing_older_or_not_configured() {
        let found = parse(BOOKWORM).unwrap();
        let plan = Plan::new(vec![
            change("lab-hello", "all", None, "1.1"),
            change("lab-old", "amd64", None, "2:1.1"),
            change("lab-bad", "all", None, "1.1"),
            change("lab-gone", "all", None, "1.1"),
            change("lab-none", "all", None, "1.1"),
        ]);
        assert_eq!(
            lacks(&plan.unwrap(), &found),
            [
                "lab-bad 1.1 is half-configured",
                "lab-gone 1.1 is not installed",
                "lab-none 1.1 is not installed",
                "lab-old is at 2:1.0, not 2:1.1",
            ]
        );
    }

    #[test]
    fn a_line_that_cannot_be_read_is_an_error() {
        assert!(matches!(parse("lab-hello\tall\t1.0\n"), Err(AptError::Output { .. })));
    }
}
