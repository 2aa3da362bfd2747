//! `rebootctl --help`, grouped by task. clap has no headings for subcommands, so each group is rendered separately.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _, Parser as _};

use crate::args::Args;

/// The headings of `--help` with their commands, in the order of use. Every visible command
/// must be listed.
const HELP_COMMAND_GROUPS: [(&str, &[&str]); 7] = [
    ("Setup commands", &["init", "join", "config", "windows", "hooks", "notify", "migrate"]),
    (
        "Everyday commands",
        &["status", "explain", "check", "plan", "apply", "reboot", "wait", "cancel", "log"],
    ),
    ("Recovery commands", &["doctor", "rollback", "accept", "allow", "quarantine"]),
    ("Fleet commands", &["nodes", "report", "forecast", "queue", "history", "halt", "resume"]),
    ("Lock commands", &["lock", "unlock", "set-max", "run", "send-need-reboot", "leave", "forget"]),
    ("Inspection commands", &["watch", "healthy", "workloads", "stale", "rehearse", "metrics"]),
    ("Other commands", &["balancer", "channel", "slots", "help"]),
];

/// What `rebootctl` without arguments lists.
const COMMON_COMMANDS: [(&str, &str); 10] = [
    ("init", "Set this machine up; `join` adds it to a fleet"),
    ("status", "What this machine is doing, and what happens next"),
    ("explain", "Why it waits, or why an update has failed"),
    ("plan", "The updates that it will install"),
    ("apply", "Install them now"),
    ("log", "What was installed, and when"),
    ("rollback", "Undo the last update"),
    ("halt", "Stop all updates until `resume`"),
    ("nodes", "The machines of the fleet"),
    ("doctor", "Look for mistakes in the setup"),
];

fn command_with_common_commands() -> Command {
    let all = Args::command();
    let (header, literal) = (all.get_styles().get_header(), all.get_styles().get_literal());
    let mut template =
        format!("{{usage-heading}} {{usage}}\n\n{header}Common commands:{header:#}\n");
    for (name, about) in COMMON_COMMANDS {
        let _ = writeln!(template, "  {literal}{name:<9}{literal:#} {about}");
    }
    all.help_template(template + "\n`rebootctl --help` lists all commands.")
}

/// Parses the command line. On `--help` or a usage error, prints the message and exits.
#[must_use]
pub fn parse_args() -> Args {
    // Rendering the grouped help is slow, so do it only after parsing has stopped with help or an
    // error.
    Args::try_parse().unwrap_or_else(|error| {
        let has_arguments = std::env::args_os().len() > 1;
        let command = if has_arguments {
            command_with_grouped_help()
        } else {
            command_with_common_commands()
        };
        command.try_get_matches().err().unwrap_or(error).exit()
    })
}

fn command_with_grouped_help() -> Command {
    let mut all = Args::command();
    all.build();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in HELP_COMMAND_GROUPS {
        let commands = names.iter().filter_map(|name| all.find_subcommand(name)).enumerate();
        let mut group = Command::new("group")
            .subcommands(commands.map(|(place, command)| command.clone().display_order(place)))
            .subcommand_help_heading(heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}");
        let _ = writeln!(template, "{}", group.render_help().ansi());
    }
    let header = all.get_styles().get_header();
    let _ = write!(template, "{header}Options:{header:#}\n{{options}}");
    Args::command().help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_each_visible_command_once_in_its_group() {
        let mut command = command_with_grouped_help();
        let help = command.render_help().to_string();
        let entries = help.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let mut listed: Vec<&str> =
            entries.filter(|word| word.starts_with(char::is_alphabetic)).collect();
        assert_eq!(listed, HELP_COMMAND_GROUPS.map(|(_, names)| names).concat(), "{help}");

        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible, "add the command to HELP_COMMAND_GROUPS");
    }
}
