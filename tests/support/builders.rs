//! Builders for tests of the core crate: plans, policies, instants, and agent states in any phase.

use std::time::Duration;

use jiff::{
    Timestamp,
    civil::{Time, Weekday},
    tz::TimeZone,
};
use lockkeeper_core::{
    cycle::{
        effect::{Effect, EffectId},
        event::{EffectOutcome, Event},
        policy::{Mode, Policy, RebootSchedule, UnreadableSettings},
        rollback::RollbackRequest,
        state::{Job, Phase, PhaseEffectStatus, StagedPlan, State},
        step::Step,
    },
    packages::{
        kept_back::{KeepBackCode, KeepBackReason, KeptBackPackage},
        plan::{PackageChange, Plan, PlanId, SystemImage},
    },
    time::{BootId, MonotonicTime, Now},
    window::{MaintenanceSchedule, MaintenanceWindow},
};

/// 2026-03-04 03:00 UTC, a Wednesday, in Unix seconds: inside the window of [`nightly_schedule`].
pub const NIGHT: i64 = 1_772_593_200;
/// Noon on the same day as [`NIGHT`]: outside the nightly maintenance window.
pub const NOON: i64 = NIGHT + 9 * 3600;

/// Converts Unix seconds to a timestamp.
pub fn wall(secs: i64) -> Timestamp {
    Timestamp::from_second(secs).unwrap()
}

/// Builds an instant from wall-clock Unix seconds and monotonic milliseconds.
pub fn now(wall_secs: i64, mono: u64) -> Now {
    Now { wall: wall(wall_secs), mono: MonotonicTime(mono) }
}

/// Returns an ordinary update of base-files that is kept back for this reason.
pub fn kept_back_package(code: KeepBackCode, why: &str) -> KeptBackPackage {
    KeptBackPackage {
        name: "base-files".to_owned(),
        arch: "amd64".to_owned(),
        installed: Some("12.4".to_owned()),
        version: "13.8".to_owned(),
        why: KeepBackReason::new(code, why),
        security: false,
    }
}

/// Returns a distinct boot id for each `n`.
pub fn boot(n: u32) -> BootId {
    BootId(format!("boot-{n}"))
}

/// Returns a distinct package plan for each `n`, with `n` + 1 packages.
pub fn plan(n: u32) -> Plan {
    let package = |p: u32| PackageChange {
        name: format!("package-{p}"),
        arch: "all".to_owned(),
        from: Some(format!("1.{n}")),
        to: format!("1.{}", n + 1),
        sha256: "00".to_owned(),
        size: 1000,
        origin: "Debian:12/stable".to_owned(),
        source: None,
    };
    Plan::new((0..=n).map(package).collect()).unwrap()
}

/// Returns a distinct system image plan for each `n`.
pub fn image_plan(n: u32) -> Plan {
    let sha256 = format!("{n:064x}");
    Plan::from_image(SystemImage { version: format!("1.{}", n + 1), sha256, size: 1000 })
}

/// Returns a daily maintenance window from 02:00 to 06:00 UTC; no cycle starts in its last 15
/// minutes.
pub fn nightly_schedule() -> MaintenanceSchedule {
    let days = [
        Weekday::Monday,
        Weekday::Tuesday,
        Weekday::Wednesday,
        Weekday::Thursday,
        Weekday::Friday,
        Weekday::Saturday,
        Weekday::Sunday,
    ];
    let window = MaintenanceWindow {
        days: days.to_vec(),
        monthly: Vec::new(),
        months: Vec::new(),
        start: Time::constant(2, 0, 0, 0),
        length: Duration::from_hours(4),
        end: None,
        zone: TimeZone::UTC,
    };
    MaintenanceSchedule {
        windows: vec![window],
        min_remaining: Duration::from_mins(15),
        ..MaintenanceSchedule::default()
    }
}

