//! Queries rpm for the installed packages, and compares them with a plan.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::packages::plan::{PackageChange, Plan};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{ExpectedPlanState, PackageError, error::parse_each_line};

use super::{program, version};

const RPM_QUERY_FORMAT: &str = "%{NAME}\\t%{ARCH}\\t%{EVR}\\t%{SIZE}\\t%{INSTALLTIME}\\n";

/// One installed rpm package. Kernels may be installed in several versions at once; other packages
/// only after an interrupted transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstalledRpm {
    /// Package name, without architecture.
    pub name: String,
    pub arch: String,
    /// Epoch (unless it is 0), version and release.
    pub evr: String,
    /// Installed size in bytes, as the package declares it.
    pub bytes: u64,
    /// When the package was installed, in seconds since the Unix epoch.
    pub installed_at: i64,
}

impl InstalledRpm {
    /// Returns whether this is any version of `package`. An update may change a package between
    /// `noarch` and a specific architecture.
    #[must_use]
    pub fn is_version_of(&self, package: &PackageChange) -> bool {
        let is_noarch = || self.arch == "noarch" || package.arch == "noarch";
        self.name == package.name && (self.arch == package.arch || is_noarch())
    }
}

/// Lists all installed rpm packages.
pub async fn query_installed_rpms(
    layout: &SystemPathLayout,
) -> Result<Vec<InstalledRpm>, PackageError> {
    parse_installed_rpms(
        &program::rpm_tool_command(layout, "rpm")
            .args(["-qa", "--qf", RPM_QUERY_FORMAT])
            .output()
            .await?,
    )
}

/// Parses the output of `rpm -qa` in [`RPM_QUERY_FORMAT`].
pub(super) fn parse_installed_rpms(text: &str) -> Result<Vec<InstalledRpm>, PackageError> {
    let package = |line: &str| {
        let mut fields = line.split('\t');
        let mut next = || fields.next().map(str::to_owned);
        Some(InstalledRpm {
            name: next()?,
            arch: next()?,
            evr: version::strip_zero_epoch(&next()?).to_owned(),
            bytes: next()?.parse().unwrap_or(0),
            installed_at: next()?.parse().ok()?,
        })
    };
    // rpm lists imported keys as pseudo-packages.
    let lines = text.lines().filter(|line| !line.starts_with("gpg-pubkey\t"));
    parse_each_line("rpm", lines, package)
}

/// Returns the installed versions of one of a plan's packages.
pub fn installed_versions_of<'a>(
    installed: &'a [InstalledRpm],
    package: &'a PackageChange,
) -> impl Iterator<Item = &'a str> {
    installed.iter().filter(|rpm| rpm.is_version_of(package)).map(|have| have.evr.as_str())
}

/// Returns the newest installed version of the package `name` that is compatible with `arch`.
#[must_use]
pub fn newest_installed_rpm<'a>(
    installed: &'a [InstalledRpm],
    name: &str,
    arch: &str,
) -> Option<&'a InstalledRpm> {
    let same = installed.iter().filter(|rpm| rpm.name == name);
    let fits = same.filter(|rpm| rpm.arch == arch || rpm.arch == "noarch" || arch == "noarch");
    fits.max_by(|a, b| version::compare_rpm_versions(&a.evr, &b.evr))
}

/// Returns whether the new version of `package` is installed and the version that it replaces is
/// not.
#[must_use]
pub fn is_change_complete(installed: &[InstalledRpm], package: &PackageChange) -> bool {
    let has = |evr: &String| {
        installed_versions_of(installed, package).any(|version_found| version_found == evr)
    };
    has(&package.to) && !package.from.as_ref().is_some_and(has)
}

/// Returns whether the plan's version of `package` is installed.
pub(crate) fn has_planned_version(installed: &[InstalledRpm], package: &PackageChange) -> bool {
    installed_versions_of(installed, package).any(|version| version == package.to)
}

/// Returns `name-evr.arch` of an installed package.
#[must_use]
pub(crate) fn installed_nevra(rpm: &InstalledRpm) -> String {
    format!("{}-{}.{}", rpm.name, rpm.evr, rpm.arch)
}

/// Compares the packages installed `now` with the `expected` ones, and returns one sentence for
/// each difference.
#[must_use]
pub fn differences_from_expected_rpms(
    expected: &BTreeSet<String>,
    now: &[InstalledRpm],
) -> Vec<String> {
    let now: BTreeSet<String> = now.iter().map(installed_nevra).collect();
    let missing = expected.difference(&now).map(|name| format!("{name} is not installed"));
    let unexpected = now.difference(expected).map(|name| format!("{name} is installed"));
    missing.chain(unexpected).collect()
}

