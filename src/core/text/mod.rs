//! Formatting of times, durations and untrusted text, shared by all of lockkeeper's programs.

mod durations;
mod times;
mod untrusted;

pub use self::{
    durations::{DURATION_UNITS, Precision, ago, duration, elapsed},
    times::{TimeStyle, localize_timestamps, time, utc},
    untrusted::{
        Replacement, abbreviated_list, is_terminal_control, one_line, sanitize, sanitized_prefix,
        shell_quote, truncate, truncated_line,
    },
};

/// Formats a count as `1 machine` or `2 machines`.
#[must_use]
pub fn machine_count(count: usize) -> String {
    format!("{count} machine{}", if count == 1 { "" } else { "s" })
}
