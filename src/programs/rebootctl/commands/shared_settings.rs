//! `rebootctl config set`, `unset` and `shared`: the windows, freezes and denied packages of a group or
//! of the fleet.

use std::{fmt::Write as _, path::Path};

use lockkeeper_config::shared::{check_shared_setting, list_freezes, with_kept_entries};
use lockkeeper_core::text::{TimeStyle, format_local_time, sanitize_to_one_line};
use lockkeeper_fleet::shared_settings::SharedSetting;
use lockkeeper_host::clock;
use serde_json::json;

use super::{connection::LockConnection, lock::admin_identity};
use crate::{
    error::CliError,
    etcd_args::LockCommandArgs,
    render::format_table,
    setup::window::WindowChoice,
    shared_args::{SharedCommand, SharedScope},
};

pub(super) async fn run_shared_command(command: SharedCommand) -> Result<u8, CliError> {
    match command {
        SharedCommand::Set { key, values, add, time_zone, reason, scope } => {
            let toml = value_as_toml(&key, &values, time_zone.as_deref(), reason.as_deref())?;
            change_setting(key, Some(toml), add, scope).await
        }
        SharedCommand::Unset { key, scope } => change_setting(key, None, false, scope).await,
        SharedCommand::Shared(LockCommandArgs { output, target }) => {
            let store = LockConnection::from_target(&target).store().await?;
            let mut values = store.shared_settings(None).await?.values;
            values.retain(|value| {
                target
                    .group
                    .as_ref()
                    .is_none_or(|group| value.applies_to(std::slice::from_ref(group)))
            });
            output.print(&values, |values| format_settings(values))
        }
    }
}

fn value_as_toml(
    key: &str,
    values: &[String],
    time_zone: Option<&str>,
    reason: Option<&str>,
) -> Result<String, CliError> {
    let refusal = |why: &str| CliError::Failed(format!("{why}; nothing was changed"));
    if reason.is_some() && key != "freeze" {
        return Err(refusal("only a freeze has a --reason"));
    }
    if time_zone.is_some() && key == "packages.deny" {
        return Err(refusal("only windows and freezes have a --time-zone"));
    }
    let extra = [("time_zone", time_zone), ("reason", reason)];
    let extra: String = extra
        .into_iter()
        .filter_map(|(key, value)| Some(format!(", {key} = {}", json!(value?))))
        .collect();
    let entry = |value: &String| match key {
        "window" => {
            let window: WindowChoice = value.parse().map_err(refusal)?;
            match window.toml.strip_prefix('[').and_then(|toml| toml.strip_suffix(" }]")) {
                Some(table) => Ok(format!("{table}{extra} }}")),
                None if values.len() == 1 => Ok(String::new()),
                None => Err(refusal("\"any\" cannot be combined with other windows")),
            }
        }
        "freeze" => {
            let (from, to) = value.split_once("..").unwrap_or((value, value));
            Ok(format!("{{ from = {}, to = {}{extra} }}", json!(from), json!(to)))
        }
        _ => Ok(json!(value).to_string()),
    };
    Ok(format!("[{}]", values.iter().map(entry).collect::<Result<Vec<_>, _>>()?.join(", ")))
}

async fn change_setting(
    key: String,
    toml: Option<String>,
    adds: bool,
    scope: SharedScope,
) -> Result<u8, CliError> {
    let LockCommandArgs { output, target } = scope.options;
    let asked = SharedSetting {
        group: target.group.clone(),
        key,
        toml,
        by: admin_identity()?.into(),
        at: clock::wall_clock_now(),
    };
    let check = |setting| {
        check_shared_setting(setting, Path::new("/"))
            .map_err(|why| CliError::Failed(format!("{why}; nothing was changed")).on_one_line())
    };
    check(&asked)?;
    let connection = LockConnection::from_target(&target);
    let store = connection.store().await?;
    // The agent first gives back what a restored store lacks.
    connection.refresh_agent().await;
    let before = store.shared_settings(None).await?;
    let change = with_kept_entries(&asked, &before, adds, asked.at);
    check(&change)?;
    let after = store.shared_settings(Some(&change)).await?;
    connection.refresh_agent().await;
    let old = before
        .values
        .iter()
        .find(|old| old.has_same_key(&change))
        .and_then(|old| old.toml.as_ref());
    let (key, scope) = (&change.key, change.scope());
    let mut text = match &change.toml {
        Some(toml) if key == "window" && toml == "[]" => {
            format!("{scope} has window = [] (any time)\n")
        }
        Some(toml) => format!("{scope} has {key} = {toml}\n"),
        None => format!("{scope} has no {key} setting\n"),
    };
    if let Some(old) = old.filter(|old| Some(*old) != change.toml.as_ref()) {
        text = format!("{text}it was {}\n", sanitize_to_one_line(old));
    }
    if change != asked && !adds {
        text.push_str(
            "a freeze that is in effect has stayed: `rebootctl config unset freeze` ends it\n",
        );
    }
    if let (Some(group), Some(_), Ok(fleet)) =
        (&change.group, &change.toml, store.read_fleet().await)
        && !fleet.machines.values().any(|machine| machine.groups().contains(group))
    {
        eprintln!("note: no machine is in group {group} yet");
    }
    eprint!("{}", format_ended_freezes(&asked));
    let changed = before.values != after.values;
    let when = match (changed, key.as_str()) {
        (false, _) => "",
        (true, "window") => {
            "machines with lockkeeper 0.3 or later follow within a minute, unless they have a window of their own\n"
        }
        (true, _) => "machines with lockkeeper 0.3 or later follow within a minute\n",
    };
    output.print_change(changed, &(text + when))
}

/// Returns a note for each freeze that had ended when it was set, as after a mistyped year.
fn format_ended_freezes(setting: &SharedSetting) -> String {
    let mut text = String::new();
    for (freeze, _) in list_freezes(setting) {
        if freeze.to < freeze.zone.to_datetime(setting.at).date() {
            let _ = writeln!(text, "note: the freeze until {} is in the past", freeze.to);
        }
    }
    text
}

fn format_settings(values: &[SharedSetting]) -> String {
    if values.is_empty() {
        return "nothing is set for a group or the fleet\n".to_owned();
    }
    let zone = lockkeeper_config::system_time_zone(Path::new("/")).zone;
    let row = |value: &SharedSetting| {
        [
            value.scope(),
            value.key.clone(),
            value.by.clone(),
            format_local_time(value.at, &zone, TimeStyle::Full),
            value.toml.clone().unwrap_or_default(),
        ]
    };
    format_table(["FOR", "KEY", "BY", "SINCE", "VALUE"], values.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_freeze_that_has_ended_gets_a_note() {
        let dates = ["2001-01-01", "2026-11-01..2026-11-30", "2027-01-01"].map(str::to_owned);
        let setting = SharedSetting {
            group: None,
            key: "freeze".to_owned(),
            toml: Some(value_as_toml("freeze", &dates, None, None).unwrap()),
            by: "root".to_owned(),
            at: "2026-11-23T10:00:00Z".parse().unwrap(),
        };
        let note = "note: the freeze until 2001-01-01 is in the past\n";
        assert_eq!(format_ended_freezes(&setting), note);
    }
}
