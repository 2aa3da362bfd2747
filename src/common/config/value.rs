//! The types of configuration values: how each is read, shown and described.

use std::{path::PathBuf, time::Duration};

use lockkeeper_core::text::{DurationPrecision, format_duration, mask_secrets};
use serde_json::Value;
use toml::de::DeValue;

use super::{
    choices::KeywordSetting,
    duration::{DurationError, parse_duration},
    origin::ValueOrigin,
    reader::{Input, ValueProblem},
    show::{EffectiveValue, KeyReference, ToConfigValue},
    suggest,
};

pub(crate) const ZERO: Duration = Duration::ZERO;
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);
pub(crate) const DAY: Duration = Duration::from_hours(24);

/// Converts a value, or reports why it cannot. It may add what `config show` prints instead of the
/// result.
type ReadValue<T> = dyn Fn(&Input<'_>, &mut Vec<EffectiveValue>) -> Option<T>;

/// The values that a key accepts. [`KeyReference`] explains the first fields.
pub(crate) struct ValueType<T> {
    pub(crate) accepts: String,
    pub(crate) example: Option<&'static str>,
    pub(crate) entry_keys: Vec<KeyReference>,
    pub(crate) read: Box<ReadValue<T>>,
    pub(crate) show: fn(&T) -> Value,
}

impl<T: ToConfigValue> ValueType<T> {
    pub(crate) fn new(accepts: &str, read: impl Fn(&Input<'_>) -> Option<T> + 'static) -> Self {
        let read: Box<ReadValue<T>> = Box::new(move |input, _| read(input));
        let (accepts, show) = (accepts.to_owned(), T::to_config_value);
        Self { accepts, example: None, entry_keys: Vec::new(), read, show }
    }

    /// Marks a key as having no default. The shipped example shows `toml` instead.
    pub(crate) fn example(self, toml: &'static str) -> Self {
        Self { example: Some(toml), ..self }
    }

    /// Converts the value for the programs. `config show` still prints it as it was read.
    pub(crate) fn map<U: ToConfigValue>(self, convert: fn(T) -> U) -> ValueType<U> {
        let Self { accepts, example, entry_keys, read, show } = self;
        let read: Box<ReadValue<U>> = Box::new(move |input, shown| {
            let value = read(input, shown)?;
            let origin = ValueOrigin::File(input.location());
            shown.push(EffectiveValue { key: input.key.clone(), value: show(&value), origin });
            Some(convert(value))
        });
        ValueType { accepts, example, entry_keys, read, show: U::to_config_value }
    }
}

/// Converts a string to a setting.
pub(crate) trait Parser<T>: Fn(&str) -> Result<T, ValueProblem> + 'static {}
impl<T, F: Fn(&str) -> Result<T, ValueProblem> + 'static> Parser<T> for F {}

/// Returns the problem `"TEXT" PROBLEM; HELP`, without passwords: `rebootctl status` shows it to every user.
pub(crate) fn invalid(text: &str, problem: &str, help: &str) -> ValueProblem {
    // Without an `@`, a mistyped port would be taken for a password.
    let text = if text.contains('@') { mask_secrets(text) } else { text.to_owned() };
    (format!("{text:?} {problem}"), Some(help.to_owned()))
}

/// Returns `text` if it is valid, and otherwise the problem `"TEXT" PROBLEM; HELP`.
pub(crate) fn accept_if(
    is_valid: bool,
    text: &str,
    problem: &str,
    help: &str,
) -> Result<String, ValueProblem> {
    if is_valid { Ok(text.to_owned()) } else { Err(invalid(text, problem, help)) }
}

pub(crate) fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|&text| text.to_owned()).collect()
}

pub(crate) fn any_text() -> ValueType<String> {
    text("text", |text| Ok(text.to_owned()))
}

pub(crate) fn text<T: ToConfigValue>(accepts: &str, parse: impl Parser<T>) -> ValueType<T> {
    ValueType::new(accepts, move |input| input.parse(&parse))
}

/// Like [`text`], but an empty string yields the empty value of `T`.
pub(crate) fn text_or_empty<T: ToConfigValue + Default>(
    accepts: &str,
    parse: impl Parser<T>,
) -> ValueType<T> {
    let parse = move |text: &str| if text.is_empty() { Ok(T::default()) } else { parse(text) };
    text(&format!("{accepts}, or empty"), parse)
}

/// Like [`text`], but an empty string yields `None`.
pub(crate) fn optional<T: ToConfigValue>(
    accepts: &str,
    parse: impl Parser<T>,
) -> ValueType<Option<T>> {
    text_or_empty(accepts, move |text| parse(text).map(Some))
}

