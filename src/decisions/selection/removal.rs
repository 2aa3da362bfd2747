//! Decides whether an update may remove an installed package.

use lockkeeper_core::glob::matches_any_glob;

use crate::PackageSelectionRules;

/// An installed package that an update would remove.
#[allow(clippy::struct_excessive_bools, reason = "they are independent facts")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackageRemovalCandidate {
    /// Package name, without architecture.
    pub name: String,
    /// The package is marked `Essential` or `Protected`.
    pub essential: bool,
    /// The administrator has put the package on hold.
    pub held: bool,
    /// The package is part of the running kernel.
    pub is_running_kernel: bool,
    /// The package is superseded or unused, so `packages.removals` does not apply.
    pub is_obsolete: bool,
}

/// Why a package must not be removed. The message is printed after the package's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PackageRemovalObstacle {
    /// The configuration allows no removals.
    #[error("packages.removals is \"refuse\"")]
    Refused,
    /// The package is marked `Essential` or `Protected`.
    #[error("the system needs it")]
    Essential,
    /// The administrator has put the package on hold.
    #[error("it is on hold")]
    Held,
    /// The package is part of the running kernel.
    #[error("it is part of the running kernel")]
    RunningKernel,
    /// The package is lockkeeper itself.
    #[error("it is needed to update this machine")]
    Lockkeeper,
    /// The package must not be removed, because it matches a glob in `packages.deny`.
    #[error("packages.deny names it")]
    Denied,
    /// `packages.allow` is set, and the package matches none of its globs.
    #[error("packages.allow does not name it")]
    NotAllowed,
}

/// Returns why `package` must not be removed, or `None` if it may be.
#[must_use]
pub fn package_removal_obstacle(
    rules: &PackageSelectionRules,
    package: &PackageRemovalCandidate,
) -> Option<PackageRemovalObstacle> {
    let matches_any = |globs: &[String]| matches_any_glob(globs, &package.name);
    let obstacles = [
        (!rules.removals && !package.is_obsolete, PackageRemovalObstacle::Refused),
        (package.essential, PackageRemovalObstacle::Essential),
        (package.held, PackageRemovalObstacle::Held),
        (package.is_running_kernel && !package.is_obsolete, PackageRemovalObstacle::RunningKernel),
        (package.name == "lockkeeper", PackageRemovalObstacle::Lockkeeper),
        (matches_any(&rules.deny), PackageRemovalObstacle::Denied),
        (!rules.allow.is_empty() && !matches_any(&rules.allow), PackageRemovalObstacle::NotAllowed),
    ];
    obstacles.into_iter().find_map(|(applies, why)| applies.then_some(why))
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::origin::{AllowedOrigins, LinuxDistribution};

    use super::*;

    #[test]
    fn essential_held_and_denied_packages_are_not_removable() {
        let mut rules =
            PackageSelectionRules::new(&AllowedOrigins::All, LinuxDistribution::default()).unwrap();
        let old = PackageRemovalCandidate {
            name: "old".into(),
            essential: false,
            held: false,
            is_running_kernel: false,
            is_obsolete: false,
        };
        assert_eq!(package_removal_obstacle(&rules, &old), Some(PackageRemovalObstacle::Refused));
        rules.removals = true;
        assert_eq!(package_removal_obstacle(&rules, &old), None);
        for (package, why) in [
            (
                PackageRemovalCandidate { essential: true, ..old.clone() },
                PackageRemovalObstacle::Essential,
            ),
            (PackageRemovalCandidate { held: true, ..old.clone() }, PackageRemovalObstacle::Held),
            (
                PackageRemovalCandidate { is_running_kernel: true, ..old.clone() },
                PackageRemovalObstacle::RunningKernel,
            ),
            (
                PackageRemovalCandidate { name: "lockkeeper".into(), ..old.clone() },
                PackageRemovalObstacle::Lockkeeper,
            ),
        ] {
            assert_eq!(package_removal_obstacle(&rules, &package), Some(why));
        }
        rules.deny = vec!["o*".into()];
        assert_eq!(package_removal_obstacle(&rules, &old), Some(PackageRemovalObstacle::Denied));
        rules.deny = vec![];
        rules.allow = vec!["new".into()];
        assert_eq!(
            package_removal_obstacle(&rules, &old),
            Some(PackageRemovalObstacle::NotAllowed)
        );
        rules.allow.push("old".into());
        assert_eq!(package_removal_obstacle(&rules, &old), None);
    }
}
