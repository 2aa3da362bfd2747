//! Checks constraints that involve several keys, and converts the merged configuration into
//! [`Settings`].

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use lockkeeper_core::{
    text::{self, DurationPrecision},
    window::MaintenanceSchedule,
};
use lockkeeper_fleet::{
    messages::{digest::DigestSchedule, outbox::NotificationPolicy},
    missing::MissingMachinePolicy,
};
use lockkeeper_selection::age::MinimumAge;
use semver::VersionReq;
use url::Url;

use super::{
    address,
    choices::DigestInterval,
    entries::{FreezeEntry, MaintenanceWindowEntry},
    error::{ConfigError, ConfigErrorKind},
    image_slots,
    keys::MergedConfig,
    notify::{NotifySettings, WebhookSettings},
    origin::{FileLocation, ValueWithOrigin},
    probes::ProbeEntry,
    settings::{
        AlertSettings, BalancerSettings, BlockerSettings, CanarySettings, ChannelSettings,
        ContainerSettings, DownloadSettings, DrainSettings, EtcdSettings, FleetLockSettings,
        HealthVerifySettings, HookSettings, ImageSlotSettings, PacingServer, PackageSettings,
        RebootLockSettings, RebootSettings, ServiceRestartSettings, Settings, Strategy,
        UpdateCheckSettings, WorkloadSettings,
    },
    value::parse_hook_timeout,
};

/// Returns an error for each combination of values that conflict. `files` lists the configuration
/// files, lowest precedence first.
pub(super) fn find_conflicting_settings(
    merged: &MergedConfig,
    files: &[&Path],
) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    let (interval, spread) = (&merged.check_interval, &merged.check_spread);
    if spread.value > interval.value {
        let (spread, interval) = (("check.spread", spread), ("check.interval", interval));
        errors.extend(duration_conflict_error(files, spread, "is longer than", interval));
    }
    let (settle, timeout) = (&merged.verify_settle, &merged.verify_timeout);
    if timeout.value <= settle.value {
        let (timeout, settle) = (("verify.timeout", timeout), ("verify.settle", settle));
        errors.extend(duration_conflict_error(files, timeout, "is not longer than", settle));
    }
    let remaining = &merged.schedule_min_remaining;
    for (index, window) in merged.windows.value.iter().enumerate() {
        if window.length.value <= remaining.value {
            let length = format!("window[{index}].length");
            let remaining = ("schedule.min_remaining", remaining);
            errors.extend(duration_conflict_error(
                files,
                (&length, &window.length),
                "is not longer than",
                remaining,
            ));
        }
    }
    errors.extend(check_channel_settings(merged));
    errors.extend(check_etcd_tls_and_login_keys(merged));
    errors.extend(check_fleet_lock_settings(merged));
    errors.extend(check_alert_settings(merged));
    errors.extend(check_required_shared_dir(merged));
    errors.extend(check_canary_settings(merged));
    errors.extend(check_probe_names_unique(&merged.probes.value));
    errors
}

/// Checks that a channel has a name, URLs and a root of trust, and that its other keys are
/// consistent.
fn check_channel_settings(merged: &MergedConfig) -> Vec<ConfigError> {
    let name = locate_key_if_set("channel.name", &merged.channel_name);
    let urls = ("channel.urls", merged.channel_urls.origin.location());
    let ca = locate_key_if_set("channel.ca_file", &merged.channel_ca_file);
    let (has_name, has_urls) = (name.1.is_some(), !merged.channel_urls.value.is_empty());
    let mut errors = Vec::new();
    if has_name && !has_urls {
        let help = "add urls = [\"https://www.example.com/channel\"]";
        errors.extend(key_conflict_error(name, "needs channel.urls", help));
    }
    if has_name && merged.channel_root.value.is_none() {
        let root = ("channel.root", merged.channel_root.origin.location());
        errors.extend(key_conflict_error(
            root,
            "is required",
            "set it to the file with the channel's root of trust",
        ));
    }
    if has_urls && !has_name {
        errors.extend(key_conflict_error(
            urls,
            "needs channel.name",
            "set the channel's name, or remove this key",
        ));
    }
    if !address::any_endpoint_uses_tls(&merged.channel_urls.value) {
        errors.extend(reject_unused_tls_files(&[ca], "channel.urls are not https"));
    }
    errors.extend(check_pacing_server_settings(merged));
    errors
}

