//! Queries dpkg for the installed packages, and compares them with a plan.

use std::{collections::BTreeMap, fs};

use lockkeeper_core::packages::{
    deb_version::compare_deb_versions,
    kept_back::{KeepBackReason, KeptBackPackage},
    plan::{PackageChange, PackageRemoval, Plan},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{ExpectedPlanState, error::parse_each_line};

use super::{AptError, apt_get, simulation};

const DPKG_QUERY_FORMAT: &str = "${Package}\t${Architecture}\t${Version}\t${db:Status-Status}\t\
                      ${db:Status-Eflag}\t${Installed-Size}\n";

/// A package in dpkg's database, in any state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DpkgPackage {
    /// The package name, without architecture.
    pub name: String,
    pub arch: String,
    /// The version that is fully or partly installed.
    pub version: String,
    /// dpkg's package state: `installed`, `half-configured`, `config-files`, …
    pub status: String,
    /// Whether dpkg requires the package to be unpacked again (`reinstreq`).
    pub needs_reinstall: bool,
    /// The package's `Installed-Size`, in bytes.
    pub bytes: u64,
}

impl DpkgPackage {
    /// Returns whether the package is fully unpacked and configured.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.status == "installed" && !self.needs_reinstall
    }

    /// Returns whether apt's `name` or `name:arch` refers to this package.
    #[must_use]
    pub(crate) fn matches_apt_name(&self, name: &str) -> bool {
        simulation::is_apt_name_for(name, &self.name, &self.arch)
    }

    /// Returns whether the package is not installed, apart from any remaining configuration files.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        matches!(self.status.as_str(), "not-installed" | "config-files")
    }

    /// Returns whether the package is neither fully installed nor fully removed.
    #[must_use]
    pub(crate) fn is_broken(&self) -> bool {
        !self.is_complete() && !self.is_absent()
    }

    /// Returns the entry that says why the package is not updated to `version`.
    pub(crate) fn kept_back(&self, version: &str, why: KeepBackReason) -> KeptBackPackage {
        KeptBackPackage {
            name: self.name.clone(),
            arch: self.arch.clone(),
            installed: Some(self.version.clone()),
            version: version.to_owned(),
            why,
            security: false,
        }
    }

    /// Describes the package's state, for example `alpha 1.1 is half-configured`.
    #[must_use]
    pub fn describe_state(&self) -> String {
        let state = if self.needs_reinstall { "damaged" } else { &self.status };
        format!("{} {} is {state}", self.name, self.version)
    }
}

/// Describes the state of each package that is neither fully installed nor fully removed.
pub(crate) fn describe_broken(installed: &[DpkgPackage]) -> Vec<String> {
    installed.iter().filter(|p| p.is_broken()).map(DpkgPackage::describe_state).collect()
}

/// Returns all packages in dpkg's database.
pub async fn query_dpkg_packages(layout: &SystemPathLayout) -> Result<Vec<DpkgPackage>, AptError> {
    parse_dpkg_query_output(&apt_get::query_dpkg(layout, DPKG_QUERY_FORMAT).await?)
}

/// Returns the version of each installed package, keyed by `name:arch`. Fails if a package is
/// broken.
pub async fn query_versions(
    layout: &SystemPathLayout,
) -> Result<BTreeMap<String, String>, AptError> {
    let installed = query_dpkg_packages(layout).await?;
    if let Some(broken) = installed.iter().find(|package| package.is_broken()) {
        return Err(AptError::Failed {
            operation: "listing the installed packages",
            message: broken.describe_state(),
        });
    }
    let complete = installed.into_iter().filter(DpkgPackage::is_complete);
    Ok(complete.map(|p| (format!("{}:{}", p.name, p.arch), p.version)).collect())
}

/// Returns the `name:arch` of each package that is on hold.
pub async fn query_held(layout: &SystemPathLayout) -> Result<Vec<String>, AptError> {
    let format = "${Package}:${Architecture}\t${db:Status-Want}\n";
    let text = apt_get::query_dpkg(layout, format).await?;
    let held = text.lines().filter_map(|line| line.strip_suffix("\thold"));
    Ok(held.map(str::to_owned).collect())
}

/// Returns the `name:arch` of each package that is marked `Essential` or `Protected`.
pub async fn query_essential(layout: &SystemPathLayout) -> Result<Vec<String>, AptError> {
    let format = "${Package}:${Architecture}\t${Essential}\t${Protected}\n";
    let text = apt_get::query_dpkg(layout, format).await?;
    let essential = text.lines().filter_map(|line| {
        let (name, flags) = line.split_once('\t')?;
        flags.split('\t').any(|word| word == "yes").then(|| name.to_owned())
    });
    Ok(essential.collect())
}

