//! Formats a command as a shell command line, for logs and error messages.

use std::{iter::once, process::Command};

/// Returns the program and its arguments, quoted for a shell. Credentials in URLs are removed,
/// because every user can read error messages.
pub fn to_shell_line(command: &Command) -> String {
    let words = once(command.get_program()).chain(command.get_args());
    words
        .map(|word| shell_quote(&strip_url_credentials(&word.to_string_lossy())))
        .collect::<Vec<_>>()
        .join(" ")
}

fn shell_quote(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_has_nul| format!("{word:?}"), Into::into)
}

fn strip_url_credentials(word: &str) -> String {
    let Some((before, rest)) = word.split_once("://") else { return word.to_owned() };
    let authority = rest.split('/').next().unwrap_or_default();
    format!("{before}://{}", &rest[authority.rfind('@').map_or(0, |at| at + 1)..])
}
