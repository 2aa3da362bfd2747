//! Property tests: `MaintenanceSchedule` agrees with the minute-by-minute oracle, and gives consistent results
//! for any instant.

use std::time::Duration;

use jiff::{Timestamp, civil::Time};
use lockkeeper_core::window::{
    MaintenanceFreeze, MaintenanceSchedule, MaintenanceWindow, MaintenanceWindowStatus,
    MonthlyWeekday,
};
use proptest::{collection::vec, prelude::*};

use super::{
    DAILY, minutes,
    oracle::{ExpectedStatus, MinuteOracle, opens_on},
    schedule, utc, window, zone,
};

/// Time zones, each with an instant near one of its clock changes, or at a calendar edge if it has
/// none.
const CLOCK_CHANGES: [(&str, &str); 16] = [
    ("Europe/Berlin", "2026-03-29T01:00:00Z"),
    ("Europe/Berlin", "2026-10-25T01:00:00Z"),
    ("America/New_York", "2026-03-08T07:00:00Z"),
    ("America/New_York", "2026-11-01T06:00:00Z"),
    ("Australia/Lord_Howe", "2026-04-04T15:00:00Z"),
    ("Australia/Lord_Howe", "2026-10-03T15:30:00Z"),
    // A whole date is skipped.
    ("Pacific/Apia", "2011-12-30T10:00:00Z"),
    // Midnight is skipped; 23:00 to midnight happens twice.
    ("America/Sao_Paulo", "2018-11-04T03:00:00Z"),
    ("America/Sao_Paulo", "2018-02-18T02:00:00Z"),
    // At one minute past midnight, the clock goes back to the previous date.
    ("America/St_Johns", "2010-11-07T02:31:00Z"),
    ("America/St_Johns", "2011-03-13T03:31:00Z"),
    ("Asia/Kathmandu", "2026-12-31T18:15:00Z"),
    ("UTC", "2026-12-31T23:59:00Z"),
    ("UTC", "2028-02-29T00:00:00Z"),
    ("Pacific/Kiritimati", "2027-12-31T10:00:00Z"),
    ("Africa/Casablanca", "2026-02-15T02:00:00Z"),
];

const DAY: usize = 24 * 60;
const MINUTES_BEFORE_CHANGE: usize = 9 * DAY;
const MINUTES_AFTER_CHANGE: usize = 12 * DAY;

fn monthly_days() -> impl Strategy<Value = MonthlyWeekday> {
    let nth = prop_oneof![1_i8..=5, Just(-1)];
    let days_after = prop_oneof![Just(0_u8), 1_u8..=27];
    (nth, proptest::sample::select(DAILY.to_vec()), days_after)
        .prop_map(|(nth, day, days_after)| MonthlyWeekday { nth, day, days_after })
}

fn months() -> impl Strategy<Value = Vec<i8>> {
    prop_oneof![2 => Just(Vec::new()), 1 => proptest::sample::subsequence((1..=12).collect::<Vec<i8>>(), 1..12)]
}

fn windows(zone_name: &'static str) -> impl Strategy<Value = Vec<MaintenanceWindow>> {
    let days =
        prop_oneof![Just(DAILY.to_vec()), proptest::sample::subsequence(DAILY.to_vec(), 1..7),];
    // Prefer start times at night, when clock changes happen.
    let hour = prop_oneof![2 => prop_oneof![0_i8..4, Just(23)], 1 => 0_i8..24];
    let start = (hour, prop_oneof![Just(0_i8), Just(30), 0_i8..60])
        .prop_map(|(hour, minute)| Time::new(hour, minute, 0, 0).unwrap());
    let length = prop_oneof![
        (1_u64..90).prop_map(minutes),
        (1_u64..30).prop_map(|hours| minutes(60 * hours)),
        (1_u64..=7).prop_map(|days| minutes(24 * 60 * days)),
    ];
    let zone_names =
        prop_oneof![4 => Just(zone_name), 1 => Just("UTC"), 1 => Just("Asia/Kathmandu")];
    let window = (days, vec(monthly_days(), 0..3), months(), start, length, zone_names).prop_map(
        |(days, monthly, months, start, length, zone_name)| MaintenanceWindow {
            days,
            monthly,
            months,
            start,
            length,
            end: None,
            zone: zone(zone_name),
        },
    );
    vec(window, 0..4)
}