pub(crate) fn optional_path() -> ValueType<Option<PathBuf>> {
    optional("absolute path", absolute_path)
}

pub(crate) fn absolute_path(text: &str) -> Result<PathBuf, ValueProblem> {
    let is_valid = text.starts_with('/') && !text.contains(char::is_control);
    let help = "write a path that begins with \"/\", or \"\" for none";
    accept_if(is_valid, text, "is not an absolute path", help).map(PathBuf::from)
}

/// A list of strings. A single string counts as a list of one.
pub(crate) fn list<T: ToConfigValue>(of: &str, parse: impl Parser<T>) -> ValueType<Vec<T>> {
    ValueType::new(&format!("list of {of}"), move |input| read_list(input, &parse))
}

/// A [`list`] whose entries may contain `*`.
pub(crate) fn globs(of: &str, parse: impl Parser<String>) -> ValueType<Vec<String>> {
    list(&format!("{of} (wildcard `*`)"), parse)
}

pub(crate) fn read_list<T>(
    input: &Input<'_>,
    parse: impl Fn(&str) -> Result<T, ValueProblem>,
) -> Option<Vec<T>> {
    match input.toml() {
        DeValue::Array(_) => input.parse_each(parse),
        // A comma suggests that a list was intended.
        DeValue::String(text) if !text.contains(',') => input.parse_each(parse),
        _ => input.wrong_type("a list of strings", Some("write [\"…\", \"…\"]")),
    }
}

/// A duration from `min` to `max` inclusive.
pub(crate) fn duration(min: Duration, max: Duration) -> ValueType<Duration> {
    let [least, most] = [min, max].map(|limit| format_duration(limit, DurationPrecision::Exact));
    let limits =
        if min.is_zero() { format!("at most {most}") } else { format!("{least} to {most}") };
    let parse = move |text: &str| match parse_duration(text) {
        Err(error) => Err((format!("duration {text:?} {error}"), Some(error.correction_hint()))),
        Ok(value) if value < min => {
            Err(invalid(text, "is too short", &format!("at least {least:?}")))
        }
        Ok(value) if value > max => Err(invalid(text, "is too long", &format!("at most {most:?}"))),
        Ok(value) => Ok(value),
    };
    ValueType::new(&format!("duration, {limits}"), move |input| {
        let DeValue::Integer(number) = input.toml() else { return input.parse(&parse) };
        let help = DurationError::NoUnit(number.to_string()).correction_hint();
        input.wrong_type("a duration with a unit", Some(&help))
    })
}

/// An integer from `min` to `max` inclusive.
pub(crate) fn integer(min: u32, max: u32) -> ValueType<u32> {
    ValueType::new(&format!("number, {min} to {max}"), move |input| read_integer(input, min, max))
}

pub(crate) fn read_integer(input: &Input<'_>, min: u32, max: u32) -> Option<u32> {
    let DeValue::Integer(number) = input.toml() else { return input.wrong_type("a number", None) };
    let read = u32::from_str_radix(number.as_str(), number.radix()).ok();
    read.filter(|read| (min..=max).contains(read)).or_else(|| {
        input.bad_value(
            &format!("{number} is out of range"),
            &format!("use a number from {min} to {max}"),
        )
    })
}

pub(crate) fn boolean() -> ValueType<bool> {
    let read = |input: &Input<'_>| {
        input.toml().as_bool().or_else(|| input.wrong_type("true or false", None))
    };
    ValueType::new("`true` or `false`", read)
}

/// One of the keywords of an enum from `choices!`.
pub(crate) fn keyword<T: KeywordSetting>() -> ValueType<T> {
    let all: Vec<_> = T::VARIANTS.iter().map(|&variant| (variant.keyword(), variant)).collect();
    let accepts = suggest::format_alternatives(all.iter().map(|(word, _)| *word));
    text(&accepts, move |text| parse_keyword(text, T::NAME_IN_ERRORS, &all))
}

/// Returns the value whose keyword is `text`.
pub(crate) fn parse_keyword<T: Clone>(
    text: &str,
    what: &str,
    all: &[(&str, T)],
) -> Result<T, ValueProblem> {
    let normalized = text.trim_ascii().to_ascii_lowercase().replace(['_', ' '], "-");
    let found = all.iter().find(|(word, _)| *word == normalized);
    found.map(|(_, value)| value.clone()).ok_or_else(|| {
        let words = || all.iter().map(|(word, _)| *word);
        let known = suggest::format_alternatives(words());
        let help = match suggest::closest_spelling_match(text, words()) {
            Some(near) => format!("did you mean \"{near}\"? This version knows {known}"),
            None => format!("this version knows {known}"),
        };
        (format!("unknown {what} {text:?}"), Some(help))
    })
}
