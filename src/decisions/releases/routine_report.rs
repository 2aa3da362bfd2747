//! What the timer of a channel directory has found in its last run, for `channel show` and the fleet.

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::text::format_utc;
use serde::{Deserialize, Serialize};

/// The file in a channel directory that has the timer's settings.
pub const ROUTINE_SETTINGS_FILE: &str = "routine.toml";
/// The file in a channel directory that has the report, among the rest of the timer's state.
pub const ROUTINE_STATE_FILE: &str = "status.json";
pub const ROUTINE_STATE_SCHEMA: u32 = 1;
const LONGEST_PAUSE: SignedDuration = SignedDuration::from_hours(26);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutineReport {
    /// When the last run has ended.
    pub ran: Timestamp,
    /// Why releases are not promoted yet, and why versions are left out.
    pub waits: Vec<String>,
    /// What goes on only when a person acts.
    pub problems: Vec<String>,
}

impl RoutineReport {
    /// Returns the problems, also that of a timer that no longer finishes its runs.
    #[must_use]
    pub fn problems_at(&self, now: Timestamp) -> Vec<String> {
        let is_late = now.duration_since(self.ran) > LONGEST_PAUSE;
        let late = is_late.then(|| {
            format!(
                "the timer has finished no run since {}: \
                 see `systemctl status 'lockkeeper-channel@*'`",
                format_utc(self.ran)
            )
        });
        late.into_iter().chain(self.problems.iter().cloned()).collect()
    }
}

/// Returns the name of the timer for an absolute, normalized path, as `systemd-escape --path` does.
#[must_use]
pub fn timer_of_directory(dir: &str) -> String {
    let escape = |(at, byte): (usize, u8)| match byte {
        b'/' => "-".to_owned(),
        b'.' if at > 0 => ".".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b":_".contains(&byte) => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    let instance: String = dir.trim_start_matches('/').bytes().enumerate().map(escape).collect();
    format!("lockkeeper-channel@{instance}.timer")
}
