//! Tests how updates of container images start and follow each other, and what their failures cost.

use std::{collections::BTreeSet, time::Duration};

use lockkeeper_core::{
    change::Change,
    cycle::event::InstallFailure,
    cycle::{
        event::{AdminRequest, EffectOutcome, Event},
        explain::explain_agent_state,
        gate::request_status,
        invariants::check_step_invariants,
        pending_changes::FoundChanges,
        policy::Policy,
        request::{InstallRequest, RequestOutcome},
        resume::resume_from_stored_state,
        state::{CycleOutcome, Phase, PhaseEffectStatus, State},
        step::step,
    },
    health::{Evidence, HealthReport},
    quarantine::{Quarantine, QuarantineEntry},
};
use support::{
    builders::{
        NIGHT, NOON, boot, completes_running_effect, done, effect_names, idle_state, now, plan,
        policy, wall,
    },
    rng::SeededRng,
};

use super::{
    events::{self, checked, container_update as update, pulled},
    quarantine::Agent,
};

fn idle_agent(secs: i64, images_start_cycle: bool) -> Agent {
    let (policy, now) = (Policy { images_start_cycle, ..policy("web-1") }, now(secs, 0));
    let mut state = idle_state(now);
    state.preparation.last_ok = Some(now.wall);
    Agent { state, policy, now }
}

/// Returns an agent that has confirmed `plan(2)`, and is updating the first of the projects `a` and `b`.
fn after_packages(continues_after_rollback: bool) -> Agent {
    let mut agent = Agent::verifying(continues_after_rollback);
    agent.send(pulled(&["a", "b"]));
    assert_eq!(agent.become_healthy(), "record");
    assert_eq!(agent.answer(EffectOutcome::Recorded), "apply");
    agent
}

impl Agent {
    fn take_slot(&mut self) -> String {
        let clear = || EffectOutcome::Probed {
            inhibitors: Evidence::No,
            quorum: Evidence::No,
            blockers: Vec::new(),
        };
        for outcome in [clear(), EffectOutcome::SlotGranted, clear(), EffectOutcome::Drained] {
            self.answer(outcome);
        }
        self.answer(EffectOutcome::Recorded)
    }

    fn recreate(&mut self, outcome: EffectOutcome) {
        assert_eq!(self.answer(outcome), "restore");
        self.answer(EffectOutcome::Restored(Vec::new()));
    }

    fn fail(&mut self, failing: &str, updated_containers_healthy: bool) -> String {
        self.answer(EffectOutcome::Verified(HealthReport {
            failing: vec![failing.into()],
            suspects: update("a").suspects(),
            conclusive: true,
            updated_containers_healthy,
            ..HealthReport::default()
        }))
    }

    fn end_cycle(&mut self) -> CycleOutcome {
        self.answer(EffectOutcome::Undrained);
        self.answer(EffectOutcome::Released);
        self.state.last.as_ref().unwrap().ended
    }

    fn verdict(&self) -> String {
        explain_agent_state(&self.state, &self.policy, self.now).verdict.code
    }

    fn request_outcome(&self) -> Option<RequestOutcome> {
        request_status(&self.state, &self.policy).unwrap().outcome
    }
}

fn rolled_back() -> EffectOutcome {
    EffectOutcome::RolledBack { notes: None }
}

#[test]
fn images_start_a_cycle_only_on_request_and_in_a_window() {
    for (secs, starts_cycle, verdict) in
        [(NIGHT, false, "images-newer"), (NOON, true, "window-closed")]
    {
        let mut agent = idle_agent(secs, starts_cycle);
        assert_eq!(
            (agent.send(pulled(&["a"])), agent.verdict()),
            (String::new(), verdict.to_owned())
        );
        assert_eq!(agent.send(Event::Admin(AdminRequest::Apply)), "probe");
    }
    let mut agent = idle_agent(NIGHT, true);
    assert_eq!(agent.send(pulled(&["a"])), "probe");
    assert_eq!(agent.take_slot(), "apply");
    agent.recreate(EffectOutcome::Applied);
    assert_eq!(agent.become_healthy(), "undrain");
    assert_eq!((agent.end_cycle(), agent.verdict()), (CycleOutcome::Done, "up-to-date".to_owned()));
}

