//! Checks the settings of a group or of the fleet, and adds them to a machine's own.
//!
//! They come from the lock's store, so they are read with keys of their own: nothing else can be set
//! through them. The executor keeps the machine's copy, which every program finds when it loads the
//! configuration.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use jiff::{
    Timestamp,
    tz::{self, TimeZone},
};
use lockkeeper_core::{
    cycle::policy::UnreadableSettings,
    lock::semaphore::is_valid_lock_group_name,
    text::sanitize_and_truncate_line,
    window::{MaintenanceFreeze, MaintenanceWindow},
};
use lockkeeper_fleet::shared_settings::{SharedSetting, SharedSettings};
use toml::de::DeValue;

use super::{
    entries::table_list,
    error::ConfigErrors,
    keys::{Key, Section, keys},
    layers::{ConfigFileLayer, SHIPPED_DEFAULTS_PATH},
    merge::{Merged, merge_layers},
    origin::ValueOrigin,
    settings::{ScheduleSettings, Settings, denied_packages},
    show::{EffectiveValue, ToConfigValue as _},
    suggest,
    windows::{build_freeze, build_window},
    zones::TimeZoneResolver,
};

pub const SHARED_KEYS: [&str; 3] = [WINDOW, FREEZE, DENY];
const WINDOW: &str = "window";
const FREEZE: &str = "freeze";
const DENY: &str = "packages.deny";
const MAX_VALUE_BYTES: usize = 4000;
const MAX_NAME_BYTES: usize = 300;

/// The drop-in that `rebootctl init` and `join` write.
pub const INIT_DROP_IN: &str = "10-init.toml";
/// The windows that they write if nobody has chosen one: their own, and that of apt's stock timer.
/// A line with anything else, even a comment, is an administrator's choice.
pub const DEFAULT_WINDOWS: [&str; 2] = [
    r#"[{ days = "daily", start = "03:00", end = "05:00" }]"#,
    r#"[{ start = "06:00", length = "2h" }]"#,
];

keys! {
    struct SharedKeys {
        windows as "window": Vec<MaintenanceWindow> = Vec::new(), table_list(build_window);
        freezes as "freeze": Vec<MaintenanceFreeze> = Vec::new(), table_list(build_freeze);
        deny as "packages.deny": Vec<String> = Vec::new(), denied_packages();
    }
}

/// It is a part of [`Settings`] that no file can set.
impl Section for UnreadableSettings {
    fn keys<const DOCS: bool>(&mut self, _prefix: &str) -> Vec<Key<'_>> {
        Vec::new()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SharedSettingError {
    #[error("only window, freeze and packages.deny can be set for a group or the fleet")]
    Key,
    #[error(
        "a value is one line of at most {MAX_VALUE_BYTES} bytes, and a name has {MAX_NAME_BYTES}"
    )]
    Text,
    #[error("a group's name has only letters, digits, \".\" and \"-\"")]
    Group,
    #[error("no update could begin in that window: it must be longer than {} minutes", .0.as_secs() / 60)]
    ShortWindow(Duration),
    #[error("{}", describe_errors(.0))]
    Value(ConfigErrors),
}

/// The value is in no file, so its errors are told without a place.
fn describe_errors(errors: &ConfigErrors) -> String {
    let texts = errors.0.iter().map(|error| {
        let help = error.help.as_ref().map_or_default(|help| format!("; {help}"));
        format!("{}: {}{help}", error.key, error.problem)
    });
    texts.collect::<Vec<_>>().join(". ").trim_start_matches(": ").to_owned()
}

/// Returns the file with the copy of the machine at `root`.
#[must_use]
pub fn shared_settings_path(root: &Path) -> PathBuf {
    root.join("var/lib/lockkeeper-executor/shared-settings.json")
}

/// Reads the machine's copy. A missing one is empty; a damaged one is `None`, and the agent replaces it.
#[must_use]
pub fn load_shared_settings(root: &Path) -> Option<SharedSettings> {
    match fs::read(shared_settings_path(root)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Some(SharedSettings::default()),
        text => serde_json::from_slice(&text.ok()?).ok(),
    }
}

/// Checks a setting with the time zones of the machine at `root`.
pub fn check_shared_setting(
    setting: &SharedSetting,
    root: &Path,
) -> Result<(), SharedSettingError> {
    read_setting(setting, &TimeZoneResolver::new(root)).map(drop)
}