/// The id of the package selection rules that the test policy and staged plans share.
pub const SELECTION_RULES_ID: &str = "distribution";

/// Returns a policy with the default delays, updates enabled, and the window of
/// [`nightly_schedule`].
pub fn policy(node: &str) -> Policy {
    Policy {
        mode: Mode::Active,
        schedule: nightly_schedule(),
        catches_up: false,
        reboots: RebootSchedule::WithUpdates,
        reboot_overdue_after: Duration::from_hours(14 * 24),
        livepatch_limit: Duration::ZERO,
        first_check_delay: Duration::from_mins(7),
        check_interval: Duration::from_mins(45),
        check_spread: Duration::from_mins(5),
        reboot_timeout: Duration::from_secs(600),
        verify_settle: Duration::from_secs(30),
        verify_timeout: Duration::from_secs(600),
        selection_rules_id: SELECTION_RULES_ID.to_owned(),
        at_boot: false,
        roll_back: true,
        continues_after_rollback: false,
        images_start_cycle: false,
        accepts_orders: true,
        unreadable_settings: UnreadableSettings::default(),
        node: node.to_owned(),
        name: node.to_owned(),
    }
}

/// Returns the job of a cycle that installs `plan`, or that only reboots if `plan` is `None`.
pub fn job(plan: Option<PlanId>) -> Job {
    let reason = if plan.is_some() { "1 package" } else { "kernel" };
    Job {
        plan,
        reason: reason.to_owned(),
        always_reboot: false,
        immediate: false,
        at_boot: false,
        ..Job::default()
    }
}

/// Returns a request to roll back `plan`, whose saved packages expire in three days.
pub fn rollback_request(plan: PlanId, now: bool) -> RollbackRequest {
    let reason = "rollback of package-0, requested by alice".to_owned();
    let (at, until) = (wall(NIGHT), wall(NIGHT + 3 * 86_400));
    RollbackRequest {
        plan,
        change: None,
        reason,
        at,
        until,
        now,
        refused: None,
        automatic: false,
        order: None,
    }
}

/// Returns a fresh agent state at time `at`, whose next update check is an hour away.
pub fn idle_state(at: Now) -> State {
    let mut state = State::new("nonce".to_owned(), boot(1), at);
    state.preparation.next_check = at.mono.plus(Duration::from_secs(3600));
    state
}

/// Returns an [`idle_state`] in which `plan(0)` is staged.
pub fn staged_state(at: Now) -> State {
    let mut state = idle_state(at);
    state.staged =
        Some(StagedPlan { plan: plan(0), at: at.wall, choice: SELECTION_RULES_ID.to_owned() });
    state
}

/// Moves `state` to `phase`, with effect 7 running and 8 as the next effect id. The time of
/// entering the phase is not changed.
pub fn with_running_effect(mut state: State, phase: Phase) -> State {
    state.phase = phase;
    state.task =
        PhaseEffectStatus::Running { id: EffectId(7), tries: 0, since: None, error: String::new() };
    state.next_effect = 8;
    state
}

/// Returns whether `event` completes the cycle effect that `state` is waiting for.
pub fn completes_running_effect(state: &State, event: &Event) -> bool {
    match (event, &state.task) {
        (Event::Done { id, .. }, PhaseEffectStatus::Running { id: running, .. }) => id == running,
        _ => false,
    }
}

/// Returns the event that reports the outcome of effect `id`.
pub fn done(id: EffectId, outcome: EffectOutcome) -> Event {
    Event::Done { id, outcome }
}

/// Returns the names of a step's effects, in order.
pub fn effect_names(step: &Step) -> Vec<&'static str> {
    step.effects.iter().map(|(_, effect)| effect.name()).collect()
}

/// Returns whether the effect belongs to update preparation (check and stage) rather than to the
/// cycle.
pub fn is_preparation(effect: &Effect) -> bool {
    matches!(effect, Effect::Check | Effect::Stage(_))
}
