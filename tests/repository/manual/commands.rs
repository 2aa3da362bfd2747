//! Generates the reference of commands from their definitions.

use std::fmt::Write as _;

use clap::{
    Arg, Command, Subcommand as _,
    builder::{PossibleValue, Str, StyledStr},
};
use lockkeeper_hub::manage::cli::HubCommand;

use super::{EXIT_CODES, assert_generated, rebootctl_command};

fn to_markdown(help: Option<&StyledStr>) -> String {
    let text = help.map_or_default(ToString::to_string);
    format!("{}.", text.trim_end_matches('.')).replace('|', "\\|")
}

fn render_row(argument: &Arg) -> String {
    let choices: Vec<_> = argument.get_possible_values();
    let choices: Vec<_> = choices.iter().map(PossibleValue::get_name).collect();
    let names = argument.get_value_names().into_iter().flatten().map(Str::as_str);
    let value =
        if choices.is_empty() { names.collect::<Vec<_>>().join(" ") } else { choices.join("|") };
    let value = argument.get_action().takes_values().then_some(value);
    let long = argument.get_long().map(|long| format!("--{long}"));
    let words: Vec<_> = long.into_iter().chain(value.clone()).collect();
    let default = argument.get_default_values().first().filter(|_| value.is_some());
    let default = default.filter(|default| !default.is_empty());
    let default = default.map(|default| format!(" Default: `{}`.", default.display()));
    assert!(argument.get_help().is_some(), "{} has no help text", argument.get_id());
    let help = to_markdown(argument.get_help());
    let name = words.join(" ").replace('|', "\\|");
    format!("| `{name}` | {help}{} |\n", default.unwrap_or_default())
}

/// Renders the subcommands of `parent`, without the rows that `known` has.
fn render_subcommands(parent: &Command, name: &str, known: &[String], page: &mut String) {
    let is_listed = |command: &&Command| !command.is_hide_set() && command.get_name() != "help";
    let mut commands: Vec<_> = parent.get_subcommands().filter(is_listed).collect();
    commands.sort_by_key(|command| command.get_name());
    for command in commands {
        let name = format!("{name} {}", command.get_name());
        write!(page, "### {name}\n\n{}\n\n", to_markdown(command.get_about())).unwrap();
        let mut rows = rows_of(command, |_| true);
        rows.retain(|row| !known.contains(row));
        if !rows.is_empty() {
            write!(page, "| argument | meaning |\n|---|---|\n{}\n", rows.concat()).unwrap();
        }
        let inherited = [known, &rows_of(command, Arg::is_global_set)].concat();
        render_subcommands(command, &name, &inherited, page);
    }
}

fn rows_of(command: &Command, is_wanted: fn(&Arg) -> bool) -> Vec<String> {
    let is_own = |argument: &&Arg| !["help", "version"].contains(&argument.get_id().as_str());
    let arguments = command.get_arguments().filter(|argument| !argument.is_hide_set());
    let arguments = arguments.filter(|argument| argument.is_positional() || is_own(argument));
    arguments.filter(|argument| is_wanted(argument)).map(render_row).collect()
}

#[test]
fn the_commands_are_documented() {
    let rebootctl = rebootctl_command();
    let mut hub = HubCommand::augment_subcommands(Command::new("lockkeeper-hub"));
    hub.build();
    // Many commands take these beside `--endpoint`.
    let access = rows_of(rebootctl.find_subcommand("queue").unwrap(), |argument| {
        let longs = ["cacert", "cert", "key", "user", "password-file", "prefix"];
        argument.get_long().is_some_and(|long| longs.contains(&long))
    });
    let common = [rows_of(&rebootctl, Arg::is_global_set), access].concat();
    let codes = EXIT_CODES.map(|(code, meaning)| format!("| {code} | {meaning} |\n"));
    let (mut of_rebootctl, mut of_hub) = (String::new(), String::new());
    render_subcommands(&rebootctl, "rebootctl", &common, &mut of_rebootctl);
    render_subcommands(&hub, "lockkeeper-hub", &[], &mut of_hub);
    let parts = [
        format!("| option | meaning |\n|---|---|\n{}", common.concat()),
        format!("| code | meaning |\n|---|---|\n{}", codes.concat()),
        of_rebootctl,
        of_hub,
    ];
    assert_generated("docs/commands.md", &parts);
}
