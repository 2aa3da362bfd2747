//! Formatting of times, durations and untrusted text, shared by all of lockkeeper's programs.

mod durations;
mod times;
mod untrusted;

pub use self::{
    durations::{
        DURATION_UNITS, DurationPrecision, format_duration, format_elapsed, format_time_ago,
    },
    times::{TimeStyle, format_local_time, format_utc, localize_timestamps},
    untrusted::{
        ControlCharReplacement, abbreviated_list, is_terminal_control, replace_control_chars,
        sanitize_and_truncate_line, sanitize_to_one_line, sanitized_prefix, shell_quote,
        truncate_with_ellipsis,
    },
};

/// Formats a count as `1 machine` or `2 machines`.
#[must_use]
pub fn machine_count(count: usize) -> String {
    format!("{count} machine{}", if count == 1 { "" } else { "s" })
}
