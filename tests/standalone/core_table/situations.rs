//! The rows of the transition table: every phase, in each variant that leads to different
//! decisions.

use std::collections::BTreeMap;

use lockkeeper_core::{
    change::ChangeKind,
    cycle::{
        effect::EffectId,
        failure::{Failure, FailureStage},
        policy::{Mode, Policy},
        state::{
            CycleOutcome, CycleStartDelay, DeniedPlan, FailedCycle, FailureCause, Job, JobPurpose,
            Phase, PhaseEffectStatus, PreparationTask, RebootRequest, StagedPlan, State,
        },
        verdict::{Verdict, VerdictCode},
    },
    health::Evidence,
    lock::semaphore::{GroupSemaphore, LockGroupView},
    packages::plan::PlanId,
    reboot::rate_limit::{CompletedReboot, RebootHistory},
    time::{MonotonicTime, Now},
};
use support::builders::{
    NIGHT, NOON, SELECTION_RULES_ID, boot, idle_state, image_plan, job, now, plan, policy,
    staged_state, with_running_effect,
};

use super::{manual, quarantine, rollback};

/// The starting point of one row of the transition table: the agent's state, the policy, and the
/// time.
pub struct Situation {
    pub name: &'static str,
    pub state: State,
    pub policy: Policy,
    pub now: Now,
    /// The id of the effect that the outcomes in this row complete.
    pub id: EffectId,
}

/// The monotonic time of every row, in milliseconds. Each row's phase was entered a minute earlier.
const NOW_MONO_MS: u64 = 10_000_000;
const PHASE_ENTERED_MONO_MS: u64 = NOW_MONO_MS - 60_000;

fn time_in_window() -> Now {
    now(NIGHT, NOW_MONO_MS)
}

fn row(name: &'static str, state: State) -> Situation {
    Situation { name, state, policy: policy("web-1"), now: time_in_window(), id: EffectId(7) }
}

/// Returns a row whose time is outside the maintenance window.
fn row_outside_window(name: &'static str, state: State) -> Situation {
    Situation { now: now(NOON, NOW_MONO_MS), ..row(name, state) }
}

fn phase_entry_time() -> Now {
    now(NIGHT - 60, PHASE_ENTERED_MONO_MS)
}

/// Returns a state in `phase`, with a staged plan and a running effect.
fn in_phase(phase: Phase) -> State {
    with_running_effect(staged_state(phase_entry_time()), phase)
}

/// Returns a state in `phase` whose effect has already failed `tries` times.
fn in_phase_after_failures(tries: u32, phase: Phase) -> State {
    State {
        task: PhaseEffectStatus::Running {
            id: EffectId(7),
            tries,
            since: None,
            error: String::new(),
        },
        ..in_phase(phase)
    }
}

/// Returns a state in `phase` whose effect is postponed until the monotonic time `at`.
fn postponed_until(at: u64, phase: Phase) -> State {
    let at = MonotonicTime(at);
    let since = phase_entry_time().wall;
    State {
        task: PhaseEffectStatus::Later { at, tries: 0, error: String::new(), since },
        ..in_phase(phase)
    }
}

fn update_job() -> Job {
    job(Some(plan(0).id))
}

fn reboot_only_job() -> Job {
    job(None)
}

/// Returns a job that installs its plan during the next boot.
fn install_at_boot_job() -> Job {
    Job { at_boot: true, ..update_job() }
}

/// Returns the job of a system image that has booted and is on trial.
fn image_trial_job() -> Job {
    Job { kind: ChangeKind::SystemImage, ..update_job() }
}

/// Returns the job of a system image that has yet to be booted for its trial.
fn image_boot_job() -> Job {
    Job { at_boot: true, ..image_trial_job() }
}

fn admin_reboot_job() -> Job {
    Job { always_reboot: true, ..update_job() }
}

fn reboot_request(now: bool) -> Option<RebootRequest> {
    Some(RebootRequest { at: phase_entry_time().wall, now, rehearsal: false, order: None })
}

