//! Converts configuration values to the form that `rebootctl config show` prints.

use std::{path::PathBuf, time::Duration};

use lockkeeper_core::{
    packages::origin::AllowedOrigins,
    text::{self, DurationPrecision},
};
use semver::VersionReq;
use serde_json::Value;

use super::{
    choices::KeywordSetting,
    origin::{ValueOrigin, ValueWithOrigin},
    rate::DownloadRate,
};

/// A configuration key with its effective value, after all files are merged.
#[derive(Clone, Debug, PartialEq)]
pub struct EffectiveValue {
    /// The dotted key. Keys of list entries include the index, as in `window[0].start`.
    pub key: String,
    /// The value as it would be written in a configuration file, with durations in their shortest
    /// form.
    pub value: Value,
    pub origin: ValueOrigin,
}

impl EffectiveValue {
    pub(super) fn new(key: &str, value: &ValueWithOrigin<impl ToConfigValue>) -> Self {
        Self {
            key: key.to_owned(),
            value: value.value.to_config_value(),
            origin: value.origin.clone(),
        }
    }
}

/// Converts a setting to the value that represents it in a configuration file.
pub(super) trait ToConfigValue {
    fn to_config_value(&self) -> Value;
}

impl ToConfigValue for Duration {
    fn to_config_value(&self) -> Value {
        Value::String(text::format_duration(*self, DurationPrecision::Exact))
    }
}

impl ToConfigValue for String {
    fn to_config_value(&self) -> Value {
        Value::String(self.clone())
    }
}

/// An unset value is shown as an empty string.
impl ToConfigValue for Option<String> {
    fn to_config_value(&self) -> Value {
        Value::String(self.clone().unwrap_or_default())
    }
}

/// An unset path is shown as an empty string. Paths come from TOML strings, so the conversion loses
/// nothing.
impl ToConfigValue for Option<PathBuf> {
    fn to_config_value(&self) -> Value {
        let text = self.as_ref().map(|path| path.to_string_lossy().into_owned());
        Value::String(text.unwrap_or_default())
    }
}

/// An unset version range is shown as an empty string.
impl ToConfigValue for Option<VersionReq> {
    fn to_config_value(&self) -> Value {
        Value::String(self.as_ref().map(ToString::to_string).unwrap_or_default())
    }
}

/// An unset rate is shown as an empty string.
impl ToConfigValue for Option<DownloadRate> {
    fn to_config_value(&self) -> Value {
        Value::String(self.as_ref().map(ToString::to_string).unwrap_or_default())
    }
}

impl ToConfigValue for Vec<String> {
    fn to_config_value(&self) -> Value {
        self.iter().cloned().map(Value::String).collect()
    }
}

impl ToConfigValue for u32 {
    fn to_config_value(&self) -> Value {
        Value::from(*self)
    }
}

impl ToConfigValue for bool {
    fn to_config_value(&self) -> Value {
        Value::from(*self)
    }
}

impl ToConfigValue for AllowedOrigins {
    fn to_config_value(&self) -> Value {
        if let Self::Patterns(patterns) = self {
            return patterns.to_config_value();
        }
        let word =
            Self::KEYWORDS.into_iter().find_map(|(word, known)| (known == *self).then_some(word));
        Value::from(word)
    }
}

impl<T: KeywordSetting> ToConfigValue for T {
    fn to_config_value(&self) -> Value {
        Value::String(self.keyword().to_owned())
    }
}
