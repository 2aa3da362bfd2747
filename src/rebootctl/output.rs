//! Writes a command's result to standard output, as text or JSON, without terminal control
//! characters.

use std::{
    fmt::Write as _,
    io::{self, Write},
    path::Path,
};

use lockkeeper_config::system_time_zone;
use lockkeeper_core::text::{
    ControlCharReplacement, is_terminal_control, localize_timestamps, replace_control_chars,
};

use super::error::CliError;

/// The format in which a command prints its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    Text,
    Json,
}

impl OutputFormat {
    /// Returns the format that the `--json` flag selects.
    pub(crate) const fn from_json_flag(json: bool) -> Self {
        if json { Self::Json } else { Self::Text }
    }

    /// Prints `document` as JSON, or as the text that `render` returns for it.
    pub(crate) fn print<T: serde::Serialize>(
        self,
        document: &T,
        render: impl FnOnce(&T) -> String,
    ) -> Result<u8, CliError> {
        match self {
            Self::Text => print_text(&render(document)),
            Self::Json => print_json(document),
        }
    }
}

/// Prints human-readable text with local times and without control characters. Returns exit code 0.
pub(super) fn print_text(text: &str) -> Result<u8, CliError> {
    print_unescaped(&format_for_terminal(text))
}

/// Converts the timestamps in `text` to local time, and replaces terminal control characters.
/// Newlines and tabs stay, so a caller that embeds untrusted text in a line must pass it through
/// [`lockkeeper_core::text::one_line`].
#[must_use]
pub fn format_for_terminal(text: &str) -> String {
    let local = localize_timestamps(text, &system_time_zone(Path::new("/")).zone);
    replace_control_chars(&local, ControlCharReplacement::Space, &['\n', '\t'])
}

/// Writes `text` to standard output unchanged. Returns exit code 0.
pub(super) fn print_unescaped(text: &str) -> Result<u8, CliError> {
    io::stdout().write_all(text.as_bytes())?;
    Ok(0)
}

/// Prints a document as indented JSON. Returns exit code 0.
pub(super) fn print_json(document: &impl serde::Serialize) -> Result<u8, CliError> {
    print_unescaped(&escape_json_for_terminal(&serde_json::to_string_pretty(document)?))
}

/// Returns `json` with a final newline, after escaping the terminal control characters that JSON
/// allows in strings.
pub(super) fn escape_json_for_terminal(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len() + 1);
    for character in json.chars() {
        if character != '\n' && is_terminal_control(character) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped + "\n"
}
