//! Results of probes and health checks, as the executor reports them to the agent. The cycle uses
//! them to decide whether to proceed, and when to release the lock slot to the next node.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    cycle::service::LateFailure,
    disturbance::{Disturbance, DisturbanceKind},
    packages::{plan::PlanId, version::NamedVersion},
    reason::Reason,
    reboot::kernel_trial::KernelTrialStatus,
};

/// The yes, no or unknown result of a probe. `Unknown` is never treated as permission to proceed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "answer")]
pub enum Evidence {
    /// The probe detected the condition that it tests for.
    Yes {
        /// One sentence for each finding of the probe. Never empty.
        reasons: Vec<String>,
    },
    /// The probe ran and did not detect the condition.
    No,
    /// The probe could not be run.
    Unknown { why: String },
}

/// Combines the results of several probes. Any `Yes` wins. Otherwise the result is `No` only if no
/// probe returned `Unknown`.
#[must_use]
pub fn combine_evidence(results: impl IntoIterator<Item = Evidence>) -> Evidence {
    let (mut found, mut unknown) = (Vec::new(), None);
    for result in results {
        match result {
            Evidence::Yes { reasons } => found.extend(reasons),
            Evidence::No => {}
            Evidence::Unknown { why } => unknown = unknown.or(Some(why)),
        }
    }
    match (found.is_empty(), unknown) {
        (false, _) => Evidence::Yes { reasons: found },
        (true, Some(why)) => Evidence::Unknown { why },
        (true, None) => Evidence::No,
    }
}

/// The result of one health poll of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HealthReport {
    /// One message for each current problem, such as `web.service is failed (exit-code)`.
    pub failing: Vec<Reason>,
    /// The names of the workloads and checks that have a problem, such as `web.service`. Some
    /// problems have no name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// One message for each package of the update that may have caused the failures.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "ties")]
    pub suspect_packages: Vec<String>,
    /// The sources of those packages, the most likely first, a kernel on trial, and the container images that have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspects: Vec<NamedVersion>,
    #[serde(default)]
    pub details: Box<FailureDetails>,
    /// Whether the containers of the cycle's container update are healthy, whatever else fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub updated_containers_healthy: bool,
    /// Workloads that systemd or a container engine is still starting. They are neither ready nor
    /// failed.
    #[serde(default)]
    pub awaited: Vec<StartingWorkload>,
    /// Whether something that the update has changed keeps failing with the same error, so that
    /// waiting for `verify.timeout` is pointless.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub conclusive: bool,
    /// The rollback has undone only the suspects, and the other items of the change could go back too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_undo_more: bool,
    /// Set if a new kernel is on trial, or has just failed its trial.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kernel: Option<KernelTrialStatus>,
    /// Set if updates that were installed without their reboot may have caused the failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<EarlierUpdates>,
    /// Set if what fails belongs to a change that was confirmed shortly before, and not to the job's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Box<LateFailure>>,
}

/// What the executor knows of the failures, for [their judgement](crate::quarantine::judgement).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct FailureDetails {
    /// The sources of the update's packages that the failing programs load, or that their packages depend on.
    pub dependencies: Vec<NamedVersion>,
    /// The units and containers that are missing, or whose ports are. Empty if the machine's network fails too.
    pub workloads: BTreeSet<String>,
    /// Those whose programs or units the update's packages have changed, or may have.
    pub changed: BTreeSet<String>,
    /// Those that had a configuration file newer than their process before the update.
    pub edited: BTreeSet<String>,
    /// The packages that have failed to install, and whose old version cannot be configured either.
    pub unconfigured: BTreeSet<String>,
    /// The recorded services that have started or stopped since the cycle began.
    pub restarted: BTreeSet<String>,
    pub disturbances: Vec<Disturbance>,
    /// The facts that are gone because nothing had to start them again. They do not fail the check.
    pub lost: BTreeSet<String>,
}

/// Confirmed updates that are rolled back together with the job that has rebooted into them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EarlierUpdates {
    /// Stands for all of them in a job that has no plan.
    pub newest: PlanId,
    /// The versions to quarantine if no suspect is known.
    pub versions: Vec<NamedVersion>,
}

/// A workload that systemd or a container engine is still starting. lockkeeper does not interrupt
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StartingWorkload {
    /// A description of the workload's state, such as `db.service is activating (start)`.
    pub text: String,
    /// When the workload began to start, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// Whether the node counts as unhealthy until this workload is up.
    #[serde(rename = "missed")]
    pub required: bool,
}

/// Returns whether a workload of this name is a system unit. The names of containers, checks and users'
/// units have a space.
#[must_use]
pub fn is_system_unit(name: &str) -> bool {
    !name.contains(' ')
}

/// Returns whether a workload of this name is a service of the system's manager.
#[must_use]
pub fn is_system_service(name: &str) -> bool {
    name.ends_with(".service") && is_system_unit(name)
}

impl HealthReport {
    /// Returns the report of a check that could not run. That is no health, and no evidence against a version.
    #[must_use]
    pub fn unchecked(error: &str) -> Self {
        let mut report = Self::default();
        report.add_unchecked("the machine", format!("cannot check the machine's health: {error}"));
        report
    }

    pub fn add_unchecked(&mut self, subject: &str, why: String) {
        self.failing.push(why.into());
        self.details.disturbances.push(Disturbance::new(DisturbanceKind::Unchecked, subject));
    }
    pub fn missing_units(&self) -> impl Iterator<Item = &String> {
        self.missing.iter().filter(|name| is_system_unit(name))
    }

    /// Returns the failing workloads, without the socket of a failing service. That fails too once the service has
    /// reached its start limit, which depends on how many clients have tried.
    pub(crate) fn failing_workloads(&self) -> impl Iterator<Item = &String> {
        let all = &self.details.workloads;
        all.iter().filter(|name| {
            name.strip_suffix(".socket")
                .is_none_or(|stem| !all.contains(&format!("{stem}.service")))
        })
    }

    /// Returns whether each failure belongs to a workload or a check, and none to a hook or a package.
    pub(crate) fn has_only_named_failures(&self) -> bool {
        self.failing.len() <= self.missing.len()
    }

    /// Returns whether nothing is failing and no required workload is still starting.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.failing.is_empty() && !self.awaited.iter().any(|awaited| awaited.required)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yes_evidence(reasons: &[&str]) -> Evidence {
        Evidence::Yes { reasons: reasons.iter().map(|r| (*r).to_owned()).collect() }
    }

    #[test]
    fn yes_outweighs_unknown_and_unknown_outweighs_no() {
        let unknown = || Evidence::Unknown { why: "x".into() };
        assert_eq!(combine_evidence([unknown(), yes_evidence(&["a"])]), yes_evidence(&["a"]));
        assert_eq!(
            combine_evidence([yes_evidence(&["a"]), yes_evidence(&["b"])]),
            yes_evidence(&["a", "b"])
        );
        assert_eq!(combine_evidence([Evidence::No, unknown()]), unknown());
        assert_eq!(combine_evidence([Evidence::No, Evidence::No]), Evidence::No);
    }
}