/// Checks that at most one pacing server is set, and that `omaha_url` and `omaha_app` are set
/// together.
fn check_pacing_server_settings(merged: &MergedConfig) -> Vec<ConfigError> {
    let [graph, omaha, app] = [
        ("channel.graph_url", &merged.channel_graph_url),
        ("channel.omaha_url", &merged.channel_omaha_url),
        ("channel.omaha_app", &merged.channel_omaha_app),
    ]
    .map(|(key, value)| ((key, value.origin.location()), !value.value.is_empty()));
    let mut errors = Vec::new();
    if graph.1 && omaha.1 {
        let help = "only one server can decide the next release: remove one of the two keys";
        errors.extend(key_conflict_error(omaha.0, "conflicts with channel.graph_url", help));
    }
    if omaha.1 && !app.1 {
        let help = "add omaha_app with the application id that the server shows";
        errors.extend(key_conflict_error(omaha.0, "needs channel.omaha_app", help));
    }
    if app.1 && !omaha.1 {
        errors.extend(key_conflict_error(
            app.0,
            "needs channel.omaha_url",
            "set omaha_url to the Omaha server's URL",
        ));
    }
    errors
}

/// Checks the TLS and login keys of `[etcd]`, which require or exclude each other.
fn check_etcd_tls_and_login_keys(merged: &MergedConfig) -> Vec<ConfigError> {
    let endpoints = ("etcd.endpoints", merged.etcd_endpoints.origin.location());
    let ca = locate_key_if_set("etcd.ca_file", &merged.etcd_ca_file);
    let cert = locate_key_if_set("etcd.cert_file", &merged.etcd_cert_file);
    let key = locate_key_if_set("etcd.key_file", &merged.etcd_key_file);
    let user = locate_key_if_set("etcd.user", &merged.etcd_user);
    let password = locate_key_if_set("etcd.password_file", &merged.etcd_password_file);
    let mut errors = check_keys_set_together(&[(cert, key), (user, password)]);
    if address::any_endpoint_uses_tls(&merged.etcd_endpoints.value) {
        if ca.1.is_none() {
            let help = "set it to the certificate of the CA that signed etcd's certificate";
            errors.extend(key_conflict_error(endpoints, "https requires etcd.ca_file", help));
        }
    } else {
        errors.extend(reject_unused_tls_files(&[ca, cert], "etcd.endpoints are http"));
    }
    errors
}

/// Checks that `slots.share` includes the directory that every image slot requires.
fn check_required_shared_dir(merged: &MergedConfig) -> Option<ConfigError> {
    let share = ("slots.share", merged.slots_share.origin.location());
    let missing = image_slots::missing_required_shared_dir(&merged.slots_share.value)?;
    key_conflict_error(
        share,
        &format!("lacks {missing:?}"),
        "every image slot requires it, so add it to the list",
    )
}

