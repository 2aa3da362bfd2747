//! Writes a command's answer to standard output.

use std::io::{self, Write};

use super::{error::CliError, times};

/// Prints text for people.
pub(super) fn print(text: &str) -> Result<u8, CliError> {
    write(&times::local(text))
}

/// Prints text as it is.
pub(super) fn write(text: &str) -> Result<u8, CliError> {
    io::stdout().write_all(text.as_bytes())?;
    Ok(0)
}

/// Prints a document as JSON.
pub(super) fn print_json(document: &impl serde::Serialize) -> Result<u8, CliError> {
    write(&(serde_json::to_string_pretty(document)? + "\n"))
}