#[test]
fn projects_follow_the_confirmed_packages_one_by_one_while_the_window_is_open() {
    let mut agent = after_packages(false);
    assert_eq!(agent.state.staged, None);
    agent.recreate(EffectOutcome::Applied);
    let mut late =
        Agent { state: agent.state.clone(), policy: agent.policy.clone(), now: agent.now };
    assert_eq!(agent.become_healthy(), "record");
    assert_eq!(agent.state.phase.job().unwrap().reason, update("b").job_reason());

    late.now.wall = wall(NOON);
    assert_eq!(late.become_healthy(), "undrain");
    assert_eq!(late.end_cycle(), CycleOutcome::Done);
    assert_eq!(late.state.last.as_ref().unwrap().plan, Some(plan(2).id));
    assert_eq!(late.state.contained_changes().next(), Some(&update("b")));
}

#[test]
fn a_bad_image_is_quarantined_and_rolled_back_alone() {
    for continues in [false, true] {
        let mut agent = after_packages(continues);
        agent.recreate(EffectOutcome::Applied);
        assert_eq!(agent.fail("a is unhealthy", false), "quarantine");
        let mut next = agent.write_to(&Quarantine::default(), true);
        if !continues {
            assert_eq!(next, "halt");
            next = agent.answer(EffectOutcome::Halted);
        }
        assert_eq!(next, "undo");
        agent.recreate(rolled_back());
        assert_eq!(agent.become_healthy(), "undrain");
        assert_eq!(agent.end_cycle(), CycleOutcome::RolledBack);
        agent.answer(checked(None, Evidence::No));
        assert_eq!(
            (agent.quarantined(), agent.verdict()),
            ("a:1 new-a".to_owned(), "denied".to_owned())
        );
        assert!(agent.state.denied.keys().eq([&update("a").id]));
        assert_eq!(agent.state.changes.available.ready, [update("b")]);
    }
}

#[test]
fn an_image_that_fails_elsewhere_during_the_drain_is_not_installed() {
    let mut agent = Agent::verifying(false);
    agent.send(pulled(&["a"]));
    agent.become_healthy();
    let entry =
        QuarantineEntry::new(update("a").suspects(), None, ("web-2", "failed"), wall(NIGHT));
    agent.send(Event::QuarantineRead(Quarantine { entries: vec![entry], ..Quarantine::default() }));
    assert_eq!(agent.answer(EffectOutcome::Recorded), "undrain");
    assert_eq!(agent.end_cycle(), CycleOutcome::Done);
}

#[test]
fn converted_data_is_not_rolled_back() {
    let mut agent = idle_agent(NIGHT, true);
    let ready = vec![Change { converts: Some("db converts its data".to_owned()), ..update("a") }];
    agent.send(Event::ChangesFound(FoundChanges { ready, ..FoundChanges::default() }));
    agent.take_slot();
    agent.recreate(EffectOutcome::Applied);
    agent.fail("db is unhealthy", false);
    agent.write_to(&Quarantine::default(), true);
    assert_eq!(
        (agent.answer(EffectOutcome::Halted), agent.verdict()),
        ("check".to_owned(), "failed".to_owned())
    );
}

#[test]
fn the_new_images_return_only_if_they_were_healthy_and_the_old_ones_are_not() {
    for (was_new_healthy, is_old_healthy, expected) in
        [(true, false, "apply"), (true, true, "halt"), (false, false, "halt")]
    {
        let mut agent = after_packages(true);
        agent.recreate(EffectOutcome::Applied);
        agent.fail("the probe fails", was_new_healthy);
        agent.write_to(&Quarantine::default(), true);
        agent.recreate(rolled_back());
        assert_eq!(agent.fail("the data is too new", is_old_healthy), expected);
        if expected == "apply" {
            assert_eq!(agent.answer(EffectOutcome::Applied), "halt");
            let Phase::Failed { reason, .. } = &agent.state.phase else { panic!("not failed") };
            assert_eq!(
                reason,
                "the probe fails; the old version fails too: the data is too new; returned to the new container images: they were healthy"
            );
            assert_eq!(agent.answer(EffectOutcome::Halted), "check");
        }
    }
}

#[test]
fn a_refused_project_waits_for_an_hour_and_the_others_go_on() {
    let mut agent = idle_agent(NIGHT, true);
    agent.send(pulled(&["a", "b"]));
    agent.send(Event::Admin(AdminRequest::Apply));
    agent.take_slot();
    assert_eq!(agent.answer(EffectOutcome::ApplyRefused("the backup failed".to_owned())), "record");
    agent.answer(EffectOutcome::Recorded);
    agent.recreate(EffectOutcome::Applied);
    agent.become_healthy();
    assert_eq!(agent.end_cycle(), CycleOutcome::Done);
    assert_eq!(
        (agent.request_outcome(), agent.verdict()),
        (Some(RequestOutcome::Refused), "update-waits".to_owned())
    );
    assert_eq!(agent.send(pulled(&["a"])), "");
    agent.now.wall = wall(NIGHT + 3600);
    assert_eq!(agent.send(Event::Tick), "probe");
}

