//! What the answers of the cycle's effects lead to.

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

/// After an admin has called a cycle off, the next one.
const CALLED_OFF_PAUSE: Duration = Duration::from_secs(3600);
/// Tries of a step before the cycle takes its way out.
pub(super) const MAX_TRIES: u32 = 5;

impl Machine<'_> {
    pub(super) fn take_phase_outcome(&mut self, outcome: Outcome) {
        match self.state.phase.clone() {
            Phase::Steady | Phase::Running { .. } => self.ignore("nothing was ordered"),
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
        // Quorum is a matter of the moment the slot is held: now, another node may be down in its turn.
        let outcome = match outcome {
            Outcome::Probed { inhibitors, blockers, .. } => {
                Outcome::Probed { inhibitors, quorum: Evidence::No, blockers }
            }
            other => other,
        };
        match probe_verdict(&job, outcome) {
            Ok(()) => {
                // What was in the way is not any more, unless it is met only once the node is drained.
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
                // What is staged now is what the cycle is about: it may be newer than the ticket.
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
        // What the gate has against it, it will say itself, and only for as long as it is true.
        if clear.is_ok() && gate::may_wait(&self.state, self.policy, self.now, &job).is_ok() {
            return self.go(Phase::Draining { job });
        }
        if let Err(why) = clear {
            self.hold_off(BLOCKED_PAUSE, why);
        }
        // In service all the time: there is nothing to put back.
        self.go(Phase::Releasing { job, ended: Ended::GaveBack });
    }

    fn drained(&mut self, job: Job, outcome: Outcome) {
        match outcome {
            // What ran before the failure is written down, and runs no more.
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

    /// Reboots into a boot that installs the plan. Everything is as it was until then.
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

    /// Nothing was changed: the stage is not to be trusted, or apt is busy. Stage again.
    pub(super) fn stage_anew(&mut self, job: Job, reason: String) {
        self.refused(&job, &reason);
        self.forget_stage();
        self.give_back(job, Verdict::new(Word::ApplyRefused, reason));
    }

    /// No package was changed, and yet the node has booted since it was in service.
    fn booted_in_vain(&mut self, job: Job, reason: String) {
        self.refused(&job, &reason);
        self.forget_stage();
        self.hold_off_after_vain(Verdict::new(Word::ApplyRefused, reason));
        let job = Job { purpose: Purpose::Update, plan: None, at_boot: false, ..job };
        self.go(Phase::Restoring { job });
    }

    /// What else a cycle is for must not wait for a plan that would be refused. What refuses it often does so until
    /// somebody fixes it: the longer that lasts, the more rarely it is staged again.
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

    /// Remembers that an update waits, since when and why: its stage may go, and with it what is wanted.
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

    /// What was staged is not to be applied as it is; the next check comes soon.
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
                // What is tried would be left by another boot, whatever asks for one.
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
                let reason = format!("{} does not answer an apply", other.word());
                self.fail(job, Cause::Apply, reason);
            }
            other => self.confused(&other),
        }
    }

    /// Gives an apply up, or a rollback, that power cuts have interrupted as often as it may be
    /// ordered. In the same boot one may still run: then the order only leads to its answer, and is
    /// not counted.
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

    /// The rollback of a failed plan, unless there is none or it was tried. A system that is not
    /// confirmed is left in any case.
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
            // Only the first order proves that the machine is unchanged, and has not rebooted.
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
                self.not_undone(&format!("{} does not answer an undo", other.word()));
            }
            other => self.confused(&other),
        }
    }

    /// The job with what became of it, what had failed, and whether the group is halted.
    fn after_undo(&mut self, complete: bool) -> Option<(Job, Cause, String, bool)> {
        let Phase::Undoing { mut job, cause, reason, halted, .. } = self.state.phase.clone() else {
            return None;
        };
        if job.is_rollback() {
            self.state.rollback = None;
        }
        // The reboot that was asked for may have been made already.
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

    /// Ends the cycle of a healthy node. A slot is not given back after a failure before the group is
    /// halted.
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

    /// The slot stays until the node is back in service, however long that takes.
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
                // What was seen of the lock has this node's slot in it.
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
            // The refusal was about an earlier update.
            self.state.rollback.take_if(|request| !request.is_pending());
        }
        if job.halting == Halting::IfRollbackFails && !job.is_rollback() {
            // The rest of it is there to be installed.
            self.forget_stage();
        }
    }

    /// Forgets what an admin has asked for, and ends a cycle that has changed nothing yet.
    pub(super) fn cancel(&mut self) {
        let why = |text| Verdict::new(Word::CalledOff, text);
        if let Some(next) = self.state.phase.clone().called_off() {
            self.hold_off(
                CALLED_OFF_PAUSE,
                why("called off by an admin; no update begins for an hour"),
            );
            self.go(next);
        } else if self.state.phase.held().is_some() && !self.end_lost_command() {
            return self.ignore("the cycle is under way and cannot be cancelled");
        } else if self.state.command.is_some() {
            // This is how its caller learns why.
            self.hold_off(BLOCKED_PAUSE, why("called off by an admin"));
        }
        self.state.request = None;
        self.state.at_once = None;
        self.state.command = None;
        self.state.rollback = None;
    }

    /// Ends a cycle that has drained the node and changed nothing.
    pub(super) fn give_back(&mut self, job: Job, why: Verdict) {
        // A command is not tried again: its caller is told why.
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

    /// Keeps the slot, denies the plan, halts the group.
    pub(super) fn fail(&mut self, mut job: Job, cause: Cause, reason: String) {
        // The reboot that did not come may still come, and install it.
        job.at_boot &= cause == Cause::Reboot;
        job.cures = None;
        let (reason, halted) = match &mut job.undone {
            None => (reason, false),
            Some(undone) => {
                // Stored in the job, so that the halt is still due after a reboot.
                undone.halted &= job.halting == Halting::Always;
                (
                    reason::followed_by(&undone.reason, "rolled back, and then", &reason),
                    undone.halted,
                )
            }
        };
        self.deny(&job, &reason);
        job.halting = Halting::Always;
        self.go(Phase::Failed { job, cause, reason, halted, healthy_since: None });
    }

    pub(super) fn deny(&mut self, job: &Job, reason: &str) {
        // After a requested rollback, the executor denies the versions.
        if let Some(plan) = job.plan.as_ref().filter(|_| !job.is_rollback()) {
            self.state.refused = None;
            let denied = Denied { reason: reason::limit(reason), at: self.now.wall };
            self.state.denied.insert(plan.clone(), denied);
        }
    }

    /// An answer of another kind than the order: not understood is not done.
    pub(super) fn confused(&mut self, outcome: &Outcome) {
        let text = format!("{} does not answer {}", outcome.word(), self.state.phase.word());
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
        other => Err(Verdict::new(Word::ProbeUnknown, format!("{} does not answer", other.word()))),
    }
}