fn freezes(
    zone_name: &'static str,
    near: Timestamp,
) -> impl Strategy<Value = Vec<MaintenanceFreeze>> {
    let freeze = (-9_i64..20, 0_i64..6).prop_map(move |(first, length)| {
        let date = zone(zone_name).to_datetime(near).date();
        let from = date.saturating_add(jiff::Span::new().days(first));
        let to = from.saturating_add(jiff::Span::new().days(length));
        MaintenanceFreeze {
            from,
            to,
            zone: zone(zone_name),
            reason: "frozen".to_owned(),
            set_at: None,
        }
    });
    vec(freeze, 0..3)
}

/// Generates a schedule and an instant near a clock change in its time zone.
fn schedules_near_clock_changes() -> impl Strategy<Value = (MaintenanceSchedule, Timestamp)> {
    proptest::sample::select(CLOCK_CHANGES.to_vec()).prop_flat_map(|(zone_name, change)| {
        let near = utc(change);
        let spread = prop_oneof![Just(0_u64), 1_u64..180, Just(24 * 60)].prop_map(minutes);
        let min_remaining = prop_oneof![Just(0_u64), 1_u64..180].prop_map(minutes);
        (windows(zone_name), freezes(zone_name, near), spread, min_remaining).prop_map(
            move |(windows, freezes, spread, min_remaining)| {
                (MaintenanceSchedule { windows, freezes, spread, min_remaining }, near)
            },
        )
    })
}

fn any_instant() -> impl Strategy<Value = Timestamp> {
    let (first, last) = (Timestamp::MIN.as_second(), Timestamp::MAX.as_second());
    prop_oneof![
        2 => (first..=last).prop_map(|second| Timestamp::from_second(second).unwrap()),
        1 => (0_i64..100_000_000).prop_map(move |second| {
            Timestamp::from_second(first + second).unwrap()
        }),
        1 => (0_i64..100_000_000).prop_map(move |second| {
            Timestamp::from_second(last - second).unwrap()
        }),
        1 => Just(Timestamp::MIN),
        1 => Just(Timestamp::MAX),
    ]
}

fn spread_positions() -> impl Strategy<Value = f64> {
    prop_oneof![Just(0.0), Just(0.25), Just(0.5), Just(0.875), Just(1.0)]
}

