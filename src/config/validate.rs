//! Checks constraints that involve several keys, and converts the merged configuration into
//! [`Settings`].

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lockkeeper_core::{
    fleet::{
        messages::{digest::Rhythm, outbox::Wishes},
        missed::Rules,
    },
    text::{self, Precision},
    window::Schedule,
};
use semver::VersionReq;
use url::Url;

use super::{
    address,
    choices::Digest,
    entries::{FreezeEntry, WindowEntry},
    error::{ConfigError, Kind},
    image_slots,
    keys::MergedConfig,
    notify::Notify,
    origin::{Located, Place},
    probes::ProbeEntry,
    settings::{
        Alerts, Balancer, Blockers, Canary, Channel, Check, Containers, Download, Drain, Etcd,
        FleetLock, Hooks, Lock, Pacer, Packages, Reboot, Services, Settings, Slots, Strategy,
        Verify, Workloads,
    },
    value::limit_of,
};

/// Returns an error for each combination of values that conflict. `files` lists the configuration
/// files, lowest precedence first.
pub(super) fn check(merged: &MergedConfig, files: &[&Path]) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    let (interval, spread) = (&merged.check_interval, &merged.check_spread);
    if spread.value > interval.value {
        let (spread, interval) = (("check.spread", spread), ("check.interval", interval));
        errors.extend(conflict(files, spread, "is longer than", interval));
    }
    let (settle, timeout) = (&merged.verify_settle, &merged.verify_timeout);
    if timeout.value <= settle.value {
        let (timeout, settle) = (("verify.timeout", timeout), ("verify.settle", settle));
        errors.extend(conflict(files, timeout, "is not longer than", settle));
    }
    let remaining = &merged.schedule_min_remaining;
    for (index, window) in merged.windows.value.iter().enumerate() {
        if window.length.value <= remaining.value {
            let length = format!("window[{index}].length");
            let remaining = ("schedule.min_remaining", remaining);
            errors.extend(conflict(
                files,
                (&length, &window.length),
                "is not longer than",
                remaining,
            ));
        }
    }
    errors.extend(channel(merged));
    errors.extend(etcd_access(merged));
    errors.extend(fleet_lock(merged));
    errors.extend(alerts(merged));
    errors.extend(shared(merged));
    errors.extend(canary(merged));
    errors.extend(probes(&merged.probes.value));
    errors
}

/// Checks that a channel has a name, URLs and a root of trust, and that its other keys are
/// consistent.
fn channel(merged: &MergedConfig) -> Vec<ConfigError> {
    let name = set("channel.name", &merged.channel_name);
    let urls = ("channel.urls", merged.channel_urls.origin.place());
    let ca = set("channel.ca_file", &merged.channel_ca_file);
    let (named, some) = (name.1.is_some(), !merged.channel_urls.value.is_empty());
    let mut errors = Vec::new();
    if named && !some {
        let help = "add urls = [\"https://www.example.com/channel\"]";
        errors.extend(lone(name, "needs channel.urls", help));
    }
    if named && merged.channel_root.value.is_none() {
        let root = ("channel.root", merged.channel_root.origin.place());
        errors.extend(lone(root, "is required", "set it to the file with the channel's root of trust"));
    }
    if some && !named {
        errors.extend(lone(urls, "needs channel.name", "set the channel's name, or remove this key"));
    }
    if !address::uses_tls(&merged.channel_urls.value) {
        errors.extend(useless(&[ca], "channel.urls are not https"));
    }
    errors.extend(pacers(merged));
    errors
}

