//! Merges configuration files into a struct of settings, and tracks the origin of each value.

use std::fmt;

use super::{
    error::ConfigError,
    keys::{Key, Section},
    layers::ConfigFileLayer,
    origin::{FileLocation, ValueOrigin},
    reader::{Input, parse_and_walk_toml},
    show::EffectiveValue,
    zones::TimeZoneResolver,
};

/// Returns the hint for an unknown key, given all known keys.
type UnknownKeyHint = fn(&str, &[&str]) -> String;

/// The valid values of all files, on top of the defaults.
pub(crate) struct Merged<S> {
    pub(crate) settings: S,
    /// Every key with its value and origin. An empty list yields one item, such as `window = []`.
    pub(crate) values: Vec<EffectiveValue>,
    pub(crate) overridden: Vec<OverriddenKey>,
}

/// Reads `layers`, lowest precedence first, and adds their errors to `errors`. Lists are replaced,
/// not merged.
pub(crate) fn merge_layers<S: Section>(
    layers: &[ConfigFileLayer],
    zones: &TimeZoneResolver,
    hint: UnknownKeyHint,
    errors: &mut Vec<ConfigError>,
) -> Merged<S> {
    let (mut settings, mut overridden) = (S::default(), Vec::new());
    let mut keys = settings.keys::<false>("");
    let known: Vec<String> = keys.iter().flat_map(dotted_names).collect();
    let known: Vec<&str> = known.iter().map(String::as_str).collect();
    for layer in layers {
        let before: Vec<_> = keys.iter().map(|key| key.effective.origin.clone()).collect();
        let read = |file: &Input<'_>| read_table(file, &mut keys, &known, hint);
        errors.extend(parse_and_walk_toml(layer, zones, read));
        for (before, Key { effective, .. }) in before.into_iter().zip(&keys) {
            if let (ValueOrigin::File(location), Some(by)) = (before, effective.origin.location())
                && location != *by
            {
                let key = effective.key.clone();
                overridden.push(OverriddenKey { key, location, overridden_by: by.clone() });
            }
        }
    }
    let values = |key: Key<'_>| if key.shown.is_empty() { vec![key.effective] } else { key.shown };
    let values = keys.into_iter().flat_map(values).collect();
    Merged { settings, values, overridden }
}

/// Returns the key's name or, for a list such as `[[window]]`, names such as `window.start`.
fn dotted_names(Key { reference: key, .. }: &Key<'_>) -> Vec<String> {
    if key.entry_keys.is_empty() {
        return vec![key.name.clone()];
    }
    key.entry_keys.iter().map(|inner| format!("{}.{}", key.name, inner.name)).collect()
}

fn read_table(table: &Input<'_>, keys: &mut [Key<'_>], known: &[&str], hint: UnknownKeyHint) {
    for (name, input) in table.members() {
        let (path, as_section) = (&input.key, format!("{}.", input.key));
        if let Some(key) = keys.iter_mut().find(|key| key.effective.key == *path) {
            key.set(&input);
        } else if !known.iter().any(|key| key.starts_with(&as_section)) {
            input.report_unknown_key(name, &hint(path, known));
        } else if input.toml().is_table() {
            read_table(&input, keys, known, hint);
        } else {
            let help = format!("write [{path}] on a line of its own, and its keys below");
            input.wrong_type::<()>("a section", Some(&help));
        }
    }
}

/// A key whose value in one file is overridden by a file of higher precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverriddenKey {
    /// The dotted key, or the name of a list such as `window`.
    pub key: String,
    /// The location of the overridden value.
    pub location: FileLocation,
    /// The location of the overriding value, which a later file may override in turn.
    pub overridden_by: FileLocation,
}

impl fmt::Display for OverriddenKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, location: place, overridden_by: by } = self;
        let (file, other) = (place.file.display(), by.file.display());
        write!(out, "{file}:{}: {key} is overridden by {other}:{}", place.line, by.line)
    }
}
