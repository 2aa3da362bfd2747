//! Writes a command's result to standard output, as text or JSON, without terminal control
//! characters.

use std::{
    fmt::Write as _,
    io::{self, Write},
    path::Path,
};

use lockkeeper_config::system_zone;
use lockkeeper_core::text::{Replacement, localize, printable, steers_terminal};

use super::error::CliError;

/// The format in which a command prints its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Text,
    Json,
}

impl Output {
    /// Returns the format that the `--json` flag selects.
    pub(crate) const fn from_flag(json: bool) -> Self {
        if json { Self::Json } else { Self::Text }
    }

    /// Prints `document` as JSON, or as the text that `render` returns for it.
    pub(crate) fn print<T: serde::Serialize>(
        self,
        document: &T,
        render: impl FnOnce(&T) -> String,
    ) -> Result<u8, CliError> {
        match self {
            Self::Text => print(&render(document)),
            Self::Json => print_json(document),
        }
    }
}

/// Prints human-readable text with local times and without control characters. Returns exit code 0.
pub(super) fn print(text: &str) -> Result<u8, CliError> {
    write(&for_people(text))
}

/// Converts the timestamps in `text` to local time, and replaces terminal control characters.
/// Newlines and tabs stay, so a caller that embeds untrusted text in a line must pass it through
/// [`lockkeeper_core::text::one_line`].
#[must_use]
pub fn for_people(text: &str) -> String {
    let local = localize(text, &system_zone(Path::new("/")).zone);
    printable(&local, Replacement::Space, &['\n', '\t'])
}

/// Writes `text` to standard output unchanged. Returns exit code 0.
pub(super) fn write(text: &str) -> Result<u8, CliError> {
    io::stdout().write_all(text.as_bytes())?;
    Ok(0)
}

/// Prints a document as indented JSON. Returns exit code 0.
pub(super) fn print_json(document: &impl serde::Serialize) -> Result<u8, CliError> {
    write(&json_line(&serde_json::to_string_pretty(document)?))
}

/// Returns `json` with a final newline, after escaping the terminal control characters that JSON
/// allows in strings.
pub(super) fn json_line(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len() + 1);
    for letter in json.chars() {
        if letter != '\n' && steers_terminal(letter) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(letter));
        } else {
            escaped.push(letter);
        }
    }
    escaped + "\n"
}
