//! Checks the constraints that involve several keys of a machine's configuration.

use std::path::Path;

use super::{
    address::is_https,
    conflicts::Conflicts,
    error::ConfigError,
    settings::{ChannelSettings, ReportTarget, Settings, Strategy},
    show::EffectiveValue,
};
use crate::reboot_times::RebootTimes;

const BOTH_OR_NEITHER: Option<&str> = Some("set both or neither");

/// Returns an error for each combination of values that conflict. `files` lists the configuration
/// files, lowest precedence first.
pub(super) fn find_conflicting_settings(
    settings: &Settings,
    values: &[EffectiveValue],
    files: &[&Path],
) -> Vec<ConfigError> {
    let mut found = Conflicts { values, errors: Vec::new() };
    check_durations(&mut found, settings, files);
    if let Some(channel) = &settings.channel {
        check_channel(&mut found, channel);
    }
    check_etcd(&mut found, settings);
    check_fleet_lock(&mut found, settings);
    check_alerts(&mut found, settings);
    // All of lockkeeper's state is stored in `/var`.
    if !settings.slots.share.iter().any(|dir| dir == "/var") {
        let help = "every image slot requires it, so add it to the list";
        found.report("slots.share", "lacks \"/var\"", Some(help));
    }
    check_canaries(&mut found, settings);
    check_reboot_times(&mut found, settings);
    // The name identifies a probe, also across reboots.
    for (index, probe) in settings.probes.iter().enumerate() {
        let is_repeated = settings.probes[..index].iter().any(|other| other.name == probe.name);
        let (key, name) = (format!("probe[{index}].name"), &probe.name);
        let help = "give each probe a unique name";
        found.refuse_if(is_repeated, &key, &format!("duplicate probe name {name:?}"), help);
    }
    found.errors
}

fn check_durations(found: &mut Conflicts<'_>, settings: &Settings, files: &[&Path]) {
    // The error shows both values. It points at the one from the file with higher precedence, which
    // was probably changed last.
    let mut report = |one: &str, relation: &str, other: &str| {
        let [(one_rank, one_text), (other_rank, other_text)] = [one, other].map(|key| {
            let EffectiveValue { value, origin, .. } = found.value(key);
            let is_origin = |file: &&Path| origin.location().is_some_and(|at| *at.file == **file);
            let value = value.as_str().unwrap_or_default();
            (files.iter().position(is_origin), format!("{key} ({value}, {origin})"))
        });
        let key = if one_rank >= other_rank { one } else { other };
        let problem = format!("{one_text} {relation} {other_text}");
        found.report(key, &problem, Some("change one of the two"));
    };
    if settings.check.spread > settings.check.interval {
        report("check.spread", "is longer than", "check.interval");
    }
    if settings.verify.timeout <= settings.verify.settle {
        report("verify.timeout", "is not longer than", "verify.settle");
    }
    for (index, window) in settings.windows.iter().enumerate() {
        if window.length <= settings.schedule.min_remaining {
            let length = format!("window[{index}].length");
            report(&length, "is not longer than", "schedule.min_remaining");
        }
    }
}

fn check_reboot_times(found: &mut Conflicts<'_>, settings: &Settings) {
    let RebootTimes::Calendar(calendar) = &settings.reboot.when else { return };
    let windows = calendar.windows(&settings.windows);
    let help = "name other days, or add times such as \"sun 03:00-05:00\"";
    found.refuse_if(
        windows.is_empty(),
        "reboot.when",
        "has no day on which a maintenance window opens",
        help,
    );
    let is_short = windows.iter().any(|window| window.length <= settings.schedule.min_remaining);
    found.refuse_if(
        is_short,
        "reboot.when",
        "is not longer than schedule.min_remaining",
        "change one of the two",
    );
}