/// Checks a plan's packages after an installation attempt, and returns one sentence for each
/// problem. There is none if each package is at the plan's version or newer, or if `expected`
/// allows a rollback and all are at their previous versions.
#[must_use]
pub fn find_plan_rpm_problems(
    plan: &Plan,
    installed: &[InstalledRpm],
    expected: ExpectedPlanState,
) -> Vec<String> {
    if expected == ExpectedPlanState::Repaired
        || (expected == ExpectedPlanState::InstalledOrRolledBack
            && plan.packages.iter().all(|package| is_rolled_back(installed, package)))
    {
        return Vec::new();
    }
    let problem = |package: &PackageChange| {
        let mut present: Vec<&str> = installed_versions_of(installed, package).collect();
        present.sort_by(|a, b| version::compare_rpm_versions(a, b));
        match (present.last(), present.len()) {
            (None, _) => Some(format!("{} {} is not installed", package.name, package.to)),
            (Some(_), 2..) if package.from.is_some() => {
                Some(format!("{} is installed twice: {}", package.name, present.join(", ")))
            }
            (Some(version_found), _)
                if version::compare_rpm_versions(version_found, &package.to).is_lt() =>
            {
                Some(format!("{} is at {version_found}, not {}", package.name, package.to))
            }
            _ => None,
        }
    };
    plan.packages.iter().filter_map(problem).collect()
}

fn is_rolled_back(installed: &[InstalledRpm], package: &PackageChange) -> bool {
    match &package.from {
        Some(from) => installed_versions_of(installed, package).eq([from.as_str()]),
        // A new package may stay after a rollback, because it may be the running kernel.
        None => true,
    }
}

/// Returns the newest installed version of each package, keyed by `name:arch`.
pub async fn query_versions(
    layout: &SystemPathLayout,
) -> Result<BTreeMap<String, String>, PackageError> {
    let mut newest: BTreeMap<String, String> = BTreeMap::new();
    for rpm in query_installed_rpms(layout).await? {
        let known = newest.entry(format!("{}:{}", rpm.name, rpm.arch)).or_default();
        if version::compare_rpm_versions(known, &rpm.evr).is_lt() {
            *known = rpm.evr;
        }
    }
    Ok(newest)
}

/// Maps each of `files` to the packages that own it. Files that no package owns are omitted.
pub async fn find_rpms_owning_files(
    layout: &SystemPathLayout,
    files: &[String],
) -> Result<BTreeMap<String, Vec<String>>, PackageError> {
    let mut owners = BTreeMap::new();
    for file in files {
        let query =
            program::rpm_tool_command(layout, "rpm").args(["-qf", "--qf", "%{NAME}\n", file]);
        let output = query.run_unchecked().await?;
        if output.status.success() {
            owners.insert(file.clone(), output.stdout.lines().map(str::to_owned).collect());
        }
    }
    Ok(owners)
}

#[cfg(test)]
pub(crate) mod tests {
    use lockkeeper_core::packages::plan::testing;

    use super::*;

    pub fn sample_package_change(name: &str, from: Option<&str>, to: &str) -> PackageChange {
        testing::sample_package_change(name, "noarch", from, to)
    }

    pub fn fake_installed_rpms(packages: &[&str]) -> Vec<InstalledRpm> {
        let line = |package: &&str| {
            let (name, evr) = package.split_once(' ').unwrap();
            format!("{name}\tnoarch\t{evr}\t1\t7\n")
        };
        parse_installed_rpms(&packages.iter().map(line).collect::<String>()).unwrap()
    }

    #[test]
    fn parse_skips_keys_and_drops_a_zero_epoch() {
        let found =
            parse_installed_rpms("gpg-pubkey\t(none)\tab-cd\t0\t5\na\tnoarch\t0:1-1\t12\t5\n")
                .unwrap();
        assert_eq!(found.len(), 1);
        assert_eq!((installed_nevra(&found[0]).as_str(), found[0].bytes), ("a-1-1.noarch", 12));
        assert!(matches!(
            parse_installed_rpms("a\tnoarch\t1-1\n"),
            Err(PackageError::UnexpectedOutput { .. })
        ));
    }

    #[test]
    fn a_plan_is_healthy_when_fully_installed_or_fully_rolled_back() {
        let plan = Plan::new(vec![
            sample_package_change("a", Some("1-1"), "2-1"),
            sample_package_change("n", None, "1-1"),
        ])
        .unwrap();
        for (present, state, expected) in [
            (&["a 2-1", "n 1-1"][..], ExpectedPlanState::Installed, ""),
            (&["a 2.1-1", "n 1-1"], ExpectedPlanState::Installed, ""),
            (&["a 1-1"], ExpectedPlanState::InstalledOrRolledBack, ""),
            (
                &["a 1-1"],
                ExpectedPlanState::Installed,
                "a is at 1-1, not 2-1; n 1-1 is not installed",
            ),
            (
                &["a 1-1", "a 2-1", "n 1-1"],
                ExpectedPlanState::InstalledOrRolledBack,
                "a is installed twice: 1-1, 2-1",
            ),
        ] {
            assert_eq!(
                find_plan_rpm_problems(&plan, &fake_installed_rpms(present), state).join("; "),
                expected,
                "{present:?}"
            );
        }
    }
}