/// Finds the installed package that apt calls `name` or `name:arch`. Without an architecture the
/// first match is returned, because dpkg lists the native architecture first.
#[must_use]
pub fn find_by_apt_name<'a>(installed: &'a [DpkgPackage], name: &str) -> Option<&'a DpkgPackage> {
    installed.iter().find(|p| p.matches_apt_name(name) && p.status != "config-files")
}

/// Parses the output of dpkg-query in [`DPKG_QUERY_FORMAT`].
pub fn parse_dpkg_query_output(text: &str) -> Result<Vec<DpkgPackage>, AptError> {
    parse_each_line("dpkg-query", text.lines(), parse_dpkg_query_line)
}

fn parse_dpkg_query_line(line: &str) -> Option<DpkgPackage> {
    let mut fields = line.split('\t');
    let mut next = || fields.next().map(str::to_owned);
    Some(DpkgPackage {
        name: next()?,
        arch: next()?,
        version: next()?,
        status: next()?,
        needs_reinstall: next()? != "ok",
        bytes: next()?.parse::<u64>().unwrap_or(0).saturating_mul(1024),
    })
}

/// Finds dpkg's entry for a package of a plan, in any version and state.
#[must_use]
pub fn find_dpkg_entry_for_change<'a>(
    installed: &'a [DpkgPackage],
    wanted: &PackageChange,
) -> Option<&'a DpkgPackage> {
    let same_name = || installed.iter().filter(|p| p.name == wanted.name);
    same_name().find(|p| p.arch == wanted.arch).or_else(|| {
        // A package may change between `all` and a specific architecture from one version to the
        // next.
        same_name().find(|p| p.arch == "all" || wanted.arch == "all")
    })
}

/// Returns whether a package is installed and configured at exactly the planned version.
#[must_use]
pub(crate) fn is_fully_installed(installed: &[DpkgPackage], wanted: &PackageChange) -> bool {
    find_dpkg_entry_for_change(installed, wanted)
        .is_some_and(|current| current.is_complete() && current.version == wanted.to)
}

/// Returns whether a package is present at the planned version, even if it is only partly
/// installed.
#[must_use]
pub(crate) fn is_at_planned_version(installed: &[DpkgPackage], wanted: &PackageChange) -> bool {
    find_dpkg_entry_for_change(installed, wanted)
        .is_some_and(|current| !current.is_absent() && current.version == wanted.to)
}

/// Reads a package's file in /var/lib/dpkg/info. `kind` is the extension, such as `list` or
/// `postinst`.
#[must_use]
pub fn read_dpkg_info_file(
    layout: &SystemPathLayout,
    name: &str,
    arch: &str,
    kind: &str,
) -> Option<String> {
    let files = [format!("{name}.{kind}"), format!("{name}:{arch}.{kind}")];
    let read = |file| fs::read(layout.path_under_root("var/lib/dpkg/info").join(file)).ok();
    files.iter().find_map(read).map(|text| String::from_utf8_lossy(&text).into_owned())
}

/// Describes each change of a plan that has not been applied, one sentence per package. The result
/// is empty if the plan is fully installed.
#[must_use]
pub fn unapplied_changes(plan: &Plan, installed: &[DpkgPackage]) -> Vec<String> {
    let describe_missing =
        |wanted: &PackageChange| match find_dpkg_entry_for_change(installed, wanted) {
            Some(current) if current.is_broken() => Some(current.describe_state()),
            Some(current) if current.version == wanted.to && current.is_complete() => None,
            Some(current) if current.is_complete() => {
                Some(format!("{} is at {}, not {}", wanted.name, current.version, wanted.to))
            }
            _ => Some(format!("{} {} is not installed", wanted.name, wanted.to)),
        };
    let stays = |removal: &PackageRemoval| {
        let current = find_unremoved(installed, removal)?;
        Some(format!("{} {} is still installed", current.name, current.version))
    };
    plan.packages
        .iter()
        .filter_map(describe_missing)
        .chain(plan.removes.iter().filter_map(stays))
        .collect()
}

