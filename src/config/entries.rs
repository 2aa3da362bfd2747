//! Parses `[[window]]` and `[[freeze]]` entries. Also has the helpers for required and optional
//! keys that `[[probe]]` entries use.

use std::time::Duration;

use jiff::{
    civil::{Date, Time},
    tz::TimeZone,
};
use lockkeeper_core::window::{MAX_WINDOW_LENGTH, MaintenanceFreeze, MaintenanceWindow};
use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::{
    error::ConfigErrorKind,
    origin::{ValueOrigin, ValueWithOrigin},
    reader::{ConfigFileReader, TomlNode},
    show::{EffectiveValue, ToConfigValue},
    suggest,
    times::{
        WindowDays, WindowMonths, parse_clock_time, parse_window_days, parse_window_end_time,
        parse_window_months,
    },
    value::{self, ValueProblem, duration_reader, read_and_parse_string},
    zones::time_zone_name,
};

/// A parsed `[[window]]` entry, with the origin of each value.
#[derive(Clone)]
pub(super) struct MaintenanceWindowEntry {
    days: ValueWithOrigin<WindowDays>,
    months: Option<ValueWithOrigin<WindowMonths>>,
    start: ValueWithOrigin<Time>,
    end: Option<ValueWithOrigin<Time>>,
    pub(super) length: ValueWithOrigin<Duration>,
    zone: ValueWithOrigin<TimeZone>,
}

/// A parsed `[[freeze]]` entry, with the origin of each value.
#[derive(Clone)]
pub(super) struct FreezeEntry {
    from: ValueWithOrigin<Date>,
    to: ValueWithOrigin<Date>,
    zone: ValueWithOrigin<TimeZone>,
    reason: ValueWithOrigin<String>,
}

impl MaintenanceWindowEntry {
    pub(super) const KEYS: &[&str] = &[
        "window.days",
        "window.months",
        "window.start",
        "window.length",
        "window.end",
        "window.time_zone",
    ];

    pub(super) fn effective_values(&self, prefix: &str) -> impl Iterator<Item = EffectiveValue> {
        let end = self.end.as_ref().map(|end| EffectiveValue::new(&format!("{prefix}.end"), end));
        let first = [
            EffectiveValue::new(&format!("{prefix}.days"), &self.days),
            EffectiveValue::new(&format!("{prefix}.start"), &self.start),
            EffectiveValue::new(&format!("{prefix}.length"), &self.length),
        ];
        let zone = EffectiveValue::new(&format!("{prefix}.time_zone"), &self.zone);
        let months = self
            .months
            .as_ref()
            .map(|months| EffectiveValue::new(&format!("{prefix}.months"), months));
        first.into_iter().chain(end).chain(months).chain([zone])
    }

    pub(super) fn into_window(self) -> MaintenanceWindow {
        MaintenanceWindow {
            days: self.days.value.weekly,
            monthly: self.days.value.monthly,
            months: self.months.map(|months| months.value.0).unwrap_or_default(),
            start: self.start.value,
            length: self.length.value,
            end: self.end.map(|end| end.value),
            zone: self.zone.value,
        }
    }
}

impl FreezeEntry {
    pub(super) const KEYS: &[&str] =
        &["freeze.from", "freeze.to", "freeze.time_zone", "freeze.reason"];

    pub(super) fn effective_values(&self, prefix: &str) -> [EffectiveValue; 4] {
        [
            EffectiveValue::new(&format!("{prefix}.from"), &self.from),
            EffectiveValue::new(&format!("{prefix}.to"), &self.to),
            EffectiveValue::new(&format!("{prefix}.time_zone"), &self.zone),
            EffectiveValue::new(&format!("{prefix}.reason"), &self.reason),
        ]
    }

    pub(super) fn into_freeze(self) -> MaintenanceFreeze {
        MaintenanceFreeze {
            from: self.from.value,
            to: self.to.value,
            zone: self.zone.value,
            reason: self.reason.value,
        }
    }
}

/// Reads one `[[window]]` entry.
pub(super) fn read_window_entry(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    table: &DeTable<'_>,
) -> Option<MaintenanceWindowEntry> {
    let all_known = check_entry_keys_known(reader, key, table, MaintenanceWindowEntry::KEYS);
    let length = duration_reader(Duration::from_millis(1), MAX_WINDOW_LENGTH);
    let every_day =
        |_: &ConfigFileReader<'_>| ValueWithOrigin::built_in_default(WindowDays::daily());
    let days = read_optional_key(reader, key, table, "days", read_window_days, every_day);
    let months = match table.get("months") {
        None => Some(None),
        Some(value) => {
            reader.read_with_location(&format!("{key}.months"), value, read_window_months).map(Some)
        }
    };
    let start = read_required_key(reader, key, node, table, "start", read_window_start);
    let (end, length) = match table.get("end") {
        None => (Some(None), read_required_key(reader, key, node, table, "length", length)),
        Some(end_node) => {
            let end = reader.read_with_location(&format!("{key}.end"), end_node, read_window_end);
            let mut computed =
                window_length_from_end(reader, key, end_node, (start.as_ref(), end.as_ref()));
            if table.contains_key("length") {
                let given = read_required_key(reader, key, node, table, "length", length);
                computed = computed.filter(|computed| {
                    check_window_length_matches_end(
                        reader,
                        key,
                        end_node,
                        (given.as_ref(), computed),
                    )
                });
            }
            (end.map(Some), computed)
        }
    };
    let zone =
        read_optional_key(reader, key, table, "time_zone", read_time_zone, default_time_zone);
    let entry = MaintenanceWindowEntry {
        days: days?,
        months: months?,
        start: start?,
        length: length?,
        end: end?,
        zone: zone?,
    };
    all_known.then_some(entry)
}

