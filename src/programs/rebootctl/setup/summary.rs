//! Describes a machine's settings and its first check, for the questions and the output of `init`
//! and `join`.

use std::{collections::BTreeSet, fmt::Write as _};

use lockkeeper_api::agent::CheckAndStageDoc;
use lockkeeper_config::{
    LoadedConfig,
    reboot_times::RebootTimes,
    settings::{Settings, Strategy},
};
use lockkeeper_core::{
    glob::matches_any_glob,
    packages::origin::{AllowedOrigins, OriginPattern},
    text::{counted, sanitize_to_one_line},
};
use lockkeeper_host::os_release::running_distribution;
use lockkeeper_workloads::outlook::RebootOutlook;
use serde_json::Value;
use url::Url;

/// Returns the effective value of a string or a list of strings, without quotes.
fn plain_value(config: &LoadedConfig, key: &str) -> Option<String> {
    let value = &config.keys.iter().find(|effective| effective.key == key)?.value;
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let items: Vec<&str> = items.iter().filter_map(Value::as_str).collect();
    Some(items.join(if items.iter().any(|item| item.contains(',')) { "; " } else { "," }))
}

pub(super) fn describe_windows(config: &LoadedConfig) -> String {
    let describe = |index: usize| {
        let field = |name: &str| plain_value(config, &format!("window[{index}].{name}"));
        let (days, start) = (field("days")?, field("start")?);
        let months = field("months").map_or_default(|months| format!(" in {months}"));
        Some(match field("end") {
            Some(end) => format!("{days} {start}-{end}{months}"),
            None => format!("{days} {start} for {}{months}", field("length")?),
        })
    };
    let windows: Vec<String> = (0..config.settings.windows.len()).filter_map(describe).collect();
    if windows.is_empty() { "any".to_owned() } else { windows.join("; ") }
}

pub(super) fn describe_reboot_times(config: &LoadedConfig) -> String {
    plain_value(config, "reboot.when").unwrap_or_default().replace("manual", "never")
}

pub(super) fn describe_updates(config: &LoadedConfig) -> String {
    let value = plain_value(config, "packages.origins").unwrap_or_default();
    let AllowedOrigins::Patterns(patterns) = &config.settings.packages.origins else {
        return value;
    };
    let distribution = running_distribution();
    let parsed = patterns.iter().filter_map(|text| OriginPattern::parse(text).ok());
    let names: BTreeSet<String> = parsed.map(|pattern| pattern.describe(&distribution)).collect();
    format!("from {}", Vec::from_iter(names).join(", "))
}

/// Returns `None` if no messages are set up.
pub(super) fn describe_messages(config: &LoadedConfig) -> Option<String> {
    let notify = &config.settings.notify;
    let mut receivers = notify.mail_to.clone();
    receivers.extend(notify.all_webhooks().next().map(|_| "webhook".to_owned()));
    (!receivers.is_empty()).then(|| receivers.join(", "))
}

pub(super) fn describe_settings(config: &LoadedConfig) -> String {
    let settings = &config.settings;
    let in_fleet = |lock: &str| {
        let groups = settings.lock.groups.join("+");
        format!("installs updates in its turn (group {groups} at {lock})")
    };
    let behaviour = match settings.strategy {
        Strategy::Off => "installs nothing, because strategy is \"off\"".to_owned(),
        Strategy::Reboot => "installs updates by itself".to_owned(),
        Strategy::EtcdLock => in_fleet(&settings.etcd.endpoints.join(",")),
        Strategy::FleetLock => in_fleet(&settings.fleet_lock.url),
    };
    let reboots = match settings.reboot.when {
        RebootTimes::Window => "in the window, if an update needs it (`--reboot never` leaves \
                                that to you)"
            .to_owned(),
        RebootTimes::Manual => "never by itself: run `rebootctl reboot` when one is pending \
                                (`--reboot sun` schedules them)"
            .to_owned(),
        RebootTimes::Calendar(_) => {
            format!("{}, if an update needs it", describe_reboot_times(config))
        }
    };
    let alarms = match settings.strategy {
        Strategy::FleetLock => {
            "those of the hub; if it sends none, alarms in the journal and to root"
        }
        _ => "alarms in the journal, and to root if mail works",
    };
    let channel = settings.channel.as_ref().map(|channel| {
        let urls: Vec<&str> = channel.urls.iter().map(Url::as_str).collect();
        format!("  channel:  {} at {}\n", channel.name, urls.join(", "))
    });
    let channel = channel.unwrap_or_default();
    format!(
        "This machine {behaviour}.\n{channel}  updates:  {}\n  window:   {}\n  reboots:  {reboots}\n  messages: {}\n",
        describe_updates(config),
        describe_windows(config),
        describe_messages(config).as_deref().unwrap_or(alarms)
    )
}

pub(super) fn describe_check(check: &CheckAndStageDoc) -> String {
    let mut text = match (&check.problem, &check.staged) {
        (Some(problem), _) => format!(
            "The check for updates failed, and will be repeated: {}\n",
            sanitize_to_one_line(&problem.text)
        ),
        (None, Some(plan)) => format!("Staged {}: see `rebootctl plan`.\n", plan.summary()),
        (None, None) if !check.container_updates.is_empty() => {
            "New container images or snaps are ready: see `rebootctl plan`.\n".to_owned()
        }
        (None, None) => "The check found nothing to install.\n".to_owned(),
    };
    if !check.kept_back.is_empty() {
        let count = counted(check.kept_back.len(), "package");
        let _ = writeln!(text, "Kept back {count}: `rebootctl plan` says why.");
    }
    for verdict in &check.also {
        let _ = writeln!(text, "Note: {}", sanitize_to_one_line(&verdict.text));
    }
    text
}

/// Mentions the running containers if no image is configured to be updated, or else those that cannot be.
pub(super) fn describe_containers(outlook: &RebootOutlook, settings: &Settings) -> Option<String> {
    let (count, globs) = (outlook.images.len(), &settings.containers.update);
    if !globs.is_empty() {
        let left =
            outlook.images.iter().filter(|row| !row.updated && matches_any_glob(globs, &row.image));
        return left
            .map(|row| {
                sanitize_to_one_line(&format!("Not updated: {}: {}.", row.name, row.text)) + "\n"
            })
            .reduce(|all, line| all + &line);
    }
    (count > 0).then(|| {
        format!(
            "Found {}. Containers come back after a reboot, but their images are not updated: \
             set containers.update for that \
             (/usr/share/doc/lockkeeper/docs/container-images.md).\n",
            counted(count, "running container")
        )
    })
}
