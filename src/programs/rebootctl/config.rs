//! `rebootctl config check` and `rebootctl config show`: validate the configuration files, and
//! print the effective settings.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use lockkeeper_config::{
    self as config, ConfigErrors, EffectiveValue, LoadedConfig, unused::unused_key_warnings,
};
use lockkeeper_core::{error::format_error_chain, text::counted};
use lockkeeper_host::accounts::UnixCredentials;
use lockkeeper_named_files as named_files;
use lockkeeper_packages::data_steps::load_data_packages;
use serde_json::{Value, json};

/// `--origin` comments are aligned after the longest line that has at most this many characters.
const MAX_ORIGIN_COMMENT_COLUMN: usize = 60;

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
    pub(crate) const fn checks_installed_config(&self) -> bool {
        matches!(&self.command, ConfigCommand::Check(ConfigCheckArgs { file: None, .. }))
    }
}

/// The subcommands of `rebootctl config`.
#[derive(Subcommand, Clone, Debug)]
pub enum ConfigCommand {
    /// Validate the configuration, and print every error with its file, line and column
    Check(ConfigCheckArgs),
    /// Print every key with its effective value
    Show(ConfigShowArgs),
}

/// Arguments of `config check`.
#[derive(Args, Clone, Debug)]
pub struct ConfigCheckArgs {
    /// Check only this file, on top of the built-in defaults, instead of this machine's
    /// configuration
    pub file: Option<PathBuf>,
    /// Check the file together with this machine's configuration, as if it were installed under this
    /// name in /etc/lockkeeper/conf.d
    #[arg(long = "as", value_name = "NAME.toml", requires = "file", value_parser = parse_drop_in_name)]
    pub drop_in: Option<String>,
}

/// Accepts the names that are read from `conf.d`.
fn parse_drop_in_name(name: &str) -> Result<String, &'static str> {
    let is_read =
        name.strip_suffix(".toml").is_some() && !name.starts_with('.') && !name.contains('/');
    is_read.then(|| name.to_owned()).ok_or("write a file name such as 50-local.toml")
}

/// Arguments of `config show`.
#[derive(Args, Clone, Debug)]
pub struct ConfigShowArgs {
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
/// The exit code: 0, or [`config::INVALID_CONFIG_EXIT_CODE`].
pub fn run_config_command(
    args: &ConfigArgs,
    root: &Path,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    match &args.command {
        ConfigCommand::Check(args) => {
            let loaded = match (&args.file, &args.drop_in) {
                (Some(file), Some(name)) => config::load_config_with_candidate(root, name, file),
                (Some(file), None) => config::load_single_config_file(file),
                (None, _) => config::load_config(root),
            };
            // A single file is checked before it is installed, so the agent's access to files is
            // not tested.
            let agent = if args.file.is_none() && root == Path::new("/") {
                UnixCredentials::from_account(named_files::AGENT_SERVICE.user)
            } else {
                None
            };
            if let (None, Err(error)) = (&args.file, load_data_packages(root)) {
                writeln!(err, "{}", format_error_chain(&error))?;
                return match &loaded {
                    Ok(_) => Ok(config::INVALID_CONFIG_EXIT_CODE),
                    Err(errors) => print_config_errors(errors, err),
                };
            }
            if args.file.is_none() {
                print_misnamed_drop_ins(root, out)?;
            }
            print_config_check_result(&loaded, agent.as_ref(), out, err)
        }
        ConfigCommand::Show(args) => match config::load_config(root) {
            Ok(loaded) if args.json => print_settings_json(&loaded, out),
            Ok(loaded) => {
                let code = print_settings(args, &loaded.keys, out)?;
                // Warnings go to standard error, because scripts parse standard output.
                print_overridden_settings(&loaded, err).map(|()| code)
            }
            Err(errors) => print_config_errors(&errors, err),
        },
    }
}

/// Names the `.conf` files among the drop-ins. Most other programs read those, and lockkeeper does not.
fn print_misnamed_drop_ins(root: &Path, out: &mut dyn Write) -> io::Result<()> {
    let entries = fs::read_dir(root.join("etc/lockkeeper/conf.d")).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "conf"))
        .try_for_each(|path| writeln!(out, "{}: ignored; name it *.toml", path.display()))
}

