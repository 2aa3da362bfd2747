//! The value of `--window`. The configuration's own parser validates the days and times.

use std::str::FromStr;

use serde_json::Value;

/// A maintenance window as the administrator types it: `[DAYS] START-END`, or `any`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowChoice {
    /// The TOML value of the key `window`.
    pub(crate) toml: String,
}

impl WindowChoice {
    fn between(days: &str, start: &str, end: &str) -> Self {
        let [days, start, end] = [days, start, end].map(Value::from);
        Self { toml: format!("[{{ days = {days}, start = {start}, end = {end} }}]") }
    }
}

impl FromStr for WindowChoice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim().replace('\u{2013}', "-").replace(" - ", "-");
        if text.eq_ignore_ascii_case("any") {
            return Ok(Self { toml: "[]".to_owned() });
        }
        let (days, times) = text.rsplit_once(' ').unwrap_or(("daily", text.as_str()));
        let is_time = |time: &str| time.starts_with(|first: char| first.is_ascii_digit());
        match times.split_once('-') {
            Some((start, end)) if is_time(start) && is_time(end) => {
                Ok(Self::between(days.trim(), start, end))
            }
            _ => Err("write a window such as \"03:00-05:00\" or \"sun 03:00-05:00\", or \"any\""),
        }
    }
}
