//! Tests what a failure quarantines, when the group goes on without a halt, and how a machine waits
//! for a quarantined version.

use std::time::Duration;

use lockkeeper_core::{
    change::Change,
    cycle::{
        event::{EffectOutcome, Event, InstallFailure},
        explain::explain_agent_state,
        failure::Failure,
        policy::Policy,
        quarantine::{Blame, QuarantineReceipt},
        recovery::{Recovery, WayOut},
        state::{
            CycleOutcome, FailureCause, Job, LastCycle, Phase, PhaseEffectStatus, PreparationTask,
            State,
        },
        step::step,
    },
    health::{Evidence, HealthReport},
    packages::version::NamedVersion,
    quarantine::{Lift, Quarantine, QuarantineChange, QuarantineEntry},
    time::Now,
};
use support::builders::{
    NIGHT, done, effect_names, idle_state, job, now, plan, policy, rollback_request, staged_state,
    wall, with_running_effect,
};

use super::{
    events::{acceptance, checked},
    situations::denied_plans,
};

const DAY: i64 = 86_400;

/// Returns the entry of another machine, on which `plan(n)` has failed.
pub fn entry_for_plan(n: u32) -> QuarantineEntry {
    let (plan, why) = (plan(n), ("web-2", "web.service is failed"));
    let entry =
        QuarantineEntry::new(Change::from(&plan).suspects(), Some(&plan), why, wall(NIGHT - 60));
    QuarantineEntry { node: Some("web-2".to_owned()), ..entry }
}

pub fn of_plan(n: u32) -> Quarantine {
    Quarantine { entries: vec![entry_for_plan(n)], ..Quarantine::default() }
}

pub fn stored(quarantine: Quarantine, is_obeyed: bool) -> EffectOutcome {
    EffectOutcome::Quarantined(QuarantineReceipt::Stored { quarantine, is_obeyed })
}

pub fn script_failure(reason: &str) -> EffectOutcome {
    let suspects = Change::from(&plan(0)).suspects();
    EffectOutcome::ApplyFailed(InstallFailure { suspects, ..reason.into() })
}

