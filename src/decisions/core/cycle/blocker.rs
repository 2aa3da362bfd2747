//! Blockers are conditions that keep a cycle from starting, such as logged-in users or firing
//! alerts. The agent probes for them before it queues, and again when it holds the lock slot.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    job::Job,
    verdict::{Verdict, VerdictCode},
};
use crate::health::Evidence;

/// How long after boot a cycle waits for the system clock to synchronise.
pub const CLOCK_SYNC_TIMEOUT: Duration = Duration::from_secs(600);

/// A condition that can keep a cycle from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CycleBlockerKind {
    /// A user is logged in. Ignored for cycles that were requested with `--now`.
    Users,
    /// A systemd unit listed in `blockers.units` is running.
    Units,
    /// Monitoring alerts are firing.
    Alerts,
    /// The machine runs on battery.
    Power,
    /// The system clock is not synchronised yet after boot.
    Clock,
    /// The executor would refuse to install the staged plan.
    Plan,
    /// The executor would refuse the requested rollback.
    Rollback,
    /// A job or a deployment is running, or a service is still starting.
    Work,
    /// An administrator is trying out a system image manually. A reboot would boot or abandon that
    /// image.
    Trial,
    /// Another process is installing or removing packages.
    PackagesAtWork,
    /// Some packages are half installed. An update completes them before it installs anything else.
    PackagesBroken,
    /// Packages were changed moments ago, and more changes may follow. Ignored for reboots that an
    /// administrator requested.
    PackagesChanged,
    /// The cycle would stop a service whose configuration test fails.
    ConfigTest,
    /// The kernel that the next boot starts would not boot.
    Kernel,
    /// A reboot would put a quarantined version into effect.
    Quarantined,
    /// Too few machines of a group would stay in service.
    Group,
    /// Another machine is the first to try a version.
    #[serde(rename = "first-trial")]
    FirstUse,
    /// The installation could make the kernel kill a service.
    Memory,
    /// A required health check cannot be run, so recording would fail after the drain.
    Checks,
}

impl CycleBlockerKind {
    pub(crate) fn blocking_verdict(self, text: String) -> Verdict {
        match self {
            Self::Users => Verdict::new(VerdictCode::UsersLoggedIn, text),
            Self::Units => Verdict::new(VerdictCode::UnitRunning, text),
            Self::Alerts => Verdict::new(VerdictCode::AlertsFiring, text),
            Self::Work => Verdict::new(VerdictCode::AtWork, text),
            Self::Plan => Verdict::new(
                VerdictCode::PlanRefused,
                format!("the staged update cannot be installed: {text}"),
            ),
            Self::Rollback => {
                Verdict::new(VerdictCode::RollbackRefused, format!("cannot roll back: {text}"))
            }
            Self::ConfigTest => Verdict::new(VerdictCode::ConfigTestFailed, text),
            Self::Kernel => Verdict::new(VerdictCode::KernelNotReady, text),
            Self::Quarantined => Verdict::new(VerdictCode::Quarantined, text),
            Self::Group => Verdict::new(VerdictCode::GroupDegraded, text),
            Self::FirstUse => Verdict::new(VerdictCode::FirstUse, text),
            Self::Checks => Verdict::new(VerdictCode::RecordFailed, text),
            Self::Memory => Verdict::new(
                VerdictCode::LowMemory,
                format!("the update waits, because {text}: add swap, or stop a service"),
            ),
            Self::Clock => Verdict::new(VerdictCode::ClockUnset, text),
            Self::Trial => Verdict::new(VerdictCode::ImageTried, text),
            Self::Power => Verdict::new(VerdictCode::OnBattery, format!("on battery: {text}")),
            Self::PackagesAtWork => {
                let text = format!("packages are being installed or removed: {text}");
                Verdict::new(VerdictCode::PackagesAtWork, text)
            }
            Self::PackagesBroken => {
                Verdict::new(VerdictCode::PackagesBroken, format!("the reboot is blocked: {text}"))
            }
            Self::PackagesChanged => {
                let text = format!(
                    "{text}: the reboot waits until packages have been unchanged for five minutes"
                );
                Verdict::new(VerdictCode::PackagesChanged, text)
            }
        }
    }