fn check_channel(found: &mut Conflicts<'_>, channel: &ChannelSettings) {
    let help = "add urls = [\"https://www.example.com/channel\"]";
    found.require("channel.name", "needs", "channel.urls", Some(help));
    if !channel.name.is_empty() && channel.root.as_os_str().is_empty() {
        let help = "set it to the file with the channel's root of trust";
        found.report("channel.root", "is required", Some(help));
    }
    let help = "set the channel's name, or remove this key";
    found.require("channel.urls", "needs", "channel.name", Some(help));
    if !channel.urls.iter().any(|url| is_https(url.as_str())) {
        refuse_unused_files(found, &["channel.ca_file"], "channel.urls are not https");
    }
    let has_graph = !channel.graph_url.is_empty();
    let help = "only one server can decide the next release: remove one of the two keys";
    found.refuse_if(has_graph, "channel.omaha_url", "conflicts with channel.graph_url", help);
    let help = "add omaha_app with the application id that the server shows";
    found.require("channel.omaha_url", "needs", "channel.omaha_app", Some(help));
    let help = "set omaha_url to the Omaha server's URL";
    found.require("channel.omaha_app", "needs", "channel.omaha_url", Some(help));
}

fn check_etcd(found: &mut Conflicts<'_>, settings: &Settings) {
    found.require_both_or_neither("etcd.cert_file", "etcd.key_file", BOTH_OR_NEITHER);
    found.require_both_or_neither("etcd.user", "etcd.password_file", BOTH_OR_NEITHER);
    if settings.etcd.endpoints.iter().any(|url| is_https(url)) {
        let help = "set it to the certificate of the CA that signed etcd's certificate";
        found.require("etcd.endpoints", "https requires", "etcd.ca_file", Some(help));
    } else {
        refuse_unused_files(found, &["etcd.ca_file", "etcd.cert_file"], "etcd.endpoints are http");
    }
}

fn check_fleet_lock(found: &mut Conflicts<'_>, settings: &Settings) {
    found.require_both_or_neither("fleet_lock.cert_file", "fleet_lock.key_file", BOTH_OR_NEITHER);
    if !is_https(&settings.fleet_lock.url) {
        let keys = ["fleet_lock.ca_file", "fleet_lock.cert_file"];
        refuse_unused_files(found, &keys, "fleet_lock.url is not https");
    }
    if settings.fleet.report_to == ReportTarget::Hub {
        let help = "add [fleet_lock] and url = \"https://hub.example.com:3333\"";
        found.require("fleet.report_to", "\"hub\" needs", "fleet_lock.url", Some(help));
    }
    if settings.strategy == Strategy::FleetLock {
        let help = "add [fleet_lock] and url = \"https://lock.example.com\"";
        found.require("strategy", "\"fleet-lock\" needs", "fleet_lock.url", Some(help));
        let help = "FleetLock cannot take several slots at once: name one group";
        found.refuse_if(settings.lock.groups.len() > 1, "lock.group", "names several groups", help);
    }
}

fn check_alerts(found: &mut Conflicts<'_>, settings: &Settings) {
    let keys = ["blockers.alerts_ca_file", "blockers.alerts_token_file"];
    let url = settings.blockers.alerts.as_ref().map_or("", |alerts| &alerts.url);
    if url.is_empty() {
        refuse_unused_files(found, &keys, "blockers.alerts_url is empty");
    } else if !is_https(url) {
        refuse_unused_files(found, &keys[..1], "blockers.alerts_url is not https");
    }
}

fn check_canaries(found: &mut Conflicts<'_>, settings: &Settings) {
    let is_alone = !settings.is_in_fleet();
    let help = "canaries need etcd or the hub: set strategy = \"etcd-lock\" or \"fleet-lock\"";
    for key in ["canary.follow", "canary.publish"] {
        found.refuse_if(is_alone, key, "needs another strategy", help);
    }
    let is_own = settings.canary.follow.iter().any(|group| settings.lock.groups.contains(group));
    let help = "the machine would wait for itself: follow another group, or remove this key";
    found.refuse_if(is_own, "canary.follow", "is a group this machine is in", help);
}

/// Refuses each of `keys` that is set although TLS is not in use, for the given `reason`.
fn refuse_unused_files(found: &mut Conflicts<'_>, keys: &[&str], reason: &str) {
    let problem = format!("has no effect because {reason}");
    for key in keys {
        found.refuse_if(true, key, &problem, "use an https:// URL, or remove this key");
    }
}
