//! Decides whether an update may remove an installed package.

use super::choice::Rules;
use crate::glob::any_matches;

/// An installed package that an update would remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removable {
    /// Package name, without architecture.
    pub name: String,
    /// The package is marked `Essential` or `Protected`.
    pub essential: bool,
    /// The administrator has put the package on hold.
    pub held: bool,
    /// The package is part of the running kernel.
    pub runs: bool,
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
pub fn objection(rules: &Rules, package: &Removable) -> Option<RemovalObstacle> {
    let named = |globs: &[String]| any_matches(globs, &package.name);
    let against = [
        (!rules.removals, RemovalObstacle::Refused),
        (package.essential, RemovalObstacle::Essential),
        (package.held, RemovalObstacle::Held),
        (package.runs, RemovalObstacle::RunningKernel),
        (package.name == "lockkeeper", RemovalObstacle::Lockkeeper),
        (named(&rules.deny), RemovalObstacle::Denied),
        (!rules.allow.is_empty() && !named(&rules.allow), RemovalObstacle::NotAllowed),
    ];
    against.into_iter().find_map(|(applies, why)| applies.then_some(why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packages::choice::{Distribution, Origins};

    #[test]
    fn what_a_machine_or_its_admin_needs_stays() {
        let mut rules = Rules::of(&Origins::All, Distribution::default()).unwrap();
        let old = Removable { name: "old".into(), essential: false, held: false, runs: false };
        assert_eq!(objection(&rules, &old), Some(RemovalObstacle::Refused));
        rules.removals = true;
        assert_eq!(objection(&rules, &old), None);
        for (package, why) in [
            (Removable { essential: true, ..old.clone() }, RemovalObstacle::Essential),
            (Removable { held: true, ..old.clone() }, RemovalObstacle::Held),
            (Removable { runs: true, ..old.clone() }, RemovalObstacle::RunningKernel),
            (Removable { name: "lockkeeper".into(), ..old.clone() }, RemovalObstacle::Lockkeeper),
        ] {
            assert_eq!(objection(&rules, &package), Some(why));
        }
        rules.deny = vec!["o*".into()];
        assert_eq!(objection(&rules, &old), Some(RemovalObstacle::Denied));
        rules.deny = vec![];
        rules.allow = vec!["new".into()];
        assert_eq!(objection(&rules, &old), Some(RemovalObstacle::NotAllowed));
        rules.allow.push("old".into());
        assert_eq!(objection(&rules, &old), None);
    }
}
