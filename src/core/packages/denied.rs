//! Lists the updates that failed on this node and are not retried automatically, and resolves the
//! argument of `rebootctl allow` to the denials that it lifts.

use std::collections::{BTreeMap, BTreeSet};

use semver::Version;
use serde::{Deserialize, Serialize};

use super::plan::PlanId;
use crate::container_images::{
    name::is_same,
    pull::short,
    recreate::{self, Journal},
};

/// Minimum number of hex digits with which an administrator can abbreviate a plan id.
const LEAST_OF_A_PLAN: usize = 6;
/// Minimum number of hex digits with which an administrator can abbreviate a container image id.
const LEAST_OF_AN_IMAGE: usize = 12;

/// Everything that is denied on this node, except for the denied plans in the agent's own state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Denials {
    /// Denied channel releases, each with its plans that are known to have failed.
    pub releases: BTreeMap<Version, BTreeSet<PlanId>>,
    /// Denied container images.
    pub images: Vec<recreate::Denied>,
    /// Distribution releases that this machine is being upgraded to. None of their packages are
    /// installed.
    #[serde(default)]
    pub upgrades: BTreeSet<String>,
    /// Names of packages that have a denied version.
    #[serde(default)]
    pub packages: BTreeSet<String>,
    /// The names in `packages` that an administrator has rolled back, grouped by the plan that
    /// installed them.
    #[serde(default)]
    pub rollbacks: BTreeMap<PlanId, BTreeSet<String>>,
    /// The distribution releases that this machine already uses. Allowing one of them succeeds and
    /// changes nothing.
    #[serde(default)]
    #[serde(rename = "own")] pub own: BTreeSet<String>,
}

/// The denials that one `rebootctl allow` request lifts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lift {
    pub releases: BTreeSet<Version>,
    pub plans: BTreeSet<PlanId>,
    pub images: Vec<recreate::Denied>,
    /// Distribution releases whose upgrade is confirmed as done.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub upgrades: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub packages: BTreeSet<String>,
    /// The administrator who made the request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
}

/// Why the argument of `rebootctl allow` does not identify a denial.
#[derive(Debug, thiserror::Error)]
pub enum LiftError {
    /// The name is a prefix of several plan ids.
    #[error(
        "\"{name}\" matches several plans: {}",
        .plans.iter().map(PlanId::as_str).collect::<Vec<_>>().join(", ")
    )]
    Ambiguous {
        name: String,
        plans: Vec<PlanId>,
    },
    /// Nothing is denied on this node.
    #[error("\"{0}\" is not denied here, nor is anything else")]
    NothingDenied(String),
    /// The name matches none of this node's denials.
    #[error("\"{name}\" is not denied here; denied: {}", .denied.words().join(", "))]
    NotDenied {
        name: String,
        /// All denials on this node, to list them in the message.
        denied: Box<Lift>,
    },
}

impl Denials {
    /// Resolves `name` to the denials to lift. The name may be a release version, a prefix of a
    /// plan id or image id, an image reference, a distribution codename or a package. `plans` are
    /// the plans that the agent denies.
    ///
    /// A release is lifted together with its plans, and a plan together with its release, because
    /// either denial alone would still block the update. The id of a rolled-back plan selects its
    /// packages.
    ///
    /// # Errors
    /// If `name` matches no denial, or matches several plans.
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
    /// Describes each denial for display: `release 2.0.0`, `plan 0123456789ab`, `image web:1
    /// (docker, 0123456789ab)`, `the upgrade to trixie`.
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

    /// Removes the selected container images from the denied images in `journal`. Returns whether
    /// any was removed.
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
        assert_eq!(lifted("cccccc0"), both, "a plan that the agent no longer lists");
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
        assert_eq!(refused("aaaaaa"), format!("\"aaaaaa\" matches several plans: {both}"));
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
