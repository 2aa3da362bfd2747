//! Table tests for the behaviour of maintenance windows that the manual documents.

use jiff::{Timestamp, civil::Weekday};
use lockkeeper_core::window::{
    MaintenanceOpening, MaintenanceSchedule, MaintenanceWindow, MaintenanceWindowStatus,
    MonthlyWeekday, WindowWaitReason,
};

use super::{DAILY, freeze, hours, minutes, schedule, time_of_day, utc, window, zone};

/// Returns the first `count` openings from `from` on, as formatted opening and closing times.
fn openings(schedule: &MaintenanceSchedule, from: &str, count: usize) -> Vec<(String, String)> {
    let text = |instant: Option<Timestamp>| instant.unwrap().to_string();
    let spans = schedule.openings(utc(from)).take(count);
    spans.map(|MaintenanceOpening { opens, closes }| (text(opens), text(closes))).collect()
}

/// A test case for a daily window: time zone, start time, length in minutes, the instant to search
/// from, and the expected opening and closing times.
type DailyWindowCase<'a> = (&'a str, &'a str, u64, &'a str, (&'a str, &'a str));

fn assert_first_openings(rows: &[DailyWindowCase<'_>]) {
    for (zone, start, minutes_long, from, (opens, closes)) in rows {
        let schedule = schedule([window(&DAILY, start, minutes(*minutes_long), zone)]);
        let found = openings(&schedule, from, 1);
        let expected = vec![((*opens).to_owned(), (*closes).to_owned())];
        assert_eq!(found, expected, "{zone} {start} for {minutes_long}m from {from}");
    }
}

#[test]
fn skipped_start_time_opens_at_the_clock_jump_and_keeps_its_length() {
    assert_first_openings(&[
        // 02:00 CET becomes 03:00 CEST.
        (
            "Europe/Berlin",
            "02:30",
            60,
            "2026-03-28T12:00:00Z",
            ("2026-03-29T01:00:00Z", "2026-03-29T02:00:00Z"),
        ),
        (
            "Europe/Berlin",
            "02:00",
            60,
            "2026-03-28T12:00:00Z",
            ("2026-03-29T01:00:00Z", "2026-03-29T02:00:00Z"),
        ),
        (
            "Europe/Berlin",
            "03:00",
            60,
            "2026-03-28T12:00:00Z",
            ("2026-03-29T01:00:00Z", "2026-03-29T02:00:00Z"),
        ),
        (
            "Europe/Berlin",
            "01:59",
            60,
            "2026-03-28T12:00:00Z",
            ("2026-03-29T00:59:00Z", "2026-03-29T01:59:00Z"),
        ),
        (
            "America/New_York",
            "02:30",
            60,
            "2026-03-07T12:00:00Z",
            ("2026-03-08T07:00:00Z", "2026-03-08T08:00:00Z"),
        ),
        // The clock jumps by only half an hour: 02:00 becomes 02:30.
        (
            "Australia/Lord_Howe",
            "02:15",
            60,
            "2026-10-03T00:00:00Z",
            ("2026-10-03T15:30:00Z", "2026-10-03T16:30:00Z"),
        ),
        (
            "Australia/Lord_Howe",
            "02:30",
            60,
            "2026-10-03T00:00:00Z",
            ("2026-10-03T15:30:00Z", "2026-10-03T16:30:00Z"),
        ),
        (
            "Australia/Lord_Howe",
            "02:45",
            60,
            "2026-10-03T00:00:00Z",
            ("2026-10-03T15:45:00Z", "2026-10-03T16:45:00Z"),
        ),
        // Midnight itself is skipped.
        (
            "America/Sao_Paulo",
            "00:00",
            60,
            "2018-11-03T12:00:00Z",
            ("2018-11-04T03:00:00Z", "2018-11-04T04:00:00Z"),
        ),
    ]);
}

#[test]
fn repeated_start_time_opens_only_at_its_first_occurrence() {
    assert_first_openings(&[
        (
            "Europe/Berlin",
            "02:30",
            30,
            "2026-10-24T12:00:00Z",
            ("2026-10-25T00:30:00Z", "2026-10-25T01:00:00Z"),
        ),
        (
            "America/New_York",
            "01:30",
            30,
            "2026-10-31T12:00:00Z",
            ("2026-11-01T05:30:00Z", "2026-11-01T06:00:00Z"),
        ),
        (
            "Australia/Lord_Howe",
            "01:45",
            15,
            "2026-04-04T00:00:00Z",
            ("2026-04-04T14:45:00Z", "2026-04-04T15:00:00Z"),
        ),
        // The window does not open at the second 02:30, an hour later, but on the next day.
        (
            "Europe/Berlin",
            "02:30",
            30,
            "2026-10-25T01:15:00Z",
            ("2026-10-26T01:30:00Z", "2026-10-26T02:00:00Z"),
        ),
    ]);
}

#[test]
fn window_length_is_elapsed_time_across_clock_changes() {
    assert_first_openings(&[
        // A window of 5 hours from 23:00 ends at 05:00 in spring and at 03:00 in autumn.
        (
            "Europe/Berlin",
            "23:00",
            300,
            "2026-03-28T12:00:00Z",
            ("2026-03-28T22:00:00Z", "2026-03-29T03:00:00Z"),
        ),
        (
            "Europe/Berlin",
            "23:00",
            300,
            "2026-10-24T12:00:00Z",
            ("2026-10-24T21:00:00Z", "2026-10-25T02:00:00Z"),
        ),
        (
            "Australia/Lord_Howe",
            "01:00",
            120,
            "2026-10-03T00:00:00Z",
            ("2026-10-03T14:30:00Z", "2026-10-03T16:30:00Z"),
        ),
    ]);
}

#[test]
fn a_window_on_a_date_that_is_skipped_opens_when_the_clock_jumps_over_it() {
    // Apia went from Thursday, 29 December 2011, to Saturday, the 31st.
    let friday = schedule([window(&[Weekday::Friday], "02:00", hours(1), "Pacific/Apia")]);
    let expected = ("2011-12-30T10:00:00Z".to_owned(), "2011-12-30T11:00:00Z".to_owned());
    assert_eq!(openings(&friday, "2011-12-29T00:00:00Z", 1), [expected]);
    let saturday = schedule([window(&[Weekday::Saturday], "02:00", hours(1), "Pacific/Apia")]);
    let expected = ("2011-12-30T12:00:00Z".to_owned(), "2011-12-30T13:00:00Z".to_owned());
    assert_eq!(openings(&saturday, "2011-12-29T00:00:00Z", 1), [expected]);
}

#[test]
fn windows_span_day_week_month_and_year_boundaries() {
    let sunday = schedule([window(&[Weekday::Sunday], "23:00", hours(4), "UTC")]);
    assert!(
        sunday.allows_maintenance_at(utc("2026-08-31T02:59:59Z")),
        "Sunday's window extends into Monday"
    );
    assert!(!sunday.allows_maintenance_at(utc("2026-08-31T03:00:00Z")));
    assert!(
        !sunday.allows_maintenance_at(utc("2026-09-01T01:00:00Z")),
        "Sunday's window is closed on Tuesday"
    );
    let friday = schedule([window(&[Weekday::Friday], "22:00", hours(6), "UTC")]);
    assert!(!friday.allows_maintenance_at(utc("2026-11-20T01:00:00Z")), "the night before Friday");
    assert!(friday.allows_maintenance_at(utc("2026-11-21T01:00:00Z")), "the night after Friday");
    assert_first_openings(&[
        (
            "UTC",
            "23:30",
            60,
            "2026-12-31T12:00:00Z",
            ("2026-12-31T23:30:00Z", "2027-01-01T00:30:00Z"),
        ),
        (
            "UTC",
            "23:30",
            60,
            "2028-02-28T12:00:00Z",
            ("2028-02-28T23:30:00Z", "2028-02-29T00:30:00Z"),
        ),
        (
            "UTC",
            "23:30",
            60,
            "2027-02-28T12:00:00Z",
            ("2027-02-28T23:30:00Z", "2027-03-01T00:30:00Z"),
        ),
    ]);
    let long = schedule([window(&[Weekday::Thursday], "12:00", hours(7 * 24 - 1), "UTC")]);
    assert!(long.allows_maintenance_at(utc("2026-11-26T10:59:59Z")));
    assert!(!long.allows_maintenance_at(utc("2026-11-26T11:00:00Z")));
    assert!(long.allows_maintenance_at(utc("2026-11-26T12:00:00Z")));
}

#[test]
fn the_end_is_exclusive_to_the_nanosecond() {
    let schedule = schedule([window(&DAILY, "02:00", hours(4), "UTC")]);
    assert!(!schedule.allows_maintenance_at(utc("2026-11-20T01:59:59.999999999Z")));
    assert!(schedule.allows_maintenance_at(utc("2026-11-20T02:00:00Z")));
    assert!(schedule.allows_maintenance_at(utc("2026-11-20T05:59:59.999999999Z")));
    assert!(!schedule.allows_maintenance_at(utc("2026-11-20T06:00:00Z")));
}

#[test]
fn overlapping_and_adjoining_windows_are_one_opening() {
    let chain = schedule([
        window(&DAILY, "04:00", hours(2), "UTC"),
        window(&DAILY, "02:00", hours(2), "UTC"),
        window(&DAILY, "05:30", hours(1), "UTC"),
        window(&DAILY, "05:00", minutes(15), "UTC"),
    ]);
    let expected = ("2026-11-20T02:00:00Z".to_owned(), "2026-11-20T06:30:00Z".to_owned());
    assert_eq!(openings(&chain, "2026-11-20T00:00:00Z", 1), std::slice::from_ref(&expected));
    assert_eq!(
        openings(&chain, "2026-11-20T05:45:00Z", 1),
        [expected],
        "searching from inside the opening"
    );
}

#[test]
fn windows_in_different_zones_merge_when_they_adjoin() {
    let both = schedule([
        window(&DAILY, "02:00", hours(1), "Europe/Berlin"),
        window(&DAILY, "02:00", hours(1), "UTC"),
    ]);
    // The zones are one hour apart in winter, so the windows adjoin, and two hours apart in summer.
    let winter = ("2026-01-15T01:00:00Z".to_owned(), "2026-01-15T03:00:00Z".to_owned());
    assert_eq!(openings(&both, "2026-01-15T00:00:00Z", 1), [winter]);
    let summer = ("2026-07-15T00:00:00Z".to_owned(), "2026-07-15T01:00:00Z".to_owned());
    assert_eq!(openings(&both, "2026-07-14T12:00:00Z", 1), [summer]);
}

#[test]
fn always_open_schedule_has_no_closing_time() {
    let always = schedule([window(&DAILY, "00:00", hours(24), "UTC")]);
    assert_eq!(
        always.status_at(utc("2026-11-20T12:00:00Z"), 1.0),
        MaintenanceWindowStatus::Open { closes: None }
    );
    let week = schedule([window(&[Weekday::Monday], "09:00", hours(7 * 24), "UTC")]);
    assert_eq!(
        week.status_at(utc("2026-11-20T12:00:00Z"), 1.0),
        MaintenanceWindowStatus::Open { closes: None }
    );
    let none = MaintenanceSchedule { spread: hours(4), ..MaintenanceSchedule::default() };
    assert_eq!(
        none.status_at(utc("2026-11-20T12:00:00Z"), 1.0),
        MaintenanceWindowStatus::Open { closes: None }
    );
}

#[test]
fn daily_24_hour_window_leaves_a_gap_on_a_25_hour_day() {
    let daily = schedule([window(&DAILY, "00:00", hours(24), "Europe/Berlin")]);
    let MaintenanceWindowStatus::Open { closes } =
        daily.status_at(utc("2026-10-20T12:00:00Z"), 0.0)
    else {
        panic!("closed in the middle of a day");
    };
    assert_eq!(closes, Some(utc("2026-10-25T22:00:00Z")));
    assert_eq!(
        daily.status_at(utc("2026-10-25T22:30:00Z"), 0.0),
        MaintenanceWindowStatus::Closed { next: Some(utc("2026-10-25T23:00:00Z")) }
    );
}

#[test]
fn a_freeze_closes_an_open_window_and_its_end_opens_one() {
    let mut schedule = schedule([window(&DAILY, "22:00", hours(6), "Europe/Berlin")]);
    schedule.freezes = vec![freeze("2026-12-20", "2027-01-03", "Europe/Berlin")];
    let midnight = utc("2026-12-19T23:00:00Z");
    let now = utc("2026-12-19T22:00:00Z");
    assert_eq!(
        schedule.status_at(now, 0.0),
        MaintenanceWindowStatus::Open { closes: Some(midnight) }
    );
    let freeze_end = utc("2027-01-03T23:00:00Z");
    let frozen = MaintenanceWindowStatus::Frozen {
        reason: "2026-12-20 to 2027-01-03".to_owned(),
        next: Some(freeze_end),
    };
    assert_eq!(schedule.status_at(midnight, 0.0), frozen);
    assert!(!schedule.allows_maintenance_at(utc("2026-12-25T22:00:00Z")));
    assert_eq!(schedule.status_at(utc("2027-01-03T22:59:59Z"), 0.0), frozen);
    // The previous evening's window is still open, until 04:00.
    let closes = Some(utc("2027-01-04T03:00:00Z"));
    assert_eq!(schedule.status_at(freeze_end, 0.0), MaintenanceWindowStatus::Open { closes });
}

#[test]
fn freezes_use_their_own_time_zone_and_merge() {
    let mut schedule = MaintenanceSchedule {
        freezes: vec![
            freeze("2026-12-24", "2026-12-24", "Asia/Tokyo"),
            freeze("2026-12-25", "2026-12-26", "Asia/Tokyo"),
        ],
        ..MaintenanceSchedule::default()
    };
    let open = schedule.status_at(utc("2026-12-23T14:59:59Z"), 0.0);
    assert_eq!(open, MaintenanceWindowStatus::Open { closes: Some(utc("2026-12-23T15:00:00Z")) });
    let next = Some(utc("2026-12-26T15:00:00Z"));
    let reason = "2026-12-24 to 2026-12-24".to_owned();
    assert_eq!(
        schedule.status_at(utc("2026-12-23T15:00:00Z"), 0.0),
        MaintenanceWindowStatus::Frozen { reason, next }
    );
    // The spread also delays the first start after a freeze.
    schedule.spread = hours(2);
    let MaintenanceWindowStatus::Frozen { next, .. } =
        schedule.status_at(utc("2026-12-24T00:00:00Z"), 0.5)
    else {
        panic!("not frozen on a frozen date");
    };
    assert_eq!(next, Some(utc("2026-12-26T16:00:00Z")));
}

#[test]
fn freeze_covers_entire_dates_across_a_clock_change() {
    // 23:01 to midnight happens twice in St. John's, so the frozen date returns for an hour.
    let once = MaintenanceSchedule {
        freezes: vec![freeze("2010-11-06", "2010-11-06", "America/St_Johns")],
        ..MaintenanceSchedule::default()
    };
    assert!(
        !once.allows_maintenance_at(utc("2010-11-07T02:30:30Z")),
        "shortly after the first midnight"
    );
    assert!(!once.allows_maintenance_at(utc("2010-11-07T03:00:00Z")), "Saturday again");
    assert!(once.allows_maintenance_at(utc("2010-11-07T03:30:00Z")), "after the second midnight");
}

#[test]
fn each_node_begins_at_its_own_position_in_the_spread() {
    let mut schedule = schedule([window(&DAILY, "02:00", hours(4), "UTC")]);
    schedule.spread = hours(1);
    schedule.min_remaining = minutes(30);
    let now = utc("2026-11-20T02:00:00Z");
    let closes = Some(utc("2026-11-20T06:00:00Z"));
    let wait = |next| MaintenanceWindowStatus::OpenButWaiting {
        closes,
        why: WindowWaitReason::Spread,
        next: Some(utc(next)),
    };
    assert_eq!(schedule.status_at(now, 0.0), MaintenanceWindowStatus::Open { closes });
    assert_eq!(schedule.status_at(now, 0.25), wait("2026-11-20T02:15:00Z"));
    assert_eq!(schedule.status_at(now, 1.0), wait("2026-11-20T03:00:00Z"));
    assert_eq!(
        schedule.status_at(utc("2026-11-20T02:15:00Z"), 0.25),
        MaintenanceWindowStatus::Open { closes }
    );
    // Positions outside 0 to 1 are clamped.
    assert_eq!(schedule.status_at(now, 7.0), schedule.status_at(now, 1.0));
    assert_eq!(schedule.status_at(now, -7.0), schedule.status_at(now, 0.0));
    assert_eq!(schedule.status_at(now, f64::NAN), schedule.status_at(now, 0.0));
    // The node's offset in the spread also applies to the next opening.
    let next = Some(utc("2026-11-21T02:15:00Z"));
    assert_eq!(
        schedule.status_at(utc("2026-11-20T12:00:00Z"), 0.25),
        MaintenanceWindowStatus::Closed { next }
    );
}

#[test]
fn spread_is_limited_so_that_min_remaining_is_left() {
    let mut schedule = schedule([window(&DAILY, "02:00", hours(2), "UTC")]);
    schedule.spread = hours(12);
    schedule.min_remaining = minutes(90);
    let MaintenanceWindowStatus::Closed { next } =
        schedule.status_at(utc("2026-11-20T00:00:00Z"), 1.0)
    else {
        panic!("not closed before the window's start time");
    };
    assert_eq!(next, Some(utc("2026-11-20T02:30:00Z")));
    assert!(schedule.status_at(utc("2026-11-20T02:30:00Z"), 1.0).may_begin_cycle());
}

#[test]
fn no_cycle_begins_with_less_than_min_remaining_left() {
    let mut schedule = schedule([window(&DAILY, "02:00", hours(1), "UTC")]);
    schedule.min_remaining = minutes(15);
    assert!(
        schedule.status_at(utc("2026-11-20T02:45:00Z"), 0.0).may_begin_cycle(),
        "exactly min_remaining is enough"
    );
    assert_eq!(
        schedule.status_at(utc("2026-11-20T02:45:00.000000001Z"), 0.0),
        MaintenanceWindowStatus::OpenButWaiting {
            closes: Some(utc("2026-11-20T03:00:00Z")),
            why: WindowWaitReason::TooShort,
            next: Some(utc("2026-11-21T02:00:00Z")),
        }
    );
    assert!(
        schedule.allows_maintenance_at(utc("2026-11-20T02:59:00Z")),
        "a running cycle may continue"
    );
}

#[test]
fn opening_cut_too_short_by_a_freeze_is_skipped() {
    let mut schedule = schedule([window(&DAILY, "23:50", hours(4), "UTC")]);
    schedule.min_remaining = minutes(15);
    schedule.freezes = vec![freeze("2026-11-21", "2026-11-22", "UTC")];
    let next = Some(utc("2026-11-23T00:00:00Z"));
    assert_eq!(
        schedule.status_at(utc("2026-11-20T12:00:00Z"), 0.0),
        MaintenanceWindowStatus::Closed { next }
    );
}

#[test]
fn next_start_is_none_if_no_usable_opening_is_found() {
    let frozen_for_years = MaintenanceSchedule {
        windows: vec![window(&DAILY, "02:00", hours(1), "UTC")],
        freezes: vec![freeze("2026-01-01", "2099-12-31", "UTC")],
        ..MaintenanceSchedule::default()
    };
    let MaintenanceWindowStatus::Frozen { next, .. } =
        frozen_for_years.status_at(utc("2026-06-01T00:00:00Z"), 0.0)
    else {
        panic!("not frozen");
    };
    assert_eq!(next, None);
    let mut too_short = schedule([window(&DAILY, "02:00", minutes(10), "UTC")]);
    too_short.min_remaining = minutes(15);
    assert_eq!(
        too_short.status_at(utc("2026-06-01T00:00:00Z"), 0.0),
        MaintenanceWindowStatus::Closed { next: None }
    );
}

#[test]
fn minimum_and_maximum_timestamps_are_handled() {
    let always = MaintenanceSchedule::default();
    assert_eq!(
        always.status_at(Timestamp::MIN, 0.0),
        MaintenanceWindowStatus::Open { closes: None }
    );
    assert_eq!(
        always.status_at(Timestamp::MAX, 0.0),
        MaintenanceWindowStatus::Open { closes: None }
    );
    for name in ["UTC", "Pacific/Kiritimati", "Pacific/Pago_Pago", "Europe/Berlin"] {
        let mut schedule = schedule([window(&DAILY, "00:00", hours(7 * 24), name)]);
        schedule.freezes = vec![
            freeze("-009999-01-01", "-009999-01-02", name),
            freeze("9999-12-31", "9999-12-31", name),
        ];
        assert!(
            !schedule.allows_maintenance_at(Timestamp::MIN),
            "{name}: frozen from the beginning"
        );
        let _status = schedule.status_at(Timestamp::MAX, 1.0);
    }
}

#[test]
fn zone_at_prefers_the_zone_of_the_window_that_contains_the_instant() {
    let both = schedule([
        window(&DAILY, "02:00", hours(1), "Europe/Berlin"),
        window(&DAILY, "12:00", hours(1), "America/New_York"),
    ]);
    let zone_at = |instant| both.display_time_zone_at(utc(instant)).cloned();
    assert_eq!(zone_at("2026-11-20T17:30:00Z"), Some(zone("America/New_York")));
    assert_eq!(zone_at("2026-11-20T01:30:00Z"), Some(zone("Europe/Berlin")));
    assert_eq!(zone_at("2026-11-20T08:00:00Z"), Some(zone("Europe/Berlin")));
    assert_eq!(
        MaintenanceSchedule::default().display_time_zone_at(utc("2026-11-20T08:00:00Z")),
        None
    );
    assert_eq!(time_of_day("02:00"), both.windows[0].start);
}

/// Returns the opening and closing times of the next `count` openings of `window`, from `from` on.
fn next_openings(
    window: MaintenanceWindow,
    from: &str,
    count: usize,
) -> Vec<(Timestamp, Timestamp)> {
    let schedule = schedule([window]);
    let spans = schedule.openings(utc(from)).take(count);
    spans.map(|span| (span.opens.unwrap(), span.closes.unwrap())).collect()
}

#[test]
fn a_window_may_open_once_a_month() {
    let mut window = window(&[], "02:00", hours(4), "UTC");
    let opens = |window: &MaintenanceWindow, from: &str| {
        next_openings(window.clone(), from, 3)
            .iter()
            .map(|(opens, _)| opens.to_string())
            .collect::<Vec<_>>()
    };
    window.monthly = vec![MonthlyWeekday { nth: 2, day: Weekday::Tuesday, days_after: 0 }];
    let expected = ["2026-10-13T02:00:00Z", "2026-11-10T02:00:00Z", "2026-12-08T02:00:00Z"];
    assert_eq!(opens(&window, "2026-09-08T06:00:00Z"), expected);
    window.monthly = vec![MonthlyWeekday { nth: -1, day: Weekday::Friday, days_after: 0 }];
    let expected = ["2026-10-30T02:00:00Z", "2026-11-27T02:00:00Z", "2026-12-25T02:00:00Z"];
    assert_eq!(opens(&window, "2026-10-01T00:00:00Z"), expected);
    // Months with five Mondays can be several months apart.
    window.monthly = vec![MonthlyWeekday { nth: 5, day: Weekday::Monday, days_after: 0 }];
    let expected = ["2026-11-30T02:00:00Z", "2027-03-29T02:00:00Z", "2027-05-31T02:00:00Z"];
    assert_eq!(opens(&window, "2026-09-01T00:00:00Z"), expected);
}

#[test]
fn window_with_an_end_time_closes_at_that_local_time_across_clock_changes() {
    let mut window = window(&DAILY, "23:00", hours(5), "Europe/Berlin");
    window.end = Some(time_of_day("04:00"));
    for (from, opens, closes) in [
        ("2026-06-01T12:00:00Z", "2026-06-01T21:00:00Z", "2026-06-02T02:00:00Z"),
        ("2026-03-28T12:00:00Z", "2026-03-28T22:00:00Z", "2026-03-29T02:00:00Z"),
        ("2026-10-24T12:00:00Z", "2026-10-24T21:00:00Z", "2026-10-25T03:00:00Z"),
    ] {
        assert_eq!(next_openings(window.clone(), from, 1), [(utc(opens), utc(closes))]);
    }
    // On 29 March the clock skips 02:15 to 02:45, so the window follows the change.
    (window.start, window.end) = (time_of_day("02:15"), Some(time_of_day("02:45")));
    window.length = minutes(30);
    let found = next_openings(window, "2026-03-29T00:00:00Z", 1);
    assert_eq!(found, [(utc("2026-03-29T01:00:00Z"), utc("2026-03-29T01:30:00Z"))]);
}
