//! The formatters for times, durations and untrusted text. All programs use these.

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

/// `1 machine`, `2 machines`.
#[must_use]
pub fn machines(count: usize) -> String {
    format!("{count} machine{}", if count == 1 { "" } else { "s" })
}