#[test]
fn a_request_ends_when_its_failure_has_halted_the_group() {
    let mut agent = idle_agent(NOON, false);
    agent.send(pulled(&["a", "b"]));
    agent.send(Event::Admin(AdminRequest::Apply));
    agent.take_slot();
    let suspects = update("a").suspects();
    agent.answer(EffectOutcome::ApplyFailed(InstallFailure {
        suspects,
        .."the migration failed".into()
    }));
    assert_eq!(agent.write_to(&Quarantine::default(), true), "halt");
    agent.answer(EffectOutcome::Halted);
    agent.recreate(rolled_back());
    agent.become_healthy();
    agent.end_cycle();
    assert_eq!(
        (agent.request_outcome(), &agent.state.phase),
        (Some(RequestOutcome::RolledBack), &Phase::Steady)
    );
}

#[test]
fn a_power_cut_finishes_a_begun_update_and_verifies_what_came_before_it() {
    let resumed = |agent: &Agent| {
        let stored: State =
            serde_json::from_str(&serde_json::to_string(&agent.state).unwrap()).unwrap();
        effect_names(&resume_from_stored_state(stored, &boot(2), &agent.policy, agent.now))
    };
    let mut agent = after_packages(false);
    assert_eq!(resumed(&agent), ["apply"]);
    agent.recreate(EffectOutcome::Applied);
    agent.become_healthy();
    assert_eq!(resumed(&agent), ["restore"]);
}

#[test]
fn a_machine_whose_images_cannot_be_pulled_is_not_up_to_date() {
    let mut agent = idle_agent(NOON, false);
    agent.send(Event::Install(InstallRequest { packages: Vec::new(), order: None }));
    let pull_error = Some("a:1: unauthorized".to_owned());
    agent.send(Event::ChangesFound(FoundChanges { pull_error, ..FoundChanges::default() }));
    agent.answer(checked(None, Evidence::No));
    assert_eq!(
        (agent.request_outcome(), agent.verdict()),
        (Some(RequestOutcome::Refused), "images-not-pulled".to_owned())
    );
}

/// Sends any outcome and any request, and cuts the power, in any order.
#[test]
fn random_runs_keep_the_invariants_and_never_reboot_for_images() {
    let healthy_containers = HealthReport {
        failing: vec!["the probe fails".into()],
        conclusive: true,
        updated_containers_healthy: true,
        ..HealthReport::default()
    };
    let mut outcomes: Vec<_> = events::outcomes().into_iter().map(|(_, outcome)| outcome).collect();
    outcomes.push(EffectOutcome::Verified(healthy_containers));
    let (requests, mut reached) = (events::external_events(), BTreeSet::new());
    for seed in 0..300 {
        let (mut dice, mut agent) = (SeededRng::new(seed), after_packages(seed % 2 == 0));
        for round in 2..400 {
            agent.now.mono = agent.now.mono.plus(Duration::from_secs(20));
            let Agent { state, policy, now } = &agent;
            let event = match state.task {
                _ if dice.percent(3) => dice.pick(&requests).1.clone(),
                PhaseEffectStatus::Running { id, .. } => done(id, dice.pick(&outcomes).clone()),
                _ => Event::Tick,
            };
            let (is_power_cut, is_done) =
                (dice.percent(1), completes_running_effect(state, &event));
            let next = if is_power_cut {
                resume_from_stored_state(state.clone(), &boot(round), policy, *now)
            } else {
                step(state, policy, *now, event)
            };
            let checked =
                check_step_invariants(state, &next, policy, *now, is_done || is_power_cut);
            assert_eq!(checked, Ok(()), "seed {seed}, round {round}");
            if next.state.phase.job().is_some_and(lockkeeper_core::cycle::job::Job::is_contained) {
                reached.extend(effect_names(&next));
            }
            agent.state = next.state;
        }
    }
    assert!(
        ["undo", "confirm", "halt", "release"].iter().all(|name| reached.contains(name)),
        "{reached:?}"
    );
    assert!(["read-evidence", "reboot"].iter().all(|name| !reached.contains(name)), "{reached:?}");
}
