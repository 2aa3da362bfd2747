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

/// Turns byte offsets into lines and columns.
pub(super) struct LineLocator<'a> {
    file: Arc<Path>,
    text: &'a str,
}

impl<'a> LineLocator<'a> {
    pub(super) fn new(file: &Arc<Path>, text: &'a str) -> Self {
        Self { file: file.clone(), text }
    }

    /// Returns the line and column of a byte offset. Offsets past the end of the text map to the
    /// end.
    pub(super) fn line_and_column_at(&self, offset: usize) -> FileLocation {
        let mut offset = offset.min(self.text.len());
        while !self.text.is_char_boundary(offset) {
            offset -= 1;
        }
        let before = &self.text[..offset];
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        FileLocation {
            file: self.file.clone(),
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
        }
    }
}
