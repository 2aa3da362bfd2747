//! What an attempt has to show before quarantined versions count as good: all that has failed with them has been
//! restarted since their installation, and works.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    disturbance::Disturbance,
    health::{HealthReport, is_system_service},
    packages::{plan::PlanId, version::NamedVersion},
    time::BootId,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Proof {
    /// The services that have to be restarted, because they may read the versions only at their start.
    pub services: BTreeSet<String>,
    /// The other workloads, checks and facts that have failed, named as in health reports.
    pub checks: BTreeSet<String>,
    /// The failure came after a reboot. Without `services`, only another one repeats it.
    pub needs_reboot: bool,
    /// The failure came after the health check, so passing that is not enough.
    pub is_late: bool,
    /// The services and checks that did not work when the machine last checked for updates.
    pub(super) stopped: BTreeSet<String>,
    /// The services that still ran the old code then.
    pub(super) unrestarted: BTreeSet<String>,
    pub(super) lacks_reboot: bool,
    pub(super) start: Option<AttemptStart>,
}

/// When the installation of the versions began.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct AttemptStart {
    pub plan: PlanId,
    pub at: Timestamp,
    pub boot: BootId,
}

/// What the executor has measured of the things that retries wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryFacts {
    /// The services and checks that do not work.
    pub down: BTreeSet<String>,
    /// When each service that exists was last started; `None` if it never was, or if it uses replaced files.
    pub started: BTreeMap<String, Option<Timestamp>>,
    /// The quarantined versions of packages that are installed.
    pub installed: BTreeSet<NamedVersion>,
    pub faults: Vec<Disturbance>,
}

impl Proof {
    /// Returns what repeats the failure in `report`.
    pub(crate) fn of_failure(report: &HealthReport, has_rebooted: bool) -> Self {
        let (failing, restarted): (BTreeSet<String>, _) =
            (report.failing_workloads().cloned().collect(), &report.details.restarted);
        let is_service = |name: &&String| is_system_service(name);
        // The service behind a check, a container or the network is unknown, so all restarts are repeated.
        let services = if !failing.is_empty() && failing.is_subset(restarted) {
            failing
        } else if has_rebooted {
            BTreeSet::new()
        } else {
            failing.iter().filter(is_service).chain(restarted).cloned().collect()
        };
        let checks =
            report.missing.iter().filter(|name| !services.contains(*name)).cloned().collect();
        Self { services, checks, needs_reboot: has_rebooted, ..Self::default() }
    }

    /// A change of containers judges and restarts its own workloads, some of which are meant to end.
    pub(crate) fn of_contained_failure(report: &HealthReport) -> Self {
        Self { checks: report.missing_units().cloned().collect(), ..Self::default() }
    }

    pub(crate) fn of_late_failure(services: BTreeSet<String>) -> Self {
        Self { services, is_late: true, ..Self::default() }
    }

    /// Asks for what repeats a further failure, too.
    pub(super) fn add(&mut self, other: &Self) {
        let is_by_reboot =
            [&*self, other].iter().any(|proof| proof.needs_reboot && proof.services.is_empty());
        self.services.extend(other.services.iter().cloned());
        self.checks.extend(other.checks.iter().cloned());
        if is_by_reboot {
            self.checks.append(&mut self.services);
        }
        self.needs_reboot |= other.needs_reboot;
        self.is_late |= other.is_late;
    }

    #[must_use]
    pub fn names(&self) -> BTreeSet<String> {
        &self.services | &self.checks
    }

    /// Returns whether the latest attempt has installed `plan`.
    pub(crate) fn is_tried_by(&self, plan: &PlanId) -> bool {
        self.start.as_ref().is_some_and(|start| start.plan == *plan)
    }

    /// Returns whether only a reboot can complete the attempt that runs in `boot`.
    pub(crate) fn asks_for_reboot(&self, boot: &BootId) -> bool {
        self.needs_reboot
            && self.services.is_empty()
            && self.start.as_ref().is_some_and(|start| start.boot == *boot)
    }

    /// Takes note of `facts`, and returns whether the proof is complete.
    pub(super) fn note_facts(
        &mut self,
        facts: &RetryFacts,
        boot: &BootId,
        is_reboot_pending: bool,
    ) -> bool {
        let installed = self.start.as_ref().map(|start| start.at);
        let is_old = |name: &&String| facts.started.get(*name).is_some_and(|at| *at <= installed);
        self.unrestarted = self.services.iter().filter(is_old).cloned().collect();
        self.stopped = &self.names() & &facts.down;
        let has_rebooted = self.start.as_ref().is_some_and(|start| start.boot != *boot);
        self.lacks_reboot =
            self.asks_for_reboot(boot) || (self.needs_reboot && is_reboot_pending && !has_rebooted);
        self.stopped.is_empty() && self.unrestarted.is_empty() && !self.lacks_reboot
    }

    pub(super) fn forget(&mut self, names: &BTreeSet<String>) {
        for known in [&mut self.services, &mut self.checks, &mut self.stopped] {
            known.retain(|name| !names.contains(name));
        }
    }
}
