//! The value of `reboot.when`.

use std::time::Duration;

use jiff::{
    civil::{Time, Weekday},
    tz::TimeZone,
};
use lockkeeper_core::{
    cycle::policy::RebootSchedule,
    window::{MaintenanceSchedule, MaintenanceWindow, MonthlyWeekday},
};
use serde_json::Value;

use crate::{
    reader::{Input, ValueProblem},
    show::ToConfigValue,
    times::{self, WindowDays},
    value::{DAY, ValueType, invalid},
};

/// When the machine reboots by itself.
#[derive(Clone, Debug, PartialEq)]
pub enum RebootTimes {
    Window,
    Manual,
    Calendar(Box<RebootCalendar>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct RebootCalendar {
    text: String,
    days: WindowDays,
    /// Without a start and an end, the maintenance windows give the times.
    hours: Option<(Time, Time)>,
    system_zone: TimeZone,
}

pub(crate) fn reboot_times() -> ValueType<RebootTimes> {
    let read = |input: &Input<'_>| {
        input.parse(|text| parse(text, || input.zones.cached_system_zone().zone.clone()))
    };
    ValueType::new("`\"window\"`, `\"manual\"`, days, or days and times", read)
}

fn parse(text: &str, system_zone: impl Fn() -> TimeZone) -> Result<RebootTimes, ValueProblem> {
    let plain = text.trim().to_ascii_lowercase().replace('\u{2013}', "-").replace(" - ", "-");
    match plain.as_str() {
        "window" => return Ok(RebootTimes::Window),
        "manual" | "never" => return Ok(RebootTimes::Manual),
        _ => {}
    }
    let help = "write \"window\", \"never\", days such as \"sun\", or days and times such as \"sun 03:00-05:00\"";
    let (days, last) = plain.rsplit_once(' ').unwrap_or(("daily", &plain));
    let (days, hours) = match last.split_once('-') {
        Some((start, end)) if start.starts_with(|first: char| first.is_ascii_digit()) => {
            (days, Some((times::parse_clock_time(start)?, times::parse_window_end_time(end)?)))
        }
        _ => (plain.as_str(), None),
    };
    let days = times::parse_window_days(days)
        .ok()
        .filter(|_| hours.is_none_or(|(start, end)| start != end));
    let days = days.ok_or_else(|| invalid(text, "is not a time for reboots", help))?;
    Ok(RebootTimes::Calendar(Box::new(RebootCalendar {
        text: text.trim().to_owned(),
        days,
        hours,
        system_zone: system_zone(),
    })))
}

impl RebootTimes {
    /// Returns the schedule of reboots on a machine that has this one for `updates`.
    #[must_use]
    pub fn schedule(&self, updates: MaintenanceSchedule) -> RebootSchedule {
        match self {
            Self::Window => RebootSchedule::WithUpdates,
            Self::Manual => RebootSchedule::Manual,
            Self::Calendar(calendar) => match calendar.windows(&updates.windows) {
                // A schedule without windows would always be open.
                none if none.is_empty() => RebootSchedule::Manual,
                windows => RebootSchedule::Own(MaintenanceSchedule { windows, ..updates }),
            },
        }
    }
}

impl RebootCalendar {
    pub(crate) fn windows(&self, updates: &[MaintenanceWindow]) -> Vec<MaintenanceWindow> {
        if self.hours.is_none() && !updates.is_empty() {
            return updates.iter().filter_map(|window| self.restrict(window)).collect();
        }
        let (start, end) = self.hours.unwrap_or_default();
        let seconds = start.duration_until(end).as_secs().rem_euclid(24 * 3600).unsigned_abs();
        vec![MaintenanceWindow {
            days: self.days.weekly.clone(),
            monthly: self.days.monthly.clone(),
            months: Vec::new(),
            start,
            length: if seconds == 0 { DAY } else { Duration::from_secs(seconds) },
            end: Some(end),
            zone: updates.first().map_or(&self.system_zone, |window| &window.zone).clone(),
        }]
    }

    /// Returns `window` on only those of its days that are also these.
    fn restrict(&self, window: &MaintenanceWindow) -> Option<MaintenanceWindow> {
        let WindowDays { weekly, monthly } = &self.days;
        let falls_on = |day: &MonthlyWeekday, days: &[Weekday]| {
            days.contains(&day.day.wrapping_add(day.days_after))
        };
        let own = monthly
            .iter()
            .filter(|day| falls_on(day, &window.days) || window.monthly.contains(day));
        let monthly: Vec<_> =
            window.monthly.iter().filter(|day| falls_on(day, weekly)).chain(own).copied().collect();
        let days: Vec<_> = window.days.iter().filter(|day| weekly.contains(day)).copied().collect();
        (!days.is_empty() || !monthly.is_empty()).then(|| MaintenanceWindow {
            days,
            monthly,
            ..window.clone()
        })
    }
}

impl ToConfigValue for RebootTimes {
    fn to_config_value(&self) -> Value {
        match self {
            Self::Window => "window".into(),
            Self::Manual => "manual".into(),
            Self::Calendar(calendar) => calendar.text.clone().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the next start of a reboot window after a Wednesday's noon, for updates every night.
    fn next_opening(text: &str) -> Option<String> {
        let calendar = |text| match parse(text, || TimeZone::UTC).ok()? {
            RebootTimes::Calendar(calendar) => Some(calendar),
            _ => None,
        };
        let windows = calendar(text)?.windows(&calendar("02:00-06:00")?.windows(&[]));
        let schedule = MaintenanceSchedule { windows, ..MaintenanceSchedule::default() };
        match schedule.status_at("2026-03-04T12:00Z".parse().ok()?, 0.0) {
            lockkeeper_core::window::MaintenanceWindowStatus::Closed { next } => {
                Some(next?.strftime("%a %d %H:%M").to_string())
            }
            _ => None,
        }
    }

    #[test]
    fn days_restrict_the_maintenance_windows_and_times_replace_them() {
        for (text, expected) in [
            ("sun", "Sun 08 02:00"),
            ("Saturday, Sunday", "Sat 07 02:00"),
            ("2nd tue", "Tue 10 02:00"),
            ("sun 23:00 - 01:00", "Sun 08 23:00"),
            ("13:30-15:00", "Wed 04 13:30"),
        ] {
            assert_eq!(next_opening(text).as_deref(), Some(expected), "{text}");
        }
        for text in ["", "sometimes", "sun 03:00", "sun 03:00-03:00", "sun 25:00-26:00", "é-é"] {
            assert!(parse(text, || TimeZone::UTC).is_err(), "{text}");
        }
    }
}