/// Describes the problems of a plan's packages after an attempt to install it. There are none if
/// each package is fully installed at the planned version or a newer one (an administrator may have
/// fixed it by upgrading). If `expected` allows a rollback, there are also none if all packages are
/// back at their previous versions.
#[must_use]
pub fn find_plan_package_problems(
    plan: &Plan,
    installed: &[DpkgPackage],
    expected: ExpectedPlanState,
) -> Vec<String> {
    let complete = |wanted: &PackageChange| {
        find_dpkg_entry_for_change(installed, wanted).filter(|p| p.is_complete())
    };
    let is_rolled_back = plan.packages.iter().all(|wanted| match &wanted.from {
        Some(from) => complete(wanted).is_some_and(|current| current.version == *from),
        None => {
            find_dpkg_entry_for_change(installed, wanted).is_none_or(|current| !current.is_broken())
        }
    }) && plan.removes.iter().all(|removal| {
        find_unremoved(installed, removal)
            .is_some_and(|current| current.is_complete() && current.version == removal.version)
    });
    let newer = |wanted: &PackageChange| {
        complete(wanted)
            .is_some_and(|current| compare_deb_versions(&current.version, &wanted.to).is_ge())
    };
    if expected == ExpectedPlanState::InstalledOrRolledBack && is_rolled_back {
        return Vec::new();
    }
    let is_repaired = |wanted: &PackageChange| {
        expected == ExpectedPlanState::Repaired
            && find_dpkg_entry_for_change(installed, wanted)
                .is_none_or(|current| !current.is_broken())
    };
    let rest = plan
        .packages
        .iter()
        .filter(|wanted| !newer(wanted) && !is_repaired(wanted))
        .cloned()
        .collect();
    let mut problems =
        Plan::new(rest).map_or_else(Vec::new, |rest| unapplied_changes(&rest, installed));
    // A removed package may have been reinstalled since, so it only counts as a problem if it is
    // broken.
    let present = plan.removes.iter().filter_map(|removal| find_unremoved(installed, removal));
    problems.extend(present.filter(|current| current.is_broken()).map(DpkgPackage::describe_state));
    problems
}

/// Returns `name:arch=version`, which identifies exactly one package to apt.
#[must_use]
pub(crate) fn name_arch_version_spec(package: &PackageChange) -> String {
    format!("{}:{}={}", package.name, package.arch, package.to)
}

/// Finds dpkg's entry for a package that a plan removes, if the package is still present.
#[must_use]
pub fn find_unremoved<'a>(
    installed: &'a [DpkgPackage],
    removal: &PackageRemoval,
) -> Option<&'a DpkgPackage> {
    let is_same_package =
        |current: &&DpkgPackage| (&current.name, &current.arch) == (&removal.name, &removal.arch);
    installed.iter().find(is_same_package).filter(|current| !current.is_absent())
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::plan::testing::{sample_package_change, sample_update_plan};

    use super::{ExpectedPlanState::*, *};

    const BOOKWORM_DPKG_QUERY_OUTPUT: &str =
        include_str!("../../../tests/fixtures/apt/debian-12/dpkg-query.txt");

    #[test]
    fn newer_versions_or_a_complete_rollback_are_not_problems() {
        let plan = sample_update_plan(&["a", "b"]);
        for (a, b, state, expected) in [
            ("2\tinstalled", "2", InstalledOrRolledBack, ""),
            ("2\tinstalled", "2.1", InstalledOrRolledBack, ""),
            ("1\tinstalled", "1", InstalledOrRolledBack, ""),
            ("1\tinstalled", "2", InstalledOrRolledBack, "a is at 1, not 2"),
            ("2\thalf-configured", "2", InstalledOrRolledBack, "a 2 is half-configured"),
            ("1\tinstalled", "1", Installed, "a is at 1, not 2; b is at 1, not 2"),
        ] {
            let text = format!("a\tall\t{a}\tok\t1\nb\tall\t{b}\tinstalled\tok\t1\n");
            let installed = parse_dpkg_query_output(&text).unwrap();
            assert_eq!(find_plan_package_problems(&plan, &installed, state).join("; "), expected);
        }
    }

    #[test]
    fn broken_package_states_are_distinguished() {
        let found = parse_dpkg_query_output(BOOKWORM_DPKG_QUERY_OUTPUT).unwrap();
        assert_eq!(
            describe_broken(&found),
            [
                "lab-bad 1.1 is half-configured",
                "lab-dep 1.1 is unpacked",
                "lab-many 1.0 is damaged"
            ]
        );
    }

    #[test]
    fn missing_older_and_unconfigured_packages_count_as_unapplied() {
        let found = parse_dpkg_query_output(BOOKWORM_DPKG_QUERY_OUTPUT).unwrap();
        let plan = Plan::new(vec![
            sample_package_change("lab-hello", "all", None, "1.1"),
            sample_package_change("lab-old", "amd64", None, "2:1.1"),
            sample_package_change("lab-bad", "all", None, "1.1"),
            sample_package_change("lab-gone", "all", None, "1.1"),
            sample_package_change("lab-none", "all", None, "1.1"),
        ]);
        assert_eq!(
            unapplied_changes(&plan.unwrap(), &found),
            [
                "lab-bad 1.1 is half-configured",
                "lab-gone 1.1 is not installed",
                "lab-none 1.1 is not installed",
                "lab-old is at 2:1.0, not 2:1.1",
            ]
        );
    }

    #[test]
    fn malformed_line_is_an_error() {
        assert!(matches!(
            parse_dpkg_query_output("lab-hello\tall\t1.0\n"),
            Err(AptError::UnexpectedOutput { .. })
        ));
    }
}