/// Checks that at most one pacing server is set, and that `omaha_url` and `omaha_app` are set
/// together.
fn pacers(merged: &MergedConfig) -> Vec<ConfigError> {
    let [graph, omaha, app] = [
        ("channel.graph_url", &merged.channel_graph_url),
        ("channel.omaha_url", &merged.channel_omaha_url),
        ("channel.omaha_app", &merged.channel_omaha_app),
    ]
    .map(|(key, value)| ((key, value.origin.place()), !value.value.is_empty()));
    let mut errors = Vec::new();
    if graph.1 && omaha.1 {
        let help = "only one server can decide the next release: remove one of the two keys";
        errors.extend(lone(omaha.0, "conflicts with channel.graph_url", help));
    }
    if omaha.1 && !app.1 {
        let help = "add omaha_app with the application id that the server shows";
        errors.extend(lone(omaha.0, "needs channel.omaha_app", help));
    }
    if app.1 && !omaha.1 {
        errors.extend(lone(app.0, "needs channel.omaha_url", "set omaha_url to the Omaha server's URL"));
    }
    errors
}

/// Checks the TLS and login keys of `[etcd]`, which require or exclude each other.
fn etcd_access(merged: &MergedConfig) -> Vec<ConfigError> {
    let endpoints = ("etcd.endpoints", merged.etcd_endpoints.origin.place());
    let ca = set("etcd.ca_file", &merged.etcd_ca_file);
    let cert = set("etcd.cert_file", &merged.etcd_cert_file);
    let key = set("etcd.key_file", &merged.etcd_key_file);
    let user = set("etcd.user", &merged.etcd_user);
    let password = set("etcd.password_file", &merged.etcd_password_file);
    let mut errors = together(&[(cert, key), (user, password)]);
    if address::uses_tls(&merged.etcd_endpoints.value) {
        if ca.1.is_none() {
            let help = "set it to the certificate of the CA that signed etcd's certificate";
            errors.extend(lone(endpoints, "https requires etcd.ca_file", help));
        }
    } else {
        errors.extend(useless(&[ca, cert], "etcd.endpoints are http"));
    }
    errors
}

/// Checks that `slots.share` includes the directory that every image slot requires.
fn shared(merged: &MergedConfig) -> Option<ConfigError> {
    let share = ("slots.share", merged.slots_share.origin.place());
    let lacking = image_slots::lacking(&merged.slots_share.value)?;
    lone(share, &format!("lacks {lacking:?}"), "every image slot requires it, so add it to the list")
}

/// Checks the TLS keys of `[fleet_lock]`, and that strategy `fleet-lock` has a URL and only one
/// group.
fn fleet_lock(merged: &MergedConfig) -> Vec<ConfigError> {
    let url = &merged.fleet_lock_url;
    let cert = set("fleet_lock.cert_file", &merged.fleet_lock_cert_file);
    let key = set("fleet_lock.key_file", &merged.fleet_lock_key_file);
    let ca = set("fleet_lock.ca_file", &merged.fleet_lock_ca_file);
    let mut errors = together(&[(cert, key)]);
    if !url.value.starts_with("https://") {
        errors.extend(useless(&[ca, cert], "fleet_lock.url is not https"));
    }
    if merged.strategy.value == Strategy::FleetLock {
        let strategy = ("strategy", merged.strategy.origin.place());
        if url.value.is_empty() {
            let help = "add [fleet_lock] and url = \"https://lock.example.com\"";
            errors.extend(lone(strategy, "\"fleet-lock\" needs fleet_lock.url", help));
        }
        if merged.lock_group.value.len() > 1 {
            let place = merged.lock_group.origin.place();
            let help = "FleetLock cannot take several slots at once: name one group";
            errors.extend(lone(("lock.group", place), "names several groups", help));
        }
    }
    errors
}

/// Checks that the CA and token files for alerts are set only if `blockers.alerts_url` can use
/// them.
fn alerts(merged: &MergedConfig) -> Vec<ConfigError> {
    let url = &merged.blockers_alerts_url.value;
    let ca = set("blockers.alerts_ca_file", &merged.blockers_alerts_ca_file);
    let token = set("blockers.alerts_token_file", &merged.blockers_alerts_token_file);
    if url.is_empty() {
        useless(&[ca, token], "blockers.alerts_url is empty").collect()
    } else if url.starts_with("https://") {
        Vec::new()
    } else {
        useless(&[ca], "blockers.alerts_url is not https").collect()
    }
}