    fn probe_unknown_verdict(self, why: &str) -> Verdict {
        let question = match self {
            Self::Users => "who is logged in",
            Self::Units => "which units are running",
            Self::Alerts => "which alerts are firing",
            Self::Work => "whether jobs or deployments are running",
            Self::Plan | Self::Memory => "whether the staged update can be installed",
            Self::Rollback => "whether the update can be rolled back",
            Self::ConfigTest => "whether all services could start again",
            Self::Kernel | Self::Quarantined => "whether the next boot would work",
            Self::Group | Self::FirstUse => "what the other machines are doing",
            Self::Checks => "whether the health checks can be run",
            Self::Clock => "whether the clock is synchronised",
            Self::Trial => "whether an image is being tried manually",
            Self::Power => "whether the machine runs on battery",
            Self::PackagesAtWork | Self::PackagesBroken | Self::PackagesChanged => {
                "whether packages are being installed"
            }
        };
        Verdict::new(VerdictCode::ProbeUnknown, format!("cannot determine {question}: {why}"))
    }
}

/// The result of probing for one kind of blocker.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BlockerProbeResult {
    pub kind: CycleBlockerKind,
    /// `Yes` means that the cycle is blocked, with one sentence per reason.
    pub evidence: Evidence,
}

impl BlockerProbeResult {
    /// Returns the clock blocker. A machine without an RTC battery boots with the time of its last
    /// shutdown, which may fall inside a maintenance window. The wait is bounded, because some
    /// machines never synchronise their clock.
    #[must_use]
    pub fn for_clock_sync(uptime: Duration, synchronised: bool) -> Self {
        let why = "the clock is not synchronised yet, so the schedule cannot be trusted; waiting until it \
                   is, or until ten minutes after the boot";
        let doubtful = !synchronised && uptime < CLOCK_SYNC_TIMEOUT;
        let reasons = vec![why.to_owned()];
        Self::new(
            CycleBlockerKind::Clock,
            if doubtful { Evidence::Yes { reasons } } else { Evidence::No },
        )
    }

    #[must_use]
    pub fn new(kind: CycleBlockerKind, evidence: Evidence) -> Self {
        Self { kind, evidence }
    }

    /// Returns the executor's reasons if it would definitely refuse the plan of `job`. A plan waits for memory, but
    /// a requested reboot, which may be meant to free some, does not wait with it.
    #[must_use]
    pub(crate) fn plan_refusal(&self, job: &Job) -> Option<&[String]> {
        match (&self.evidence, self.kind) {
            (Evidence::Yes { reasons }, CycleBlockerKind::Plan) => Some(reasons),
            (Evidence::Yes { reasons }, CycleBlockerKind::Memory) if job.always_reboot => {
                Some(reasons)
            }
            _ => None,
        }
    }
}

/// Returns the executor's reasons for refusing the requested rollback. Returns `None` while a
/// package manager may be running, because the refusal may then be temporary.
#[must_use]
pub(crate) fn rollback_refusal(blockers: &[BlockerProbeResult]) -> Option<&[String]> {
    let of_kind = |kind| blockers.iter().filter(move |blocker| blocker.kind == kind);
    if of_kind(CycleBlockerKind::PackagesAtWork).any(|blocker| blocker.evidence != Evidence::No) {
        return None;
    }
    of_kind(CycleBlockerKind::Rollback).find_map(|blocker| match &blocker.evidence {
        Evidence::Yes { reasons } => Some(reasons.as_slice()),
        Evidence::No | Evidence::Unknown { .. } => None,
    })
}

