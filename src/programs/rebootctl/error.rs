//! The errors that `rebootctl` reports, and their exit codes.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | the command failed, or was refused with a reason |
//! | 2 | invalid command line |
//! | 3 | the configuration has errors |
//! | 4 | the agent cannot be reached |
//! | 5 | the lock store cannot be reached, or the server is not a lock store |
//! | 6 | `doctor` found a problem that needs attention |
//! | 7 | the awaited cycle failed, and was rolled back |
//! | 8 | the awaited cycle failed, and the machine is still out of service |
//! | 9 | `--timeout` has passed |

use lockkeeper_api::error::parse_error_reply;
use lockkeeper_config::ConfigErrors;
use lockkeeper_core::{error::format_error_chain, text::sanitize_to_one_line};
use lockkeeper_lock::LockStoreError;

/// The code with which clap ends, too.
pub(crate) const EXIT_USAGE: u8 = 2;
/// Exit code of `doctor` when it finds a problem that needs attention.
pub(crate) const EXIT_DOCTOR_FOUND_PROBLEM: u8 = 6;
pub(crate) const EXIT_ROLLED_BACK: u8 = 7;
pub(crate) const EXIT_OUT_OF_SERVICE: u8 = 8;
pub(crate) const EXIT_TIMED_OUT: u8 = 9;

/// Why a `rebootctl` command failed. The variant determines the exit code.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The command failed or was refused.
    #[error("{0}")]
    Failed(String),
    /// The configuration has errors.
    #[error("{0}")]
    Config(String),
    /// The agent cannot be reached.
    #[error("the agent cannot be reached: {0}; is it running? (systemctl status lockkeeperd)")]
    Agent(String),
    /// The agent cannot be reached, on a machine where `rebootctl leave` has stopped it.
    #[error("the agent is stopped: this machine has left its fleet, until `rebootctl join`")]
    HasLeft,
    /// The lock store is unreachable or unusable.
    #[error("{}", sanitize_to_one_line(.0))]
    Store(String),
    /// Reading the command's input, or writing its output, failed.
    #[error("input or output failed: {0}")]
    Output(#[from] std::io::Error),
}

impl CliError {
    /// Returns a failure with this message.
    pub(crate) fn failed(message: impl std::fmt::Display) -> Self {
        Self::Failed(message.to_string())
    }

    /// Converts an error and its chain of causes into a failure with one message for the user.
    pub(crate) fn from_error(error: impl std::error::Error + 'static) -> Self {
        Self::Failed(format_error_chain(&error))
    }

    pub(crate) fn cannot_write(path: &std::path::Path, error: &std::io::Error) -> Self {
        Self::Failed(format!("cannot write {}: {error}", path.display()))
    }

    /// Appends `note` to the error message, in parentheses.
    #[must_use]
    pub fn with_note(self, note: &str) -> Self {
        self.map_message(|text| format!("{text} ({note})"))
    }

    /// Collapses the error message to one line, for messages that quote text from the lock store.
    #[must_use]
    pub(crate) fn on_one_line(self) -> Self {
        self.map_message(sanitize_to_one_line)
    }

    fn map_message(self, map: impl Fn(&str) -> String) -> Self {
        match self {
            Self::Failed(text) => Self::Failed(map(&text)),
            Self::Config(text) => Self::Config(map(&text)),
            Self::Agent(text) => Self::Agent(map(&text)),
            Self::Store(text) => Self::Store(map(&text)),
            Self::HasLeft | Self::Output(_) => self,
        }
    }

    /// Returns whether the reader of our output has closed the pipe, as `| head` does.
    #[must_use]
    pub fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == std::io::ErrorKind::BrokenPipe)
    }

    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Failed(_) | Self::Output(_) => 1,
            Self::Config(_) => 3,
            Self::Agent(_) | Self::HasLeft => 4,
            Self::Store(_) => 5,
        }
    }
}

impl From<ConfigErrors> for CliError {
    fn from(errors: ConfigErrors) -> Self {
        Self::Config(format_error_chain(&errors))
    }
}

impl From<LockStoreError> for CliError {
    fn from(error: LockStoreError) -> Self {
        match error {
            LockStoreError::Refused(_) | LockStoreError::Denied { .. } => {
                Self::Failed(sanitize_to_one_line(&format_error_chain(&error)))
            }
            LockStoreError::Unreachable { .. } | LockStoreError::Unusable { .. } => {
                Self::Store(format_error_chain(&error))
            }
        }
    }
}

impl From<zbus::Error> for CliError {
    fn from(error: zbus::Error) -> Self {
        let Some((name, text)) = parse_error_reply(&error) else {
            return Self::Agent(format_error_chain(&error));
        };
        match name.as_str() {
            "org.freedesktop.DBus.Error.ServiceUnknown"
            | "org.freedesktop.DBus.Error.NameHasNoOwner"
            | "org.freedesktop.DBus.Error.NoReply" => Self::Agent(text),
            "org.freedesktop.DBus.Error.AccessDenied" => Self::Failed(
                "permission denied: only root and members of the group lockkeeper may do this"
                    .into(),
            ),
            "org.freedesktop.DBus.Error.IOError" => Self::Store(text),
            _ => Self::Failed(text),
        }
    }
}

impl From<serde_json::Error> for CliError {
    fn from(error: serde_json::Error) -> Self {
        Self::Failed(format!(
            "cannot parse the agent's response (is it a different version?): {error}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use zbus::fdo;

    use super::*;

    #[test]
    fn dbus_errors_map_to_the_documented_exit_codes() {
        for (error, code) in [
            (fdo::Error::Failed("strategy is \"off\"".into()), 1),
            (fdo::Error::AccessDenied("bus policy".into()), 1),
            (fdo::Error::ServiceUnknown("org.lockkeeper1".into()), 4),
            (fdo::Error::IOError("etcd: connection refused".into()), 5),
        ] {
            assert_eq!(CliError::from(zbus::Error::FDO(Box::new(error))).exit_code(), code);
        }
    }

    #[test]
    fn refusal_shows_only_the_agents_message() {
        let error = zbus::Error::FDO(Box::new(fdo::Error::Failed("strategy is \"off\"".into())));
        assert_eq!(CliError::from(error).to_string(), "strategy is \"off\"");
    }
}
