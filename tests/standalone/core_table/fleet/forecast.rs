//! Tests that the forecast of outages follows the rules of the lock.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::{
    fleet::{
        describe::openings,
        forecast::{Basis, forecast},
        overview::Fleet,
        record::{ALWAYS, Wanted},
    },
    lock::semaphore::{Halt, Ticket},
    window::{Freeze, Schedule},
};
use support::builders::{NOON, nightly, wall};

use super::made::{add, halt, holder, web};

const HOUR: i64 = 3600;

fn wanted(openings: &[(i64, i64)]) -> Option<Wanted> {
    Some(Wanted { openings: openings.to_vec(), ..Wanted::default() })
}

fn three() -> Fleet {
    let mut fleet = Fleet::default();
    for name in ["a", "b", "c"] {
        add(&mut fleet, name, |report| report.wanted = wanted(&[ALWAYS]));
    }
    fleet
}

/// Applies `edit` to a fleet of three machines and returns the forecast: each machine's name,
/// followed by the minutes until its outage starts, or by `?` if that is unknown.
fn starts(edit: impl FnOnce(&mut Fleet)) -> String {
    let mut fleet = three();
    edit(&mut fleet);
    let found = forecast(&fleet, None, wall(NOON), Timestamp::MAX);
    let known = found
        .outages
        .iter()
        .map(|one| format!("{}{}", one.name, (one.from.as_second() - NOON) / 60));
    known
        .chain(found.unknown.iter().map(|one| format!("{}?", one.name)))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn slots_queues_halts_and_holders_decide_who_goes_when() {
    let ticket = |name| Ticket::of(&holder(name, false));
    assert_eq!(starts(|_| ()), "a0 b7 c14");
    assert_eq!(starts(|f| web(f).slots.max = 2), "a0 b0 c7");
    assert_eq!(
        starts(|f| web(f).queue = vec![ticket("c"), ticket("zincati")]),
        "c0 zincati7 a14 b21"
    );
    assert_eq!(starts(|f| web(f).slots.holders.push(holder("b", false))), "b-1 a6 c13");
    assert_eq!(starts(|f| web(f).slots.holders.push(holder("b", true))), "b? a? c?");
    assert_eq!(starts(|f| web(f).slots.halt = Some(halt("a", NOON))), "a? b? c?");
    let timed = Halt { expires: Some(wall(NOON + HOUR)), ..halt("a", NOON) };
    assert_eq!(starts(|f| web(f).slots.halt = Some(timed)), "a60 b67 c74");
    assert_eq!(
        starts(|f| {
            web(f).slots.max = 3;
            f.members = ["b".into(), "c".into()].into();
        }),
        "a0 b0 c7"
    );
}

#[test]
fn each_machine_brings_its_own_times_and_obstacles() {
    assert_eq!(
        starts(|f| add(f, "a", |r| (r.wanted, r.pace.settle) = (wanted(&[ALWAYS]), 180))),
        "a0 b10 c17"
    );
    assert_eq!(
        starts(|f| add(f, "a", |r| (r.wanted, r.groups) = (wanted(&[ALWAYS]), vec!["db".into()]))),
        "a0 b0 c7"
    );
    assert_eq!(
        starts(
            |f| add(f, "b", |r| r.wanted = wanted(&[(0, NOON + 60), (NOON + HOUR, NOON + HOUR)]))
        ),
        "a0 c7 b60"
    );
    assert_eq!(starts(|f| add(f, "b", |r| r.wanted = wanted(&[(0, NOON + 60)]))), "a0 c7 b?");
    assert_eq!(
        starts(|f| add(f, "a", |r| r.wanted =
            wanted(&[ALWAYS]).map(|w| Wanted { blocked: true, ..w }))),
        "b0 c7 a?"
    );
    assert_eq!(starts(|f| f.machines.get_mut("a").unwrap().silent_secs = Some(60)), "b0 c7 a?");
}

#[test]
fn three_hundred_machines_with_one_slot_need_ten_nights_after_a_freeze() {
    let tomorrow = TimeZone::UTC.to_datetime(wall(NOON + 24 * HOUR)).date();
    let freeze =
        Freeze { from: tomorrow, to: tomorrow, zone: TimeZone::UTC, reason: String::new() };
    let nights = openings(&Schedule { freezes: vec![freeze], ..nightly() }, 0.0, wall(NOON));
    let mut fleet = Fleet::default();
    for n in 0..300 {
        add(&mut fleet, &format!("{n:03}"), |r| {
            (r.wanted, r.pace.took) = (wanted(&nights), (n == 0).then_some(420));
        });
    }
    let found = forecast(&fleet, None, wall(NOON), wall(NOON + 48 * HOUR));
    assert_eq!((found.outages.len(), found.later), (33, 267));
    assert_eq!(found.outages[0].from, wall(NOON + 38 * HOUR));
    assert_eq!(found.done, Some(wall(NOON + (38 + 9 * 24) * HOUR + 3 * 420)));
    assert_eq!([found.outages[0].basis, found.outages[1].basis], [Basis::Own, Basis::Group]);
}
