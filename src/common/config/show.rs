//! Configuration keys and values in the form that `rebootctl config show` and the reference print.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use jiff::civil::Date;
use lockkeeper_core::{
    packages::origin::AllowedOrigins,
    text::{self, DurationPrecision},
};
use semver::VersionReq;
use serde_json::Value;
use url::Url;

use super::{choices::KeywordSetting, origin::ValueOrigin, rate::DownloadRate};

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

/// A key's entry in the reference and in the shipped example.
#[derive(Clone, Debug)]
pub struct KeyReference {
    /// The dotted key.
    pub name: String,
    /// In Markdown, like `accepts` and `section_description`.
    pub description: &'static str,
    pub section_description: &'static str,
    /// The type and its limits.
    pub accepts: String,
    pub default: Value,
    /// A value in TOML, for a key that has no default.
    pub example: Option<&'static str>,
    /// For a list such as `[[window]]`, the keys of an entry.
    pub entry_keys: Vec<KeyReference>,
}

/// Converts a setting to the value that represents it in a configuration file.
pub(crate) trait ToConfigValue: 'static {
    fn to_config_value(&self) -> Value;
}

/// Implements [`ToConfigValue`] for types that are shown as their `Display` text.
macro_rules! shown_as_text {
    ($($type:ty),*) => {$(
        impl ToConfigValue for $type {
            fn to_config_value(&self) -> Value {
                self.to_string().into()
            }
        }
    )*};
}
shown_as_text!(String, VersionReq, DownloadRate, Date, SocketAddr, Url);

impl ToConfigValue for Duration {
    fn to_config_value(&self) -> Value {
        text::format_duration(*self, DurationPrecision::Exact).into()
    }
}

/// Paths come from TOML strings, so the conversion loses nothing.
impl ToConfigValue for PathBuf {
    fn to_config_value(&self) -> Value {
        self.to_string_lossy().into()
    }
}

/// An unset value is shown as an empty string.
impl<T: ToConfigValue> ToConfigValue for Option<T> {
    fn to_config_value(&self) -> Value {
        self.as_ref().map_or_else(|| "".into(), T::to_config_value)
    }
}

impl<T: ToConfigValue> ToConfigValue for Vec<T> {
    fn to_config_value(&self) -> Value {
        self.iter().map(T::to_config_value).collect()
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
