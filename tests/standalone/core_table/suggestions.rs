//! Tests that the commands which `explain` and `doctor` suggest work in the state in which they are
//! suggested.

use std::collections::BTreeSet;

use lockkeeper_core::{
    cycle::{
        event::{AdminRequest, Event},
        explain::explain_agent_state,
        gate,
        policy::Policy,
        state::State,
        step::step,
        verdict::{Verdict, VerdictCode},
    },
    time::Now,
};
use lockkeeper_fleet::{incidents::find_incidents, overview::Fleet, timeline::CycleTimingHistory};
use support::{
    builders::{NIGHT, idle_state, now, plan, policy, rollback_request},
    records::record_of,
};

use super::{events, situations, verdicts};

fn quoted_commands(text: &str) -> impl Iterator<Item = String> {
    // Verdicts name `rebootctl run` as the cause of a cycle.
    let is_advice =
        |command: &&str| command.starts_with("rebootctl ") && *command != "rebootctl run";
    text.split('`').skip(1).step_by(2).filter(is_advice).map(str::to_owned)
}

fn assert_parses(command: &str) {
    let parsed = <lockkeeper_rebootctl::Args as clap::Parser>::try_parse_from(command.split(' '));
    assert!(parsed.is_ok(), "`{command}`: {parsed:?}");
}

/// Returns what `command` sends to the state machine, if anything.
fn event_of(command: &str, state: &State) -> Option<Event> {
    let now = command.ends_with("--now");
    Some(match command.split(' ').nth(1)? {
        "check" => Event::Admin(AdminRequest::Check),
        "cancel" => Event::Admin(AdminRequest::Cancel),
        "apply" => Event::Admin(AdminRequest::Apply),
        "reboot" => Event::Admin(AdminRequest::Reboot { now }),
        // Between cycles, the executor keeps what was accepted.
        "accept" if state.phase.name() == "steady" => return None,
        "accept" => Event::Accept(events::acceptance(command.ends_with("--allow"))),
        "allow" => Event::Allow(plan(0).id),
        "rollback" => {
            let failed = gate::failed_plan_to_roll_back(state).cloned();
            Event::RollBack(rollback_request(failed.unwrap_or(plan(0).id), now))
        }
        _ => return None,
    })
}

/// Returns the states of the transition table before and after each event, and those of the
/// verdicts' tests.
fn all_states() -> impl Iterator<Item = (State, Policy, Now)> {
    let table = situations::all_situations().into_iter().flat_map(|row| {
        let after = |(_, event)| step(&row.state, &row.policy, row.now, event).state;
        let states: Vec<State> = events::all_events(row.id).into_iter().map(after).collect();
        states.into_iter().map(move |state| (state, row.policy.clone(), row.now))
    });
    table.chain(verdicts::case_states())
}

#[test]
fn every_suggested_command_is_accepted_in_its_state() {
    let (mut tried, mut refused) = (BTreeSet::new(), BTreeSet::new());
    for (state, policy, at) in all_states() {
        let explained = explain_agent_state(&state, &policy, at);
        let record = record_of(&state, &policy, &mut CycleTimingHistory::default(), at);
        let own = Fleet::of_one(("web-1", record), [].into(), [].iter());
        let steps = find_incidents(&own, at.wall, None).into_iter().map(|incident| {
            Verdict::new(
                VerdictCode::Ready,
                format!("`{}`", incident.step.command.replace(" && ", "` `")),
            )
        });
        for verdict in explained.also.into_iter().chain([explained.verdict]).chain(steps) {
            for command in quoted_commands(&verdict.text) {
                let event = event_of(&command, &state);
                if let Some(why) = event.and_then(|event| step(&state, &policy, at, event).ignored)
                {
                    let (code, phase) = (&verdict.code, state.phase.name());
                    refused.insert(format!("{code} in {phase}: `{command}`: {why}"));
                }
                tried.insert(command);
            }
        }
    }
    assert!(refused.is_empty(), "{refused:#?}");
    for command in &tried {
        assert_parses(command);
    }
    for expected in ["accept", "allow", "cancel", "quarantine lift", "reboot", "rollback"] {
        let start = format!("rebootctl {expected}");
        assert!(tried.iter().any(|command| command.starts_with(&start)), "{expected}: {tried:#?}");
    }
}

/// The verdicts that the state machine does not produce are reported next to an idle one.
#[test]
fn doctor_suggests_a_command_that_works_for_every_other_verdict() {
    let at = now(NIGHT, 0);
    let own: BTreeSet<String> = all_states()
        .map(|(state, policy, at)| explain_agent_state(&state, &policy, at).verdict.code)
        .collect();
    for code in VerdictCode::ALL.iter().filter(|code| !own.contains(code.code())) {
        let verdict = Verdict::new(*code, "it is so").with_start_time(now(0, 0).wall);
        let lines = verdicts::doctor_findings([verdict].into_iter(), at)
            .into_iter()
            .flat_map(|found| found.commands);
        let lines = lines.filter(|line| line.starts_with("rebootctl "));
        for command in lines.filter_map(|line| Some(line.split("  #").next()?.to_owned())) {
            assert_parses(&command);
            let has_work =
                code.condition().holds_up == Some(lockkeeper_conditions::condition::Work::Cycle);
            let state = if has_work { support::builders::staged_state(at) } else { idle_state(at) };
            let event = event_of(&command, &state);
            let refusal = event.and_then(|event| step(&state, &policy("web-1"), at, event).ignored);
            assert_eq!(refusal, None, "{code:?}: `{command}`");
        }
    }
}
