//! `doctor` findings for shipped hooks that are missing, or linked at only some of their hook points.

use lockkeeper_conditions::findings::FindingCode;
use lockkeeper_core::cycle::hook::HookPoint;
use serde::Serialize;

use super::finding::{DoctorFinding, finding};

/// A shipped drain hook that is linked at some of its points, but not at all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HalfLinkedDrain {
    pub name: String,
    pub linked: Vec<HookPoint>,
    pub missing: Vec<HookPoint>,
}

impl HalfLinkedDrain {
    /// Returns the finding: trouble if the hook drains and never undrains, and otherwise a warning.
    #[must_use]
    pub fn diagnose(&self) -> DoctorFinding {
        let name = &self.name;
        let drains = [HookPoint::PreApply, HookPoint::PreReboot]
            .iter()
            .any(|point| self.linked.contains(point));
        let missing: Vec<&str> = self.missing.iter().map(|point| point.name()).collect();
        let problem = format!("the hook {name} is not linked at {}", missing.join(", "));
        let finding = if drains && self.missing.contains(&HookPoint::InService) {
            finding(
                FindingCode::DrainNeverUndone,
                format!("{problem}, so this machine stays drained after an update"),
            )
        } else {
            finding(
                FindingCode::DrainHalfLinked,
                format!("{problem}, so it does only a part of its job"),
            )
        };
        finding.with_commands([format!("rebootctl hooks enable {name}")])
    }
}

/// Returns the finding for a member of a cluster whose shipped hook `name` is not enabled.
#[must_use]
pub fn missing_cluster_hook_finding(name: &str) -> DoctorFinding {
    let text = format!(
        "this machine is in a {name} cluster, but its updates do not wait for the other members"
    );
    finding(FindingCode::ClusterWithoutHook, text)
        .with_commands([format!("rebootctl hooks enable {name}")])
}