fn next_start(opening: &MaintenanceWindowStatus) -> Option<Timestamp> {
    match opening {
        MaintenanceWindowStatus::Open { .. } => None,
        MaintenanceWindowStatus::OpenButWaiting { next, .. }
        | MaintenanceWindowStatus::Closed { next }
        | MaintenanceWindowStatus::Frozen { next, .. } => *next,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn schedule_agrees_with_the_minute_by_minute_oracle(
        (schedule, near) in schedules_near_clock_changes(),
        place in spread_positions(),
        far in vec(MINUTES_BEFORE_CHANGE - 2 * DAY..MINUTES_BEFORE_CHANGE + 8 * DAY, 20),
        near_change in vec(MINUTES_BEFORE_CHANGE - 5 * 60..MINUTES_BEFORE_CHANGE + 5 * 60, 40),
    ) {
        let first = Timestamp::from_second(near.as_second() - 60 * MINUTES_BEFORE_CHANGE as i64).unwrap();
        let minutes = MinuteOracle::new(&schedule, first, MINUTES_BEFORE_CHANGE + MINUTES_AFTER_CHANGE);
        let last = minutes.instant(MINUTES_BEFORE_CHANGE + MINUTES_AFTER_CHANGE);
        for minute in far.into_iter().chain(near_change) {
            let now = minutes.instant(minute);
            let found = schedule.status_at(now, place);
            prop_assert_eq!(schedule.allows_maintenance_at(now), minutes.open[minute], "contains {}", now);
            if let Some(expected) = minutes.expected_status(&schedule, minute, place) {
                // If the next start is beyond the oracle's range, only the kind of status must
                // match. Otherwise the results must be equal.
                let found = ExpectedStatus::from_status(&found, last);
                let blind = matches!(
                    &expected,
                    ExpectedStatus::Closed(None) | ExpectedStatus::Frozen(None) | ExpectedStatus::Waiting(_, _, None)
                );
                let same = std::mem::discriminant(&found) == std::mem::discriminant(&expected);
                prop_assert!(found == expected || (blind && same), "{now}: {found:?} {expected:?}");
            }
        }
    }

    #[test]
    fn rare_openings_are_found_up_to_the_horizon(
        day in monthly_days(),
        months in months(),
        offset in 0_u64..3000,
    ) {
        let rare = MaintenanceWindow { monthly: vec![day], months, ..window(&[], "02:00", minutes(60), "UTC") };
        let now = utc("2026-01-01T00:00:00Z") + minutes(24 * 60 * offset);
        let date_at = |instant: Timestamp| rare.zone.to_datetime(instant).date();
        let dates = std::iter::successors(Some(date_at(now)), |date| date.tomorrow().ok());
        let expected: Vec<_> = dates.take(400).filter(|date| opens_on(&rare, *date)).collect();
        let found: Vec<_> = schedule([rare.clone()]).openings(now).map(|span| date_at(span.opens.unwrap())).collect();
        prop_assert_eq!(found, expected);
    }

    #[test]
    fn openings_include_their_start_and_exclude_their_end((schedule, near) in schedules_near_clock_changes()) {
        for span in schedule.openings(near).take(6) {
            if let Some(opens) = span.opens {
                prop_assert!(schedule.allows_maintenance_at(opens));
                prop_assert!(!schedule.allows_maintenance_at(opens - Duration::from_nanos(1)));
            }
            if let Some(closes) = span.closes {
                prop_assert!(!schedule.allows_maintenance_at(closes));
                prop_assert!(schedule.allows_maintenance_at(closes - Duration::from_nanos(1)));
            }
        }
    }

    #[test]
    fn next_is_the_earliest_time_at_which_a_node_may_begin(
        (schedule, near) in schedules_near_clock_changes(),
        offset in -20_000_i64..20_000,
        place in 0.0..=1.0_f64,
    ) {
        let now = Timestamp::from_second(near.as_second() + 60 * offset).unwrap();
        if let Some(next) = next_start(&schedule.status_at(now, place)) {
            prop_assert!(next > now);
            prop_assert!(schedule.status_at(next, place).may_begin_cycle(), "{next}");
            let before = next - Duration::from_nanos(1);
            prop_assert!(before < now || !schedule.status_at(before, place).may_begin_cycle(), "{before}");
        }
    }

    #[test]
    fn cycle_begins_only_inside_a_window_with_enough_time_left(
        (schedule, near) in schedules_near_clock_changes(),
        offset in -20_000_i64..20_000,
        place in 0.0..=1.0_f64,
    ) {
        let now = Timestamp::from_second(near.as_second() + 60 * offset).unwrap();
        if let MaintenanceWindowStatus::Open { closes } = schedule.status_at(now, place) {
            prop_assert!(schedule.allows_maintenance_at(now));
            if let Some(closes) = closes {
                let last = closes - schedule.min_remaining;
                prop_assert!(now < closes && now <= last);
            }
        }
    }

    #[test]
    fn every_representable_instant_has_a_consistent_status(
        (schedule, _) in schedules_near_clock_changes(),
        now in any_instant(),
        place in any::<f64>(),
    ) {
        let opening = schedule.status_at(now, place);
        let open = matches!(opening, MaintenanceWindowStatus::Open { .. } | MaintenanceWindowStatus::OpenButWaiting { .. });
        prop_assert_eq!(open, schedule.allows_maintenance_at(now));
        prop_assert!(next_start(&opening).is_none_or(|next| next > now));
        prop_assert!(schedule.openings(now).take(3).count() <= 3);
    }

    #[test]
    fn extreme_field_values_do_not_panic(
        (mut schedule, near) in schedules_near_clock_changes(),
        days in any::<bool>(),
        extremes in any::<bool>(),
    ) {
        for window in &mut schedule.windows {
            window.length = if extremes { Duration::MAX } else { Duration::ZERO };
            if days {
                window.days.clear();
            }
        }
        schedule.spread = Duration::MAX;
        schedule.min_remaining = if extremes { Duration::ZERO } else { Duration::MAX };
        let opening = schedule.status_at(near, 1.0);
        prop_assert!(extremes || !opening.may_begin_cycle() || schedule.windows.is_empty());
    }
}
