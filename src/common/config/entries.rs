//! Reads lists of tables, such as `[[window]]`. An entry's keys are declared like a section's.

use serde_json::Value;

use super::{
    error::ConfigErrorKind,
    keys::{Key, Section, describe_keys},
    origin::ValueOrigin,
    reader::Input,
    show::{EffectiveValue, ToConfigValue},
    suggest,
    value::ValueType,
};

/// One table of a list, whose keys have been read but not yet checked against each other.
pub(crate) struct Entry<'a> {
    pub(crate) input: Input<'a>,
    /// Whether all keys are known and valid, and none is missing.
    pub(crate) is_valid: bool,
    /// What `config show` prints, by the names within the entry.
    pub(crate) values: Vec<EffectiveValue>,
}

/// A list of tables with the keys `S`. `build` checks the keys of one entry, and combines them.
pub(crate) fn table_list<S: Section + 'static, T: 'static>(
    build: fn(S, &mut Entry<'_>) -> Option<T>,
) -> ValueType<Vec<T>> {
    ValueType {
        accepts: "list of tables".to_owned(),
        example: None,
        entry_keys: describe_keys::<S>(),
        read: Box::new(move |input, shown| read_tables(input, shown, build)),
        // Only for the empty list: otherwise each entry's values are shown.
        show: |_| Value::Array(Vec::new()),
    }
}

/// Reads an array of tables, written as `[[key]]` or inline, and adds their values to `shown`.
pub(crate) fn read_tables<S: Section, T>(
    list: &Input<'_>,
    shown: &mut Vec<EffectiveValue>,
    build: fn(S, &mut Entry<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    if !list.toml().is_array() {
        let help = format!("write [[{}]], with double brackets, above each entry", list.key);
        return list.wrong_type("a list of tables", Some(&help));
    }
    let read_one = |(index, mut input): (usize, Input<'_>)| {
        input.key = format!("{}[{index}]", list.key);
        let (keys, mut entry) = read_entry(input)?;
        let combined = build(keys, &mut entry).filter(|_| entry.is_valid);
        let with_prefix = |value: EffectiveValue| EffectiveValue {
            key: entry.input.subkey(&value.key).key,
            ..value
        };
        shown.extend(entry.values.into_iter().map(with_prefix));
        combined
    };
    // Read every entry before failing, so that all errors are reported.
    let all: Vec<_> = list.elements().into_iter().enumerate().map(read_one).collect();
    all.into_iter().collect()
}

fn read_entry<S: Section>(input: Input<'_>) -> Option<(S, Entry<'_>)> {
    if !input.toml().is_table() {
        return input.wrong_type("a table", None);
    }
    let (mut fields, mut is_valid) = (S::default(), true);
    let mut keys = fields.keys::<false>("");
    for (name, value) in input.members() {
        if let Some(key) = keys.iter_mut().find(|key| key.effective.key == *name.get_ref()) {
            is_valid &= key.set(&value);
        } else {
            is_valid = false;
            value.report_unknown_key(name, &unknown_key_hint(name.get_ref(), &keys));
        }
    }
    let values = keys.into_iter().map(|key| key.effective).collect();
    Some((fields, Entry { input, is_valid, values }))
}

fn unknown_key_hint(name: &str, keys: &[Key<'_>]) -> String {
    if name == "strategy" {
        return "move it to the top of the file, above the first table".to_owned();
    }
    let known: Vec<&str> = keys.iter().map(|key| key.effective.key.as_str()).collect();
    suggest::closest_or_all(name, &known)
}

impl<'a> Entry<'a> {
    /// Returns the key's value as it is written, valid or not.
    pub(crate) fn given(&self, name: &str) -> Option<Input<'a>> {
        self.input.members().find(|(key, _)| key.get_ref() == name).map(|(_, value)| value)
    }

    /// Returns the key's value as it is written, if it is valid.
    pub(crate) fn valid(&self, name: &str) -> Option<Input<'a>> {
        let is_set =
            |value: &EffectiveValue| value.key == name && value.origin.location().is_some();
        self.given(name).filter(|_| self.values.iter().any(is_set))
    }

    /// Reports an error if the entry lacks the key.
    pub(crate) fn require(&mut self, name: &str, help: &str) {
        if self.given(name).is_none() {
            self.input.subkey(name).report(ConfigErrorKind::MissingKey, "is missing", Some(help));
            self.is_valid = false;
        }
    }

    /// Makes `config show` print a value that is not written in the entry.
    pub(crate) fn show(&mut self, name: &str, value: &impl ToConfigValue, origin: ValueOrigin) {
        if let Some(shown) = self.values.iter_mut().find(|value| value.key == name) {
            (shown.value, shown.origin) = (value.to_config_value(), origin);
        }
    }

    /// Makes `config show` omit these keys, unless they are written in the entry.
    pub(crate) fn hide_defaults(&mut self, names: &[&str]) {
        self.values
            .retain(|value| value.origin != ValueOrigin::BuiltIn || !names.contains(&&*value.key));
    }
}