/// Computes a window's length from its start and end times, assuming no clock change that day.
fn window_length_from_end(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    end_node: &TomlNode<'_>,
    (start, end): (Option<&ValueWithOrigin<Time>>, Option<&ValueWithOrigin<Time>>),
) -> Option<ValueWithOrigin<Duration>> {
    let (start, end) = start.zip(end)?;
    let minutes = |time: Time| i32::from(time.hour()) * 60 + i32::from(time.minute());
    let length = (minutes(end.value) - minutes(start.value)).rem_euclid(24 * 60);
    if length == 0 {
        let help = "for a whole day, replace it with length = \"1d\"".to_owned();
        reader.report_error(
            ConfigErrorKind::Conflict,
            &format!("{key}.end"),
            end_node,
            "equals the start time",
            help,
        );
        return None;
    }
    let value = Duration::from_secs(u64::from(length.unsigned_abs()) * 60);
    Some(ValueWithOrigin { value, origin: end.origin.clone() })
}

/// Returns whether a window's explicit `length` matches the length implied by its `end`, and
/// reports a conflict if they differ.
fn check_window_length_matches_end(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    end_node: &TomlNode<'_>,
    (given, computed): (Option<&ValueWithOrigin<Duration>>, &ValueWithOrigin<Duration>),
) -> bool {
    let Some(given) = given else { return false };
    let same = given.value == computed.value;
    if !same {
        let help = "remove either end or length".to_owned();
        let problem = "conflicts with length";
        reader.report_error(
            ConfigErrorKind::Conflict,
            &format!("{key}.end"),
            end_node,
            problem,
            help,
        );
    }
    same
}

/// Reads one `[[freeze]]` entry.
pub(super) fn read_freeze_entry(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    table: &DeTable<'_>,
) -> Option<FreezeEntry> {
    let all_known = check_entry_keys_known(reader, key, table, FreezeEntry::KEYS);
    let from = read_required_key(reader, key, node, table, "from", read_date);
    let to = read_required_key(reader, key, node, table, "to", read_date);
    let zone =
        read_optional_key(reader, key, table, "time_zone", read_time_zone, default_time_zone);
    let reason = read_optional_key(reader, key, table, "reason", value::read_string, |_| {
        ValueWithOrigin::built_in_default("frozen dates".to_owned())
    });
    let entry = FreezeEntry { from: from?, to: to?, zone: zone?, reason: reason? };
    if entry.from.value > entry.to.value {
        let (from, to) = (entry.from.value, entry.to.value);
        let end_node = table.get("to").unwrap_or(node);
        let help = format!("swap the dates, or write to = \"{from}\" for one day");
        let problem = format!("ends on {to}, before it begins on {from}");
        reader.report_error(
            ConfigErrorKind::Conflict,
            &format!("{key}.to"),
            end_node,
            problem,
            help,
        );
        return None;
    }
    all_known.then_some(entry)
}

/// Reports each unknown key in a list entry. Returns `true` if all keys are known.
pub(super) fn check_entry_keys_known(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    table: &DeTable<'_>,
    known: &'static [&'static str],
) -> bool {
    let known_names = || known.iter().filter_map(|key| key.split_once('.')).map(|(_, word)| word);
    let mut all_known = true;
    for (name, _) in table {
        if known_names().any(|word| word == name.get_ref()) {
            continue;
        }
        all_known = false;
        let help = match suggest::closest_spelling_match(name.get_ref(), known_names()) {
            _ if name.get_ref() == "strategy" => {
                "move it to the top of the file, above the first table".to_owned()
            }
            Some(found) => format!("did you mean \"{found}\"?"),
            None => format!("expected one of {}", suggest::format_alternatives(known_names())),
        };
        reader.report_unknown_key(name, &format!("{key}.{}", name.get_ref()), help);
    }
    all_known
}