/// Returns `change` with the entries of the `old` settings that stay: all of them if it `adds`, and
/// otherwise the freezes that may be in effect `now`, which only `config unset` ends.
#[must_use]
pub fn with_kept_entries(
    change: &SharedSetting,
    old: &SharedSettings,
    adds: bool,
    now: Timestamp,
) -> SharedSetting {
    let old = old.values.iter().find(|old| old.has_same_key(change));
    let Some((old, new)) = old.and_then(|old| old.toml.as_deref()).zip(change.toml.as_deref())
    else {
        return change.clone();
    };
    let may_be_in_effect = |entry: &str| {
        let alone = SharedSetting { toml: Some(format!("[{entry}]")), ..change.clone() };
        let Ok(read) = read_setting(&alone, &TimeZoneResolver::new(Path::new("/"))) else {
            return true;
        };
        let has_zone = read
            .values
            .iter()
            .any(|value| value.key.ends_with("time_zone") && value.origin.location().is_some());
        read.settings.freezes.iter().any(|freeze| {
            // Without a zone, each machine uses its own.
            let zone = |hours| {
                if has_zone { freeze.zone.clone() } else { TimeZone::fixed(tz::offset(hours)) }
            };
            freeze.from <= zone(14).to_datetime(now).date()
                && zone(-12).to_datetime(now).date() <= freeze.to
        })
    };
    let (mut kept, new) = (split_list(old), split_list(new));
    kept.retain(|entry| adds || (change.key == FREEZE && may_be_in_effect(entry)));
    if kept.iter().all(|entry| new.contains(entry)) && !adds {
        return change.clone();
    }
    let added = new.into_iter().filter(|entry| !kept.contains(entry));
    let all: Vec<&str> = kept.iter().copied().chain(added).collect();
    SharedSetting { toml: Some(format!("[{}]", all.join(", "))), ..change.clone() }
}

/// Returns the freezes of `setting`, each with the setting that is left without it.
#[must_use]
pub fn list_freezes(setting: &SharedSetting) -> Vec<(MaintenanceFreeze, SharedSetting)> {
    let entries =
        setting.toml.as_deref().filter(|_| setting.key == FREEZE).map_or_default(split_list);
    let with = |entries: &[&str]| SharedSetting {
        toml: (!entries.is_empty()).then(|| format!("[{}]", entries.join(", "))),
        ..setting.clone()
    };
    let zones = TimeZoneResolver::new(Path::new("/"));
    let split = |index: usize| {
        let freeze =
            read_setting(&with(&entries[index..=index]), &zones).ok()?.settings.freezes.pop()?;
        Some((freeze, with(&[&entries[..index], &entries[index + 1..]].concat())))
    };
    (0..entries.len()).filter_map(split).collect()
}

/// Returns the text of each entry of a TOML list.
fn split_list(toml: &str) -> Vec<&str> {
    match DeValue::parse(toml).map(toml::Spanned::into_inner) {
        Ok(DeValue::Array(entries)) => {
            entries.iter().filter_map(|entry| toml.get(entry.span())).collect()
        }
        _ => vec![toml],
    }
}

fn read_setting(
    setting: &SharedSetting,
    zones: &TimeZoneResolver,
) -> Result<Merged<SharedKeys>, SharedSettingError> {
    let SharedSetting { group, key, toml, by, .. } = setting;
    let (toml, group) = (toml.as_deref().unwrap_or("[]"), group.as_deref().unwrap_or("fleet"));
    let is_line = |text: &str, most| text.len() <= most && !text.contains(char::is_control);
    if !SHARED_KEYS.contains(&key.as_str()) {
        return Err(SharedSettingError::Key);
    }
    if !is_line(toml, MAX_VALUE_BYTES)
        || ![by, group].iter().all(|name| is_line(name, MAX_NAME_BYTES))
    {
        return Err(SharedSettingError::Text);
    }
    if !is_valid_lock_group_name(group) {
        return Err(SharedSettingError::Group);
    }
    let layer = ConfigFileLayer { path: Path::new(group).into(), text: format!("{key} = {toml}") };
    let mut errors = Vec::new();
    let merged = merge_layers::<SharedKeys>(&[layer], zones, suggest::closest_or_all, &mut errors);
    if !errors.is_empty() {
        return Err(SharedSettingError::Value(ConfigErrors(errors)));
    }
    let needed = ScheduleSettings::default().min_remaining;
    if merged.settings.windows.iter().any(|window| window.length <= needed) {
        return Err(SharedSettingError::ShortWindow(needed));
    }
    Ok(merged)
}

