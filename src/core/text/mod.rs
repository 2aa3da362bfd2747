//! Formatting of times, durations and untrusted text, shared by all of lockkeeper's programs.

mod durations;
mod times;
mod untrusted;

pub use self::{
    durations::{DURATION_UNITS, Precision, ago, duration, elapsed},
    times::{TimeStyle, localize, time, utc},
    untrusted::{
        Replacement, argument, cut, head, line, one_line, printable, some, steers_terminal,
    },
};

/// Formats a count as `1 machine` or `2 machines`.
#[must_use]
pub fn machines(count: usize) -> String {
    format!("{count} machine{}", if count == 1 { "" } else { "s" })
}