pub(super) fn read_required_key<T>(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    table: &DeTable<'_>,
    name: &str,
    read: impl FnOnce(&mut ConfigFileReader<'_>, &str, &TomlNode<'_>) -> Option<T>,
) -> Option<ValueWithOrigin<T>> {
    let path = format!("{key}.{name}");
    if let Some(value) = table.get(name) {
        return reader.read_with_location(&path, value, read);
    }
    let help = match name {
        "start" => "add start = \"02:00\"",
        "length" => "add length = \"4h\"",
        "name" => "add name = \"shop\"",
        "url_file" => "add url_file = \"/etc/lockkeeper/webhook\"",
        _ => "set both from and to; both dates are inclusive",
    };
    reader.report_error(ConfigErrorKind::MissingKey, &path, node, "is missing", help.to_owned());
    None
}

pub(super) fn read_optional_key<T>(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    table: &DeTable<'_>,
    name: &str,
    read: impl FnOnce(&mut ConfigFileReader<'_>, &str, &TomlNode<'_>) -> Option<T>,
    fallback: impl FnOnce(&ConfigFileReader<'_>) -> ValueWithOrigin<T>,
) -> Option<ValueWithOrigin<T>> {
    match table.get(name) {
        Some(value) => reader.read_with_location(&format!("{key}.{name}"), value, read),
        None => Some(fallback(reader)),
    }
}

fn default_time_zone(reader: &ConfigFileReader<'_>) -> ValueWithOrigin<TimeZone> {
    let system = reader.zones.cached_system_zone();
    ValueWithOrigin {
        value: system.zone.clone(),
        origin: ValueOrigin::SystemZone(system.origin.clone()),
    }
}

/// Reads a window's `days` from a string or a list of strings, sorted and without duplicates.
fn read_window_days(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<WindowDays> {
    read_calendar_list(reader, key, node, "day", parse_window_days).map(WindowDays::merge)
}

fn read_window_months(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<WindowMonths> {
    read_calendar_list(reader, key, node, "month", parse_window_months).map(WindowMonths::merge)
}

/// Parses a string, or each string of a list that is not empty. `unit` is "day" or "month".
fn read_calendar_list<T>(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    unit: &str,
    parse: fn(&str) -> Result<T, ValueProblem>,
) -> Option<Vec<T>> {
    let parts: Vec<&TomlNode<'_>> = match node.get_ref() {
        DeValue::Array(array) => array.iter().collect(),
        _ => vec![node],
    };
    if parts.is_empty() {
        let help = format!("remove the key to select every {unit}");
        reader.report_error(ConfigErrorKind::BadValue, key, node, "is empty", help);
        return None;
    }
    // Read every element before failing, so that all errors are reported.
    let read: Vec<_> =
        parts.into_iter().map(|part| read_and_parse_string(reader, key, part, parse)).collect();
    read.into_iter().collect()
}

/// Reads a window's `start`, given as a string such as `"02:00"` or as a TOML local time.
fn read_window_start(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Time> {
    read_time(reader, key, node, parse_clock_time)
}

fn read_window_end(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Time> {
    read_time(reader, key, node, parse_window_end_time)
}

fn read_time(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    parse: impl FnOnce(&str) -> Result<Time, ValueProblem>,
) -> Option<Time> {
    if let DeValue::Datetime(native) = node.get_ref()
        && native.date.is_none()
        && native.offset.is_none()
    {
        return report_if_value_invalid(reader, key, node, parse(&native.to_string()));
    }
    read_and_parse_string(reader, key, node, parse)
}

/// Reads a date, given as a string such as `"2026-12-20"` or as a TOML local date.
fn read_date(reader: &mut ConfigFileReader<'_>, key: &str, node: &TomlNode<'_>) -> Option<Date> {
    if let DeValue::Datetime(native) = node.get_ref()
        && native.time.is_none()
    {
        return report_if_value_invalid(reader, key, node, parse_date(&native.to_string()));
    }
    read_and_parse_string(reader, key, node, parse_date)
}

/// Parses a date in exactly the form `YYYY-MM-DD`.
fn parse_date(text: &str) -> Result<Date, ValueProblem> {
    let is_well_formed =
        text.len() == 10 && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    let found = if is_well_formed { text.parse().ok() } else { None };
    found.ok_or_else(|| {
        (format!("{text:?} is not a date"), Some("write it as \"2026-12-31\"".to_owned()))
    })
}

fn read_time_zone(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<TimeZone> {
    let zones = reader.zones;
    read_and_parse_string(reader, key, node, |name| {
        zones
            .resolve(name)
            .map_err(|help| (format!("unknown time zone {name:?}"), Some(help.to_string())))
    })
}

fn report_if_value_invalid<T>(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    result: Result<T, ValueProblem>,
) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err((problem, help)) => {
            reader.report_error(ConfigErrorKind::BadValue, key, node, problem, help);
            None
        }
    }
}

impl ToConfigValue for Date {
    fn to_config_value(&self) -> Value {
        Value::String(self.to_string())
    }
}

impl ToConfigValue for TimeZone {
    fn to_config_value(&self) -> Value {
        Value::String(time_zone_name(self))
    }
}
