//! Lists the updates that failed on this node and are not retried automatically, and resolves the
//! argument of `rebootctl allow` to the denials that it lifts.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::{
    image_name::{is_same_image_reference, short_image_id, strip_digest_prefix},
    packages::{
        kernel_name::kernel_release_from_package_name,
        plan::{DataStep, PlanId},
    },
    quarantine::{Quarantine, QuarantineEntry},
};
use lockkeeper_workloads::container_images::journal::{
    ContainerUpdateJournal, DeniedContainerImage,
};
use semver::Version;
use serde::{Deserialize, Serialize};

/// Minimum number of hex digits with which an administrator can abbreviate a plan id.
const MIN_PLAN_ID_PREFIX: usize = 6;
/// Minimum number of hex digits with which an administrator can abbreviate a container image id.
const MIN_IMAGE_ID_PREFIX: usize = 12;

/// Everything that is denied on this node, except for the denied plans in the agent's own state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedUpdates {
    /// Denied channel releases, each with its plans that are known to have failed.
    pub releases: BTreeMap<Version, BTreeSet<PlanId>>,
    /// Denied container images.
    pub images: Vec<DeniedContainerImage>,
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
    #[serde(rename = "own")]
    pub current_releases: BTreeSet<String>,
    /// The updates that convert data, and wait for approval.
    #[serde(default)]
    pub data_steps: Vec<DataStep>,
}

/// The denials that one `rebootctl allow` request lifts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DenialsToLift {
    pub releases: BTreeSet<Version>,
    pub plans: BTreeSet<PlanId>,
    pub images: Vec<DeniedContainerImage>,
    /// Distribution releases whose upgrade is confirmed as done.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub upgrades: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub packages: BTreeSet<String>,
    /// The versions that are lifted from the quarantine, for all machines.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quarantined: Vec<String>,
    /// The updates that convert data, and are approved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data_steps: Vec<DataStep>,
    /// The administrator who made the request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
}

/// Why the argument of `rebootctl allow` does not identify a denial.
#[derive(Debug, thiserror::Error)]
pub enum LiftDenialError {
    /// The name is a prefix of several plan ids.
    #[error(
        "\"{name}\" matches several plans: {}",
        .plans.iter().map(PlanId::as_str).collect::<Vec<_>>().join(", ")
    )]
    Ambiguous { name: String, plans: Vec<PlanId> },
    /// Nothing is denied on this node.
    #[error("\"{0}\" is not denied here, nor is anything else")]
    NothingDenied(String),
    /// The name matches none of this node's denials.
    #[error("\"{name}\" is not denied here; denied: {}", .denied.descriptions().join(", "))]
    NotDenied {
        name: String,
        /// All denials on this node, to list them in the message.
        denied: Box<DenialsToLift>,
    },
}

impl DeniedUpdates {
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
    pub fn find_denials_to_lift(
        &self,
        plans: &BTreeSet<PlanId>,
        name: &str,
    ) -> Result<DenialsToLift, LiftDenialError> {
        let release_plans = self.releases.values().flatten();
        let matching: BTreeSet<&PlanId> = plans
            .iter()
            .chain(release_plans)
            .chain(self.rollbacks.keys())
            .filter(|plan| name.len() >= MIN_PLAN_ID_PREFIX && plan.as_str().starts_with(name))
            .collect();
        if matching.len() > 1 {
            let plans = matching.into_iter().cloned().collect();
            return Err(LiftDenialError::Ambiguous { name: name.to_owned(), plans });
        }
        let is_match = |(version, failed): &(&Version, &BTreeSet<PlanId>)| {
            version.to_string() == name || failed.iter().any(|plan| matching.contains(plan))
        };
        let releases: BTreeMap<_, _> = self.releases.iter().filter(is_match).collect();
        let matching: BTreeSet<&PlanId> =
            releases.values().copied().flatten().chain(matching).collect();
        let rolled_back = matching.iter().filter_map(|plan| self.rollbacks.get(*plan)).flatten();
        let named = self.packages.iter().filter(|package| *package == name);
        let lift = DenialsToLift {
            plans: matching.iter().copied().filter(|plan| plans.contains(*plan)).cloned().collect(),
            releases: releases.keys().copied().cloned().collect(),
            images: self
                .images
                .iter()
                .filter(|image| denied_image_matches_name(image, name))
                .cloned()
                .collect(),
            upgrades: self
                .upgrades
                .union(&self.current_releases)
                .filter(|release| *release == name)
                .cloned()
                .collect(),
            packages: named.chain(rolled_back).cloned().collect(),
            ..DenialsToLift::default()
        };
        if lift == DenialsToLift::default() {
            Err(self.not_denied_error(plans, name))
        } else {
            Ok(lift)
        }
    }

