//! Decides whether an update may remove an installed package.

use super::choice::SelectionRules;
use crate::glob::any_matches;

/// An installed package that an update would remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovalCandidate {
    /// Package name, without architecture.
    pub name: String,
    /// The package is marked `Essential` or `Protected`.
    pub essential: bool,
    /// The administrator has put the package on hold.
    pub held: bool,
    /// The package is part of the running kernel.
    pub is_running_kernel: bool,
}

/// Why a package must not be removed. The message is printed after the package's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemovalObstacle {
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
    /// The package matches a glob in `packages.deny`.
    #[error("packages.deny names it")]
    Denied,
    /// `packages.allow` is set, and the package matches none of its globs.
    #[error("packages.allow does not name it")]
    NotAllowed,
}

/// Returns why `package` must not be removed, or `None` if it may be.
#[must_use]
pub fn removal_obstacle(
    rules: &SelectionRules,
    package: &RemovalCandidate,
) -> Option<RemovalObstacle> {
    let matches_any = |globs: &[String]| any_matches(globs, &package.name);
    let obstacles = [
        (!rules.removals, RemovalObstacle::Refused),
        (package.essential, RemovalObstacle::Essential),
        (package.held, RemovalObstacle::Held),
        (package.is_running_kernel, RemovalObstacle::RunningKernel),
        (package.name == "lockkeeper", RemovalObstacle::Lockkeeper),
        (matches_any(&rules.deny), RemovalObstacle::Denied),
        (!rules.allow.is_empty() && !matches_any(&rules.allow), RemovalObstacle::NotAllowed),
    ];
    obstacles.into_iter().find_map(|(applies, why)| applies.then_some(why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packages::choice::{Distribution, Origins};

    #[test]
    fn essential_held_and_denied_packages_are_not_removable() {
        let mut rules = SelectionRules::new(&Origins::All, Distribution::default()).unwrap();
        let old = RemovalCandidate {
            name: "old".into(),
            essential: false,
            held: false,
            is_running_kernel: false,
        };
        assert_eq!(removal_obstacle(&rules, &old), Some(RemovalObstacle::Refused));
        rules.removals = true;
        assert_eq!(removal_obstacle(&rules, &old), None);
        for (package, why) in [
            (RemovalCandidate { essential: true, ..old.clone() }, RemovalObstacle::Essential),
            (RemovalCandidate { held: true, ..old.clone() }, RemovalObstacle::Held),
            (
                RemovalCandidate { is_running_kernel: true, ..old.clone() },
                RemovalObstacle::RunningKernel,
            ),
            (
                RemovalCandidate { name: "lockkeeper".into(), ..old.clone() },
                RemovalObstacle::Lockkeeper,
            ),
        ] {
            assert_eq!(removal_obstacle(&rules, &package), Some(why));
        }
        rules.deny = vec!["o*".into()];
        assert_eq!(removal_obstacle(&rules, &old), Some(RemovalObstacle::Denied));
        rules.deny = vec![];
        rules.allow = vec!["new".into()];
        assert_eq!(removal_obstacle(&rules, &old), Some(RemovalObstacle::NotAllowed));
        rules.allow.push("old".into());
        assert_eq!(removal_obstacle(&rules, &old), None);
    }
}