/// Returns the rows of the transition table in which the quarantine decides.
pub fn states(entered: Now) -> [(&'static str, State); 3] {
    let in_phase = |phase| with_running_effect(staged_state(entered), phase);
    let quarantined = |phase| {
        let mut state = in_phase(phase);
        state.quarantine.fleet = of_plan(0);
        state
    };
    let job = || job(Some(plan(0).id));
    let applying = in_phase(Phase::Applying { job: job(), attempts: 1 });
    let mut agent = Agent { state: applying, policy: policy("web-1"), now: entered };
    agent.answer(script_failure("the script of web failed"));
    let failed = with_running_effect(agent.state.clone(), agent.state.phase);
    [
        ("script failed, not quarantined yet", failed),
        ("preflight, plan quarantined since", quarantined(Phase::Preflight { job: job() })),
        ("recording, plan quarantined since", quarantined(Phase::Recording { job: job() })),
    ]
}

pub struct Agent {
    pub state: State,
    pub policy: Policy,
    pub now: Now,
}

impl Agent {
    /// Returns an agent that has installed `plan(2)`, with three packages, and is out of time.
    pub fn verifying(continues_after_rollback: bool) -> Self {
        let mut state = staged_state(now(NIGHT, 0));
        state.staged.as_mut().unwrap().plan = plan(2);
        let job = job(Some(plan(2).id));
        let phase = Phase::Verifying { job, healthy_since: None, failing: Vec::new() };
        Self {
            state: with_running_effect(state, phase),
            policy: Policy { continues_after_rollback, ..policy("web-1") },
            now: now(NIGHT, 601_000),
        }
    }

    /// Returns the names of the effects that follow `event`.
    pub fn send(&mut self, event: Event) -> String {
        let result = step(&self.state, &self.policy, self.now, event);
        assert_eq!(result.ignored, None);
        let names = effect_names(&result).join(" ");
        self.state = result.state;
        names
    }

    pub fn answer(&mut self, outcome: EffectOutcome) -> String {
        if let PhaseEffectStatus::Later { at, .. } = self.state.task {
            self.now.mono = at.plus(Duration::from_secs(30));
            self.send(Event::Tick);
        }
        let id = match (&self.state.task, &self.state.preparation.task) {
            (PhaseEffectStatus::Running { id, .. }, _) | (_, PreparationTask::Checking { id }) => {
                id
            }
            other => panic!("no effect is running: {other:?}"),
        };
        self.send(done(*id, outcome))
    }

    /// Lets a store that has `before` accept the agent's write.
    pub fn write_to(&mut self, before: &Quarantine, is_obeyed: bool) -> String {
        let change = self.state.quarantine.unwritten.as_ref().unwrap();
        self.answer(stored(before.with_change(change).unwrap(), is_obeyed))
    }

    /// Answers a rollback, after which the machine is healthy.
    fn roll_back(&mut self) -> String {
        self.answer(EffectOutcome::RolledBack { notes: None });
        self.answer(EffectOutcome::RebootEvidenceRead(Evidence::No));
        self.answer(EffectOutcome::Restored(Vec::new()));
        self.become_healthy()
    }

    pub fn become_healthy(&mut self) -> String {
        while matches!(self.state.phase, Phase::Verifying { .. }) {
            self.answer(EffectOutcome::Verified(HealthReport::default()));
        }
        self.answer(EffectOutcome::Confirmed)
    }

    pub fn quarantined(&self) -> String {
        self.state.quarantine.effective().entries.iter().map(QuarantineEntry::summary).collect()
    }
}

fn unhealthy(failing: &str, suspects: &[&str]) -> HealthReport {
    HealthReport {
        failing: vec![failing.into()],
        suspects: suspects.iter().map(|name| NamedVersion::new(name, "1.3")).collect(),
        ..HealthReport::default()
    }
}

fn with_suspect() -> EffectOutcome {
    EffectOutcome::Verified(unhealthy("web.service is failed", &["package-1"]))
}

fn without_suspect() -> EffectOutcome {
    EffectOutcome::Verified(unhealthy("web.service is failed", &[]))
}

#[test]
fn failure_quarantines_the_suspects_or_else_all_that_has_changed() {
    let disk_full = unhealthy("db.service is failed: No space left on device", &["package-1"]);
    for (outcome, expected) in [
        (with_suspect(), "package-1 1.3"),
        (without_suspect(), "package-0 1.3, package-1 1.3, package-2 1.3"),
        (EffectOutcome::Verified(disk_full), "package-1 1.3"),
    ] {
        let mut agent = Agent::verifying(true);
        let next = agent.answer(outcome);
        assert_eq!(agent.quarantined(), expected);
        assert_eq!(next, "quarantine");
    }
}

#[test]
fn group_goes_on_only_if_the_quarantine_is_known_to_contain_the_failure() {
    let failed_yesterday = Quarantine { failures: vec![wall(NIGHT - DAY)], ..of_plan(0) };
    for (case, continues, outcome, store, is_obeyed, expected) in [
        ("all is known", true, with_suspect(), Quarantine::default(), true, "undo"),
        ("the setting is off", false, with_suspect(), Quarantine::default(), true, "halt"),
        ("the cause is unknown", true, without_suspect(), Quarantine::default(), true, "undo"),
        ("an agent is too old", true, with_suspect(), Quarantine::default(), false, "halt"),
        ("another version has failed", true, with_suspect(), failed_yesterday, true, "undo"),
    ] {
        let mut agent = Agent::verifying(continues);
        agent.answer(outcome);
        assert_eq!(agent.write_to(&store, is_obeyed), expected, "{case}");
    }
    for receipt in [QuarantineReceipt::Refused, QuarantineReceipt::Unsupported] {
        let mut agent = Agent::verifying(true);
        agent.answer(with_suspect());
        assert_eq!(agent.answer(EffectOutcome::Quarantined(receipt)), "halt");
        assert_eq!(agent.quarantined(), "package-1 1.3", "it still applies to this machine");
    }
}

#[test]
fn without_the_setting_a_failed_script_halts_the_group_only_in_an_offline_update() {
    for (at_boot, expected) in [(false, "undo"), (true, "halt")] {
        let mut agent = Agent::verifying(false);
        let job = Job { at_boot, ..job(Some(plan(2).id)) };
        agent.state.phase = Phase::Applying { job, attempts: 1 };
        agent.answer(script_failure("the script of web failed"));
        assert_eq!(agent.write_to(&Quarantine::default(), true), expected);
    }
}

fn rolling_back_without_halt() -> Agent {
    let mut agent = Agent::verifying(true);
    agent.answer(with_suspect());
    agent.write_to(&Quarantine::default(), true);
    agent
}

#[test]
fn machine_that_has_rolled_back_releases_its_slot_and_plans_the_rest() {
    let mut agent = rolling_back_without_halt();
    assert_eq!(agent.roll_back(), "undrain");
    assert_eq!(agent.answer(EffectOutcome::Undrained), "release");
    assert_eq!(agent.answer(EffectOutcome::Released), "check");
    assert_eq!(agent.answer(checked(Some(plan(0)), Evidence::No)), "stage");
}

#[test]
fn packages_are_installed_again_if_only_a_container_image_has_failed() {
    let suspects = vec![NamedVersion::new("shop:1", &"ab".repeat(32))];
    let mut agent = Agent::verifying(true);
    agent.answer(EffectOutcome::Verified(HealthReport {
        suspects,
        ..unhealthy("shop is down", &[])
    }));
    agent.write_to(&Quarantine::default(), true);
    agent.roll_back();
    agent.answer(EffectOutcome::Undrained);
    agent.answer(EffectOutcome::Released);
    assert_eq!(agent.answer(checked(Some(plan(2)), Evidence::No)), "stage");
}

#[test]
fn failed_rollback_halts_the_group_and_can_be_tried_again() {
    let mut agent = rolling_back_without_halt();
    assert_eq!(agent.answer(EffectOutcome::RollbackFailed("dpkg failed".into())), "halt");
    agent.answer(EffectOutcome::Halted);
    agent.send(Event::Allow(plan(2).id));
    assert_eq!(agent.send(Event::RollBack(rollback_request(plan(2).id, false))), "undo");
    assert_eq!(agent.roll_back(), "undrain");
}

#[test]
fn write_is_repeated_after_the_rollback_if_the_store_was_unreachable() {
    let mut agent = Agent::verifying(true);
    agent.answer(with_suspect());
    assert_eq!(agent.answer(EffectOutcome::Failed("no route".to_owned())), "undo");
    assert_eq!(agent.roll_back(), "quarantine");
    assert_eq!(agent.write_to(&Quarantine::default(), true), "undrain");
}

#[test]
fn accepting_with_allow_lifts_the_entry_before_the_slot_is_released() {
    let mut agent = Agent::verifying(false);
    agent.policy.roll_back = false;
    agent.answer(with_suspect());
    agent.write_to(&Quarantine::default(), true);
    let store = agent.state.quarantine.fleet.clone();
    agent.answer(EffectOutcome::Halted);
    agent.send(Event::Accept(acceptance(true)));
    agent.answer(EffectOutcome::Confirmed);
    assert_eq!(agent.answer(EffectOutcome::Undrained), "quarantine");
    assert_eq!(agent.write_to(&store, true), "release");
    assert_eq!(agent.quarantined(), "");
}

#[test]
fn own_failure_stays_in_force_if_the_store_loses_it_but_not_if_it_is_lifted() {
    let mut agent = rolling_back_without_halt();
    let lift = QuarantineChange::Lift(Lift::new("package-1", ("alice", ""), wall(NIGHT)));
    let lifted = agent.state.quarantine.fleet.with_change(&lift).unwrap();
    agent.send(Event::QuarantineRead(Quarantine::default()));
    assert_eq!(agent.quarantined(), "package-1 1.3");
    agent.send(Event::QuarantineRead(lifted));
    assert_eq!(agent.quarantined(), "");
}

/// Returns the state of an agent that had staged `plan(0)`, and has found it in the quarantine.
pub fn waiting_state(at: Now) -> State {
    let mut agent = Agent { state: staged_state(at), policy: policy("web-1"), now: at };
    assert_eq!(agent.send(Event::QuarantineRead(of_plan(0))), "check");
    assert_eq!(agent.answer(checked(Some(plan(0)), Evidence::No)), "");
    agent.state
}

#[test]
fn machine_tells_the_fleet_which_entries_it_waits_for() {
    let status = waiting_state(now(NIGHT, 0)).quarantine_status();
    assert_eq!(status.waiting, [entry_for_plan(0).id].into());
}

#[test]
fn newer_version_is_staged_as_usual() {
    let at = now(NIGHT, 0);
    let mut agent = Agent { state: idle_state(at), policy: policy("web-1"), now: at };
    agent.state.preparation.requested = true;
    agent.send(Event::QuarantineRead(of_plan(0)));
    assert_eq!(agent.answer(checked(Some(plan(1)), Evidence::No)), "stage");
}

#[test]
fn successful_update_is_followed_by_a_check_that_may_end_an_entry() {
    let mut agent = Agent::verifying(true);
    agent.send(Event::QuarantineRead(of_plan(0)));
    assert_eq!(agent.become_healthy(), "undrain");
    agent.answer(EffectOutcome::Undrained);
    assert_eq!(agent.answer(EffectOutcome::Released), "check");
}

#[test]
fn wait_for_a_quarantined_version_counts_from_its_failure() {
    let at = now(NIGHT, 0);
    let verdict = explain_agent_state(&waiting_state(at), &policy("web-1"), at).verdict;
    assert_eq!(verdict.since, Some(entry_for_plan(0).since));
}

#[test]
fn earlier_denial_is_not_reported_for_another_quarantined_version() {
    let at = now(NIGHT, 0);
    let mut quarantine = of_plan(0);
    quarantine.entries[0].plan = Some(plan(0).id);
    let mut state =
        step(&waiting_state(at), &policy("web-1"), at, Event::QuarantineRead(quarantine)).state;
    state.preparation.task = PreparationTask::Idle;
    state.denied = denied_plans(plan(1).id);
    let (ended, plan) = (CycleOutcome::RolledBack, Some(plan(1).id));
    state.last =
        Some(LastCycle { ended, at: wall(NIGHT - DAY), plan, accepted: None, rehearsal: false });
    for is_quarantined in [false, true] {
        state.denied.values_mut().for_each(|denied| denied.quarantined = is_quarantined);
        assert_eq!(explain_agent_state(&state, &policy("web-1"), at).verdict.code, "quarantined");
    }
}

pub(super) fn superseded(plan: u32) -> Event {
    Event::QuarantineCompared { superseded: [entry_for_plan(plan).id].into(), installed: [].into() }
}

#[test]
fn the_versions_of_a_failed_machine_end_no_entry() {
    let [(_, failed), ..] = states(now(NIGHT, 0));
    for (state, is_counted) in [(failed, false), (staged_state(now(NIGHT, 0)), true)] {
        let mut agent = Agent { state, policy: policy("web-1"), now: now(NIGHT, 0) };
        agent.send(superseded(1));

        assert_eq!(agent.state.quarantine.superseded.len(), usize::from(is_counted));
    }
}

#[test]
fn a_newer_version_of_the_suspect_is_the_way_out_after_a_data_step() {
    for (suspect, expected) in [("package-0", WayOut::Update), ("other", WayOut::Repair)] {
        let mut state = staged_state(now(NIGHT, 0));
        state.quarantine.fleet = of_plan(1);
        let entry = &mut state.quarantine.fleet.entries[0];
        entry.versions.iter_mut().for_each(|own| own.packages = vec![suspect.to_owned()]);
        let job = Job {
            failure: Some(Failure {
                blame: Some(Blame { entry: entry.id.clone(), ..Blame::default() }),
                ..Failure::default()
            }),
            converts: Some("its files".to_owned()),
            ..job(Some(plan(1).id))
        };
        state.phase = Phase::Failed {
            job,
            cause: FailureCause::Health,
            reason: "web.service is failed".into(),
            halted: true,
            healthy_since: None,
        };
        assert_eq!(Recovery::from_state(&state, &policy("web-1")).unwrap().way_out, expected);
    }
}

#[test]
fn failed_machine_soon_stops_listing_its_installed_plan_as_staged() {
    let mut agent = Agent::verifying(false);
    agent.policy.roll_back = false;
    agent.answer(with_suspect());
    agent.write_to(&Quarantine::default(), true);
    agent.answer(EffectOutcome::Halted);
    agent.now.mono = agent.now.mono.plus(Duration::from_secs(30));
    agent.send(Event::Tick);
    let PreparationTask::Checking { id } = agent.state.preparation.task else {
        panic!("no check is running")
    };
    agent.send(done(id, checked(None, Evidence::No)));
    assert_eq!((agent.state.phase.name(), agent.state.staged.is_some()), ("failed", false));
}
