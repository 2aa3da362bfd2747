//! Tests of maintenance windows: table tests for clock changes and calendar edge cases, and
//! property tests against an oracle that evaluates every minute.

#![allow(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "test helpers may panic like the tests themselves, and their numbers are small"
)]

mod months;
mod oracle;
mod properties;
mod tables;

use std::time::Duration;

use jiff::{
    Timestamp,
    civil::{Time, Weekday},
    tz::TimeZone,
};
use lockkeeper_core::window::{MaintenanceFreeze, MaintenanceSchedule, MaintenanceWindow};

const DAILY: [Weekday; 7] = [
    Weekday::Monday,
    Weekday::Tuesday,
    Weekday::Wednesday,
    Weekday::Thursday,
    Weekday::Friday,
    Weekday::Saturday,
    Weekday::Sunday,
];

fn zone(name: &str) -> TimeZone {
    TimeZone::get(name).unwrap()
}

fn utc(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count)
}

fn hours(count: u64) -> Duration {
    minutes(60 * count)
}

fn time_of_day(text: &str) -> Time {
    text.parse().unwrap()
}

fn window(days: &[Weekday], start: &str, length: Duration, zone_name: &str) -> MaintenanceWindow {
    let (days, start, zone) = (days.to_vec(), time_of_day(start), zone(zone_name));
    MaintenanceWindow {
        days,
        monthly: Vec::new(),
        months: Vec::new(),
        start,
        length,
        end: None,
        zone,
    }
}

fn freeze(from: &str, to: &str, zone_name: &str) -> MaintenanceFreeze {
    MaintenanceFreeze {
        from: from.parse().unwrap(),
        to: to.parse().unwrap(),
        zone: zone(zone_name),
        reason: format!("{from} to {to}"),
        set_at: None,
    }
}

fn schedule(windows: impl Into<Vec<MaintenanceWindow>>) -> MaintenanceSchedule {
    MaintenanceSchedule { windows: windows.into(), ..MaintenanceSchedule::default() }
}