    /// Like [`Self::find_denials_to_lift`], but `name` may also select versions in `quarantine`, or a
    /// data step. Approving a step lifts nothing, because the package's other versions may be bad.
    pub fn find_denials_or_quarantined(
        &self,
        plans: &BTreeSet<PlanId>,
        quarantine: &Quarantine,
        name: &str,
    ) -> Result<DenialsToLift, LiftDenialError> {
        let is_named = |step: &&DataStep| step.package == name || step.product == name;
        let data_steps: Vec<DataStep> = self.data_steps.iter().filter(is_named).cloned().collect();
        if !data_steps.is_empty() {
            return Ok(DenialsToLift { data_steps, ..DenialsToLift::default() });
        }
        let selected = quarantine.selected_by(name);
        let quarantined: Vec<String> = selected.iter().map(QuarantineEntry::summary).collect();
        match self.find_denials_to_lift(plans, name) {
            Err(LiftDenialError::NothingDenied(_) | LiftDenialError::NotDenied { .. })
                if !selected.is_empty() =>
            {
                Ok(DenialsToLift { quarantined, ..DenialsToLift::default() })
            }
            found => Ok(DenialsToLift { quarantined, ..found? }),
        }
    }

    /// Returns the denials of the failed kernels among the `lifted` versions of the quarantine. A kernel that
    /// an administrator has rolled back stays denied.
    #[must_use]
    pub fn find_lifted_kernels(&self, lifted: &[QuarantineEntry]) -> DenialsToLift {
        let versions = lifted.iter().flat_map(|entry| &entry.versions);
        let names =
            versions.flat_map(|version| version.packages.iter().chain([&version.named.name]));
        let kernels: BTreeSet<&str> =
            names.map(String::as_str).filter_map(kernel_release_from_package_name).collect();
        let mut packages = self.packages.clone();
        packages.retain(|name| {
            kernel_release_from_package_name(name).is_some_and(|release| kernels.contains(release))
                && !self.rollbacks.values().any(|rolled_back| rolled_back.contains(name))
        });
        DenialsToLift { packages, ..DenialsToLift::default() }
    }

    fn not_denied_error(&self, plans: &BTreeSet<PlanId>, name: &str) -> LiftDenialError {
        let all = DenialsToLift {
            releases: self.releases.keys().cloned().collect(),
            plans: plans.clone(),
            images: self.images.clone(),
            upgrades: self.upgrades.clone(),
            packages: self.packages.clone(),
            data_steps: self.data_steps.clone(),
            ..DenialsToLift::default()
        };
        let name = name.to_owned();
        if all == DenialsToLift::default() {
            LiftDenialError::NothingDenied(name)
        } else {
            LiftDenialError::NotDenied { name, denied: Box::new(all) }
        }
    }
}

fn denied_image_matches_name(image: &DeniedContainerImage, name: &str) -> bool {
    let (given, id) = (strip_digest_prefix(name), strip_digest_prefix(&image.id));
    let by_id = given.len() >= MIN_IMAGE_ID_PREFIX && id.starts_with(given);
    is_same_image_reference(&image.reference, name) || by_id
}

