//! Writes a command's answer to standard output.

use std::{
    fmt::Write as _,
    io::{self, Write},
    path::Path,
};

use lockkeeper_config::system_zone;
use lockkeeper_core::text::{Replacement, localize, printable, steers_terminal};

use super::error::CliError;

/// The form of a command's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Text,
    Json,
}

impl Output {
    /// The form that `--json`, or its absence, asks for.
    pub(crate) const fn from_flag(json: bool) -> Self {
        if json { Self::Json } else { Self::Text }
    }

    /// Prints `document` as JSON, or as the text that `render` makes of it.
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

/// Prints text for people.
pub(super) fn print(text: &str) -> Result<u8, CliError> {
    write(&for_people(text))
}

/// `text` with local times, and without characters that steer a terminal. Newlines and tabs stay, so a caller that
/// embeds foreign text in a line must pass it through [`lockkeeper_core::text::one_line`].
#[must_use]
pub fn for_people(text: &str) -> String {
    let local = localize(text, &system_zone(Path::new("/")).zone);
    printable(&local, Replacement::Space, &['\n', '\t'])
}

/// Prints text as it is.
pub(super) fn write(text: &str) -> Result<u8, CliError> {
    io::stdout().write_all(text.as_bytes())?;
    Ok(0)
}

/// Prints a document as JSON.
pub(super) fn print_json(document: &impl serde::Serialize) -> Result<u8, CliError> {
    write(&json_line(&serde_json::to_string_pretty(document)?))
}

/// `json` with a final newline. Escapes the characters that steer a terminal and that JSON allows in strings.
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
