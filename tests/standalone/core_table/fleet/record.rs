//! Tests the node record that a machine publishes.

use lockkeeper_core::cycle::{
    policy::Policy,
    state::{CycleOutcome, LastCycle, Phase, State},
};
use lockkeeper_fleet::{
    metrics,
    overview::{Fleet, FleetMachine},
    record::{NodeRecord, RelayedRecord},
    timeline::CycleTimingHistory,
};
use support::{
    builders::{
        NOON, idle_state, job, nightly_schedule, now, policy, staged_state, wall,
        with_running_effect,
    },
    records::record_of,
};

use super::builders::add_machine;

pub(super) fn record_at(state: &State, timeline: &mut CycleTimingHistory, secs: i64) -> NodeRecord {
    record_of(
        state,
        &Policy { schedule: nightly_schedule(), ..policy("a") },
        timeline,
        now(NOON + secs, 0),
    )
}

#[test]
fn node_record_is_stable_while_waiting_and_then_reports_the_cycle_duration() {
    let (mut state, timeline) = (staged_state(now(NOON, 0)), &mut CycleTimingHistory::default());
    state.staged.as_mut().unwrap().plan.packages[0].origin = "Debian-Security:12".into();
    let first = record_at(&state, timeline, 0);
    assert_eq!(first, record_at(&state, timeline, 3600));
    let text = metrics::render_machine_metrics(
        &Fleet::of_one(("a", first.clone()), [].into(), [].iter()),
        wall(NOON),
        None,
    );
    for line in [
        "verdict{code=\"window-closed\"} 1",
        "staged_security_packages 1",
        &format!("cycle_wanted_timestamp_seconds {NOON}"),
        &format!("window_next_timestamp_seconds {}", NOON + 14 * 3600),
    ] {
        assert!(text.contains(&format!("\nlockkeeper_{line}\n")), "{line}: {text}");
    }
    assert!(
        !first.report.unwrap().pending_work.unwrap().blocked,
        "a closed window must not count as a blocker"
    );

    let job = job(state.staged.as_ref().map(|staged| staged.plan.id.clone()));
    record_at(&with_running_effect(state, Phase::Draining { job }), timeline, 4000);
    let last = LastCycle {
        ended: CycleOutcome::Done,
        at: wall(NOON + 4300),
        plan: None,
        accepted: None,
        rehearsal: false,
    };
    let done = record_at(&State { last: Some(last), ..idle_state(now(NOON, 0)) }, timeline, 4300)
        .report
        .unwrap();
    assert_eq!((done.timings.median_cycle_secs, done.pending_work), (Some(300), None));
    assert!(done.last_cycle.unwrap().subject.starts_with("package-0"));
}

#[test]
fn old_and_unreporting_agents_never_count_as_up_to_date() {
    let old = r#"{"name":"a","phase":"steady","text":"nothing to install","service":"in-service"}"#;
    let machine: FleetMachine = serde_json::from_str(old).unwrap();
    assert_eq!((machine.verdict(), &*machine.status_line()), ("unknown", "nothing to install"));
    assert_eq!(serde_json::to_string(&machine).unwrap(), old);

    let mut fleet = Fleet::default();
    add_machine(&mut fleet, "a", |report| report.timings.check = 3000);
    let relayed = RelayedRecord {
        contact: None,
        node: "a".into(),
        received_at: wall(NOON),
        record: fleet.machines["a"].record.clone(),
    };
    assert_eq!(FleetMachine::from_relayed(&relayed, wall(NOON + 6000)).verdict(), "up-to-date");
    assert_eq!(FleetMachine::from_relayed(&relayed, wall(NOON + 6100)).verdict(), "not-heard");
}
