//! Parses `[[window]]` and `[[freeze]]` entries. Also has the helpers for required and optional
//! keys that `[[probe]]` entries use.

use std::time::Duration;

use jiff::{
    civil::{Date, Time},
    tz::TimeZone,
};
use lockkeeper_core::window::{Freeze, LONGEST_WINDOW, Window};
use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::{
    error::Kind,
    origin::{Located, Origin},
    reader::{Node, Reader},
    show::{Effective, Show},
    suggest,
    times::{Days, clock_time, days, end_time},
    value::{self, Complaint, between, parsed},
    zones::zone_name,
};

/// A parsed `[[window]]` entry, with the origin of each value.
#[derive(Clone)]
pub(super) struct WindowEntry {
    days: Located<Days>,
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

    pub(super) fn effective(&self, prefix: &str) -> impl Iterator<Item = Effective> {
        let end = self.end.as_ref().map(|end| Effective::of(&format!("{prefix}.end"), end));
        let first = [
            Effective::of(&format!("{prefix}.days"), &self.days),
            Effective::of(&format!("{prefix}.start"), &self.start),
            Effective::of(&format!("{prefix}.length"), &self.length),
        ];
        let zone = Effective::of(&format!("{prefix}.time_zone"), &self.zone);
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

    pub(super) fn effective(&self, prefix: &str) -> [Effective; 4] {
        [
            Effective::of(&format!("{prefix}.from"), &self.from),
            Effective::of(&format!("{prefix}.to"), &self.to),
            Effective::of(&format!("{prefix}.time_zone"), &self.zone),
            Effective::of(&format!("{prefix}.reason"), &self.reason),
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
pub(super) fn window(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
    table: &DeTable<'_>,
) -> Option<WindowEntry> {
    let good = only_known(reader, key, table, WindowEntry::KEYS);
    let length = between(Duration::from_millis(1), LONGEST_WINDOW);
    let every_day = |_: &Reader<'_>| Located::built_in(Days::daily());
    let days = optional(reader, key, table, "days", read_days, every_day);
    let start = needed(reader, key, node, table, "start", read_start);
    let (end, length) = match table.get("end") {
        None => (Some(None), needed(reader, key, node, table, "length", length)),
        Some(at) => {
            let end = reader.located(&format!("{key}.end"), at, read_end);
            let mut until = length_until(reader, key, at, (start.as_ref(), end.as_ref()));
            if table.contains_key("length") {
                let given = needed(reader, key, node, table, "length", length);
                until = until.filter(|until| is_same(reader, key, at, (given.as_ref(), until)));
            }
            (end.map(Some), until)
        }
    };
    let zone = optional(reader, key, table, "time_zone", read_zone, machines_zone);
    let entry = WindowEntry { days: days?, start: start?, length: length?, end: end?, zone: zone? };
    good.then_some(entry)
}

/// Computes a window's length from its start and end times, assuming no clock change that day.
fn length_until(
    reader: &mut Reader<'_>,
    key: &str,
    at: &Node<'_>,
    (start, end): (Option<&Located<Time>>, Option<&Located<Time>>),
) -> Option<Located<Duration>> {
    let (start, end) = start.zip(end)?;
    let minutes = |time: Time| i32::from(time.hour()) * 60 + i32::from(time.minute());
    let length = (minutes(end.value) - minutes(start.value)).rem_euclid(24 * 60);
    if length == 0 {
        let help = "for a whole day, replace it with length = \"1d\"".to_owned();
        reader.complain(Kind::Conflict, &format!("{key}.end"), at, "equals the start time", help);
        return None;
    }
    let value = Duration::from_secs(u64::from(length.unsigned_abs()) * 60);
    Some(Located { value, origin: end.origin.clone() })
}

/// Returns whether a window's explicit `length` matches the length implied by its `end`, and
/// reports a conflict if they differ.
fn is_same(
    reader: &mut Reader<'_>,
    key: &str,
    at: &Node<'_>,
    (given, until): (Option<&Located<Duration>>, &Located<Duration>),
) -> bool {
    let Some(given) = given else { return false };
    let same = given.value == until.value;
    if !same {
        let help = "remove either end or length".to_owned();
        let problem = "conflicts with length";
        reader.complain(Kind::Conflict, &format!("{key}.end"), at, problem, help);
    }
    same
}

/// Reads one `[[freeze]]` entry.
pub(super) fn freeze(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
    table: &DeTable<'_>,
) -> Option<FreezeEntry> {
    let good = only_known(reader, key, table, FreezeEntry::KEYS);
    let from = needed(reader, key, node, table, "from", read_date);
    let to = needed(reader, key, node, table, "to", read_date);
    let zone = optional(reader, key, table, "time_zone", read_zone, machines_zone);
    let reason = optional(reader, key, table, "reason", value::text, |_| {
        Located::built_in("frozen dates".to_owned())
    });
    let entry = FreezeEntry { from: from?, to: to?, zone: zone?, reason: reason? };
    if entry.from.value > entry.to.value {
        let (from, to) = (entry.from.value, entry.to.value);
        let at = table.get("to").unwrap_or(node);
        let help = format!("swap the dates, or write to = \"{from}\" for one day");
        let problem = format!("ends on {to}, before it begins on {from}");
        reader.complain(Kind::Conflict, &format!("{key}.to"), at, problem, help);
        return None;
    }
    good.then_some(entry)
}

/// Reports each unknown key in a list entry. Returns `true` if all keys are known.
pub(super) fn only_known(
    reader: &mut Reader<'_>,
    key: &str,
    table: &DeTable<'_>,
    known: &'static [&'static str],
) -> bool {
    let words = || known.iter().filter_map(|key| key.split_once('.')).map(|(_, word)| word);
    let mut good = true;
    for (name, _) in table {
        if words().any(|word| word == name.get_ref()) {
            continue;
        }
        good = false;
        let help = match suggest::nearest(name.get_ref(), words()) {
            _ if name.get_ref() == "strategy" => {
                "move it to the top of the file, above the first table".to_owned()
            }
            Some(found) => format!("did you mean \"{found}\"?"),
            None => format!("expected one of {}", suggest::listed(words())),
        };
        reader.unknown(name, &format!("{key}.{}", name.get_ref()), help);
    }
    good
}

pub(super) fn needed<T>(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
    table: &DeTable<'_>,
    word: &str,
    read: impl FnOnce(&mut Reader<'_>, &str, &Node<'_>) -> Option<T>,
) -> Option<Located<T>> {
    let path = format!("{key}.{word}");
    if let Some(value) = table.get(word) {
        return reader.located(&path, value, read);
    }
    let help = match word {
        "start" => "add start = \"02:00\"",
        "length" => "add length = \"4h\"",
        "name" => "add name = \"shop\"",
        _ => "set both from and to; both dates are inclusive",
    };
    reader.complain(Kind::MissingKey, &path, node, "is missing", help.to_owned());
    None
}

pub(super) fn optional<T>(
    reader: &mut Reader<'_>,
    key: &str,
    table: &DeTable<'_>,
    word: &str,
    read: impl FnOnce(&mut Reader<'_>, &str, &Node<'_>) -> Option<T>,
    otherwise: impl FnOnce(&Reader<'_>) -> Located<T>,
) -> Option<Located<T>> {
    match table.get(word) {
        Some(value) => reader.located(&format!("{key}.{word}"), value, read),
        None => Some(otherwise(reader)),
    }
}

fn machines_zone(reader: &Reader<'_>) -> Located<TimeZone> {
    let system = reader.zones.system();
    Located { value: system.zone.clone(), origin: Origin::SystemZone(system.origin.clone()) }
}

/// Reads a window's `days` from a string or a list of strings, sorted and without duplicates.
fn read_days(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Days> {
    let parts: Vec<&Node<'_>> = match node.get_ref() {
        DeValue::Array(array) => array.iter().collect(),
        _ => vec![node],
    };
    if parts.is_empty() {
        let help = "remove the key to select every day".to_owned();
        reader.complain(Kind::BadValue, key, node, "is empty", help);
        return None;
    }
    // Read every element before failing, so that all errors are reported.
    let read: Vec<_> = parts.into_iter().map(|part| parsed(reader, key, part, days)).collect();
    Some(Days::all(read.into_iter().collect::<Option<Vec<_>>>()?))
}

/// Reads a window's `start`, given as a string such as `"02:00"` or as a TOML local time.
fn read_start(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Time> {
    read_time(reader, key, node, clock_time)
}

fn read_end(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Time> {
    read_time(reader, key, node, end_time)
}

fn read_time(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
    parse: impl FnOnce(&str) -> Result<Time, Complaint>,
) -> Option<Time> {
    if let DeValue::Datetime(native) = node.get_ref()
        && native.date.is_none()
        && native.offset.is_none()
    {
        return or_complain(reader, key, node, parse(&native.to_string()));
    }
    parsed(reader, key, node, parse)
}

/// Reads a date, given as a string such as `"2026-12-20"` or as a TOML local date.
fn read_date(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Date> {
    if let DeValue::Datetime(native) = node.get_ref()
        && native.time.is_none()
    {
        return or_complain(reader, key, node, date(&native.to_string()));
    }
    parsed(reader, key, node, date)
}

/// Parses a date in exactly the form `YYYY-MM-DD`.
fn date(text: &str) -> Result<Date, Complaint> {
    let form = text.len() == 10 && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    let found = if form { text.parse().ok() } else { None };
    found.ok_or_else(|| {
        (format!("{text:?} is not a date"), Some("write it as \"2026-12-31\"".to_owned()))
    })
}

fn read_zone(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<TimeZone> {
    let zones = reader.zones;
    parsed(reader, key, node, |name| {
        zones
            .named(name)
            .map_err(|help| (format!("unknown time zone {name:?}"), Some(help.to_string())))
    })
}

fn or_complain<T>(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
    found: Result<T, Complaint>,
) -> Option<T> {
    match found {
        Ok(value) => Some(value),
        Err((problem, help)) => {
            reader.complain(Kind::BadValue, key, node, problem, help);
            None
        }
    }
}

impl Show for Date {
    fn show(&self) -> Value {
        Value::String(self.to_string())
    }
}

impl Show for TimeZone {
    fn show(&self) -> Value {
        Value::String(zone_name(self))
    }
}