/// Checks that canaries are used only with strategy `etcd-lock`, and that a node does not follow
/// one of its own groups.
fn canary(merged: &MergedConfig) -> Vec<ConfigError> {
    let follow = set("canary.follow", &merged.canary_follow);
    let publish = merged.canary_publish.value;
    let publish = ("canary.publish", merged.canary_publish.origin.place().filter(|_| publish));
    let mut errors = Vec::new();
    if merged.strategy.value != Strategy::EtcdLock {
        let help = "canaries publish verified versions in etcd: set strategy = \"etcd-lock\"";
        let lone = |key| lone(key, "needs another strategy", help);
        errors.extend([follow, publish].into_iter().filter_map(lone));
    }
    let group = merged.canary_follow.value.as_ref();
    if group.is_some_and(|group| merged.lock_group.value.contains(group)) {
        let help = "the node would wait for itself: follow another group, or remove this key";
        errors.extend(lone(follow, "is a group this node is in", help));
    }
    errors
}

/// Checks that probe names are unique, because the name identifies a probe, also across reboots.
fn probes(probes: &[ProbeEntry]) -> Vec<ConfigError> {
    let taken = |(index, probe): &(usize, &ProbeEntry)| {
        probes[..*index].iter().any(|other| other.name.value == probe.name.value)
    };
    let twice = probes.iter().enumerate().filter(taken);
    let error = |(index, probe): (usize, &ProbeEntry)| {
        let key = format!("probe[{index}].name");
        let problem = format!("duplicate probe name {:?}", probe.name.value);
        lone((&key, probe.name.origin.place()), &problem, "give each probe a unique name")
    };
    twice.filter_map(error).collect()
}

/// Returns an error for each pair of keys in which one is set without the other.
fn together(pairs: &[(Placed<'_>, Placed<'_>)]) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    for (one, other) in pairs.iter().flat_map(|&(one, other)| [(one, other), (other, one)]) {
        if one.1.is_some() && other.1.is_none() {
            errors.extend(lone(one, &format!("also requires {}", other.0), "set both or neither"));
        }
    }
    errors
}

/// Returns an error for each of `files` that is set although TLS is not in use. `reason` explains
/// why TLS is not in use.
fn useless<'a>(files: &'a [Placed<'a>], why: &'a str) -> impl Iterator<Item = ConfigError> + 'a {
    let problem = format!("has no effect because {why}");
    files
        .iter()
        .filter_map(move |file| lone(*file, &problem, "use an https:// URL, or remove this key"))
}

type Placed<'a> = (&'a str, Option<&'a Place>);

/// Pairs `key` with its location in a file, or with `None` if no file sets it to a non-empty value.
fn set<'a, T>(key: &'a str, value: &'a Located<Option<T>>) -> Placed<'a> {
    (key, value.value.as_ref().and(value.origin.place()))
}

/// Builds a conflict error for a single key. Returns `None` if the key has no location, because
/// defaults are always valid.
fn lone((key, place): Placed<'_>, problem: &str, help: &str) -> Option<ConfigError> {
    let place = place?.clone();
    Some(ConfigError {
        file: Arc::clone(&place.file),
        place: Some(place),
        key: key.to_owned(),
        kind: Kind::Conflict,
        problem: problem.to_owned(),
        help: Some(help.to_owned()),
    })
}

type Named<'a> = (&'a str, &'a Located<Duration>);

/// Builds an error that shows two conflicting durations. It points at the value from the file with
/// higher precedence, which was probably changed last. The defaults do not conflict, so at least
/// one value comes from a file.
fn conflict(
    files: &[&Path],
    one: Named<'_>,
    relation: &str,
    other: Named<'_>,
) -> Option<ConfigError> {
    let strength = |(_, value): &Named<'_>| {
        let place = value.origin.place()?;
        files.iter().position(|file| *file == &*place.file)
    };
    let (key, value) = if strength(&one) >= strength(&other) { one } else { other };
    let place = value.origin.place()?.clone();
    let show = |(key, value): Named<'_>| {
        format!("{key} ({}, {})", text::duration(value.value, Precision::Exact), value.origin)
    };
    Some(ConfigError {
        file: Arc::clone(&place.file),
        place: Some(place),
        key: key.to_owned(),
        kind: Kind::Conflict,
        problem: format!("{} {relation} {}", show(one), show(other)),
        help: Some("change one of the two".to_owned()),
    })
}

