//! May an installed package go, for an update that would have it removed?

use super::choice::Rules;
use crate::glob::any_matches;

/// An installed package that an update would have removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removable {
    /// Package, without architecture.
    pub name: String,
    /// It says itself that the system cannot do without it (`Essential`, `Protected`).
    pub essential: bool,
    /// The admin holds it.
    pub held: bool,
    /// It is part of the kernel that runs.
    pub runs: bool,
}

/// Why a package must stay. The message follows the package's name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemovalObstacle {
    /// The configuration allows no removals.
    #[error("packages.removals is \"refuse\"")]
    Refused,
    /// [`Removable::essential`].
    #[error("the system needs it")]
    Essential,
    /// [`Removable::held`].
    #[error("it is on hold")]
    Held,
    /// [`Removable::runs`].
    #[error("it is part of the kernel that runs")]
    RunningKernel,
    /// The package is lockkeeper.
    #[error("it is what updates this machine")]
    Lockkeeper,
    /// A glob of `packages.deny` matches.
    #[error("packages.deny names it")]
    Denied,
    /// No glob of `packages.allow` matches.
    #[error("packages.allow does not name it")]
    NotAllowed,
}

/// Why the package must stay; `None` when it may be removed.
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