/// Checks the TLS keys of `[fleet_lock]`, and that strategy `fleet-lock` has a URL and only one
/// group.
fn check_fleet_lock_settings(merged: &MergedConfig) -> Vec<ConfigError> {
    let url = &merged.fleet_lock_url;
    let cert = locate_key_if_set("fleet_lock.cert_file", &merged.fleet_lock_cert_file);
    let key = locate_key_if_set("fleet_lock.key_file", &merged.fleet_lock_key_file);
    let ca = locate_key_if_set("fleet_lock.ca_file", &merged.fleet_lock_ca_file);
    let mut errors = check_keys_set_together(&[(cert, key)]);
    if !url.value.starts_with("https://") {
        errors.extend(reject_unused_tls_files(&[ca, cert], "fleet_lock.url is not https"));
    }
    if merged.fleet_report_to.value == super::choices::ReportTarget::Hub && url.value.is_empty() {
        let place = ("fleet.report_to", merged.fleet_report_to.origin.location());
        let help = "add [fleet_lock] and url = \"https://hub.example.com:3333\"";
        errors.extend(key_conflict_error(place, "\"hub\" needs fleet_lock.url", help));
    }
    if merged.strategy.value == Strategy::FleetLock {
        let strategy = ("strategy", merged.strategy.origin.location());
        if url.value.is_empty() {
            let help = "add [fleet_lock] and url = \"https://lock.example.com\"";
            errors.extend(key_conflict_error(
                strategy,
                "\"fleet-lock\" needs fleet_lock.url",
                help,
            ));
        }
        if merged.lock_group.value.len() > 1 {
            let place = merged.lock_group.origin.location();
            let help = "FleetLock cannot take several slots at once: name one group";
            errors.extend(key_conflict_error(("lock.group", place), "names several groups", help));
        }
    }
    errors
}

/// Checks that the CA and token files for alerts are set only if `blockers.alerts_url` can use
/// them.
fn check_alert_settings(merged: &MergedConfig) -> Vec<ConfigError> {
    let url = &merged.blockers_alerts_url.value;
    let ca = locate_key_if_set("blockers.alerts_ca_file", &merged.blockers_alerts_ca_file);
    let token = locate_key_if_set("blockers.alerts_token_file", &merged.blockers_alerts_token_file);
    if url.is_empty() {
        reject_unused_tls_files(&[ca, token], "blockers.alerts_url is empty").collect()
    } else if url.starts_with("https://") {
        Vec::new()
    } else {
        reject_unused_tls_files(&[ca], "blockers.alerts_url is not https").collect()
    }
}

/// Checks that canaries are used only with a lock that is shared, and that a node does not follow
/// one of its own groups.
fn check_canary_settings(merged: &MergedConfig) -> Vec<ConfigError> {
    let follow = locate_key_if_set("canary.follow", &merged.canary_follow);
    let publish = merged.canary_publish.value;
    let publish = ("canary.publish", merged.canary_publish.origin.location().filter(|_| publish));
    let mut errors = Vec::new();
    if !matches!(merged.strategy.value, Strategy::EtcdLock | Strategy::FleetLock) {
        let help = "canaries need etcd or the hub: set strategy = \"etcd-lock\" or \"fleet-lock\"";
        let wrong_strategy = |key| key_conflict_error(key, "needs another strategy", help);
        errors.extend([follow, publish].into_iter().filter_map(wrong_strategy));
    }
    let group = merged.canary_follow.value.as_ref();
    if group.is_some_and(|group| merged.lock_group.value.contains(group)) {
        let help = "the node would wait for itself: follow another group, or remove this key";
        errors.extend(key_conflict_error(follow, "is a group this node is in", help));
    }
    errors
}

/// Checks that probe names are unique, because the name identifies a probe, also across reboots.
fn check_probe_names_unique(probes: &[ProbeEntry]) -> Vec<ConfigError> {
    let is_duplicate = |(index, probe): &(usize, &ProbeEntry)| {
        probes[..*index].iter().any(|other| other.name.value == probe.name.value)
    };
    let duplicates = probes.iter().enumerate().filter(is_duplicate);
    let error = |(index, probe): (usize, &ProbeEntry)| {
        let key = format!("probe[{index}].name");
        let problem = format!("duplicate probe name {:?}", probe.name.value);
        key_conflict_error(
            (&key, probe.name.origin.location()),
            &problem,
            "give each probe a unique name",
        )
    };
    duplicates.filter_map(error).collect()
}

/// Returns an error for each pair of keys in which one is set without the other.
fn check_keys_set_together(
    pairs: &[(KeyWithLocation<'_>, KeyWithLocation<'_>)],
) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    for (one, other) in pairs.iter().flat_map(|&(one, other)| [(one, other), (other, one)]) {
        if one.1.is_some() && other.1.is_none() {
            errors.extend(key_conflict_error(
                one,
                &format!("also requires {}", other.0),
                "set both or neither",
            ));
        }
    }
    errors
}

