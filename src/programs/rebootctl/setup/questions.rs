//! The questions that `rebootctl init` asks on a terminal.

use std::io::{BufRead, Write};

use lockkeeper_config::LoadedConfig;
use lockkeeper_doctor::describe_passphrase;

use super::{
    args::SetupOptions,
    plan::{Machine, SetupCommand},
    summary::{describe_messages, describe_reboot_times, describe_updates, describe_windows},
};
use crate::error::CliError;

/// Stores an answer in the options, or says what is wrong with it.
type StoreAnswer = fn(&mut SetupOptions, &str) -> Result<(), &'static str>;

/// Asks for the options. An empty answer keeps the value in brackets.
pub(super) fn ask_for_options(
    machine: &Machine<'_>,
    input: &mut dyn BufRead,
    output: &mut dyn Write,
) -> Result<SetupOptions, CliError> {
    // Report the errors that no answer can fix before the first question.
    let keep = SetupOptions { keep_unattended_upgrades: true, ..SetupOptions::default() };
    machine.plan(&keep, SetupCommand::Init)?;
    let mut dialog = Dialog { machine, options: SetupOptions::default(), input, output };
    // This comes first, because the settings that it takes over are the defaults of the others.
    if machine.unattended.is_some() {
        let default = if machine.is_first_setup() { "yes" } else { "no" };
        dialog.ask(
            "Disable unattended-upgrades, and take over its settings?",
            default,
            store_replacement,
        )?;
    }
    let config = dialog.planned_config()?;
    dialog.ask(
        "When may this machine install updates (\"sun 03:00-05:00\", or \"any\")?",
        &describe_windows(&config),
        |options, answer| answer.parse().map(|window| options.window = Some(window)),
    )?;
    if let Some(volume) = &machine.passphrase {
        writeln!(dialog.output, "Warning: {}.", describe_passphrase(volume))?;
    }
    dialog.ask(
        "When may it reboot (in any \"window\", on days such as \"sun\", or \"never\")?",
        &describe_reboot_times(&config),
        |options, answer| {
            options.reboot = Some(answer.to_owned());
            Ok(())
        },
    )?;
    if machine.has_snap_services {
        dialog.ask(
            "Snaps run services here. Refresh them in this machine's turn, instead of at any time?",
            if config.settings.snaps.update { "yes" } else { "no" },
            |options, answer| {
                options.snaps =
                    Some(if parse_yes_or_no(answer)? { "lockkeeper" } else { "snapd" }.to_owned());
                Ok(())
            },
        )?;
    }
    if !machine.podman_images.is_empty() {
        dialog.ask(
            "Disable podman-auto-update.timer, and update its images with a health check?",
            "no",
            |options, answer| {
                parse_yes_or_no(answer).map(|yes| options.replace_podman_auto_update = yes)
            },
        )?;
    }
    dialog.ask(
        "Which updates (distribution, security, or all for third-party archives too)?",
        &describe_updates(&config),
        |options, answer| {
            options.updates = Some(answer.to_owned());
            Ok(())
        },
    )?;
    dialog.ask(
        "Where should messages go (a mail address, or a webhook's URL)?",
        describe_messages(&config).as_deref().unwrap_or("none"),
        store_receiver,
    )?;
    if dialog.options.webhook.is_some() {
        dialog.ask(
            "In which format (json, slack, mattermost, teams, discord, ntfy)?",
            "json",
            |options, answer| {
                options.webhook_format = Some(answer.to_owned());
                Ok(())
            },
        )?;
    }
    Ok(dialog.options)
}

fn parse_yes_or_no(answer: &str) -> Result<bool, &'static str> {
    match answer.to_lowercase().as_str() {
        "y" | "yes" => Ok(true),
        "n" | "no" => Ok(false),
        _ => Err("answer yes or no"),
    }
}

fn store_replacement(options: &mut SetupOptions, answer: &str) -> Result<(), &'static str> {
    options.replace_unattended_upgrades = parse_yes_or_no(answer)?;
    options.keep_unattended_upgrades = !options.replace_unattended_upgrades;
    Ok(())
}

