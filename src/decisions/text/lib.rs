//! Formatting of times, durations and untrusted text, shared by all of lockkeeper's programs.

mod durations;
mod secrets;
mod times;
mod untrusted;

pub use self::{
    durations::{
        DURATION_UNITS, DurationPrecision, format_duration, format_elapsed, format_time_ago,
    },
    secrets::mask_secrets,
    times::{TimeStyle, format_local_time, format_utc, localize_timestamps},
    untrusted::{
        ControlCharReplacement, abbreviated_list, is_terminal_control, replace_control_chars,
        sanitize_and_truncate_line, sanitize_to_one_line, sanitized_prefix, shell_operand,
        shell_quote, truncate_with_ellipsis,
    },
};

/// Formats a count with its noun, as in `1 package` or `2 processes`.
#[must_use]
pub fn counted(count: impl std::fmt::Display, noun: &str) -> String {
    match count.to_string() {
        one if one == "1" => format!("1 {noun}"),
        count if noun.ends_with('s') => format!("{count} {noun}es"),
        count => format!("{count} {noun}s"),
    }
}

/// Like [`counted`], followed by the form of a verb that agrees: `1 package is`, `2 packages are`.
#[must_use]
pub fn counted_with_verb(count: usize, noun: &str, (one, many): (&str, &str)) -> String {
    format!("{} {}", counted(count, noun), if count == 1 { one } else { many })
}