/// Returns an error for each of `files` that is set although TLS is not in use. `reason` explains
/// why TLS is not in use.
fn reject_unused_tls_files<'a>(
    files: &'a [KeyWithLocation<'a>],
    reason: &'a str,
) -> impl Iterator<Item = ConfigError> + 'a {
    let problem = format!("has no effect because {reason}");
    files.iter().filter_map(move |file| {
        key_conflict_error(*file, &problem, "use an https:// URL, or remove this key")
    })
}

type KeyWithLocation<'a> = (&'a str, Option<&'a FileLocation>);

/// Pairs `key` with its location in a file, or with `None` if no file sets it to a non-empty value.
fn locate_key_if_set<'a, T>(
    key: &'a str,
    value: &'a ValueWithOrigin<Option<T>>,
) -> KeyWithLocation<'a> {
    (key, value.value.as_ref().and(value.origin.location()))
}

/// Builds a conflict error for a single key. Returns `None` if the key has no location, because
/// defaults are always valid.
fn key_conflict_error(
    (key, place): KeyWithLocation<'_>,
    problem: &str,
    help: &str,
) -> Option<ConfigError> {
    let place = place?.clone();
    Some(ConfigError {
        file: Arc::clone(&place.file),
        location: Some(place),
        key: key.to_owned(),
        kind: ConfigErrorKind::Conflict,
        problem: problem.to_owned(),
        help: Some(help.to_owned()),
    })
}

type DurationKey<'a> = (&'a str, &'a ValueWithOrigin<Duration>);

/// Builds an error that shows two conflicting durations. It points at the value from the file with
/// higher precedence, which was probably changed last. The defaults do not conflict, so at least
/// one value comes from a file.
fn duration_conflict_error(
    files: &[&Path],
    one: DurationKey<'_>,
    relation: &str,
    other: DurationKey<'_>,
) -> Option<ConfigError> {
    let precedence = |(_, value): &DurationKey<'_>| {
        let place = value.origin.location()?;
        files.iter().position(|file| *file == &*place.file)
    };
    let (key, value) = if precedence(&one) >= precedence(&other) { one } else { other };
    let place = value.origin.location()?.clone();
    let show = |(key, value): DurationKey<'_>| {
        format!(
            "{key} ({}, {})",
            text::format_duration(value.value, DurationPrecision::Exact),
            value.origin
        )
    };
    Some(ConfigError {
        file: Arc::clone(&place.file),
        location: Some(place),
        key: key.to_owned(),
        kind: ConfigErrorKind::Conflict,
        problem: format!("{} {relation} {}", show(one), show(other)),
        help: Some("change one of the two".to_owned()),
    })
}

impl MergedConfig {
    /// Builds the `[notify]` settings. The hub's configuration uses this too.
    pub(super) fn notify_settings(&self) -> NotifySettings {
        let digest_schedule = DigestSchedule {
            weekly: self.notify_digest.value == DigestInterval::Weekly,
            at: self.notify_digest_at.value,
            always: self.notify_digest_always.value,
        };
        let first = self.notify_webhook_url_file.value.clone().map(|url_file| WebhookSettings {
            name: None,
            url_file,
            format: self.notify_webhook_format.value,
            template_file: self.notify_webhook_template_file.value.clone(),
            token_file: self.notify_webhook_token_file.value.clone(),
            headers_file: self.notify_webhook_headers_file.value.clone(),
            min_severity: self.notify_webhook_min_severity.value,
        });
        NotifySettings {
            webhooks: first.into_iter().chain(self.notify_webhooks.value.clone()).collect(),
            proxy: self.notify_proxy.value.clone(),
            fleet_name: text::sanitize_and_truncate_line(&self.notify_fleet_name.value, 60),
            ping_url_file: self.notify_ping_url_file.value.clone(),
            ca_file: self.notify_ca_file.value.clone(),
            mail_to: self.notify_mail_to.value.clone(),
            page_url: self.notify_page_url.value.clone(),
            mail_from: Some(self.notify_mail_from.value.clone()).filter(|from| !from.is_empty()),
            policy: NotificationPolicy {
                unchecked_after: Some(self.notify_unchecked_after.value)
                    .filter(|time| !time.is_zero()),
                digest: (self.notify_digest.value != DigestInterval::Off)
                    .then_some(digest_schedule),
            },
        }
    }

