//! Converts configuration values to the form that `rebootctl config show` prints.

use std::{path::PathBuf, time::Duration};

use lockkeeper_core::{
    packages::choice::Origins,
    text::{self, Precision},
};
use semver::VersionReq;
use serde_json::Value;

use super::{
    choices::Choice,
    origin::{Located, Origin},
    rate::Rate,
};

/// A configuration key with its effective value, after all files are merged.
#[derive(Clone, Debug, PartialEq)]
pub struct Effective {
    /// The dotted key. Keys of list entries include the index, as in `window[0].start`.
    pub key: String,
    /// The value as it would be written in a configuration file, with durations in their shortest
    /// form.
    pub value: Value,
    pub origin: Origin,
}

impl Effective {
    pub(super) fn of(key: &str, value: &Located<impl Show>) -> Self {
        Self { key: key.to_owned(), value: value.value.show(), origin: value.origin.clone() }
    }
}

/// Converts a setting to the value that represents it in a configuration file.
pub(super) trait Show {
    fn show(&self) -> Value;
}

impl Show for Duration {
    fn show(&self) -> Value {
        Value::String(text::duration(*self, Precision::Exact))
    }
}

impl Show for String {
    fn show(&self) -> Value {
        Value::String(self.clone())
    }
}

/// An unset value is shown as an empty string.
impl Show for Option<String> {
    fn show(&self) -> Value {
        Value::String(self.clone().unwrap_or_default())
    }
}

/// An unset path is shown as an empty string. Paths come from TOML strings, so the conversion loses
/// nothing.
impl Show for Option<PathBuf> {
    fn show(&self) -> Value {
        let text = self.as_ref().map(|path| path.to_string_lossy().into_owned());
        Value::String(text.unwrap_or_default())
    }
}

/// An unset version range is shown as an empty string.
impl Show for Option<VersionReq> {
    fn show(&self) -> Value {
        Value::String(self.as_ref().map(ToString::to_string).unwrap_or_default())
    }
}

/// An unset rate is shown as an empty string.
impl Show for Option<Rate> {
    fn show(&self) -> Value {
        Value::String(self.as_ref().map(ToString::to_string).unwrap_or_default())
    }
}

impl Show for Vec<String> {
    fn show(&self) -> Value {
        self.iter().cloned().map(Value::String).collect()
    }
}

impl Show for u32 {
    fn show(&self) -> Value {
        Value::from(*self)
    }
}

impl Show for bool {
    fn show(&self) -> Value {
        Value::from(*self)
    }
}

impl Show for Origins {
    fn show(&self) -> Value {
        if let Self::Patterns(patterns) = self {
            return patterns.show();
        }
        let word =
            Self::WORDS.into_iter().find_map(|(word, known)| (known == *self).then_some(word));
        Value::from(word)
    }
}

impl<T: Choice> Show for T {
    fn show(&self) -> Value {
        Value::String(self.word().to_owned())
    }
}
