//! The main transitions of the update cycle: for each phase, how the outcome of its effect selects
//! the next phase.

use std::time::Duration;

use super::{BLOCKED_PAUSE, LONGEST_PAUSE, Machine, Outcome, Phase, Verdict, Word};
use crate::{
    cycle::{
        blocker::{self, Blocker},
        gate,
        invariants::{MAX_APPLY_ORDERS, MAX_UNDO_ORDERS},
        reason,
        state::{Cause, Denied, Ended, Halting, Job, LastCycle, Purpose, Refused, Undone},
    },
    packages::choice::{Code, Objection},
    workloads::health::Evidence,
};

/// How long no cycle starts after an administrator has cancelled one.
const CALLED_OFF_PAUSE: Duration = Duration::from_secs(3600);
/// How often a failing effect is attempted before the cycle aborts or continues without it.
pub(super) const MAX_TRIES: u32 = 5;

impl Machine<'_> {
    pub(super) fn take_phase_outcome(&mut self, outcome: Outcome) {
        match self.state.phase.clone() {
            Phase::Steady | Phase::Running { .. } => self.ignore("no effect is running in this phase"),
            Phase::Probing { job } => self.probed(job, outcome),
            Phase::Queued { job } => self.slot(job, outcome),
            Phase::Leaving => self.left(outcome),
            Phase::Preflight { job } => self.preflight(job, outcome),
            Phase::Draining { job } => self.drained(job, outcome),
            Phase::Recording { job } => self.recorded(job, outcome),
            Phase::Applying { job, orders } => self.applied(job, orders, outcome),
            Phase::Deciding { job } => self.decided(job, outcome),
            Phase::Rebooting { job, requests, .. } => self.reboot_answered(job, requests, outcome),
            Phase::Restoring { job } => self.restored(job, outcome),
            Phase::Verifying { job, healthy_since, .. } => {
                self.verified(job, healthy_since, outcome);
            }
            Phase::Confirming { job } => self.confirmed(job, outcome),
            Phase::Returning { job, ended } => self.undrained(job, ended, outcome),
            Phase::Releasing { job, ended } => self.released(&job, ended, outcome),
            Phase::Undoing { job, orders, .. } => self.undo_answered(job, orders, outcome),
            Phase::Failed { job, cause, .. } => self.failed_answered(job, cause, outcome),
        }
    }

    fn probed(&mut self, job: Job, outcome: Outcome) {
        self.drop_refused(&job, &outcome);
        // etcd's quorum matters only once the slot is held. Until then, another node may be down
        // for its own update.
        let outcome = match outcome {
            Outcome::Probed { inhibitors, blockers, .. } => {
                Outcome::Probed { inhibitors, quorum: Evidence::No, blockers }
            }
            other => other,
        };
        match probe_verdict(&job, outcome) {
            Ok(()) => {
                // The blocker has cleared. Keep the hold-off after an aborted cycle, whose cause
                // only shows once the node is drained.
                if self.state.in_vain == 0 {
                    self.state.hold_off = None;
                }
                self.go(Phase::Queued { job });
            }
            Err(why) => {
                self.hold_off(BLOCKED_PAUSE, why);
                self.go(Phase::Steady);
            }
        }
    }

    fn slot(&mut self, job: Job, outcome: Outcome) {
        match outcome {
            Outcome::SlotGranted => {
                // Recompute the job: a newer plan may have been staged while the node was queued.
                let job = gate::wanted(&self.state, self.policy).unwrap_or(job);
                self.state.store.error = None;
                self.go(Phase::Preflight { job });
            }
            Outcome::Failed(error) => {
                self.hold_off(BLOCKED_PAUSE, Verdict::new(Word::LockStoreUnusable, error));
                self.go(Phase::Leaving);
            }
            other => self.confused(&other),
        }
    }

    fn left(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::LeftQueue { held: false } => self.go(Phase::Steady),
            Outcome::LeftQueue { held: true } => {
                let job = gate::wanted(&self.state, self.policy).unwrap_or_default();
                self.go(Phase::Releasing { job, ended: Ended::GaveBack });
            }
            Outcome::Failed(error) => self.retry(error),
            other => self.confused(&other),
        }
    }

    fn preflight(&mut self, job: Job, outcome: Outcome) {
        self.drop_refused(&job, &outcome);
        let clear = probe_verdict(&job, outcome);
        // A refusal by the gate needs no hold-off: `explain` evaluates the gate itself, so the
        // verdict disappears as soon as it no longer applies.
        if clear.is_ok() && gate::may_wait(&self.state, self.policy, self.now, &job).is_ok() {
            return self.go(Phase::Draining { job });
        }
        if let Err(why) = clear {
            self.hold_off(BLOCKED_PAUSE, why);
        }
        // The node was never drained, so skip `Returning`.
        self.go(Phase::Releasing { job, ended: Ended::GaveBack });
    }

    fn drained(&mut self, job: Job, outcome: Outcome) {
        match outcome {
            // A recovery cycle keeps the workload record from before the failure: a new record
            // would omit the workloads that are down.
            Outcome::Drained if job.cures.is_some() => self.recorded(job, Outcome::Recorded),
            Outcome::Drained => self.go(Phase::Recording { job }),
            Outcome::HookFailed(why) => self.give_back(job, Verdict::new(Word::HookFailed, why)),
            other => self.retry_or_give_back(job, Word::DrainFailed, other),
        }
    }

    fn recorded(&mut self, job: Job, outcome: Outcome) {
        match outcome {
            Outcome::Recorded if job.caller().is_some() => self.go(Phase::Running { job }),
            Outcome::Recorded if job.is_rollback() => self.begin_rollback(job),
            Outcome::Recorded if job.at_boot => self.boot_to_apply(job),
            Outcome::Recorded if job.plan.is_some() => self.go(Phase::Applying { job, orders: 0 }),
            Outcome::Recorded => self.go(Phase::Deciding { job }),
            other => self.retry_or_give_back(job, Word::RecordFailed, other),
        }
    }

    /// Starts the reboot into a boot that installs the plan. Nothing on the machine changes before
    /// that boot.
    fn boot_to_apply(&mut self, job: Job) {
        let often = gate::not_too_often(&self.state, self.now, &job);
        match often.and_then(|()| gate::may_reboot(self.policy, self.now, &job)) {
            Ok(()) => {
                let boot = self.state.boot_id.clone();
                let reason = if job.is_image() {
                    "another system to be tried"
                } else {
                    "updates to be installed while it boots"
                };
                let reasons = vec![reason.to_owned()];
                self.go(Phase::Rebooting { job, boot, reasons, requests: 0 });
            }
            Err(why) => self.give_back(job, why),
        }
    }

    /// Aborts the cycle after the installation was refused without changes, for example because the
    /// staged files are damaged or apt is busy. The plan will be staged again.
    pub(super) fn stage_anew(&mut self, job: Job, reason: String) {
        self.refused(&job, &reason);
        self.forget_stage();
        self.give_back(job, Verdict::new(Word::ApplyRefused, reason));
    }

    /// Handles an installation during boot that was refused. No package changed, but the node has
    /// rebooted, so its workloads must still be restored and verified.
    fn booted_in_vain(&mut self, job: Job, reason: String) {
        self.refused(&job, &reason);
        self.forget_stage();
        self.hold_off_after_vain(Verdict::new(Word::ApplyRefused, reason));
        let job = Job { purpose: Purpose::Update, plan: None, at_boot: false, ..job };
        self.go(Phase::Restoring { job });
    }

    /// Drops a plan or rollback that the executor would refuse, so that it does not hold up other
    /// pending work such as a reboot. Refusals often persist until an administrator acts, so the
    /// delay before staging again grows with the age of the refusal.
    fn drop_refused(&mut self, job: &Job, outcome: &Outcome) {
        let Outcome::Probed { blockers, .. } = outcome else { return };
        if let Some(reasons) = blocker::rollback_refusal(blockers) {
            return self.refuse_rollback(job, reasons.join("; "));
        }
        let Some(reasons) = blockers.iter().find_map(Blocker::refuses_plan) else { return };
        let why = reasons.join("; ");
        self.refused(job, &why);
        self.forget_stage();
        let since = self.state.refused.as_ref().map_or(self.now.wall, |refused| refused.since);
        let lasts = Duration::try_from(self.now.wall.duration_since(since)).unwrap_or_default();
        let pause = lasts.clamp(BLOCKED_PAUSE, LONGEST_PAUSE);
        self.state.supply.next_check = self.now.mono.plus(pause);
    }

    /// Records why and since when the job's update has been refused. The staged plan may be
    /// discarded next, which would otherwise leave no trace of the pending update.
    fn refused(&mut self, job: &Job, why: &str) {
        let Some(plan) = job.plan.as_ref().filter(|_| !job.is_rollback()) else { return };
        let staged = self.state.staged.as_ref().filter(|staged| staged.plan.id == *plan);
        let before = self.state.refused.take();
        let since = before.as_ref().map_or(self.now.wall, |before| before.since);
        let packages = match staged {
            Some(staged) => staged.plan.kept_back(&Objection::new(Code::Refused, why)),
            None => before.map(|before| before.packages).unwrap_or_default(),
        };
        self.state.refused = Some(Refused { why: why.to_owned(), since, packages });
    }

    /// Discards the staged plan, which must not be installed as it is, and schedules an update
    /// check soon.
    fn forget_stage(&mut self) {
        self.state.staged = None;
        self.state.supply.next_check = self.now.mono.plus(BLOCKED_PAUSE);
    }

    fn applied(&mut self, job: Job, orders: u32, outcome: Outcome) {
        match outcome {
            Outcome::Applied => {
                self.state.in_vain = 0;
                self.state.hold_off = None;
                self.state.refused = None;
                self.state.reboots.updated();
                let job = Job { at_boot: false, cures: None, ..job };
                // Skip the reboot decision for a trial image: a second reboot would abandon the
                // image.
                let next =
                    if job.is_trial() { Phase::Restoring { job } } else { Phase::Deciding { job } };
                self.go(next);
            }
            Outcome::ApplyRefused(reason) if job.at_boot && orders <= 1 => {
                self.booted_in_vain(job, reason);
            }
            Outcome::ApplyRefused(reason) if orders <= 1 => self.stage_anew(job, reason),
            Outcome::PackagesFailed(reason) if self.can_undo(&job, Cause::Apply) => {
                self.undo_alone(job, reason);
            }
            Outcome::ApplyRefused(reason)
            | Outcome::ApplyFailed(reason)
            | Outcome::PackagesFailed(reason) => self.fail(job, Cause::Apply, reason),
            Outcome::Failed(error) if orders >= MAX_APPLY_ORDERS => {
                self.fail(job, Cause::Apply, error);
            }
            Outcome::Failed(error) => self.retry(error),
            other if orders >= MAX_APPLY_ORDERS => {
                let reason = format!("unexpected result of the installation: {}", other.word());
                self.fail(job, Cause::Apply, reason);
            }
            other => self.confused(&other),
        }
    }

    /// Fails an installation or rollback that reboots or power cuts have interrupted too often.
    /// Called only after a reboot: within the same boot the transaction may still be running, and
    /// reissuing the effect merely waits for its result.
    pub(crate) fn give_up(&mut self) {
        match self.state.phase.clone() {
            Phase::Applying { job, orders } if orders >= MAX_APPLY_ORDERS => {
                self.fail(job, Cause::Apply, format!("interrupted {orders} times"));
            }
            Phase::Undoing { orders, .. } if orders >= MAX_UNDO_ORDERS => {
                self.not_undone(&format!("interrupted {orders} times"));
            }
            _ => {}
        }
    }

    /// Returns whether the failed job can be rolled back automatically: it has a plan, no rollback
    /// was attempted yet, and no reboot is outstanding. An unconfirmed image is rolled back even if
    /// the policy disables rollbacks.
    pub(super) fn can_undo(&self, job: &Job, cause: Cause) -> bool {
        (self.policy.roll_back || job.is_image())
            && job.plan.is_some()
            && job.undone.is_none()
            && cause != Cause::Reboot
    }

    fn undo_answered(&mut self, job: Job, orders: u32, outcome: Outcome) {
        match outcome {
            Outcome::Undone { notes } => {
                self.state.rollback_notes =
                    notes.map(|text| Verdict::new(Word::RollbackNotes, text).since(self.now.wall));
                self.state.reboots.updated();
                if let Some((job, ..)) = self.after_undo(true) {
                    self.go(Phase::Deciding { job });
                }
            }
            // Only a refusal of the first attempt proves that the machine is unchanged and has not
            // rebooted.
            Outcome::UndoImpossible(why) if job.is_rollback() && orders <= 1 => {
                self.refuse_rollback(&job, why);
                self.go(Phase::Returning { job, ended: Ended::GaveBack });
            }
            Outcome::UndoImpossible(why) => {
                self.not_undone(&format!("no rollback is possible: {why}"));
            }
            Outcome::UndoFailed(why) => self.not_undone(&why),
            Outcome::Awaited(awaited) => self.wait_for(awaited),
            Outcome::Verified(report) if self.looks_on() => self.look_on(report.awaited),
            Outcome::Failed(error) if orders >= MAX_UNDO_ORDERS => self.not_undone(&error),
            Outcome::Failed(error) => self.retry(error),
            other if orders >= MAX_UNDO_ORDERS => {
                self.not_undone(&format!("unexpected result of the rollback: {}", other.word()));
            }
            other => self.confused(&other),
        }
    }

    /// Stores the rollback's result in the job. Returns the job, the cause and reason of the
    /// original failure, and whether the group is halted; `None` outside the `Undoing` phase.
    fn after_undo(&mut self, complete: bool) -> Option<(Job, Cause, String, bool)> {
        let Phase::Undoing { mut job, cause, reason, halted, .. } = self.state.phase.clone() else {
            return None;
        };
        if job.is_rollback() {
            self.state.rollback = None;
        }
        // Do not force a reboot if the administrator's reboot request has already been fulfilled.
        job.always_reboot &= self.state.request.is_some();
        let halted = halted && (complete || job.halting == Halting::Always);
        job.undone = Some(Undone { cause, reason: reason.clone(), complete, halted });
        Some((job, cause, reason, halted))
    }

    fn not_undone(&mut self, why: &str) {
        if let Some((job, cause, reason, halted)) = self.after_undo(false) {
            let reason = reason::followed_by(&reason, "not rolled back", why);
            self.go(Phase::Failed { job, cause, reason, halted, healthy_since: None });
        }
    }

    /// Ends the cycle of a healthy node. After a failure, the group must be halted before the lock
    /// slot is released, so a node whose halt is unpublished returns to `Failed` first.
    pub(super) fn leave(&mut self, job: Job) {
        let ended = match &job.undone {
            Some(Undone { cause, reason, halted: false, .. }) => {
                let (cause, reason) = (*cause, reason.clone());
                return self.go(Phase::Failed {
                    job,
                    cause,
                    reason,
                    halted: false,
                    healthy_since: None,
                });
            }
            Some(Undone { complete: true, .. }) => Ended::RolledBack,
            Some(_) | None => Ended::Done,
        };
        self.go(Phase::Returning { job, ended });
    }

    /// Retries a failed undrain indefinitely: the node keeps its lock slot until it is back in
    /// service.
    fn undrained(&mut self, job: Job, ended: Ended, outcome: Outcome) {
        match outcome {
            Outcome::Undrained => self.go(Phase::Releasing { job, ended }),
            Outcome::Failed(error) => self.retry(error),
            other => self.confused(&other),
        }
    }

    fn released(&mut self, job: &Job, ended: Ended, outcome: Outcome) {
        match outcome {
            Outcome::Released => {
                // Discard the lock store snapshot, which still shows this node as a slot holder.
                self.state.store.view = None;
                if ended != Ended::GaveBack {
                    self.finish(job);
                }
                self.state.last = Some(LastCycle {
                    ended,
                    at: self.now.wall,
                    plan: job.plan.clone(),
                    accepted: job.accepted.clone(),
                    rehearsal: job.purpose == Purpose::Rehearsal
                        && job.accepted.is_none()
                        && ended == Ended::Done,
                });
                self.go(Phase::Steady);
            }
            Outcome::Failed(error) => self.retry(error),
            other => self.confused(&other),
        }
    }

    fn finish(&mut self, job: &Job) {
        if job.plan.is_some() && self.state.staged.as_ref().map(|s| &s.plan.id) == job.plan.as_ref()
        {
            self.state.staged = None;
        }
        self.state.supply.offered = None;
        if job.plan.is_some() {
            // A refused rollback request concerned an earlier update, and is now obsolete.
            self.state.rollback.take_if(|request| !request.is_pending());
        }
        if job.halting == Halting::IfRollbackFails && !job.is_rollback() {
            // Check again soon, to install the rest of the update without the packages that failed.
            self.forget_stage();
        }
    }

    /// Handles `rebootctl cancel`: drops the administrator's pending requests, and aborts a cycle
    /// that has not changed anything yet.
    pub(super) fn cancel(&mut self) {
        let why = |text| Verdict::new(Word::CalledOff, text);
        if let Some(next) = self.state.phase.clone().called_off() {
            self.hold_off(
                CALLED_OFF_PAUSE,
                why("cancelled by an administrator; no update starts for an hour"),
            );
            self.go(next);
        } else if self.state.phase.held().is_some() && !self.end_lost_command() {
            return self.ignore("the cycle has progressed too far to be cancelled");
        } else if self.state.command.is_some() {
            // The waiting `rebootctl run` reads this verdict to learn why its request ended.
            self.hold_off(BLOCKED_PAUSE, why("cancelled by an administrator"));
        }
        self.state.request = None;
        self.state.at_once = None;
        self.state.command = None;
        self.state.rollback = None;
    }

    /// Aborts a cycle that has drained the node but changed nothing. The node is undrained, and
    /// then releases its lock slot.
    pub(super) fn give_back(&mut self, job: Job, why: Verdict) {
        // A `rebootctl run` command is not retried; its caller receives the verdict instead.
        self.state.command = None;
        self.refused(&job, &why.text);
        self.hold_off_after_vain(why);
        self.go(Phase::Returning { job, ended: Ended::GaveBack });
    }

    fn retry_or_give_back(&mut self, job: Job, word: Word, outcome: Outcome) {
        match outcome {
            Outcome::Failed(error) if self.failures() < MAX_TRIES => self.retry(error),
            Outcome::Failed(error) => self.give_back(job, Verdict::new(word, error)),
            other => self.confused(&other),
        }
    }

    /// Denies the job's plan and enters the `Failed` phase, in which the node keeps its lock slot
    /// and halts the group.
    pub(super) fn fail(&mut self, mut job: Job, cause: Cause, reason: String) {
        // An overdue reboot may still happen and install the plan, so keep `at_boot` in that case.
        job.at_boot &= cause == Cause::Reboot;
        job.cures = None;
        let (reason, halted) = match &mut job.undone {
            None => (reason, false),
            Some(undone) => {
                // Store this in the job, so that an unpublished halt is still due after a reboot.
                undone.halted &= job.halting == Halting::Always;
                (
                    reason::followed_by(&undone.reason, "failed after the rollback", &reason),
                    undone.halted,
                )
            }
        };
        self.deny(&job, &reason);
        job.halting = Halting::Always;
        self.go(Phase::Failed { job, cause, reason, halted, healthy_since: None });
    }

    pub(super) fn deny(&mut self, job: &Job, reason: &str) {
        // For a requested rollback, the executor denies the package versions instead.
        if let Some(plan) = job.plan.as_ref().filter(|_| !job.is_rollback()) {
            self.state.refused = None;
            let denied = Denied { reason: reason::limit(reason), at: self.now.wall };
            self.state.denied.insert(plan.clone(), denied);
        }
    }

    /// Handles an outcome that does not belong to the current phase's effect. The effect counts as
    /// not done, and is retried.
    pub(super) fn confused(&mut self, outcome: &Outcome) {
        let text = format!("unexpected result {} in phase {}", outcome.word(), self.state.phase.word());
        self.ignore(&text);
        self.retry(text);
    }
}

fn probe_verdict(job: &Job, outcome: Outcome) -> Result<(), Verdict> {
    match outcome {
        Outcome::Probed { inhibitors, quorum, blockers } => {
            gate::clear(&inhibitors, &quorum)?;
            blocker::clear(job, &blockers)
        }
        Outcome::HookFailed(why) => Err(Verdict::new(Word::HookFailed, why)),
        Outcome::Failed(why) => Err(Verdict::new(Word::ProbeUnknown, why)),
        other => Err(Verdict::new(Word::ProbeUnknown, format!("unexpected result of the check for blockers: {}", other.word()))),
    }
}