impl MergedConfig {
    /// Builds the `[notify]` settings. The hub's configuration uses this too.
    pub(super) fn notify(&self) -> Notify {
        let rhythm = Rhythm {
            weekly: self.notify_digest.value == Digest::Weekly,
            at: self.notify_digest_at.value,
            always: self.notify_digest_always.value,
        };
        Notify {
            webhook_url_file: self.notify_webhook_url_file.value.clone(),
            webhook_template_file: self.notify_webhook_template_file.value.clone(),
            webhook_token_file: self.notify_webhook_token_file.value.clone(),
            ping_url_file: self.notify_ping_url_file.value.clone(),
            ca_file: self.notify_ca_file.value.clone(),
            mail_to: self.notify_mail_to.value.clone(),
            page_url: self.notify_page_url.value.clone(),
            webhook_format: self.notify_webhook_format.value,
            mail_from: Some(self.notify_mail_from.value.clone()).filter(|from| !from.is_empty()),
            wishes: Wishes {
                unchecked_after: Some(self.notify_unchecked_after.value)
                    .filter(|time| !time.is_zero()),
                digest: (self.notify_digest.value != Digest::Off).then_some(rhythm),
            },
        }
    }

    /// Converts the merged values into [`Settings`]. Cannot fail, because every value was validated
    /// when it was read.
    pub(super) fn into_settings(self) -> Settings {
        Settings {
            notify: self.notify(),
            strategy: self.strategy.value,
            check: Check {
                first: self.check_first.value,
                interval: self.check_interval.value,
                spread: self.check_spread.value,
            },
            channel: channel_of(
                self.channel_name.value,
                &self.channel_urls.value,
                self.channel_root.value,
                self.channel_ca_file.value,
                pacer(
                    &self.channel_graph_url.value,
                    &self.channel_omaha_url.value,
                    self.channel_omaha_app.value,
                ),
                self.channel_within.value,
            ),
            lock: Lock {
                groups: self.lock_group.value,
                settle: self.lock_settle.value,
                expected: self.lock_expected.value,
                on_overdue: self.lock_on_overdue.value,
                max_quarantined: self.lock_max_quarantined.value,
            },
            etcd: Etcd {
                endpoints: self.etcd_endpoints.value,
                prefix: self.etcd_prefix.value,
                timeout: self.etcd_timeout.value,
                ca_file: self.etcd_ca_file.value,
                cert_file: self.etcd_cert_file.value,
                key_file: self.etcd_key_file.value,
                user: self.etcd_user.value,
                password_file: self.etcd_password_file.value,
            },
            fleet: Rules {
                forget_after: Some(self.fleet_forget_after.value).filter(|time| !time.is_zero()),
                free_slots_after: Some(self.fleet_free_slots_after.value)
                    .filter(|time| !time.is_zero()),
            },
            fleet_lock: FleetLock {
                url: self.fleet_lock_url.value,
                token_file: self.fleet_lock_token_file.value,
                ca_file: self.fleet_lock_ca_file.value,
                cert_file: self.fleet_lock_cert_file.value,
                key_file: self.fleet_lock_key_file.value,
                interval: self.fleet_lock_interval.value,
                timeout: self.fleet_lock_timeout.value,
            },
            download: Download {
                limit: self.download_limit.value,
                on_metered: self.download_on_metered.value,
            },
            blockers: Blockers {
                users: self.blockers_users.value,
                notice: self.blockers_notice.value,
                units: self.blockers_units.value,
                battery: self.blockers_battery.value,
                alerts: Some(self.blockers_alerts_url.value).filter(|url| !url.is_empty()).map(
                    |url| Alerts {
                        url,
                        ignore: self.blockers_alerts_ignore.value,
                        ca_file: self.blockers_alerts_ca_file.value,
                        token_file: self.blockers_alerts_token_file.value,
                    },
                ),
            },
            drain: Drain { wait: self.drain_wait.value },
            balancer: Balancer { address: self.balancer_address.value.clone() },
            hooks: Hooks {
                timeout: self.hooks_timeout.value,
                timeouts: self.hooks_timeouts.value.iter().filter_map(|t| limit_of(t)).collect(),
                advisory: self.hooks_advisory.value,
            },
            reboot: Reboot { fast: self.reboot_fast.value, timeout: self.reboot_timeout.value },
            verify: Verify {
                grace: self.verify_grace.value,
                settle: self.verify_settle.value,
                timeout: self.verify_timeout.value,
                check_timeout: self.verify_check_timeout.value,
                foreign_checks: self.verify_foreign_checks.value,
                boot_complete: self.verify_boot_complete.value,
            },
            probes: self.probes.value.into_iter().map(ProbeEntry::into_probe).collect(),
            schedule: Schedule {
                windows: self.windows.value.into_iter().map(WindowEntry::into_window).collect(),
                freezes: self.freezes.value.into_iter().map(FreezeEntry::into_freeze).collect(),
                spread: self.schedule_spread.value,
                min_remaining: self.schedule_min_remaining.value,
            },
            packages: Packages {
                origins: self.packages_origins.value.clone(),
                allow: self.packages_allow.value.clone(),
                deny: super::value::denied(&self.packages_deny.value),
                new_dependencies: self.packages_new_dependencies.value,
                removals: self.packages_removals.value,
                phased: self.packages_phased.value,
                apply: self.packages_apply.value,
                on_failure: self.packages_on_failure.value,
                without_way_back: self.packages_without_way_back.value,
                old_kernels: self.packages_old_kernels.value,
                snapshot: self.packages_snapshot.value,
                keep_rollback: self.packages_keep_rollback.value,
                lock_wait: self.packages_lock_wait.value,
                stalled_after: self.packages_stalled_after.value,
            },
            canary: Canary {
                publish: self.canary_publish.value,
                follow: self.canary_follow.value.clone(),
                soak: self.canary_soak.value,
            },
            services: Services {
                restart: self.services_restart.value,
                never: self.services_never.value,
                by_reboot: self.services_by_reboot.value,
            },
            workloads: Workloads {
                ignore: self.workloads_ignore.value,
                resurrected: self.workloads_resurrected.value,
                users: self.workloads_users.value,
                start_anyway: self.workloads_start_anyway.value,
            },
            containers: Containers {
                pull: self.containers_pull.value,
                update: self.containers_update.value,
            },
            slots: Slots {
                deadline: self.slots_deadline.value,
                carry: self.slots_carry.value,
                share: self.slots_share.value,
            },
        }
    }
}

/// Builds the channel settings, or returns `None` if no channel is configured. The URLs have
/// already been validated.
fn channel_of(
    name: Option<String>,
    urls: &[String],
    root: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    pacer: Option<Pacer>,
    within: Option<VersionReq>,
) -> Option<Channel> {
    let urls = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    Some(Channel { name: name?, urls, root: root?, ca_file, pacer, within })
}

/// Returns the configured pacing server, if any. Both URLs have already been validated, and at
/// least one of them is empty.
fn pacer(graph: &str, omaha: &str, app: String) -> Option<Pacer> {
    let omaha = Url::parse(omaha).ok().map(|url| Pacer::Omaha { url, app });
    omaha.or_else(|| Url::parse(graph).ok().map(Pacer::Graph))
}

/// The settings of a machine that has no configuration files.
impl Default for Settings {
    fn default() -> Self {
        MergedConfig::built_in().into_settings()
    }
}
