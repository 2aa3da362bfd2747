//! Parses `[[window]]` and `[[freeze]]` entries. Also has the helpers for required and optional
//! keys that `[[probe]]` entries use.

use std::time::Duration;

use jiff::{
    civil::{Date, Time},
    tz::TimeZone,
};
use lockkeeper_core::window::{Freeze, MAX_WINDOW_LENGTH, Window};
use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::{
    error::ConfigErrorKind,
    origin::{Located, Origin},
    reader::{Reader, TomlNode},
    show::{EffectiveValue, ToConfigValue},
    suggest,
    times::{WindowDays, parse_clock_time, parse_days, parse_end_time},
    value::{self, ValueProblem, duration_reader, read_parsed},
    zones::zone_name,
};

/// A parsed `[[window]]` entry, with the origin of each value.
#[derive(Clone)]
pub(super) struct WindowEntry {
    days: Located<WindowDays>,
    start: Located<Time>,
    end: Option<Located<Time>>,
    pub(super) length: Located<Duration>,
    zone: Located<TimeZone>,
}

/// A parsed `[[freeze]]` entry, with the origin of each value.
#[derive(Clone)]
pub(super) struct FreezeEntry {
    from: Located<Date>,
    to: Located<Date>,
    zone: Located<TimeZone>,
    reason: Located<String>,
}

impl WindowEntry {
    pub(super) const KEYS: &[&str] =
        &["window.days", "window.start", "window.length", "window.end", "window.time_zone"];

    pub(super) fn effective_values(&self, prefix: &str) -> impl Iterator<Item = EffectiveValue> {
        let end = self.end.as_ref().map(|end| EffectiveValue::new(&format!("{prefix}.end"), end));
        let first = [
            EffectiveValue::new(&format!("{prefix}.days"), &self.days),
            EffectiveValue::new(&format!("{prefix}.start"), &self.start),
            EffectiveValue::new(&format!("{prefix}.length"), &self.length),
        ];
        let zone = EffectiveValue::new(&format!("{prefix}.time_zone"), &self.zone);
        first.into_iter().chain(end).chain([zone])
    }