impl DenialsToLift {
    /// Describes each denial for display: `release 2.0.0`, `plan 0123456789ab`, `image web:1
    /// (docker, 0123456789ab)`, `the upgrade to trixie`.
    #[must_use]
    pub fn descriptions(&self) -> Vec<String> {
        let releases = self.releases.iter().map(|version| format!("release {version}"));
        let plans = self.plans.iter().map(|plan| format!("plan {}", plan.short()));
        let images = self.images.iter().map(|image| {
            let DeniedContainerImage { engine, reference, id, .. } = image;
            format!("image {reference} ({engine}, {})", short_image_id(id))
        });
        let upgrades = self.upgrades.iter().map(|codename| format!("the upgrade to {codename}"));
        let packages = self.packages.iter().map(|package| format!("package {package}"));
        let quarantined =
            self.quarantined.iter().map(|versions| format!("{versions} (on all machines)"));
        releases
            .chain(plans)
            .chain(images)
            .chain(upgrades)
            .chain(packages)
            .chain(quarantined)
            .chain(self.data_steps.iter().map(|step| format!("{} {}", step.package, step.to)))
            .collect()
    }

    /// Removes the selected container images from the denied images in `journal`. Returns whether
    /// any was removed.
    pub fn lift_container_image_denials(&self, journal: &mut ContainerUpdateJournal) -> bool {
        let before = journal.denied.len();
        journal.denied.retain(|image| !self.images.contains(image));
        before != journal.denied.len()
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use lockkeeper_core::packages::version::NamedVersion;
    use lockkeeper_workloads::container::ContainerEngine;

    use super::*;

    fn sample_plan_id(digits: &str) -> PlanId {
        PlanId::parse(&format!("{digits:0<64}")).unwrap()
    }

    fn sample_denied_container_image(reference: &str, digits: &str) -> DeniedContainerImage {
        DeniedContainerImage {
            engine: ContainerEngine::Docker,
            reference: reference.to_owned(),
            id: format!("sha256:{digits:0<64}"),
            why: "it is unhealthy".to_owned(),
        }
    }

    fn sample_denials() -> (DeniedUpdates, BTreeSet<PlanId>) {
        let releases = [
            (Version::new(1, 0, 0), [sample_plan_id("aaaaaa1"), sample_plan_id("cccccc")].into()),
            (Version::new(2, 0, 0), BTreeSet::new()),
        ];
        let images = vec![
            sample_denied_container_image("web:1", "0123456789ab"),
            sample_denied_container_image("db:1", "0123456789ac"),
        ];
        let plans =
            [sample_plan_id("aaaaaa1"), sample_plan_id("aaaaaa2"), sample_plan_id("bbbbbb")].into();
        let (upgrades, own) = (["trixie".to_owned()].into(), ["bookworm".to_owned()].into());
        let packages = ["lab-app".to_owned()].into();
        let rollbacks = [(sample_plan_id("dddddd"), ["lab-app".to_owned()].into())].into();
        (
            DeniedUpdates {
                releases: releases.into(),
                images,
                upgrades,
                packages,
                rollbacks,
                current_releases: own,
                data_steps: Vec::new(),
            },
            plans,
        )
    }

    fn describe_lifted_denials(name: &str) -> Vec<String> {
        let (denials, plans) = sample_denials();
        denials.find_denials_to_lift(&plans, name).unwrap().descriptions()
    }

    #[test]
    fn a_release_and_its_plans_are_lifted_together() {
        let both = ["release 1.0.0", "plan aaaaaa100000"];
        assert_eq!(describe_lifted_denials("1.0.0"), both);
        assert_eq!(describe_lifted_denials("aaaaaa1"), both);
        assert_eq!(
            describe_lifted_denials("cccccc0"),
            both,
            "a plan that the agent no longer lists"
        );
        assert_eq!(describe_lifted_denials("2.0.0"), ["release 2.0.0"]);
        assert_eq!(describe_lifted_denials("bbbbbb"), ["plan bbbbbb000000"]);
    }

    #[test]
    fn an_image_is_matched_by_reference_or_id() {
        let web = ["image web:1 (docker, 0123456789ab)"];
        for name in ["web:1", "0123456789ab", "sha256:0123456789ab0"] {
            assert_eq!(describe_lifted_denials(name), web, "{name}");
        }
        let (denials, plans) = sample_denials();
        let lift = denials.find_denials_to_lift(&plans, "web:1").unwrap();
        let mut journal =
            ContainerUpdateJournal { denied: denials.images, ..ContainerUpdateJournal::default() };
        assert!(
            lift.lift_container_image_denials(&mut journal)
                && !lift.lift_container_image_denials(&mut journal)
        );
        assert_eq!(journal.denied, [sample_denied_container_image("db:1", "0123456789ac")]);
    }

    #[test]
    fn an_upgrade_is_matched_by_codename_even_if_already_allowed() {
        assert_eq!(describe_lifted_denials("trixie"), ["the upgrade to trixie"]);
        assert_eq!(describe_lifted_denials("bookworm"), ["the upgrade to bookworm"]);
        assert_eq!(describe_lifted_denials("lab-app"), ["package lab-app"]);
        assert_eq!(describe_lifted_denials("dddddd"), ["package lab-app"]);
    }

    #[test]
    fn an_unknown_name_is_an_error_that_lists_all_denials() {
        let (denials, plans) = sample_denials();
        let refused =
            |name: &str| denials.find_denials_to_lift(&plans, name).unwrap_err().to_string();
        let both =
            [sample_plan_id("aaaaaa1"), sample_plan_id("aaaaaa2")].map(String::from).join(", ");
        assert_eq!(refused("aaaaaa"), format!("\"aaaaaa\" matches several plans: {both}"));
        let all = "denied: release 1.0.0, release 2.0.0, plan aaaaaa100000, plan aaaaaa200000, \
                   plan bbbbbb000000, image web:1 (docker, 0123456789ab), \
                   image db:1 (docker, 0123456789ac), the upgrade to trixie, package lab-app";
        for name in ["bbbbb", "3.0.0", "web:2", "0123456789", ""] {
            assert_eq!(refused(name), format!("\"{name}\" is not denied here; {all}"));
        }
        let nothing = DeniedUpdates::default()
            .find_denials_to_lift(&BTreeSet::new(), "web")
            .unwrap_err()
            .to_string();
        assert_eq!(nothing, "\"web\" is not denied here, nor is anything else");
    }

    #[test]
    fn lifting_the_quarantine_allows_only_a_failed_kernel_that_was_not_rolled_back() {
        let (failed, rolled_back) = ("linux-image-6.1.0-41-amd64", "linux-image-6.1.0-42-amd64");
        let denials = DeniedUpdates {
            packages: [failed, rolled_back, "lab-app"].map(str::to_owned).into(),
            rollbacks: [(sample_plan_id("dddddd"), [rolled_back.to_owned()].into())].into(),
            ..DeniedUpdates::default()
        };
        for (name, package, is_allowed) in [
            (failed, None, true),
            ("linux-signed-amd64", Some(failed), true),
            ("linux-image-6.1.0-43-amd64", None, false),
            (rolled_back, None, false),
            ("lab-app", None, false),
        ] {
            let version = NamedVersion::new(name, "1");
            let mut entry =
                QuarantineEntry::new([version], None, ("web-1", ""), Timestamp::UNIX_EPOCH);
            entry.versions[0].packages.extend(package.map(str::to_owned));
            let allowed = denials.find_lifted_kernels(&[entry]).packages;
            assert_eq!(
                allowed,
                is_allowed.then(|| failed.to_owned()).into_iter().collect::<BTreeSet<_>>(),
                "{name}"
            );
        }
    }
}
