//! Tracks the origin of each configuration value, for error messages and `config show --origin`.

use std::{fmt, path::Path, sync::Arc};

/// A line and column in a configuration file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileLocation {
    pub file: Arc<Path>,
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
}

/// The source of a configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueOrigin {
    /// The built-in default: no file sets the key.
    BuiltIn,
    /// The value is set at this location in a configuration file.
    File(FileLocation),
    /// The system time zone, used because no file sets one. The string describes how it was
    /// determined.
    SystemZone(String),
    /// The settings of a group or of the fleet. The string says which, and who has set them.
    Shared(String),
}

impl ValueOrigin {
    /// Returns the location of the value if it comes from a file.
    #[must_use]
    pub fn location(&self) -> Option<&FileLocation> {
        match self {
            Self::File(place) => Some(place),
            Self::BuiltIn | Self::SystemZone(_) | Self::Shared(_) => None,
        }
    }
}

impl fmt::Display for FileLocation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}:{}", self.file.display(), self.line, self.column)
    }
}

/// Formats the origin as `file:line`, `built-in`, or the source of the system time zone.
impl fmt::Display for ValueOrigin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn => out.write_str("built-in"),
            Self::File(place) => write!(out, "{}:{}", place.file.display(), place.line),
            Self::SystemZone(how) | Self::Shared(how) => out.write_str(how),
        }
    }
}
