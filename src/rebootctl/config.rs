//! `rebootctl config check` and `rebootctl config show`: validate the configuration files, and
//! print the effective settings.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use lockkeeper_config::{self as config, ConfigErrors, Effective, Loaded, unused::unused};
use lockkeeper_host::accounts::Credentials;
use lockkeeper_named_files as named_files;
use serde_json::{Value, json};

/// `--origin` comments are aligned after the longest line that has at most this many characters.
const WIDEST: usize = 60;

/// Check or show the configuration
#[derive(Args, Clone, Debug)]
pub struct ConfigArgs {
    /// The `config` subcommand to run.
    #[command(subcommand)]
    pub command: ConfigCommand,
}

impl ConfigArgs {
    /// Returns whether this is a `config check` of the installed configuration, rather than of a
    /// single file.
    #[must_use]
    pub(crate) const fn is_about_this_machine(&self) -> bool {
        matches!(&self.command, ConfigCommand::Check(CheckArgs { file: None }))
    }
}

/// The subcommands of `rebootctl config`.
#[derive(Subcommand, Clone, Debug)]
pub enum ConfigCommand {
    /// Validate the configuration, and print every error with its file, line and column
    Check(CheckArgs),
    /// Print every key with its effective value
    Show(ShowArgs),
}

/// Arguments of `config check`.
#[derive(Args, Clone, Debug)]
pub struct CheckArgs {
    /// Check only this file, on top of the built-in defaults, instead of this machine's
    /// configuration
    pub file: Option<PathBuf>,
}

/// Arguments of `config show`.
#[derive(Args, Clone, Debug)]
pub struct ShowArgs {
    /// After each value, print the file and line that set it
    #[arg(long)]
    pub origin: bool,
    /// Print JSON, which always includes the origins
    #[arg(long)]
    pub json: bool,
}

/// Runs `rebootctl config` for the machine whose root directory is `root`. Results go to `out`,
/// configuration errors to `err`.
///
/// # Returns
/// The exit code: 0, or [`config::EXIT_CODE`].
pub fn run(
    args: &ConfigArgs,
    root: &Path,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    match &args.command {
        ConfigCommand::Check(args) => {
            let loaded = match &args.file {
                Some(file) => config::load_file(file),
                None => config::load(root),
            };
            // A single file is checked before it is installed, so the agent's access to files is
            // not tested.
            let agent = if args.file.is_none() && root == Path::new("/") {
                Credentials::of_account(named_files::AGENT.user)
            } else {
                None
            };
            check(&loaded, agent.as_ref(), out, err)
        }
        ConfigCommand::Show(args) => match config::load(root) {
            Ok(loaded) if args.json => show_json(&loaded, out),
            Ok(loaded) => {
                let code = show(args, &loaded.keys, out)?;
                // Warnings go to standard error, because scripts parse standard output.
                in_vain(&loaded, err).map(|()| code)
            }
            Err(errors) => complain(&errors, err),
        },
    }
}

/// Prints the configuration errors, one per line, and their count. Returns the exit code.
pub(super) fn complain(errors: &ConfigErrors, err: &mut dyn Write) -> io::Result<u8> {
    writeln!(err, "{errors}")?;
    match errors.0.len() {
        1 => writeln!(err, "1 error in the configuration")?,
        count => writeln!(err, "{count} errors in the configuration")?,
    }
    Ok(config::EXIT_CODE)
}

fn check(
    loaded: &Result<Loaded, ConfigErrors>,
    agent: Option<&Credentials>,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    let loaded = match loaded {
        Ok(loaded) => loaded,
        Err(errors) => return complain(errors, err),
    };
    for file in &loaded.files {
        writeln!(out, "{}: read", file.display())?;
    }
    in_vain(loaded, out)?;
    unused(loaded.settings.strategy, &loaded.keys).try_for_each(|line| writeln!(out, "{line}"))?;
    match agent.map(|agent| named_files::agent_problems(loaded, agent)) {
        Some(Ok(problems)) if !problems.is_empty() => {
            writeln!(err, "{}", problems.join("\n"))?;
            return Ok(config::EXIT_CODE);
        }
        Some(Err(_)) => writeln!(
            out,
            "note: the agent's access to its files was not tested; run this command as root to test it"
        )?,
        Some(Ok(_)) | None => {}
    }
    if loaded.files.is_empty() {
        writeln!(out, "no configuration file: using the built-in defaults")?;
    }
    let settings = &loaded.settings;
    writeln!(
        out,
        "good: strategy {}, group {}, {}, {}",
        settings.strategy.name(),
        settings.lock.groups.join("+"),
        count(settings.schedule.windows.len(), "window"),
        count(settings.schedule.freezes.len(), "freeze"),
    )?;
    Ok(0)
}

/// Prints the settings that have no effect because another file overrides them.
fn in_vain(loaded: &Loaded, out: &mut dyn Write) -> io::Result<()> {
    loaded.replaced.iter().try_for_each(|replaced| writeln!(out, "{replaced}"))
}

fn count(number: usize, what: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {what}{plural}")
}

fn show(args: &ShowArgs, keys: &[Effective], out: &mut dyn Write) -> io::Result<u8> {
    let lines: Vec<String> = keys.iter().map(line).collect();
    let widths = lines.iter().map(|line| line.chars().count());
    let width = widths.filter(|width| *width <= WIDEST).max().unwrap_or(0);
    for (line, effective) in lines.iter().zip(keys) {
        if args.origin {
            writeln!(out, "{line:width$}  # {}", effective.origin)?;
        } else {
            writeln!(out, "{line}")?;
        }
    }
    Ok(0)
}

fn line(effective: &Effective) -> String {
    format!("{} = {}", effective.key, toml_value(&effective.value))
}

/// Formats a JSON value as TOML. JSON strings are valid TOML; arrays get the usual space after each
/// comma.
fn toml_value(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(Value::to_string).collect();
            format!("[{}]", items.join(", "))
        }
        _ => value.to_string(),
    }
}

fn show_json(loaded: &Loaded, out: &mut dyn Write) -> io::Result<u8> {
    let keys: Vec<Value> = loaded.keys.iter().map(key_json).collect();
    let files: Vec<String> = loaded.files.iter().map(|file| file.display().to_string()).collect();
    let shown = json!({ "schema": 1, "files": files, "keys": keys });
    writeln!(out, "{shown:#}")?;
    Ok(0)
}

fn key_json(effective: &Effective) -> Value {
    let mut shown = json!({
        "key": effective.key,
        "value": effective.value,
        "origin": effective.origin.to_string(),
    });
    if let (Some(place), Value::Object(shown)) = (effective.origin.place(), &mut shown) {
        shown.insert("file".to_owned(), json!(place.file.display().to_string()));
        shown.insert("line".to_owned(), json!(place.line));
    }
    shown
}
