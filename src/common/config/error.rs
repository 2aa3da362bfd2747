//! Configuration errors. Loading collects all of them instead of stopping at the first.

use std::{path::Path, sync::Arc};

use super::origin::FileLocation;

/// The exit code of a command that finds the configuration invalid.
pub const INVALID_CONFIG_EXIT_CODE: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConfigErrorKind {
    /// The file or directory cannot be read.
    Unreadable,
    /// The file is not valid TOML.
    Syntax,
    UnknownKey,
    /// A `[[window]]`, `[[freeze]]` or `[[probe]]` entry lacks a required key.
    MissingKey,
    /// The value has the wrong TOML type.
    WrongType,
    /// The value has the right type, but is invalid.
    BadValue,
    /// The value conflicts with another setting, or requires one that is not set.
    Conflict,
}

/// A single configuration error, with its location and a hint on how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub struct ConfigError {
    /// The file or directory that has the error.
    pub file: Arc<Path>,
    /// The line and column of the error, or `None` if the file could not be read.
    pub location: Option<FileLocation>,
    /// The dotted key, such as `check.interval`. Empty if the error is not about a particular key.
    pub key: String,
    pub kind: ConfigErrorKind,
    /// A description of the error, such as `unknown key`.
    pub problem: String,
    /// An optional hint on how to fix the error.
    pub help: Option<String>,
}

impl ConfigError {
    pub(crate) fn at(
        place: FileLocation,
        key: &str,
        kind: ConfigErrorKind,
        problem: &str,
        help: Option<&str>,
    ) -> Self {
        let (key, problem, help) = (key.to_owned(), problem.to_owned(), help.map(str::to_owned));
        Self { file: place.file.clone(), location: Some(place), key, kind, problem, help }
    }

    fn message(&self) -> String {
        let location = match &self.location {
            Some(place) => place.to_string(),
            None => self.file.display().to_string(),
        };
        let key = if self.key.is_empty() { String::new() } else { format!("{}: ", self.key) };
        let help = self.help.as_deref().map_or_default(|help| format!("; {help}"));
        format!("{location}: {key}{}{help}", self.problem)
    }
}

/// All errors from all configuration files, in the order in which the files are read. Never empty.
/// They are shown one per line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.iter().map(ConfigError::message).collect::<Vec<_>>().join("\n"))]
pub struct ConfigErrors(pub Vec<ConfigError>);