/// Checks that none of `blockers` stops `job`, and otherwise fails with the verdict of the first
/// one that does. A blocker that could not be determined also stops the job.
pub fn ensure_job_not_blocked(job: &Job, blockers: &[BlockerProbeResult]) -> Result<(), Verdict> {
    let applies_to_job = |blocker: &&BlockerProbeResult| match blocker.kind {
        // An administrator who requests an immediate reboot is usually logged in.
        CycleBlockerKind::Users => !job.immediate,
        // The clock matters only for maintenance windows, which an immediate job ignores.
        CycleBlockerKind::Clock => !job.immediate,
        // These only forbid a reboot, and the administrator's command may be meant to fix them.
        CycleBlockerKind::PackagesBroken
        | CycleBlockerKind::PackagesChanged
        | CycleBlockerKind::Kernel
        | CycleBlockerKind::Quarantined
            if job.run_command_caller().is_some() =>
        {
            false
        }
        CycleBlockerKind::PackagesBroken | CycleBlockerKind::PackagesChanged
            if job.is_contained() =>
        {
            false
        }
        CycleBlockerKind::PackagesBroken => job.plan.is_none() || job.at_boot,
        CycleBlockerKind::PackagesChanged => job.plan.is_none() && !job.always_reboot,
        // A recovery keeps the record from before the failure.
        CycleBlockerKind::Checks => job.recovers_from.is_none(),
        _ => true,
    };
    blockers.iter().filter(applies_to_job).try_for_each(|blocker| match &blocker.evidence {
        Evidence::No => Ok(()),
        Evidence::Yes { reasons } => Err(blocker.kind.blocking_verdict(reasons.join("; "))),
        Evidence::Unknown { why } => Err(blocker.kind.probe_unknown_verdict(why)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blockers_report_their_code_and_immediate_jobs_ignore_logged_in_users() {
        let job = |now| Job {
            plan: None,
            reason: String::new(),
            always_reboot: true,
            immediate: now,
            at_boot: false,
            ..Job::default()
        };
        let yes = || Evidence::Yes { reasons: vec!["anna is logged in".into()] };
        let unknown = || Evidence::Unknown { why: "no answer".into() };
        let code = |now, blockers: &[BlockerProbeResult]| {
            ensure_job_not_blocked(&job(now), blockers).map_err(|v| v.code)
        };
        assert_eq!(code(false, &[]), Ok(()));
        assert_eq!(
            code(false, &[BlockerProbeResult::new(CycleBlockerKind::Users, Evidence::No)]),
            Ok(())
        );
        assert_eq!(
            code(false, &[BlockerProbeResult::new(CycleBlockerKind::Users, yes())]),
            Err("users-logged-in".into())
        );
        assert_eq!(
            code(false, &[BlockerProbeResult::new(CycleBlockerKind::Users, unknown())]),
            Err("probe-unknown".into())
        );
        for (kind, evidence, expected) in [
            (CycleBlockerKind::Users, yes(), Ok(())),
            (CycleBlockerKind::Users, unknown(), Ok(())),
            (CycleBlockerKind::Units, yes(), Err("unit-running".to_owned())),
            (CycleBlockerKind::Alerts, unknown(), Err("probe-unknown".to_owned())),
            (CycleBlockerKind::Power, yes(), Err("on-battery".to_owned())),
            (CycleBlockerKind::Plan, yes(), Err("plan-refused".to_owned())),
            (CycleBlockerKind::Trial, yes(), Err("image-tried".to_owned())),
            (CycleBlockerKind::ConfigTest, yes(), Err("config-test-failed".to_owned())),
            (CycleBlockerKind::Kernel, yes(), Err("kernel-not-ready".to_owned())),
            (CycleBlockerKind::Work, yes(), Err("at-work".to_owned())),
        ] {
            assert_eq!(
                code(true, &[BlockerProbeResult::new(kind, evidence)]),
                expected,
                "{kind:?}"
            );
        }
    }

    #[test]
    fn unsynchronised_clock_blocks_scheduled_jobs_for_ten_minutes_after_boot() {
        let code = |now, seen: &[BlockerProbeResult]| {
            ensure_job_not_blocked(&Job { immediate: now, ..Job::default() }, seen)
                .map_err(|v| v.code)
        };
        let clock = |secs, synchronised| {
            [BlockerProbeResult::for_clock_sync(Duration::from_secs(secs), synchronised)]
        };
        assert_eq!(code(false, &clock(20, false)), Err("clock-unset".to_owned()));
        assert_eq!(code(false, &clock(20, true)), Ok(()));
        assert_eq!(code(false, &clock(600, false)), Ok(()));
        assert_eq!(code(true, &clock(20, false)), Ok(()));
    }
}
