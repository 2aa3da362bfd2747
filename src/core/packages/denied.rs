//! What failed on this node and is not tried again by itself, and what an admin lifts of that.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use serde::{Deserialize, Serialize};

use super::plan::PlanId;
use crate::container_images::{
    name::is_same,
    pull::short,
    recreate::{self, Journal},
};

/// Least digits by which a plan is named.
const LEAST_OF_A_PLAN: usize = 6;
/// Least digits by which an image is named.
const LEAST_OF_AN_IMAGE: usize = 12;

/// What is denied beside the plans that the agent knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denials {
    /// Releases, each with the plans of it that failed, as far as they are known.
    pub releases: BTreeMap<Version, BTreeSet<PlanId>>,
    /// Images of containers.
    pub images: Vec<recreate::Denied>,
    /// Releases of the distribution that this machine is being upgraded to: nothing of them is installed.
    #[serde(default)]
    pub upgrades: BTreeSet<String>,
    /// Packages in versions that could not be installed.
    #[serde(default)]
    pub packages: BTreeSet<String>,
    /// Those of `packages` that an administrator has rolled back, by their update.
    #[serde(default)]
    pub rollbacks: BTreeMap<PlanId, BTreeSet<String>>,
    /// The releases of the distribution that this machine has: to allow one of them changes nothing.
    #[serde(default)]
    pub own: BTreeSet<String>,
}

/// What is allowed again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lift {
    /// These releases.
    pub releases: BTreeSet<Version>,
    /// These plans.
    pub plans: BTreeSet<PlanId>,
    /// These images.
    pub images: Vec<recreate::Denied>,
    /// These releases of the distribution: the upgrade to them is done.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub upgrades: BTreeSet<String>,
    /// These packages.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub packages: BTreeSet<String>,
    /// Who says so.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
}

/// Why a name does not identify anything to allow again.
#[derive(Debug, thiserror::Error)]
pub enum LiftError {
    /// The name matches several plans.
    #[error(
        "\"{name}\" may be each of these plans: {}",
        .plans.iter().map(PlanId::as_str).collect::<Vec<_>>().join(", ")
    )]
    Ambiguous {
        /// The name that was given.
        name: String,
        /// The plans whose ids begin with it.
        plans: Vec<PlanId>,
    },
    /// Nothing is denied on this node.
    #[error("\"{0}\" is not denied here, nor is anything else")]
    NothingDenied(String),
    /// Only other things are denied.
    #[error("\"{name}\" is not denied here; denied: {}", .denied.words().join(", "))]
    NotDenied {
        /// The name that was given.
        name: String,
        /// Everything that is denied.
        denied: Box<Lift>,
    },
}

impl Denials {
    /// What an admin means by a name: a version, the first digits of a plan or of an image, or the name that
    /// an image was pulled by. A release is lifted with its plans, and a plan with its release: either alone
    /// would still keep the node. A rolled-back plan stands for its packages. `plans`: those the agent denies.
    ///
    /// # Errors
    /// When nothing denied is called so, or several plans are.
    pub fn named(&self, plans: &BTreeSet<PlanId>, name: &str) -> Result<Lift, LiftError> {
        let of_releases = self.releases.values().flatten();
        let meant: BTreeSet<&PlanId> = plans
            .iter()
            .chain(of_releases)
            .chain(self.rollbacks.keys())
            .filter(|plan| name.len() >= LEAST_OF_A_PLAN && plan.as_str().starts_with(name))
            .collect();
        if meant.len() > 1 {
            let plans = meant.into_iter().cloned().collect();
            return Err(LiftError::Ambiguous { name: name.to_owned(), plans });
        }
        let is_meant = |(version, failed): &(&Version, &BTreeSet<PlanId>)| {
            version.to_string() == name || failed.iter().any(|plan| meant.contains(plan))
        };
        let releases: BTreeMap<_, _> = self.releases.iter().filter(is_meant).collect();
        let meant: BTreeSet<&PlanId> = releases.values().copied().flatten().chain(meant).collect();
        let rolled_back = meant.iter().filter_map(|plan| self.rollbacks.get(*plan)).flatten();
        let named = self.packages.iter().filter(|package| *package == name);
        let lift = Lift {
            plans: meant.iter().copied().filter(|plan| plans.contains(*plan)).cloned().collect(),
            releases: releases.keys().copied().cloned().collect(),
            images: self.images.iter().filter(|image| is_called(image, name)).cloned().collect(),
            upgrades: self.upgrades.union(&self.own).filter(|own| *own == name).cloned().collect(),
            packages: named.chain(rolled_back).cloned().collect(),
            by: String::new(),
        };
        if lift == Lift::default() { Err(self.not_denied(plans, name)) } else { Ok(lift) }
    }

    fn not_denied(&self, plans: &BTreeSet<PlanId>, name: &str) -> LiftError {
        let all = Lift {
            releases: self.releases.keys().cloned().collect(),
            plans: plans.clone(),
            images: self.images.clone(),
            upgrades: self.upgrades.clone(),
            packages: self.packages.clone(),
            by: String::new(),
        };
        let name = name.to_owned();
        if all == Lift::default() {
            LiftError::NothingDenied(name)
        } else {
            LiftError::NotDenied { name, denied: Box::new(all) }
        }
    }
}