fn rebooting(job: Job, requests: u32) -> Phase {
    Phase::Rebooting { job, boot: boot(1), reasons: vec!["kernel".to_owned()], requests }
}

fn verifying(healthy_since: Option<u64>) -> Phase {
    Phase::Verifying {
        job: update_job(),
        healthy_since: healthy_since.map(MonotonicTime),
        failing: Vec::new(),
    }
}

/// Marks plan 0 as denied, as it would be after failing on this machine.
fn with_denied_plan(mut state: State) -> State {
    state.denied = denied_plans(plan(0).id);
    state
}

fn undoing(halted: bool, orders: u32) -> Phase {
    let reason = "web.service is failed".to_owned();
    Phase::Undoing {
        job: update_job(),
        cause: FailureCause::Health,
        reason: reason.into(),
        halted,
        attempts: orders,
    }
}

fn rolled_back_job(complete: bool, halted: bool) -> Job {
    let mut job = update_job();
    job.note_rollback(FailureCause::Health, &"web.service is failed".into(), complete, halted);
    job
}

fn failed(cause: FailureCause, halted: bool, healthy_since: Option<u64>) -> Phase {
    let reason = "web.service is failed".to_owned();
    Phase::Failed {
        job: update_job(),
        cause,
        reason: reason.into(),
        halted,
        healthy_since: healthy_since.map(MonotonicTime),
    }
}

/// Changes `state` so that the group is no longer halted and a newer plan is staged.
fn with_resumed_group(mut state: State) -> State {
    let view =
        LockGroupView { slots: GroupSemaphore::default(), queue: Vec::new(), settling: false };
    state.store.view = Some([("default".to_owned(), view)].into());
    state.staged = Some(StagedPlan {
        plan: plan(1),
        at: phase_entry_time().wall,
        choice: SELECTION_RULES_ID.to_owned(),
    });
    state
}

/// Returns a job that installs a newer plan to recover from a failed one.
fn recovery_job() -> Job {
    let reason = "web.service is failed".to_owned();
    let failure =
        FailedCycle { job: update_job(), cause: FailureCause::Health, reason: reason.into() };
    Job { recovers_from: Some(Box::new(failure)), ..job(Some(plan(1).id)) }
}

/// Returns a map of denied plans that contains only `id`.
pub fn denied_plans(id: PlanId) -> BTreeMap<PlanId, DeniedPlan> {
    BTreeMap::from([(
        id,
        DeniedPlan { reason: "it broke".into(), at: phase_entry_time().wall, quarantined: false },
    )])
}

fn with_running_check(mut state: State) -> State {
    state.preparation.task = PreparationTask::Checking { id: EffectId(7) };
    state.next_effect = 8;
    state
}

/// Returns the phase's task for rows in which effect id 7 belongs to a check or to staging.
fn phase_task() -> PhaseEffectStatus {
    PhaseEffectStatus::Running { id: EffectId(6), tries: 0, since: None, error: String::new() }
}

fn hold_off(until: u64) -> Option<CycleStartDelay> {
    let why = Verdict::new(VerdictCode::Inhibited, "shutdown is inhibited: backup")
        .with_start_time(phase_entry_time().wall);
    Some(CycleStartDelay { until: MonotonicTime(until), why })
}

