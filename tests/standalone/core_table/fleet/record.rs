//! Tests the node record that a machine publishes, and which conditions need an administrator's
//! attention.

use lockkeeper_core::{
    cycle::{
        explain::explain,
        policy::Policy,
        state::{Ended, LastCycle, Phase, State},
        verdict::{Verdict, Word},
    },
    fleet::{
        attention::{DAY, Kind, troubles},
        describe::{Source, describe},
        metrics,
        overview::{Fleet, Machine},
        record::{NodeRecord, Pace, Relayed, Versions},
        timeline::Timeline,
    },
};
use support::builders::{NOON, job, nightly, now, policy, quiet, running, staged, wall};

use super::made::{add, holder, web};

fn record(state: &State, timeline: &mut Timeline, secs: i64) -> NodeRecord {
    let (policy, at) = (&Policy { schedule: nightly(), ..policy("a") }, now(NOON + secs, 0));
    *timeline = timeline.after(state, policy, at.wall);
    let explanation = &explain(state, policy, at);
    describe(
        &Source {
            state,
            policy,
            explanation,
            timeline,
            kept_back: &[],
            groups: &[],
            versions: &Versions::default(),
            pace: Pace::default(),
        },
        at,
    )
}

#[test]
fn a_record_stays_the_same_while_its_machine_waits_and_then_says_how_long_it_took() {
    let (mut state, timeline) = (staged(now(NOON, 0)), &mut Timeline::default());
    state.staged.as_mut().unwrap().plan.packages[0].origin = "Debian-Security:12".into();
    let first = record(&state, timeline, 0);
    assert_eq!(first, record(&state, timeline, 3600));
    let text = metrics::of_machine(&first);
    for line in [
        "verdict{code=\"window-closed\"} 1",
        "staged_security_packages 1",
        &format!("cycle_wanted_timestamp_seconds {NOON}"),
        &format!("window_next_timestamp_seconds {}", NOON + 14 * 3600),
    ] {
        assert!(text.contains(&format!("\nlockkeeper_{line}\n")), "{line}: {text}");
    }
    assert!(!first.report.unwrap().wanted.unwrap().blocked, "a closed window must not count as a blocker");

    let job = job(state.staged.as_ref().map(|staged| staged.plan.id.clone()));
    record(&running(state, Phase::Draining { job }), timeline, 4000);
    let last = LastCycle {
        ended: Ended::Done,
        at: wall(NOON + 4300),
        plan: None,
        accepted: None,
        rehearsal: false,
    };
    let done =
        record(&State { last: Some(last), ..quiet(now(NOON, 0)) }, timeline, 4300).report.unwrap();
    assert_eq!((done.pace.took, done.wanted), (Some(300), None));
    assert!(done.last_cycle.unwrap().what.starts_with("package-0"));
}

#[test]
fn old_and_silent_agents_never_count_as_up_to_date() {
    let old = r#"{"name":"a","phase":"steady","text":"nothing to install","service":"in-service"}"#;
    let machine: Machine = serde_json::from_str(old).unwrap();
    assert_eq!((machine.verdict(), machine.sentence().as_str()), ("unknown", "nothing to install"));
    assert_eq!(serde_json::to_string(&machine).unwrap(), old);

    let mut fleet = Fleet::default();
    add(&mut fleet, "a", |report| report.pace.check = 3000);
    let relayed =
        Relayed { node: "a".into(), heard: wall(NOON), record: fleet.machines["a"].record.clone() };
    assert_eq!(Machine::relayed(&relayed, wall(NOON + 6000)).verdict(), "up-to-date");
    assert_eq!(Machine::relayed(&relayed, wall(NOON + 6100)).verdict(), "not-heard");
}

#[test]
fn only_what_needs_a_person_is_trouble() {
    let (fleet, long_ago) = (&mut Fleet::default(), Some(wall(NOON - 90_000)));
    add(fleet, "stale", |r| r.last_check = long_ago);
    add(fleet, "never", |r| (r.last_check, r.known_since) = (None, long_ago));
    add(fleet, "new", |r| (r.last_check, r.known_since) = (None, Some(wall(NOON))));
    add(fleet, "weekly", |r| (r.last_check, r.pace.check) = (long_ago, 7 * 86_400));
    add(fleet, "source", |r| r.source_broken_since = long_ago);
    add(fleet, "outage", |r| r.source_broken_since = Some(wall(NOON - 60)));
    add(fleet, "held", |r| r.also.push(Verdict::new(Word::SecurityWaits, "openssl is held")));
    add(fleet, "full", |r| r.verdict = "no-room".into());
    for name in ["silent", "rebooting"] {
        add(fleet, name, |_| ());
        fleet.machines.get_mut(name).unwrap().silent_secs = Some(60);
    }
    web(fleet).slots.holders.push(holder("rebooting", false));
    let found: Vec<_> =
        troubles(fleet, wall(NOON), Some(DAY)).iter().map(|one| (one.kind, one.name)).collect();
    assert_eq!(
        found,
        [
            (Kind::Unchecked, "never"),
            (Kind::Unchecked, "source"),
            (Kind::Unchecked, "stale"),
            (Kind::Security, "held"),
            (Kind::Stuck, "full"),
            (Kind::NotHeard, "silent")
        ]
    );
}
