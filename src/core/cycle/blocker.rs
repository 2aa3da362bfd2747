//! Blockers are conditions that keep a cycle from starting, such as logged-in users or firing
//! alerts. The agent probes for them before it queues, and again when it holds the lock slot.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    job::Job,
    verdict::{Verdict, Word},
};
use crate::workloads::health::Evidence;

/// How long after boot a cycle waits for the system clock to synchronise.
pub const CLOCK_WAIT: Duration = Duration::from_secs(600);

/// A condition that can keep a cycle from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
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
}

impl Kind {
    fn blocks(self, text: String) -> Verdict {
        match self {
            Self::Users => Verdict::new(Word::UsersLoggedIn, text),
            Self::Units => Verdict::new(Word::UnitRunning, text),
            Self::Alerts => Verdict::new(Word::AlertsFiring, text),
            Self::Work => Verdict::new(Word::AtWork, text),
            Self::Plan => {
                Verdict::new(Word::PlanRefused, format!("the staged update cannot be installed: {text}"))
            }
            Self::Rollback => {
                Verdict::new(Word::RollbackRefused, format!("cannot roll back: {text}"))
            }
            Self::Clock => Verdict::new(Word::ClockUnset, text),
            Self::Trial => Verdict::new(Word::ImageTried, text),
            Self::Power => Verdict::new(Word::OnBattery, format!("on battery: {text}")),
            Self::PackagesAtWork => {
                let text = format!("packages are being installed or removed: {text}");
                Verdict::new(Word::PackagesAtWork, text)
            }
            Self::PackagesBroken => {
                Verdict::new(Word::PackagesBroken, format!("the reboot is blocked: {text}"))
            }
            Self::PackagesChanged => {
                let text = format!("{text}: the reboot waits until packages have been unchanged for five minutes");
                Verdict::new(Word::PackagesChanged, text)
            }
        }
    }

    fn is_unknown(self, why: &str) -> Verdict {
        let what = match self {
            Self::Users => "who is logged in",
            Self::Units => "which units are running",
            Self::Alerts => "which alerts are firing",
            Self::Work => "whether jobs or deployments are running",
            Self::Plan => "whether the staged update can be installed",
            Self::Rollback => "whether the update can be rolled back",
            Self::Clock => "whether the clock is synchronised",
            Self::Trial => "whether an image is being tried manually",
            Self::Power => "whether the machine runs on battery",
            Self::PackagesAtWork | Self::PackagesBroken | Self::PackagesChanged => {
                "whether packages are being installed"
            }
        };
        Verdict::new(Word::ProbeUnknown, format!("cannot determine {what}: {why}"))
    }
}

/// The result of probing for one kind of blocker.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Blocker {
    pub kind: Kind,
    /// `Yes` means that the cycle is blocked, with one sentence per reason.
    pub evidence: Evidence,
}

impl Blocker {
    /// Returns the clock blocker. A machine without an RTC battery boots with the time of its last
    /// shutdown, which may fall inside a maintenance window. The wait is bounded, because some
    /// machines never synchronise their clock.
    #[must_use]
    pub fn clock(uptime: Duration, synchronised: bool) -> Self {
        let why = "the clock is not synchronised yet, so the schedule cannot be trusted; waiting until it \
                   is, or until ten minutes after the boot";
        let doubtful = !synchronised && uptime < CLOCK_WAIT;
        let reasons = vec![why.to_owned()];
        Self::new(Kind::Clock, if doubtful { Evidence::Yes { reasons } } else { Evidence::No })
    }

    #[must_use]
    pub fn new(kind: Kind, evidence: Evidence) -> Self {
        Self { kind, evidence }
    }

    /// Returns the executor's reasons if it would definitely refuse the staged plan.
    #[must_use]
    pub(crate) fn refuses_plan(&self) -> Option<&[String]> {
        match (&self.evidence, self.kind) {
            (Evidence::Yes { reasons }, Kind::Plan) => Some(reasons),
            _ => None,
        }
    }
}

