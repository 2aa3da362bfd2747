//! The keys of `[[window]]` and `[[freeze]]` entries.

use std::time::Duration;

use jiff::{
    civil::{Date, Time},
    tz::TimeZone,
};
use lockkeeper_core::window::{MAX_WINDOW_LENGTH, MaintenanceFreeze, MaintenanceWindow};
use serde_json::Value;
use toml::de::DeValue;

use super::{
    entries::Entry,
    keys::keys,
    origin::ValueOrigin,
    reader::{Input, ValueProblem},
    show::ToConfigValue,
    times::{self, WindowDays, WindowMonths},
    value::{Parser, ValueType, ZERO, any_text, duration, invalid},
};

keys! {
    struct WindowKeys {
        /// Days a window starts on: `"mon-fri"`, `"sat,sun"`, `"fri-mon"`, `"daily"`, `"weekdays"`,
        /// `"2nd tue"`, `"2 days after 2nd tue"`.
        days: WindowDays = WindowDays::daily(),
            calendar_list("day", times::parse_window_days, WindowDays::merge);
        /// The clock time at which the window opens; `"9am"` also works. Required.
        start: Time = Time::midnight(),
            clock_time("00:00 to 23:59", times::parse_clock_time).example(r#""02:00""#);
        /// How long it stays open, in elapsed time, so that a clock change does not shorten it.
        /// Required, unless there is `end`.
        length: Duration = ZERO,
            duration(Duration::from_millis(1), MAX_WINDOW_LENGTH).example(r#""4h""#);
        /// The clock time at which it closes, on the same day or the next; instead of `length`.
        end: Time = Time::midnight(),
            clock_time("00:00 to 24:00", times::parse_window_end_time).example(r#""06:00""#);
        /// Months a window starts in: `"jan,apr,jul,oct"`, `"nov-feb"`. By default, every month.
        months: WindowMonths = WindowMonths(Vec::new()),
            calendar_list("month", times::parse_window_months, WindowMonths::merge)
                .example(r#""nov-feb""#);
        /// The time zone of `days`, `start` and `end`. By default, the machine's.
        time_zone: Option<TimeZone> = None, time_zone();
    }

    struct FreezeKeys {
        /// The first frozen date. Required.
        from: Date = Date::ZERO, date().example(r#""2026-12-20""#);
        /// The last frozen date (inclusive), not before `from`. Required.
        to: Date = Date::ZERO, date().example(r#""2027-01-03""#);
        /// The time zone of the dates. By default, the machine's.
        time_zone: Option<TimeZone> = None, time_zone();
        /// The reason that `rebootctl explain` shows.
        reason: String = "frozen dates".to_owned(), any_text();
    }
}

pub(crate) fn build_window(keys: WindowKeys, entry: &mut Entry<'_>) -> Option<MaintenanceWindow> {
    let WindowKeys { days, start, mut length, end, months, time_zone } = keys;
    entry.require("start", "add start = \"02:00\"");
    entry.hide_defaults(&["end", "months"]);
    let end = entry.given("end").map(|_| end);
    if let Some(end) = end {
        let input = entry.valid("start").and(entry.valid("end"))?;
        // Assume that no clock change happens that day.
        let seconds = start.duration_until(end).as_secs().rem_euclid(24 * 3600);
        let until_end = Duration::from_secs(seconds.unsigned_abs());
        if until_end.is_zero() {
            let help = "for a whole day, replace it with length = \"1d\"";
            return input.conflict("equals the start time", help);
        }
        if entry.valid("length").is_some() && length != until_end {
            return input.conflict("conflicts with length", "remove either end or length");
        }
        length = until_end;
        entry.show("length", &length, ValueOrigin::File(input.location()));
    } else {
        entry.require("length", "add length = \"4h\"");
    }
    let (WindowDays { weekly: days, monthly }, zone) =
        (days, entry_zone_or_system_zone(time_zone, entry));
    Some(MaintenanceWindow { days, monthly, months: months.0, start, length, end, zone })
}

pub(crate) fn build_freeze(keys: FreezeKeys, entry: &mut Entry<'_>) -> Option<MaintenanceFreeze> {
    let FreezeKeys { from, to, time_zone, reason } = keys;
    for name in ["from", "to"] {
        entry.require(name, "set both from and to; both dates are inclusive");
    }
    let input = entry.valid("from").and(entry.valid("to"))?;
    if from > to {
        let help = format!("swap the dates, or write to = \"{from}\" for one day");
        return input.conflict(&format!("ends on {to}, before it begins on {from}"), &help);
    }
    Some(MaintenanceFreeze {
        from,
        to,
        zone: entry_zone_or_system_zone(time_zone, entry),
        reason,
        set_at: None,
    })
}

fn entry_zone_or_system_zone(zone: Option<TimeZone>, entry: &mut Entry<'_>) -> TimeZone {
    zone.unwrap_or_else(|| {
        let system = entry.input.zones.cached_system_zone();
        entry.show("time_zone", &system.zone, ValueOrigin::SystemZone(system.origin.clone()));
        system.zone.clone()
    })
}

/// A string, or a list of strings that is not empty. `unit` is "day" or "month".
fn calendar_list<T: ToConfigValue>(
    unit: &'static str,
    parse: impl Parser<T>,
    merge: fn(Vec<T>) -> T,
) -> ValueType<T> {
    ValueType::new("text, or list of texts", move |input| {
        if input.elements().is_empty() {
            return input.bad_value("is empty", &format!("remove the key to select every {unit}"));
        }
        input.parse_each(&parse).map(merge)
    })
}

/// A string such as `"02:00"`, or a TOML local time.
fn clock_time(limits: &str, parse: impl Parser<Time>) -> ValueType<Time> {
    ValueType::new(&format!("`HH:MM`, {limits}"), move |input| match input.toml() {
        DeValue::Datetime(native) if native.date.is_none() && native.offset.is_none() => {
            input.accept(parse(&native.to_string()))
        }
        _ => input.parse(&parse),
    })
}

/// A string such as `"2026-12-20"`, or a TOML local date.
fn date() -> ValueType<Date> {
    ValueType::new("`YYYY-MM-DD`", |input| match input.toml() {
        DeValue::Datetime(native) if native.time.is_none() => {
            input.accept(parse_date(&native.to_string()))
        }
        _ => input.parse(parse_date),
    })
}

fn parse_date(text: &str) -> Result<Date, ValueProblem> {
    // Forms in which the day and the month could be swapped are not among these.
    let formats =
        ["%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%d %b %Y", "%d %B %Y", "%b %d %Y", "%B %d %Y"];
    let plain = text.trim().replace(',', "");
    let mut dates = formats.iter().filter_map(|format| Date::strptime(format, &plain).ok());
    let found = dates.find(|date| date.year() >= 1000);
    found.ok_or_else(|| invalid(text, "is not a date", "write it as \"2026-12-31\""))
}

fn time_zone() -> ValueType<Option<TimeZone>> {
    let read = |input: &Input<'_>| {
        input.parse(|name| match input.zones.resolve(name) {
            Ok(zone) => Ok(Some(zone)),
            Err(help) => Err((format!("unknown time zone {name:?}"), Some(help.to_string()))),
        })
    };
    ValueType::new("IANA name", read).example(r#""Europe/Berlin""#)
}

impl ToConfigValue for TimeZone {
    fn to_config_value(&self) -> Value {
        self.iana_name().unwrap_or("unnamed").into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_may_have_any_form_that_is_unambiguous() {
        for text in ["2026-12-05", "2026/12/05", "5 Dec 2026", "December 5, 2026"] {
            assert_eq!(parse_date(text).ok(), Some(jiff::civil::date(2026, 12, 5)), "{text}");
        }
        for text in ["05/12/2026", "05.12.26", "26-12-05"] {
            assert!(parse_date(text).is_err(), "{text}");
        }
    }
}
