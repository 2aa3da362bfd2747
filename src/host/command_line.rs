//! A command as one would type it into a shell.

use std::{iter::once, process::Command};

/// The program and its arguments, quoted. Logins in URLs are left out: every user can read errors.
pub fn of(command: &Command) -> String {
    let words = once(command.get_program()).chain(command.get_args());
    words.map(|word| quoted(&without_login(&word.to_string_lossy()))).collect::<Vec<_>>().join(" ")
}

fn quoted(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_has_nul| format!("{word:?}"), Into::into)
}

fn without_login(word: &str) -> String {
    let Some((before, rest)) = word.split_once("://") else { return word.to_owned() };
    let authority = rest.split('/').next().unwrap_or_default();
    format!("{before}://{}", &rest[authority.rfind('@').map_or(0, |at| at + 1)..])
}
