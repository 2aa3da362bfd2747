//! What an admin does not want to be disturbed: a *yes* keeps a cycle from going on.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    job::Job,
    verdict::{Verdict, Word},
};
use crate::workloads::health::Evidence;

/// How long after a boot the clock is given to synchronise.
pub const CLOCK_WAIT: Duration = Duration::from_secs(600);

/// What kind of blocker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Somebody is logged in. A reboot that was asked for with "now" does not wait for them.
    Users,
    /// A unit of `blockers.units` runs.
    Units,
    /// Alerts fire.
    Alerts,
    /// The machine runs on battery.
    Power,
    /// The clock may not have been set yet.
    Clock,
    /// What is staged would be refused.
    Plan,
    /// The requested rollback would be refused.
    Rollback,
    /// A job or a deployment is at work, or something is still starting.
    Work,
    /// Somebody tries an image by hand: a reboot would start it, or leave it.
    Trial,
    /// Somebody installs or removes packages.
    PackagesAtWork,
    /// Packages are half installed. An update finishes that before it begins.
    PackagesBroken,
    /// Somebody has just changed packages, and may go on. Who asks for a reboot does not wait for that.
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
                Verdict::new(Word::PlanRefused, format!("what is staged is not installed: {text}"))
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
                Verdict::new(Word::PackagesBroken, format!("no reboot is made: {text}"))
            }
            Self::PackagesChanged => {
                let text = format!("{text}: a reboot waits until five minutes after that");
                Verdict::new(Word::PackagesChanged, text)
            }
        }
    }

    fn is_unknown(self, why: &str) -> Verdict {
        let what = match self {
            Self::Users => "who is logged in",
            Self::Units => "which units run",
            Self::Alerts => "which alerts fire",
            Self::Work => "what is at work",
            Self::Plan => "whether what is staged may be installed",
            Self::Rollback => "whether the update can be rolled back",
            Self::Clock => "whether the clock is right",
            Self::Trial => "whether an image is tried by hand",
            Self::Power => "whether the machine runs on battery",
            Self::PackagesAtWork | Self::PackagesBroken | Self::PackagesChanged => {
                "whether packages are being installed"
            }
        };
        Verdict::new(Word::ProbeUnknown, format!("{what} cannot be determined: {why}"))
    }
}

/// One look at one kind of blocker.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Blocker {
    /// Which.
    pub kind: Kind,
    /// *Yes* = it blocks; each reason is a sentence.
    pub evidence: Evidence,
}

impl Blocker {
    /// Without a battery, a clock starts at the time of the last shutdown, which may lie in a window. The wait
    /// has an end, because some machines never synchronise their clock.
    #[must_use]
    pub fn clock(uptime: Duration, synchronised: bool) -> Self {
        let why = "the clock is not synchronised yet, so the schedule cannot be trusted; waiting until it \
                   is, or until ten minutes after the boot";
        let doubtful = !synchronised && uptime < CLOCK_WAIT;
        let reasons = vec![why.to_owned()];
        Self::new(Kind::Clock, if doubtful { Evidence::Yes { reasons } } else { Evidence::No })
    }

    /// What was seen of one kind.
    #[must_use]
    pub fn new(kind: Kind, evidence: Evidence) -> Self {
        Self { kind, evidence }
    }

    /// The executor's reasons, if it would certainly refuse what is staged.
    #[must_use]
    pub(crate) fn refuses_plan(&self) -> Option<&[String]> {
        match (&self.evidence, self.kind) {
            (Evidence::Yes { reasons }, Kind::Plan) => Some(reasons),
            _ => None,
        }
    }
}

/// The executor's reasons against the requested rollback. While a package manager is running, a refusal proves nothing.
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

/// May a job go on, by these? Unknown is a no.
///
/// # Errors
/// The verdict of the first that forbids it.
pub fn clear(job: &Job, blockers: &[Blocker]) -> Result<(), Verdict> {
    let counts = |blocker: &&Blocker| match blocker.kind {
        // Who asks for a reboot now is usually logged in.
        Kind::Users => !job.now,
        // It matters only for the window.
        Kind::Clock => !job.now,
        // These forbid a reboot, and the command may be their cure.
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
