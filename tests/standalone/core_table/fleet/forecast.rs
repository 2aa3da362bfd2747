//! Tests that the forecast of outages follows the rules of the lock.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::{
    lock::semaphore::{GroupHalt, LockQueueTicket},
    window::{MaintenanceFreeze, MaintenanceSchedule},
};
use lockkeeper_fleet::{
    describe::upcoming_window_openings,
    forecast::{CycleEstimateSource, forecast_fleet_outages},
    overview::Fleet,
    record::{ALWAYS_OPEN_WINDOW, PendingMaintenance},
};
use support::builders::{NOON, nightly_schedule, wall};

use super::builders::{add_machine, halt, holder, web_group};

const HOUR: i64 = 3600;

fn pending_work(openings: &[(i64, i64)]) -> Option<PendingMaintenance> {
    Some(PendingMaintenance { openings: openings.to_vec(), ..PendingMaintenance::default() })
}

fn fleet_of_three() -> Fleet {
    let mut fleet = Fleet::default();
    for name in ["a", "b", "c"] {
        add_machine(&mut fleet, name, |report| {
            report.pending_work = pending_work(&[ALWAYS_OPEN_WINDOW]);
        });
    }
    fleet
}

/// Applies `edit` to a fleet of three machines and returns the forecast: each machine's name,
/// followed by the minutes until its outage starts, or by `?` if that is unknown.
fn forecast_starts(edit: impl FnOnce(&mut Fleet)) -> String {
    let mut fleet = fleet_of_three();
    edit(&mut fleet);
    let found = forecast_fleet_outages(&fleet, None, wall(NOON), Timestamp::MAX);
    let known = found
        .outages
        .iter()
        .map(|outage| format!("{}{}", outage.name, (outage.from.as_second() - NOON) / 60));
    known
        .chain(found.unknown.iter().map(|machine| format!("{}?", machine.name)))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn forecast_accounts_for_slots_queues_halts_and_holders() {
    let ticket = |name| LockQueueTicket::from_claim(&holder(name, false));
    assert_eq!(forecast_starts(|_| ()), "a0 b7 c14");
    assert_eq!(forecast_starts(|f| web_group(f).slots.max = 2), "a0 b0 c7");
    assert_eq!(
        forecast_starts(|f| web_group(f).queue = vec![ticket("c"), ticket("zincati")]),
        "c0 zincati7 a14 b21"
    );
    assert_eq!(
        forecast_starts(|f| web_group(f).slots.holders.push(holder("b", false))),
        "b-1 a6 c13"
    );
    assert_eq!(forecast_starts(|f| web_group(f).slots.holders.push(holder("b", true))), "b? a? c?");
    assert_eq!(forecast_starts(|f| web_group(f).slots.halt = Some(halt("a", NOON))), "a? b? c?");
    let timed = GroupHalt { expires: Some(wall(NOON + HOUR)), ..halt("a", NOON) };
    assert_eq!(forecast_starts(|f| web_group(f).slots.halt = Some(timed)), "a60 b67 c74");
    assert_eq!(
        forecast_starts(|f| {
            web_group(f).slots.max = 3;
            f.members = ["b".into(), "c".into()].into();
        }),
        "a0 b0 c7"
    );
}

#[test]
fn forecast_accounts_for_the_timings_windows_and_blockers_of_each_machine() {
    assert_eq!(
        forecast_starts(|f| add_machine(f, "a", |r| (r.pending_work, r.timings.settle) =
            (pending_work(&[ALWAYS_OPEN_WINDOW]), 180))),
        "a0 b10 c17"
    );
    assert_eq!(
        forecast_starts(|f| add_machine(f, "a", |r| (r.pending_work, r.groups) =
            (pending_work(&[ALWAYS_OPEN_WINDOW]), vec!["db".into()]))),
        "a0 b0 c7"
    );
    assert_eq!(
        forecast_starts(|f| add_machine(f, "b", |r| r.pending_work =
            pending_work(&[(0, NOON + 60), (NOON + HOUR, NOON + HOUR)]))),
        "a0 c7 b60"
    );
    assert_eq!(
        forecast_starts(
            |f| add_machine(f, "b", |r| r.pending_work = pending_work(&[(0, NOON + 60)]))
        ),
        "a0 c7 b?"
    );
    assert_eq!(
        forecast_starts(|f| add_machine(f, "a", |r| r.pending_work =
            pending_work(&[ALWAYS_OPEN_WINDOW])
                .map(|w| PendingMaintenance { blocked: true, ..w }))),
        "b0 c7 a?"
    );
    assert_eq!(
        forecast_starts(|f| f.machines.get_mut("a").unwrap().silent_secs = Some(60)),
        "b0 c7 a?"
    );
}

#[test]
fn three_hundred_machines_with_one_slot_need_ten_nights_after_a_freeze() {
    let tomorrow = TimeZone::UTC.to_datetime(wall(NOON + 24 * HOUR)).date();
    let freeze = MaintenanceFreeze {
        from: tomorrow,
        to: tomorrow,
        zone: TimeZone::UTC,
        reason: String::new(),
        set_at: None,
    };
    let nights = upcoming_window_openings(
        &MaintenanceSchedule { freezes: vec![freeze], ..nightly_schedule() },
        0.0,
        wall(NOON),
    );
    let mut fleet = Fleet::default();
    for n in 0..300 {
        add_machine(&mut fleet, &format!("{n:03}"), |r| {
            (r.pending_work, r.timings.median_cycle_secs) =
                (pending_work(&nights), (n == 0).then_some(420));
        });
    }
    let found = forecast_fleet_outages(&fleet, None, wall(NOON), wall(NOON + 48 * HOUR));
    assert_eq!((found.outages.len(), found.later), (33, 267));
    assert_eq!(found.outages[0].from, wall(NOON + 38 * HOUR));
    assert_eq!(found.done, Some(wall(NOON + (38 + 9 * 24) * HOUR + 3 * 420)));
    assert_eq!(
        [found.outages[0].basis, found.outages[1].basis],
        [CycleEstimateSource::Own, CycleEstimateSource::Group]
    );
}