fn is_called(image: &recreate::Denied, name: &str) -> bool {
    let digits = |id| str::strip_prefix(id, "sha256:").unwrap_or(id);
    let by_id =
        digits(name).len() >= LEAST_OF_AN_IMAGE && digits(&image.id).starts_with(digits(name));
    is_same(&image.reference, name) || by_id
}

impl Lift {
    /// Each in words: `release 2.0.0`, `plan 0123456789ab`, `image web:1 (docker, 0123456789ab)`, `the
    /// upgrade to trixie`.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let releases = self.releases.iter().map(|version| format!("release {version}"));
        let plans = self.plans.iter().map(|plan| format!("plan {}", plan.short()));
        let images = self.images.iter().map(|image| {
            let recreate::Denied { engine, reference, id, .. } = image;
            format!("image {reference} ({engine}, {})", short(id))
        });
        let upgrades = self.upgrades.iter().map(|codename| format!("the upgrade to {codename}"));
        let packages = self.packages.iter().map(|package| format!("package {package}"));
        releases.chain(plans).chain(images).chain(upgrades).chain(packages).collect()
    }

    /// Forgets that these images failed; whether any of them was denied.
    pub fn lift_images(&self, journal: &mut Journal) -> bool {
        let before = journal.denied.len();
        journal.denied.retain(|image| !self.images.contains(image));
        before != journal.denied.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::container::Engine;

    fn plan(digits: &str) -> PlanId {
        PlanId::parse(&format!("{digits:0<64}")).unwrap()
    }

    fn image(reference: &str, digits: &str) -> recreate::Denied {
        recreate::Denied {
            engine: Engine::Docker,
            reference: reference.to_owned(),
            id: format!("sha256:{digits:0<64}"),
            why: "it is unhealthy".to_owned(),
        }
    }

    fn denials() -> (Denials, BTreeSet<PlanId>) {
        let releases = [
            (Version::new(1, 0, 0), [plan("aaaaaa1"), plan("cccccc")].into()),
            (Version::new(2, 0, 0), BTreeSet::new()),
        ];
        let images = vec![image("web:1", "0123456789ab"), image("db:1", "0123456789ac")];
        let plans = [plan("aaaaaa1"), plan("aaaaaa2"), plan("bbbbbb")].into();
        let (upgrades, own) = (["trixie".to_owned()].into(), ["bookworm".to_owned()].into());
        let packages = ["lab-app".to_owned()].into();
        let rollbacks = [(plan("dddddd"), ["lab-app".to_owned()].into())].into();
        (Denials { releases: releases.into(), images, upgrades, packages, rollbacks, own }, plans)
    }

    fn lifted(name: &str) -> Vec<String> {
        let (denials, plans) = denials();
        denials.named(&plans, name).unwrap().words()
    }

    #[test]
    fn a_release_goes_with_its_plans_and_a_plan_with_its_release() {
        let both = ["release 1.0.0", "plan aaaaaa100000"];
        assert_eq!(lifted("1.0.0"), both);
        assert_eq!(lifted("aaaaaa1"), both);
        assert_eq!(lifted("cccccc0"), both, "one that the agent has forgotten");
        assert_eq!(lifted("2.0.0"), ["release 2.0.0"]);
        assert_eq!(lifted("bbbbbb"), ["plan bbbbbb000000"]);
    }

    #[test]
    fn an_image_is_meant_by_its_name_or_by_its_id() {
        let web = ["image web:1 (docker, 0123456789ab)"];
        for name in ["web:1", "0123456789ab", "sha256:0123456789ab0"] {
            assert_eq!(lifted(name), web, "{name}");
        }
        let (denials, plans) = denials();
        let lift = denials.named(&plans, "web:1").unwrap();
        let mut journal = Journal { denied: denials.images, ..Journal::default() };
        assert!(lift.lift_images(&mut journal) && !lift.lift_images(&mut journal));
        assert_eq!(journal.denied, [image("db:1", "0123456789ac")]);
    }

    #[test]
    fn an_upgrade_is_meant_by_its_codename_also_when_it_was_allowed_before() {
        assert_eq!(lifted("trixie"), ["the upgrade to trixie"]);
        assert_eq!(lifted("bookworm"), ["the upgrade to bookworm"]);
        assert_eq!(lifted("lab-app"), ["package lab-app"]);
        assert_eq!(lifted("dddddd"), ["package lab-app"]);
    }

    #[test]
    fn what_is_not_denied_is_refused_with_all_that_is() {
        let (denials, plans) = denials();
        let refused = |name: &str| denials.named(&plans, name).unwrap_err().to_string();
        let both = [plan("aaaaaa1"), plan("aaaaaa2")].map(String::from).join(", ");
        assert_eq!(refused("aaaaaa"), format!("\"aaaaaa\" may be each of these plans: {both}"));
        let all = "denied: release 1.0.0, release 2.0.0, plan aaaaaa100000, plan aaaaaa200000, \
                   plan bbbbbb000000, image web:1 (docker, 0123456789ab), \
                   image db:1 (docker, 0123456789ac), the upgrade to trixie, package lab-app";
        for name in ["bbbbb", "3.0.0", "web:2", "0123456789", ""] {
            assert_eq!(refused(name), format!("\"{name}\" is not denied here; {all}"));
        }
        let nothing = Denials::default().named(&BTreeSet::new(), "web").unwrap_err().to_string();
        assert_eq!(nothing, "\"web\" is not denied here, nor is anything else");
    }
}