    pub(super) fn into_window(self) -> Window {
        Window {
            days: self.days.value.weekly,
            monthly: self.days.value.monthly,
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

    pub(super) fn into_freeze(self) -> Freeze {
        Freeze {
            from: self.from.value,
            to: self.to.value,
            zone: self.zone.value,
            reason: self.reason.value,
        }
    }
}

/// Reads one `[[window]]` entry.
pub(super) fn read_window(
    reader: &mut Reader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    table: &DeTable<'_>,
) -> Option<WindowEntry> {
    let all_known = check_known_keys(reader, key, table, WindowEntry::KEYS);
    let length = duration_reader(Duration::from_millis(1), MAX_WINDOW_LENGTH);
    let every_day = |_: &Reader<'_>| Located::built_in(WindowDays::daily());
    let days = read_optional(reader, key, table, "days", read_days, every_day);
    let start = read_required(reader, key, node, table, "start", read_start);
    let (end, length) = match table.get("end") {
        None => (Some(None), read_required(reader, key, node, table, "length", length)),
        Some(end_node) => {
            let end = reader.located(&format!("{key}.end"), end_node, read_end);
            let mut computed =
                length_from_end(reader, key, end_node, (start.as_ref(), end.as_ref()));
            if table.contains_key("length") {
                let given = read_required(reader, key, node, table, "length", length);
                computed = computed.filter(|computed| {
                    check_length_matches_end(reader, key, end_node, (given.as_ref(), computed))
                });
            }
            (end.map(Some), computed)
        }
    };
    let zone = read_optional(reader, key, table, "time_zone", read_zone, default_zone);
    let entry = WindowEntry { days: days?, start: start?, length: length?, end: end?, zone: zone? };
    all_known.then_some(entry)
}

/// Computes a window's length from its start and end times, assuming no clock change that day.
fn length_from_end(
    reader: &mut Reader<'_>,
    key: &str,
    end_node: &TomlNode<'_>,
    (start, end): (Option<&Located<Time>>, Option<&Located<Time>>),
) -> Option<Located<Duration>> {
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
    Some(Located { value, origin: end.origin.clone() })
}

/// Returns whether a window's explicit `length` matches the length implied by its `end`, and
/// reports a conflict if they differ.
fn check_length_matches_end(
    reader: &mut Reader<'_>,
    key: &str,
    end_node: &TomlNode<'_>,
    (given, computed): (Option<&Located<Duration>>, &Located<Duration>),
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
pub(super) fn read_freeze(
    reader: &mut Reader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    table: &DeTable<'_>,
) -> Option<FreezeEntry> {
    let all_known = check_known_keys(reader, key, table, FreezeEntry::KEYS);
    let from = read_required(reader, key, node, table, "from", read_date);
    let to = read_required(reader, key, node, table, "to", read_date);
    let zone = read_optional(reader, key, table, "time_zone", read_zone, default_zone);
    let reason = read_optional(reader, key, table, "reason", value::read_string, |_| {
        Located::built_in("frozen dates".to_owned())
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
pub(super) fn check_known_keys(
    reader: &mut Reader<'_>,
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
        let help = match suggest::closest_match(name.get_ref(), known_names()) {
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

pub(super) fn read_required<T>(
    reader: &mut Reader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    table: &DeTable<'_>,
    name: &str,
    read: impl FnOnce(&mut Reader<'_>, &str, &TomlNode<'_>) -> Option<T>,
) -> Option<Located<T>> {
    let path = format!("{key}.{name}");
    if let Some(value) = table.get(name) {
        return reader.located(&path, value, read);
    }
    let help = match name {
        "start" => "add start = \"02:00\"",
        "length" => "add length = \"4h\"",
        "name" => "add name = \"shop\"",
        _ => "set both from and to; both dates are inclusive",
    };
    reader.report_error(ConfigErrorKind::MissingKey, &path, node, "is missing", help.to_owned());
    None
}

pub(super) fn read_optional<T>(
    reader: &mut Reader<'_>,
    key: &str,
    table: &DeTable<'_>,
    name: &str,
    read: impl FnOnce(&mut Reader<'_>, &str, &TomlNode<'_>) -> Option<T>,
    fallback: impl FnOnce(&Reader<'_>) -> Located<T>,
) -> Option<Located<T>> {
    match table.get(name) {
        Some(value) => reader.located(&format!("{key}.{name}"), value, read),
        None => Some(fallback(reader)),
    }
}

fn default_zone(reader: &Reader<'_>) -> Located<TimeZone> {
    let system = reader.zones.system();
    Located { value: system.zone.clone(), origin: Origin::SystemZone(system.origin.clone()) }
}

/// Reads a window's `days` from a string or a list of strings, sorted and without duplicates.
fn read_days(reader: &mut Reader<'_>, key: &str, node: &TomlNode<'_>) -> Option<WindowDays> {
    let parts: Vec<&TomlNode<'_>> = match node.get_ref() {
        DeValue::Array(array) => array.iter().collect(),
        _ => vec![node],
    };
    if parts.is_empty() {
        let help = "remove the key to select every day".to_owned();
        reader.report_error(ConfigErrorKind::BadValue, key, node, "is empty", help);
        return None;
    }
    // Read every element before failing, so that all errors are reported.
    let read: Vec<_> =
        parts.into_iter().map(|part| read_parsed(reader, key, part, parse_days)).collect();
    Some(WindowDays::merge(read.into_iter().collect::<Option<Vec<_>>>()?))
}

/// Reads a window's `start`, given as a string such as `"02:00"` or as a TOML local time.
fn read_start(reader: &mut Reader<'_>, key: &str, node: &TomlNode<'_>) -> Option<Time> {
    read_time(reader, key, node, parse_clock_time)
}

fn read_end(reader: &mut Reader<'_>, key: &str, node: &TomlNode<'_>) -> Option<Time> {
    read_time(reader, key, node, parse_end_time)
}

fn read_time(
    reader: &mut Reader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    parse: impl FnOnce(&str) -> Result<Time, ValueProblem>,
) -> Option<Time> {
    if let DeValue::Datetime(native) = node.get_ref()
        && native.date.is_none()
        && native.offset.is_none()
    {
        return report_if_invalid(reader, key, node, parse(&native.to_string()));
    }
    read_parsed(reader, key, node, parse)
}

/// Reads a date, given as a string such as `"2026-12-20"` or as a TOML local date.
fn read_date(reader: &mut Reader<'_>, key: &str, node: &TomlNode<'_>) -> Option<Date> {
    if let DeValue::Datetime(native) = node.get_ref()
        && native.time.is_none()
    {
        return report_if_invalid(reader, key, node, parse_date(&native.to_string()));
    }
    read_parsed(reader, key, node, parse_date)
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

fn read_zone(reader: &mut Reader<'_>, key: &str, node: &TomlNode<'_>) -> Option<TimeZone> {
    let zones = reader.zones;
    read_parsed(reader, key, node, |name| {
        zones
            .resolve(name)
            .map_err(|help| (format!("unknown time zone {name:?}"), Some(help.to_string())))
    })
}

fn report_if_invalid<T>(
    reader: &mut Reader<'_>,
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
        Value::String(zone_name(self))
    }
}