fn store_receiver(options: &mut SetupOptions, answer: &str) -> Result<(), &'static str> {
    if answer == "none" {
        return Err("to stop messages, remove the notify keys from the configuration");
    }
    if answer.contains('/') {
        options.webhook = Some(answer.to_owned());
        // The default of the next question, whatever the format of an earlier webhook was.
        options.webhook_format = Some("json".to_owned());
    } else {
        options.mail = answer.split(',').map(|address| address.trim().to_owned()).collect();
    }
    Ok(())
}

struct Dialog<'a> {
    machine: &'a Machine<'a>,
    options: SetupOptions,
    input: &'a mut dyn BufRead,
    output: &'a mut dyn Write,
}

impl Dialog<'_> {
    fn planned_config(&self) -> Result<LoadedConfig, CliError> {
        Ok(self.machine.plan(&self.options, SetupCommand::Init)?.config)
    }

    /// Repeats a question until its answer gives a valid configuration.
    fn ask(&mut self, question: &str, default: &str, store: StoreAnswer) -> Result<(), CliError> {
        loop {
            write!(self.output, "{question} [{default}] ")?;
            self.output.flush()?;
            let mut line = String::new();
            if self.input.read_line(&mut line)? == 0 {
                return Err(CliError::failed("the input has ended"));
            }
            let (answer, mut options) = (line.trim().trim_matches('"'), self.options.clone());
            let is_default = answer.is_empty() || answer == default;
            let stored = if is_default { Ok(()) } else { store(&mut options, answer) };
            let planned = stored
                .map_err(CliError::failed)
                .and_then(|()| self.machine.plan(&options, SetupCommand::Init));
            match planned {
                Ok(_) => {
                    self.options = options;
                    return Ok(());
                }
                Err(error) => writeln!(self.output, "  {error}")?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::plan::testing::{root_with, unattended_with};

    /// Returns the options that the answers give, and all that was printed.
    fn answer(blacklist: Option<&str>, answers: &str) -> (Option<SetupOptions>, String) {
        let root = root_with(&[]);
        let unattended = blacklist.map(|names| unattended_with("Package-Blacklist::", names));
        let machine = Machine::read(root.path(), unattended).unwrap();
        let mut output = Vec::new();
        let options = ask_for_options(&machine, &mut answers.as_bytes(), &mut output);
        (options.ok(), String::from_utf8(output).unwrap())
    }

    #[test]
    fn answers_become_options_and_bad_ones_are_asked_again() {
        let none = SetupOptions::default;
        let keep = || SetupOptions { keep_unattended_upgrades: true, ..none() };
        let mail = SetupOptions { mail: vec!["root".into(), "a@example.com".into()], ..none() };
        let webhook = SetupOptions {
            webhook: Some("https://example.com/secret".into()),
            webhook_format: Some("ntfy".into()),
            ..none()
        };
        let window = SetupOptions { window: "any".parse().ok(), ..none() };
        let sundays = SetupOptions { reboot: Some("sun".into()), ..none() };
        let security = SetupOptions { updates: Some("security".into()), ..none() };
        for (blacklist, answers, expected, printed) in [
            (None, "\n\n\n\n", Some(none()), "[daily 03:00-05:00] When may it reboot"),
            (None, "\n\n\n", None, "[distribution] Where"),
            (None, "sun\nany\n\n\nnone\n", Some(window), "write a window such as"),
            (None, "\nsoon\nsun\n\n\n", Some(sundays), "is not a time for reboots"),
            (None, "\n\nsecure\nsecurity\n\n", Some(security), "unknown origins keyword"),
            (None, "\n\n\nroot, a@example.com\n", Some(mail), "[none]"),
            (None, "\n\n\nhttps://example.com/secret\nntfy\n", Some(webhook), "[json]"),
            (Some("vim"), "\n\n\n\n\n", Some(none()), "[never] Which updates"),
            (Some("vim"), "maybe\nNo\n\n\n\n\n", Some(keep()), "answer yes or no"),
            (Some("(?!linux)"), "\nn\n\n\n\n\n", Some(keep()), "cannot replace"),
        ] {
            let (options, output) = answer(blacklist, answers);
            assert_eq!(options, expected, "{answers:?}: {output}");
            assert!(output.contains(printed), "{answers:?}: {output}");
        }
    }
}
