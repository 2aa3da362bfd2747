//! Table tests for days that follow a monthly weekday, and for windows in named months, from the
//! configuration's text to the dates of the openings.

use lockkeeper_config::{self as config, ConfigErrors, LoadedConfig};
use lockkeeper_core::window::{MaintenanceSchedule, MaintenanceWindowStatus};

use super::utc;

fn load(keys: &str) -> Result<LoadedConfig, ConfigErrors> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("window.toml");
    let text = format!("[[window]]\nstart = '22:00'\nlength = '4h'\ntime_zone = 'UTC'\n{keys}\n");
    std::fs::write(&file, text).unwrap();
    config::load_single_config_file(&file)
}

fn load_schedule(keys: &str) -> MaintenanceSchedule {
    load(keys).unwrap().settings.maintenance_schedule()
}

#[test]
fn windows_open_on_these_dates() {
    let cases: [(&str, &str, &[&str]); 12] = [
        // In April 2027 the second Thursday comes before the second Tuesday.
        ("days = '2nd tue'", "2027-03-01", &["2027-03-09", "2027-04-13", "2027-05-11"]),
        ("days = '2nd thu'", "2027-03-01", &["2027-03-11", "2027-04-08", "2027-05-13"]),
        (
            "days = '2 days after 2nd tue'",
            "2027-03-01",
            &["2027-03-11", "2027-04-15", "2027-05-13"],
        ),
        // The search starts between the weekday and its window.
        ("days = 'two days after the second Tuesday'", "2027-04-14", &["2027-04-15"]),
        (
            "days = '3 days after last fri'",
            "2027-01-30",
            &["2027-02-01", "2027-03-01", "2027-03-29"],
        ),
        // The month is that of the weekday.
        ("days = '3 days after last fri'\nmonths = 'feb'", "2027-01-30", &["2027-03-01"]),
        (
            "days = 'the day after last fri'\nmonths = 'dec'",
            "2026-12-01",
            &["2026-12-26", "2028-01-01"],
        ),
        (
            "days = 'sat, 1 day after last fri'\nmonths = 'apr'",
            "2027-04-20",
            &["2027-04-24", "2027-05-01"],
        ),
        (
            "days = '2nd tue'\nmonths = 'jan,apr,jul,oct'",
            "2027-04-15",
            &["2027-07-13", "2027-10-12", "2028-01-11"],
        ),
        ("days = '2nd tue'\nmonths = 'April'", "2027-04-15", &["2028-04-11"]),
        ("days = 'sun'\nmonths = 'nov-feb'", "2027-02-23", &["2027-02-28", "2027-11-07"]),
        ("months = ['dec', 'jan']", "2027-01-30", &["2027-01-30", "2027-01-31", "2027-12-01"]),
    ];
    for (keys, from, expected) in cases {
        let schedule = load_schedule(keys);
        let spans = schedule.openings(utc(&format!("{from}T12:00:00Z"))).take(expected.len());
        let found: Vec<String> =
            spans.map(|span| span.opens.unwrap().strftime("%F").to_string()).collect();
        assert_eq!(found, expected, "{keys}");
    }
}

#[test]
fn a_window_lasts_beyond_the_end_of_its_month() {
    let schedule = load_schedule("months = 'jan'");
    assert!(schedule.allows_maintenance_at(utc("2027-02-01T01:00:00Z")));
    assert!(!schedule.allows_maintenance_at(utc("2027-01-01T01:00:00Z")));
}

#[test]
fn a_window_beyond_the_horizon_is_closed_until_it_comes() {
    let schedule = load_schedule("days = '5th mon'\nmonths = 'feb'");
    let status = |now| schedule.status_at(utc(now), 0.0);
    assert_eq!(status("2027-01-01T00:00:00Z"), MaintenanceWindowStatus::Closed { next: None });
    let next = Some(utc("2044-02-29T22:00:00Z"));
    assert_eq!(status("2043-02-01T00:00:00Z"), MaintenanceWindowStatus::Closed { next });
}

#[test]
fn days_and_months_are_shown_in_their_short_form() {
    let shown = |keys: &str, key: &str| {
        let all = load(keys).unwrap().keys;
        all.iter().find(|found| found.key == key).map(|found| found.value.to_string())
    };
    for (keys, key, expected) in [
        ("days = 'Two days after the second Tuesday'", "days", r#"["2 days after 2nd tue"]"#),
        (
            "days = 'tue, 2nd tue, one day after 2nd tue'",
            "days",
            r#"["tue","1 day after 2nd tue"]"#,
        ),
        ("days = 'last friday of the month'", "days", r#"["last fri"]"#),
        ("months = ['December..feb', 'jan, Sept']", "months", r#"["jan","feb","sep","dec"]"#),
    ] {
        assert_eq!(shown(keys, &format!("window[0].{key}")).as_deref(), Some(expected));
    }
    assert_eq!(shown("days = 'sun'", "window[0].months"), None);
}

#[test]
fn invalid_days_and_months_are_rejected() {
    for (keys, expected) in [
        ("days = '0 days after 2nd tue'", "with 1 to 27 days"),
        ("days = '28 days after 2nd tue'", "with 1 to 27 days"),
        ("days = '2 days after tue'", "is not a day of the month"),
        ("days = '2 days after'", "is not a day of the month"),
        ("days = '2 days before 2nd tue'", "is not a day of the month"),
        ("days = '2 days after 2nd fry'", "did you mean \"fri\"?"),
        ("months = 'janury'", "did you mean \"january\"?"),
        ("months = 'ju'", "\"ju\" is not a month"),
        ("months = 'nov-'", "\"\" is not a month"),
        ("months = '4'", "write months such as"),
        ("months = []", "remove the key to select every month"),
    ] {
        let errors = load(keys).unwrap_err().to_string();
        assert!(errors.contains(expected), "{keys}: {errors}");
    }
}