/// Prints the configuration errors, one per line, and their count. Returns the exit code.
pub(super) fn print_config_errors(errors: &ConfigErrors, err: &mut dyn Write) -> io::Result<u8> {
    writeln!(err, "{errors}")?;
    writeln!(err, "{} in the configuration", counted(errors.0.len(), "error"))?;
    Ok(config::INVALID_CONFIG_EXIT_CODE)
}

fn print_config_check_result(
    loaded: &Result<LoadedConfig, ConfigErrors>,
    agent: Option<&UnixCredentials>,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    let loaded = match loaded {
        Ok(loaded) => loaded,
        Err(errors) => return print_config_errors(errors, err),
    };
    for file in &loaded.files {
        writeln!(out, "{}: read", file.display())?;
    }
    print_overridden_settings(loaded, out)?;
    unused_key_warnings(loaded.settings.strategy, &loaded.keys)
        .try_for_each(|line| writeln!(out, "{line}"))?;
    match agent.map(|agent| named_files::find_agent_file_problems(loaded, agent)) {
        Some(Ok(problems)) if !problems.is_empty() => {
            writeln!(err, "{}", problems.join("\n"))?;
            return Ok(config::INVALID_CONFIG_EXIT_CODE);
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
        counted(settings.windows.len(), "window"),
        counted(settings.freezes.len(), "freeze"),
    )?;
    Ok(0)
}

/// Prints the settings that have no effect because another file overrides them.
fn print_overridden_settings(loaded: &LoadedConfig, out: &mut dyn Write) -> io::Result<()> {
    loaded.overridden.iter().try_for_each(|replaced| writeln!(out, "{replaced}"))
}

fn print_settings(
    args: &ConfigShowArgs,
    keys: &[EffectiveValue],
    out: &mut dyn Write,
) -> io::Result<u8> {
    let lines: Vec<String> = keys.iter().map(format_setting).collect();
    let widths = lines.iter().map(|line| line.chars().count());
    let width = widths.filter(|width| *width <= MAX_ORIGIN_COMMENT_COLUMN).max().unwrap_or(0);
    for (line, effective) in lines.iter().zip(keys) {
        if args.origin {
            writeln!(out, "{line:width$}  # {}", effective.origin)?;
        } else {
            writeln!(out, "{line}")?;
        }
    }
    Ok(0)
}

fn format_setting(effective: &EffectiveValue) -> String {
    format!("{} = {}", effective.key, format_json_as_toml(&effective.value))
}

/// Formats a JSON value as TOML. JSON strings are valid TOML; arrays get the usual space after each
/// comma.
fn format_json_as_toml(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(Value::to_string).collect();
            format!("[{}]", items.join(", "))
        }
        _ => value.to_string(),
    }
}

fn print_settings_json(loaded: &LoadedConfig, out: &mut dyn Write) -> io::Result<u8> {
    let keys: Vec<Value> = loaded.keys.iter().map(setting_to_json).collect();
    let files: Vec<String> = loaded.files.iter().map(|file| file.display().to_string()).collect();
    let document = json!({ "schema": 1, "files": files, "keys": keys });
    writeln!(out, "{document:#}")?;
    Ok(0)
}

fn setting_to_json(effective: &EffectiveValue) -> Value {
    let mut document = json!({
        "key": effective.key,
        "value": effective.value,
        "origin": effective.origin.to_string(),
    });
    if let (Some(place), Value::Object(document)) = (effective.origin.location(), &mut document) {
        document.insert("file".to_owned(), json!(place.file.display().to_string()));
        document.insert("line".to_owned(), json!(place.line));
    }
    document
}