/// Adds the copy at `root` to the `settings` and `values` that `layers` have made.
pub(crate) fn add_shared_settings(
    root: &Path,
    (layers, zones): (&[ConfigFileLayer], &TimeZoneResolver),
    settings: &mut Settings,
    values: &mut Vec<EffectiveValue>,
) {
    if !settings.is_in_fleet() {
        return;
    }
    let groups = &settings.lock.groups;
    let Some(copy) = load_shared_settings(root) else {
        let why = format!(
            "{} is damaged, and will be fetched again",
            shared_settings_path(root).display()
        );
        settings.unreadable = UnreadableSettings { reasons: vec![why], has_denial: true };
        return;
    };
    let mut shared = copy.for_groups(groups).values;
    // The first window wins: that of the machine's first group, and the fleet's only as the last.
    let place = |name: &String| groups.iter().position(|group| group == name);
    shared.sort_by_key(|setting| setting.group.as_ref().and_then(place).unwrap_or(usize::MAX));
    let mut has_window = has_chosen_window(layers, values);
    for setting in &shared {
        let Merged { settings: read, values: shown, .. } = match read_setting(setting, zones) {
            Ok(read) => read,
            Err(SharedSettingError::Key) => continue,
            Err(_) if setting.key == WINDOW && has_window => continue,
            Err(why) => {
                let why = format!("{} of {}: {why}", setting.key, setting.scope());
                settings.unreadable.reasons.push(sanitize_and_truncate_line(&why, MAX_NAME_BYTES));
                settings.unreadable.has_denial |= setting.key == DENY;
                continue;
            }
        };
        let source = format!("{}, set by {}", setting.scope(), setting.by);
        match setting.key.as_str() {
            WINDOW if !has_window => {
                show_entries(values, (WINDOW, 0), shown, &source);
                (settings.windows, has_window) = (read.windows, true);
            }
            FREEZE => {
                show_entries(values, (FREEZE, settings.freezes.len()), shown, &source);
                let dated = |freeze| MaintenanceFreeze { set_at: Some(setting.at), ..freeze };
                settings.freezes.extend(read.freezes.into_iter().map(dated));
            }
            DENY => {
                settings.packages.deny.extend(read.deny);
                if let Some(deny) = values.iter_mut().find(|value| value.key == DENY) {
                    deny.value = settings.packages.deny.to_config_value();
                    deny.origin = ValueOrigin::Shared(match &deny.origin {
                        ValueOrigin::BuiltIn => source,
                        earlier => format!("{earlier}; {source}"),
                    });
                }
            }
            _ => {}
        }
    }
}

/// Returns the index and the rest of a key such as `window[1].start`. An empty list has index 0.
fn split_entry_key<'a>(key: &'a str, list: &str) -> Option<(usize, Option<&'a str>)> {
    let rest = key.strip_prefix(list)?;
    if rest.is_empty() {
        return Some((0, None));
    }
    let (index, rest) = rest.strip_prefix('[')?.split_once(']')?;
    Some((index.parse().ok()?, Some(rest)))
}

/// Makes `values` show the entries of `list` in `added` after its first `kept` ones.
fn show_entries(
    values: &mut Vec<EffectiveValue>,
    (list, kept): (&str, usize),
    added: Vec<EffectiveValue>,
    source: &str,
) {
    let index = |value: &EffectiveValue| split_entry_key(&value.key, list).map(|(index, _)| index);
    let end = values.iter().rposition(|value| index(value).is_some()).map_or(0, |last| last + 1);
    let start = values.iter().position(|value| index(value) >= Some(kept)).unwrap_or(end);
    let added = added.into_iter().filter_map(|EffectiveValue { key, value, origin }| {
        let key = match split_entry_key(&key, list)? {
            (index, Some(rest)) => format!("{list}[{}]{rest}", kept + index),
            (_, None) => (kept == 0).then_some(key)?,
        };
        let shared = || ValueOrigin::Shared(source.to_owned());
        Some(EffectiveValue {
            key,
            value,
            origin: origin.location().map(|_| shared()).unwrap_or(origin),
        })
    });
    values.splice(start..end, added);
}

fn has_chosen_window(layers: &[ConfigFileLayer], values: &[EffectiveValue]) -> bool {
    let mut windows = values.iter().filter(|value| split_entry_key(&value.key, WINDOW).is_some());
    let Some(place) = windows.find_map(|value| value.origin.location()) else {
        return false;
    };
    let layer = layers.iter().find(|layer| layer.path == place.file);
    let line = layer.and_then(|layer| layer.text.lines().nth(place.line - 1));
    let written = line.and_then(|line| line.strip_prefix("window = ")).unwrap_or_default();
    let is_default = place.file.ends_with(INIT_DROP_IN) && DEFAULT_WINDOWS.contains(&written);
    !is_default && !place.file.ends_with(SHIPPED_DEFAULTS_PATH)
}