/// Returns every row of the transition table, in the order of the cycle.
pub fn all_situations() -> Vec<Situation> {
    [
        preparation_rows(),
        pending_work_rows(),
        queue_rows(),
        slot_held_rows(),
        reboot_rows(),
        cycle_end_rows(),
        failure_rows(),
        system_image_rows(),
        rollback_rows(),
        quarantine::states(phase_entry_time()).map(|(name, state)| row(name, state)).into(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn rollback_rows() -> Vec<Situation> {
    let phases = [
        ("requested rollback, queued", "queued"),
        ("requested rollback, recording", "recording"),
        ("requested rollback, undoing", "undoing"),
        ("requested rollback, confirming", "confirming"),
    ];
    let situation = |(name, phase)| {
        let state = rollback::advance_to_phase(phase);
        let (phase, supply) = (state.phase.clone(), idle_state(phase_entry_time()).preparation);
        row(
            name,
            with_running_effect(
                State { entered: phase_entry_time(), preparation: supply, ..state },
                phase,
            ),
        )
    };
    phases.map(situation).into()
}

fn preparation_rows() -> Vec<Situation> {
    let mut due = idle_state(phase_entry_time());
    due.preparation.next_check = time_in_window().mono;
    let mut denying = with_running_check(idle_state(phase_entry_time()));
    denying.denied = denied_plans(plan(1).id);
    let mut staging = idle_state(phase_entry_time());
    staging.preparation.task = PreparationTask::Staging {
        id: EffectId(7),
        plan: plan(1),
        choice: SELECTION_RULES_ID.to_owned(),
    };
    staging.next_effect = 8;
    let mut broken = with_running_check(idle_state(phase_entry_time()));
    broken.preparation.failures = 3;
    broken.preparation.problem = Some(
        Verdict::new(VerdictCode::CheckFailed, "no route to host")
            .with_start_time(phase_entry_time().wall),
    );
    let mut leaving = State { task: phase_task(), ..in_phase(Phase::Leaving) };
    leaving.preparation.task = staging.preparation.task.clone();
    let queued = State { task: phase_task(), ..in_phase(Phase::Queued { job: update_job() }) };
    vec![
        row("steady, nothing to do", idle_state(phase_entry_time())),
        row("steady, a check is due", due),
        row("steady, checking", with_running_check(idle_state(phase_entry_time()))),
        row("steady, checking after failures", broken),
        row("steady, checking with plan 1 denied", denying),
        row_outside_window(
            "steady, checking with plan 0 staged",
            with_running_check(staged_state(phase_entry_time())),
        ),
        row("steady, staging plan 1", staging),
        row("queued, checking", with_running_check(queued.clone())),
        Situation {
            id: EffectId(6),
            ..row("queued, checking, answers to the acquire", with_running_check(queued))
        },
        Situation {
            id: EffectId(6),
            ..row("leaving, staging, answers to the leave", leaving.clone())
        },
        row("leaving, staging plan 1", leaving),
    ]
}

fn pending_work_rows() -> Vec<Situation> {
    let mut held_off = staged_state(phase_entry_time());
    held_off.hold_off = hold_off(NOW_MONO_MS + 1);
    let mut held_off_no_more = staged_state(phase_entry_time());
    held_off_no_more.hold_off = hold_off(NOW_MONO_MS);
    let mut asked_now = idle_state(phase_entry_time());
    asked_now.request = reboot_request(true);
    let mut pending = idle_state(phase_entry_time());
    pending.reboot_needed = Evidence::Yes { reasons: vec!["kernel".to_owned()] };
    let mut ineffective = pending.clone();
    ineffective.rebooted_for = vec!["kernel".to_owned()];
    let mut part = ineffective.clone();
    part.rebooted_for.push("libc6".to_owned());
    let after_reboots = |secs, count| {
        let mut state = pending.clone();
        let at = now(NIGHT - secs, NOW_MONO_MS - u64::try_from(secs).unwrap() * 1000);
        let last = Some(CompletedReboot { boot: boot(1), at });
        state.reboots = RebootHistory { count, last, ..RebootHistory::default() };
        state
    };
    let mut with_plan = after_reboots(3599, 3);
    with_plan.staged = staged_state(phase_entry_time()).staged;
    let mut asked_after = after_reboots(3599, 3);
    asked_after.request = reboot_request(false);
    let mut off = row("steady, plan staged, strategy off", staged_state(phase_entry_time()));
    off.policy.mode = Mode::Off;
    vec![
        row("steady, plan staged", staged_state(phase_entry_time())),
        row_outside_window("steady, plan staged, window closed", staged_state(phase_entry_time())),
        off,
        row("steady, plan staged, held off", held_off),
        row("steady, plan staged, held off until now", held_off_no_more),
        row_outside_window("steady, reboot asked for now, window closed", asked_now),
        row("steady, reboot pending an hour after the last", after_reboots(3600, 2)),
        row("steady, reboot pending sooner after the last", after_reboots(3599, 1)),
        row("steady, reboot pending after three", after_reboots(7200, 3)),
        row("steady, reboot pending after three, plan staged", with_plan),
        row("steady, reboot asked for after three", asked_after),
        row("steady, reboot pending", pending),
        row("steady, reboot pending for reasons that it did not help", ineffective),
        row("steady, reboot pending for a part of the reasons that it did not help", part),
    ]
}

/// Returns a state in `phase` whose plan was staged before the package selection rules changed.
fn with_outdated_selection_rules(phase: Phase) -> State {
    let mut state = in_phase(phase);
    state.staged = Some(StagedPlan {
        plan: plan(0),
        at: phase_entry_time().wall,
        choice: "security".to_owned(),
    });
    state
}

fn queue_rows() -> Vec<Situation> {
    let mut nothing = in_phase(Phase::Queued { job: update_job() });
    nothing.staged = None;
    let mut newer = in_phase(Phase::Queued { job: update_job() });
    newer.staged = Some(StagedPlan {
        plan: plan(1),
        at: phase_entry_time().wall,
        choice: SELECTION_RULES_ID.to_owned(),
    });
    let mut off = row("queued, strategy off since", in_phase(Phase::Queued { job: update_job() }));
    off.policy.mode = Mode::Off;
    let mut asked = in_phase(Phase::Queued { job: admin_reboot_job() });
    asked.request = reboot_request(false);
    asked.staged = None;
    vec![
        row("probing", in_phase(Phase::Probing { job: update_job() })),
        row("queued", in_phase(Phase::Queued { job: update_job() })),
        row_outside_window(
            "queued, window closed since",
            in_phase(Phase::Queued { job: update_job() }),
        ),
        row("queued, nothing wanted any more", nothing),
        row("queued, a newer plan is staged", newer),
        row(
            "queued, what is staged was chosen by other rules",
            with_outdated_selection_rules(Phase::Queued { job: update_job() }),
        ),
        row("queued for a reboot an admin asked for", asked),
        off,
        row("leaving", in_phase(Phase::Leaving)),
        row("leaving, to be tried again now", postponed_until(NOW_MONO_MS, Phase::Leaving)),
    ]
}

fn slot_held_rows() -> Vec<Situation> {
    let recording = |job| in_phase(Phase::Recording { job });
    let job = Job {
        purpose: JobPurpose::Command(manual::own_caller()),
        immediate: true,
        ..reboot_only_job()
    };
    let lost = State { task: PhaseEffectStatus::Due, ..in_phase(Phase::Running { job }) };
    vec![
        row("preflight", in_phase(Phase::Preflight { job: update_job() })),
        row_outside_window(
            "preflight, window closed since",
            in_phase(Phase::Preflight { job: update_job() }),
        ),
        row("draining", in_phase(Phase::Draining { job: update_job() })),
        row(
            "draining, failed four times",
            in_phase_after_failures(4, Phase::Draining { job: update_job() }),
        ),
        row("recording before a plan", recording(update_job())),
        row("recording before a reboot", recording(reboot_only_job())),
        row("recording before a boot that installs", recording(install_at_boot_job())),
        row_outside_window(
            "recording before a boot that installs, window closed since",
            recording(install_at_boot_job()),
        ),
        row(
            "recording, failed four times",
            in_phase_after_failures(4, Phase::Recording { job: update_job() }),
        ),
        row("running a command", State { command: Some(manual::sample_command()), ..lost.clone() }),
        row("running a command whose caller has gone", lost),
        row("applying, first order", in_phase(Phase::Applying { job: update_job(), attempts: 1 })),
        row("applying, second order", in_phase(Phase::Applying { job: update_job(), attempts: 2 })),
        row(
            "applying, tenth order",
            in_phase_after_failures(9, Phase::Applying { job: update_job(), attempts: 10 }),
        ),
        row("applying, to be ordered again now", {
            postponed_until(NOW_MONO_MS, Phase::Applying { job: update_job(), attempts: 10 })
        }),
        row("booted to install, first order", {
            in_phase(Phase::Applying { job: install_at_boot_job(), attempts: 1 })
        }),
        row("booted to install, second order", {
            in_phase(Phase::Applying { job: install_at_boot_job(), attempts: 2 })
        }),
        row_outside_window(
            "applying, window closed since",
            in_phase(Phase::Applying { job: update_job(), attempts: 1 }),
        ),
    ]
}

fn reboot_rows() -> Vec<Situation> {
    let mut again = in_phase(Phase::Deciding { job: update_job() });
    again.rebooted_for = vec!["kernel".to_owned()];
    again.reboot_needed = Evidence::Yes { reasons: vec!["kernel".to_owned()] };
    let mut with_request = in_phase(Phase::Deciding { job: admin_reboot_job() });
    with_request.request = reboot_request(false);
    let mut often = in_phase(Phase::Deciding { job: reboot_only_job() });
    often.reboots.last = Some(CompletedReboot { boot: boot(1), at: phase_entry_time() });
    let mut after_abort = in_phase(Phase::Recording { job: install_at_boot_job() });
    after_abort.reboots = often.reboots.clone();
    after_abort.aborted_cycles = 1;
    let mut asked_reboot = in_phase(rebooting(admin_reboot_job(), 1));
    asked_reboot.request = reboot_request(false);
    let asked_at_boot = Job { always_reboot: true, ..install_at_boot_job() };
    let mut asked_boot = in_phase(rebooting(asked_at_boot, 1));
    asked_boot.request = reboot_request(false);
    vec![
        row("deciding", in_phase(Phase::Deciding { job: update_job() })),
        row_outside_window(
            "deciding, window closed since",
            in_phase(Phase::Deciding { job: update_job() }),
        ),
        row("deciding, reboot asked for", with_request),
        row("deciding after a reboot for the kernel that did not help", again),
        row("deciding on a reboot a minute after the last", often),
        row("recording before a boot that has installed nothing a minute ago", after_abort),
        row(
            "deciding, failed four times",
            in_phase_after_failures(4, Phase::Deciding { job: update_job() }),
        ),
        row("rebooting, first request", in_phase(rebooting(update_job(), 1))),
        row("rebooting, second request", in_phase(rebooting(update_job(), 2))),
        row("rebooting, fifth request", in_phase(rebooting(update_job(), 5))),
        row("rebooting, asked for, first request", asked_reboot),
        row("rebooting to install, first request", in_phase(rebooting(install_at_boot_job(), 1))),
        row("rebooting to install, second request", in_phase(rebooting(install_at_boot_job(), 2))),
        row("rebooting to install, overdue after five requests", {
            postponed_until(NOW_MONO_MS, rebooting(install_at_boot_job(), 5))
        }),
        row("rebooting to install, reboot asked for", asked_boot),
        row(
            "rebooting, accepted, awaited",
            postponed_until(NOW_MONO_MS + 1, rebooting(update_job(), 1)),
        ),
        row(
            "rebooting, accepted, overdue",
            postponed_until(NOW_MONO_MS, rebooting(update_job(), 1)),
        ),
        row_outside_window(
            "rebooting, overdue, window closed since",
            postponed_until(NOW_MONO_MS, rebooting(update_job(), 1)),
        ),
        row(
            "rebooting, overdue after five requests",
            postponed_until(NOW_MONO_MS, rebooting(update_job(), 5)),
        ),
    ]
}

fn cycle_end_rows() -> Vec<Situation> {
    let mut overdue = in_phase(verifying(None));
    overdue.entered = now(NIGHT - 600, NOW_MONO_MS - 600_000);
    let releasing = |ended| in_phase(Phase::Releasing { job: update_job(), ended });
    let returning = |ended| Phase::Returning { job: update_job(), ended };
    let mut asked_done =
        in_phase(Phase::Releasing { job: admin_reboot_job(), ended: CycleOutcome::Done });
    asked_done.request = reboot_request(false);
    vec![
        row("restoring", in_phase(Phase::Restoring { job: update_job() })),
        row(
            "restoring, failed four times",
            in_phase_after_failures(4, Phase::Restoring { job: update_job() }),
        ),
        row("verifying", in_phase(verifying(None))),
        row("verifying, healthy for 29 s", in_phase(verifying(Some(NOW_MONO_MS - 29_999)))),
        row("verifying, healthy for 30 s", in_phase(verifying(Some(NOW_MONO_MS - 30_000)))),
        row("verifying for ten minutes", overdue),
        row("confirming", in_phase(Phase::Confirming { job: update_job() })),
        row(
            "confirming, failed four times",
            in_phase_after_failures(4, Phase::Confirming { job: update_job() }),
        ),
        row("returning, done", in_phase(returning(CycleOutcome::Done))),
        row("returning, gave back", in_phase(returning(CycleOutcome::Aborted))),
        row(
            "returning, failed ten times",
            in_phase_after_failures(10, returning(CycleOutcome::Done)),
        ),
        row("releasing, done", releasing(CycleOutcome::Done)),
        row("releasing, done, reboot asked for", asked_done),
        row("releasing, gave back", releasing(CycleOutcome::Aborted)),
    ]
}

fn system_image_rows() -> Vec<Situation> {
    let mut staged = staged_state(phase_entry_time());
    staged.staged.as_mut().unwrap().plan = image_plan(0);
    let failed = |halted| {
        let (job, cause) = (image_trial_job(), FailureCause::Health);
        let reason = "web.service is failed".to_owned();
        with_denied_plan(in_phase(Phase::Failed {
            job,
            cause,
            reason: reason.into(),
            halted,
            healthy_since: None,
        }))
    };
    let without_rollback =
        |row: Situation| Situation { policy: Policy { roll_back: false, ..row.policy }, ..row };
    vec![
        row("steady, a system staged", staged),
        row(
            "recording before a system is tried",
            in_phase(Phase::Recording { job: image_boot_job() }),
        ),
        row("rebooting into a system, first request", in_phase(rebooting(image_boot_job(), 1))),
        row(
            "booted to try a system",
            in_phase(Phase::Applying { job: image_boot_job(), attempts: 1 }),
        ),
        row("trying a system, restoring", in_phase(Phase::Restoring { job: image_trial_job() })),
        row("trying a system, healthy for 30 s", {
            let healthy_since = Some(MonotonicTime(NOW_MONO_MS - 30_000));
            in_phase(Phase::Verifying {
                job: image_trial_job(),
                healthy_since,
                failing: Vec::new(),
            })
        }),
        row("trying a system, confirming", in_phase(Phase::Confirming { job: image_trial_job() })),
        row("trying a system, confirming, failed four times", {
            in_phase_after_failures(4, Phase::Confirming { job: image_trial_job() })
        }),
        without_rollback(row(
            "a system failed, not to be rolled back, not halted yet",
            failed(false),
        )),
        row("leaving a system, deciding", {
            in_phase(Phase::Deciding {
                job: Job { kind: ChangeKind::SystemImage, ..rolled_back_job(true, true) },
            })
        }),
    ]
}

fn failure_rows() -> Vec<Situation> {
    let failed_after = |job, halted| {
        let reason = "web.service is failed".to_owned();
        Phase::Failed {
            job,
            cause: FailureCause::Health,
            reason: reason.into(),
            halted,
            healthy_since: None,
        }
    };
    let without_rollback =
        |row: Situation| Situation { policy: Policy { roll_back: false, ..row.policy }, ..row };
    let mut overdue = in_phase(Phase::Verifying {
        job: rolled_back_job(true, true),
        healthy_since: None,
        failing: Vec::new(),
    });
    overdue.entered = now(NIGHT - 600, NOW_MONO_MS - 600_000);
    let mut same = overdue.clone();
    if let Phase::Verifying { job, .. } = &mut same.phase
        && let Some(Failure { stage: FailureStage::RolledBack { unchanged, .. }, blame, .. }) =
            &mut job.failure
    {
        unchanged.push("web.service".to_owned());
        *blame = Some(lockkeeper_core::cycle::quarantine::Blame::default());
    }
    same.reboots.last = Some(CompletedReboot { boot: boot(1), at: same.entered });
    let releasing = |job, ended| in_phase(Phase::Releasing { job, ended });
    let rows = vec![
        row("undone, the same missing for ten minutes", same),
        row("undoing, first order", in_phase(undoing(true, 1))),
        row("undoing, group not halted yet", in_phase(undoing(false, 1))),
        row("undoing, tenth order", in_phase_after_failures(9, undoing(true, 10))),
        row("undone, deciding", in_phase(Phase::Deciding { job: rolled_back_job(true, true) })),
        row("undone, not healthy for ten minutes", overdue),
        row("undone, confirming", in_phase(Phase::Confirming { job: rolled_back_job(true, true) })),
        row("undone, group not halted, confirming", {
            in_phase(Phase::Confirming { job: rolled_back_job(true, false) })
        }),
        row(
            "not undone, confirming",
            in_phase(Phase::Confirming { job: rolled_back_job(false, true) }),
        ),
        row("returning, rolled back", {
            in_phase(Phase::Returning {
                job: rolled_back_job(true, true),
                ended: CycleOutcome::RolledBack,
            })
        }),
        row(
            "releasing, rolled back",
            releasing(rolled_back_job(true, true), CycleOutcome::RolledBack),
        ),
        row(
            "undone, group not halted yet",
            in_phase(failed_after(rolled_back_job(true, false), false)),
        ),
        row("not undone, group halted", in_phase(failed_after(rolled_back_job(false, true), true))),
        without_rollback(row("failed, group not halted, to stay so", {
            in_phase(failed(FailureCause::Health, false, None))
        })),
        row("failed to reboot, group not halted yet", {
            in_phase(failed(FailureCause::Reboot, false, None))
        }),
        row("failed, group not halted yet", in_phase(failed(FailureCause::Health, false, None))),
        row("failed to apply, group halted", in_phase(failed(FailureCause::Apply, true, None))),
        row(
            "failed, not healthy, group halted",
            in_phase(failed(FailureCause::Health, true, None)),
        ),
        row(
            "failed, healthy for 30 s",
            in_phase(failed(FailureCause::Health, true, Some(NOW_MONO_MS - 30_000))),
        ),
        row("failed to reboot, healthy for 30 s", {
            in_phase(failed(FailureCause::Reboot, true, Some(NOW_MONO_MS - 30_000)))
        }),
        row("failed, the group goes on, another plan staged", {
            with_resumed_group(in_phase(failed(FailureCause::Health, true, None)))
        }),
        row(
            "looking before a plan that may cure",
            with_resumed_group(in_phase(Phase::Preflight { job: recovery_job() })),
        ),
        row(
            "draining before a plan that may cure",
            with_resumed_group(in_phase(Phase::Draining { job: recovery_job() })),
        ),
        row("failed to reboot to install", {
            let reason = "the reboot did not come".to_owned();
            let (job, cause) = (install_at_boot_job(), FailureCause::Reboot);
            in_phase(Phase::Failed {
                job,
                cause,
                reason: reason.into(),
                halted: true,
                healthy_since: None,
            })
        }),
    ];
    let deny = |row: Situation| Situation { state: with_denied_plan(row.state), ..row };
    rows.into_iter().map(deny).collect()
}