    /// Converts the merged values into [`Settings`]. Cannot fail, because every value was validated
    /// when it was read.
    pub(super) fn into_settings(self) -> Settings {
        Settings {
            notify: self.notify_settings(),
            strategy: self.strategy.value,
            check: UpdateCheckSettings {
                first: self.check_first.value,
                interval: self.check_interval.value,
                spread: self.check_spread.value,
            },
            channel: build_channel_settings(
                self.channel_name.value,
                &self.channel_urls.value,
                self.channel_root.value,
                self.channel_ca_file.value,
                build_pacing_server(
                    &self.channel_graph_url.value,
                    &self.channel_omaha_url.value,
                    self.channel_omaha_app.value,
                ),
                self.channel_within.value,
                self.channel_trust_packages.value,
            ),
            lock: RebootLockSettings {
                groups: self.lock_group.value,
                settle: self.lock_settle.value,
                expected: self.lock_expected.value,
                on_overdue: self.lock_on_overdue.value,
                max_quarantined: self.lock_max_quarantined.value,
            },
            etcd: EtcdSettings {
                endpoints: self.etcd_endpoints.value,
                prefix: self.etcd_prefix.value,
                timeout: self.etcd_timeout.value,
                ca_file: self.etcd_ca_file.value,
                cert_file: self.etcd_cert_file.value,
                key_file: self.etcd_key_file.value,
                user: self.etcd_user.value,
                password_file: self.etcd_password_file.value,
            },
            fleet: MissingMachinePolicy {
                forget_after: Some(self.fleet_forget_after.value).filter(|time| !time.is_zero()),
                free_slots_after: Some(self.fleet_free_slots_after.value)
                    .filter(|time| !time.is_zero()),
            },
            report_to: self.fleet_report_to.value,
            accept_orders: self.fleet_accept_orders.value,
            security_limit: self.fleet_security_limit.value,
            fleet_lock: FleetLockSettings {
                url: self.fleet_lock_url.value,
                proxy: self.fleet_lock_proxy.value,
                token_file: self.fleet_lock_token_file.value,
                ca_file: self.fleet_lock_ca_file.value,
                cert_file: self.fleet_lock_cert_file.value,
                key_file: self.fleet_lock_key_file.value,
                interval: self.fleet_lock_interval.value,
                timeout: self.fleet_lock_timeout.value,
            },
            download: DownloadSettings {
                limit: self.download_limit.value,
                on_metered: self.download_on_metered.value,
            },
            blockers: BlockerSettings {
                users: self.blockers_users.value,
                notice: self.blockers_notice.value,
                ssh_commands: self.blockers_ssh_commands.value,
                units: self.blockers_units.value,
                battery: self.blockers_battery.value,
                alerts: Some(self.blockers_alerts_url.value).filter(|url| !url.is_empty()).map(
                    |url| AlertSettings {
                        url,
                        ignore: self.blockers_alerts_ignore.value,
                        ca_file: self.blockers_alerts_ca_file.value,
                        token_file: self.blockers_alerts_token_file.value,
                    },
                ),
            },
            drain: DrainSettings { wait: self.drain_wait.value },
            balancer: BalancerSettings { address: self.balancer_address.value.clone() },
            hooks: HookSettings {
                timeout: self.hooks_timeout.value,
                timeouts: self
                    .hooks_timeouts
                    .value
                    .iter()
                    .filter_map(|t| parse_hook_timeout(t))
                    .collect(),
                advisory: self.hooks_advisory.value,
            },
            reboot: RebootSettings {
                fast: self.reboot_fast.value,
                timeout: self.reboot_timeout.value,
                kernel_trial: self.reboot_kernel_trial.value,
                kernel_deadline: self.reboot_kernel_deadline.value,
            },
            verify: HealthVerifySettings {
                grace: self.verify_grace.value,
                settle: self.verify_settle.value,
                timeout: self.verify_timeout.value,
                check_timeout: self.verify_check_timeout.value,
                fail_fast: self.verify_fail_fast.value,
                ignore: self.verify_ignore.value,
                foreign_checks: self.verify_foreign_checks.value,
                boot_complete: self.verify_boot_complete.value,
            },
            probes: self.probes.value.into_iter().map(ProbeEntry::into_probe).collect(),
            schedule: MaintenanceSchedule {
                windows: self
                    .windows
                    .value
                    .into_iter()
                    .map(MaintenanceWindowEntry::into_window)
                    .collect(),
                freezes: self.freezes.value.into_iter().map(FreezeEntry::into_freeze).collect(),
                spread: self.schedule_spread.value,
                min_remaining: self.schedule_min_remaining.value,
            },
            packages: PackageSettings {
                origins: self.packages_origins.value.clone(),
                allow: self.packages_allow.value.clone(),
                deny: super::value::add_globs_for_denied_regexes(&self.packages_deny.value),
                new_dependencies: self.packages_new_dependencies.value,
                removals: self.packages_removals.value,
                phased: self.packages_phased.value,
                min_age: MinimumAge {
                    normal: self.packages_min_age.value,
                    security: self.packages_min_security_age.value,
                },
                apply: self.packages_apply.value,
                on_failure: self.packages_on_failure.value,
                after_rollback: self.packages_after_rollback.value,
                without_way_back: self.packages_without_way_back.value,
                old_kernels: self.packages_old_kernels.value,
                snapshot: self.packages_snapshot.value,
                keep_rollback: self.packages_keep_rollback.value,
                never_restore: self.packages_never_restore.value.clone(),
                lock_wait: self.packages_lock_wait.value,
                stalled_after: self.packages_stalled_after.value,
            },
            canary: CanarySettings {
                publish: self.canary_publish.value,
                follow: self.canary_follow.value.clone(),
                soak: self.canary_soak.value,
            },
            services: ServiceRestartSettings {
                restart: self.services_restart.value,
                never: self.services_never.value,
                by_reboot: self.services_by_reboot.value,
            },
            workloads: WorkloadSettings {
                ignore: self.workloads_ignore.value,
                resurrected: self.workloads_resurrected.value,
                users: self.workloads_users.value,
                start_anyway: self.workloads_start_anyway.value,
            },
            containers: ContainerSettings {
                pull: self.containers_pull.value,
                update: self.containers_update.value,
            },
            slots: ImageSlotSettings {
                deadline: self.slots_deadline.value,
                carry: self.slots_carry.value,
                share: self.slots_share.value,
            },
        }
    }
}

/// Builds the channel settings, or returns `None` if no channel is configured. The URLs have
/// already been validated.
fn build_channel_settings(
    name: Option<String>,
    urls: &[String],
    root: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    pacer: Option<PacingServer>,
    within: Option<VersionReq>,
    trust_packages: bool,
) -> Option<ChannelSettings> {
    let urls = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    Some(ChannelSettings { name: name?, urls, root: root?, ca_file, pacer, within, trust_packages })
}

/// Returns the configured pacing server, if any. Both URLs have already been validated, and at
/// least one of them is empty.
fn build_pacing_server(graph: &str, omaha: &str, app: String) -> Option<PacingServer> {
    let omaha = Url::parse(omaha).ok().map(|url| PacingServer::Omaha { url, app });
    omaha.or_else(|| Url::parse(graph).ok().map(PacingServer::Graph))
}

/// The settings of a machine that has no configuration files.
impl Default for Settings {
    fn default() -> Self {
        MergedConfig::built_in().into_settings()
    }
}