/// Returns the executor's reasons for refusing the requested rollback. Returns `None` while a
/// package manager may be running, because the refusal may then be temporary.
#[must_use]
pub(crate) fn rollback_refusal(blockers: &[Blocker]) -> Option<&[String]> {
    let of = |kind| blockers.iter().filter(move |blocker| blocker.kind == kind);
    if of(Kind::PackagesAtWork).any(|blocker| blocker.evidence != Evidence::No) {
        return None;
    }
    of(Kind::Rollback).find_map(|blocker| match &blocker.evidence {
        Evidence::Yes { reasons } => Some(reasons.as_slice()),
        Evidence::No | Evidence::Unknown { .. } => None,
    })
}

/// Checks that none of `blockers` stops `job`, and otherwise fails with the verdict of the first
/// one that does. A blocker that could not be determined also stops the job.
pub fn clear(job: &Job, blockers: &[Blocker]) -> Result<(), Verdict> {
    let counts = |blocker: &&Blocker| match blocker.kind {
        // An administrator who requests an immediate reboot is usually logged in.
        Kind::Users => !job.now,
        // The clock matters only for maintenance windows, which an immediate job ignores.
        Kind::Clock => !job.now,
        // These two only forbid a reboot, and the administrator's command may be meant to fix them.
        Kind::PackagesBroken | Kind::PackagesChanged if job.caller().is_some() => false,
        Kind::PackagesBroken => job.plan.is_none() || job.at_boot,
        Kind::PackagesChanged => job.plan.is_none() && !job.always_reboot,
        _ => true,
    };
    blockers.iter().filter(counts).try_for_each(|blocker| match &blocker.evidence {
        Evidence::No => Ok(()),
        Evidence::Yes { reasons } => Err(blocker.kind.blocks(reasons.join("; "))),
        Evidence::Unknown { why } => Err(blocker.kind.is_unknown(why)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_blocks_by_its_word_and_only_users_give_way_to_now() {
        let job = |now| Job {
            plan: None,
            reason: String::new(),
            always_reboot: true,
            now,
            at_boot: false,
            ..Job::default()
        };
        let yes = || Evidence::Yes { reasons: vec!["anna is logged in".into()] };
        let unknown = || Evidence::Unknown { why: "no answer".into() };
        let code = |now, blockers: &[Blocker]| clear(&job(now), blockers).map_err(|v| v.code);
        assert_eq!(code(false, &[]), Ok(()));
        assert_eq!(code(false, &[Blocker::new(Kind::Users, Evidence::No)]), Ok(()));
        assert_eq!(code(false, &[Blocker::new(Kind::Users, yes())]), Err("users-logged-in".into()));
        assert_eq!(
            code(false, &[Blocker::new(Kind::Users, unknown())]),
            Err("probe-unknown".into())
        );
        for (kind, evidence, expected) in [
            (Kind::Users, yes(), Ok(())),
            (Kind::Users, unknown(), Ok(())),
            (Kind::Units, yes(), Err("unit-running".to_owned())),
            (Kind::Alerts, unknown(), Err("probe-unknown".to_owned())),
            (Kind::Power, yes(), Err("on-battery".to_owned())),
            (Kind::Plan, yes(), Err("plan-refused".to_owned())),
            (Kind::Trial, yes(), Err("image-tried".to_owned())),
            (Kind::Work, yes(), Err("at-work".to_owned())),
        ] {
            assert_eq!(code(true, &[Blocker::new(kind, evidence)]), expected, "{kind:?}");
        }
    }

    #[test]
    fn a_clock_that_is_not_set_after_a_boot_opens_no_window() {
        let code =
            |now, seen: &[Blocker]| clear(&Job { now, ..Job::default() }, seen).map_err(|v| v.code);
        let clock = |secs, synchronised| [Blocker::clock(Duration::from_secs(secs), synchronised)];
        assert_eq!(code(false, &clock(20, false)), Err("clock-unset".to_owned()));
        assert_eq!(code(false, &clock(20, true)), Ok(()));
        assert_eq!(code(false, &clock(600, false)), Ok(()));
        assert_eq!(code(true, &clock(20, false)), Ok(()));
    }
}
