//! The table of all configuration keys. [`Fragment`], [`MergedConfig`], the list of known keys and
//! the output of `config show` are all generated from it.

use std::{fmt, path::PathBuf, time::Duration};

use jiff::civil::Time;
use lockkeeper_core::{
    packages::origin::AllowedOrigins,
    reboot::{reboot_kind::FastRebootMode, stale::StaleRestartMode},
};
use lockkeeper_fleet::{
    problems::{DEFAULT_UNCHECKED_AFTER, Severity},
    record::DEFAULT_SECURITY_LIMIT_SECS,
};
use semver::VersionReq;
use serde_json::Value;

use super::{
    address,
    choices::{DigestInterval, ReportTarget, WebhookFormat},
    entries::{FreezeEntry, MaintenanceWindowEntry},
    image_slots, notify,
    origin::{FileLocation, ValueOrigin, ValueWithOrigin},
    probes::ProbeEntry,
    rate::DownloadRate,
    reader::{ConfigFileReader, TomlNode},
    settings::{
        AfterRollback, ApplyMode, BatteryPolicy, BootCompletePolicy, LoggedInUsersPolicy,
        MeteredPolicy, NewDependencyPolicy, NoRollbackPolicy, OldKernelPolicy, OnFailure,
        OnOverdue, PhasedUpdatePolicy, RemovalPolicy, ResurrectedPolicy, SnapshotBackend, Strategy,
    },
    show::EffectiveValue,
    value::{self, duration_reader, string_list_reader},
    webhooks::{self, WebhookSettings},
};

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

const HOUR: Duration = secs(3600);
const DAY: Duration = secs(24 * 3600);

macro_rules! keys {
    ($($path:literal, $field:ident: $type:ty = $default:expr, $read:expr;)*) => {
        /// The values that one configuration file sets, each with its location. Keys that the file
        /// omits are `None`.
        #[derive(Default)]
        pub(super) struct Fragment {
            $($field: Option<ValueWithOrigin<$type>>,)*
            pub(super) windows: Option<ValueWithOrigin<Vec<MaintenanceWindowEntry>>>,
            pub(super) freezes: Option<ValueWithOrigin<Vec<FreezeEntry>>>,
            pub(super) probes: Option<ValueWithOrigin<Vec<ProbeEntry>>>,
        }

        /// The result of merging all configuration files over the defaults.
        pub(super) struct MergedConfig {
            $(pub(super) $field: ValueWithOrigin<$type>,)*
            pub(super) windows: ValueWithOrigin<Vec<MaintenanceWindowEntry>>,
            pub(super) freezes: ValueWithOrigin<Vec<FreezeEntry>>,
            pub(super) probes: ValueWithOrigin<Vec<ProbeEntry>>,
        }

        const PATHS: &[&str] = &[$($path),*];

        impl Fragment {
            /// Reads `node` as the value of the key `path`. Returns `false` if `path` is not a
            /// known key; keys inside list entries are not handled here.
            pub(super) fn try_read_key(
                &mut self,
                reader: &mut ConfigFileReader<'_>,
                path: &str,
                node: &TomlNode<'_>,
            ) -> bool {
                match path {
                    $($path => self.$field = reader.read_with_location(path, node, $read),)*
                    _ => return false,
                }
                true
            }
        }

        impl MergedConfig {
            /// Returns the defaults, which apply when there is no configuration file.
            pub(super) fn built_in() -> Self {
                Self {
                    $($field: ValueWithOrigin::built_in_default($default),)*
                    windows: ValueWithOrigin::built_in_default(Vec::new()),
                    freezes: ValueWithOrigin::built_in_default(Vec::new()),
                    probes: ValueWithOrigin::built_in_default(Vec::new()),
                }
            }

            /// Applies a file of higher precedence, and records the keys that it overrides. Lists
            /// are replaced, not merged.
            pub(super) fn overlay(&mut self, layer: Fragment, overridden: &mut Vec<OverriddenKey>) {
                $(overridden.extend(override_value($path, &mut self.$field, layer.$field));)*
                overridden.extend(override_value("window", &mut self.windows, layer.windows));
                overridden.extend(override_value("freeze", &mut self.freezes, layer.freezes));
                overridden.extend(override_value("probe", &mut self.probes, layer.probes));
            }

            fn plain_keys(&self) -> Vec<EffectiveValue> {
                vec![$(EffectiveValue::new($path, &self.$field),)*]
            }
        }
    };
}

// Each row is: dotted key, field: type = default value, reader function.
keys! {
    "strategy", strategy: Strategy = Strategy::Off, value::read_keyword;
    "check.first", check_first: Duration = secs(7 * 60), duration_reader(Duration::ZERO, 7 * DAY);
    "check.interval", check_interval: Duration = secs(45 * 60), duration_reader(secs(10), 7 * DAY);
    "check.spread", check_spread: Duration = secs(5 * 60), duration_reader(Duration::ZERO, 7 * DAY);
    "channel.name", channel_name: Option<String> = None, value::read_channel_name;
    "channel.urls", channel_urls: Vec<String> = Vec::new(), string_list_reader(address::validate_channel_url);
    "channel.root", channel_root: Option<PathBuf> =
        Some(PathBuf::from("/etc/lockkeeper/channel.root.json")), value::read_optional_path;
    "channel.ca_file", channel_ca_file: Option<PathBuf> = None, value::read_optional_path;
    "channel.trust_packages", channel_trust_packages: bool = true, value::read_bool;
    "channel.graph_url", channel_graph_url: String = String::new(),
        address::full_url_reader("https://updates.example.com/v1/graph");
    "channel.omaha_url", channel_omaha_url: String = String::new(),
        address::full_url_reader("https://updates.example.com/v1/update/");
    "channel.omaha_app", channel_omaha_app: String = String::new(), value::read_omaha_app_id;
    "channel.within", channel_within: Option<VersionReq> = None, value::read_version_range;
    "download.limit", download_limit: Option<DownloadRate> = None, value::read_download_rate_limit;
    "download.on_metered", download_on_metered: MeteredPolicy = MeteredPolicy::Go, value::read_keyword;
    "lock.group", lock_group: Vec<String> = vec!["default".to_owned()], value::read_lock_groups;
    "lock.settle", lock_settle: Duration = Duration::ZERO, duration_reader(Duration::ZERO, DAY);
    "lock.expected", lock_expected: Duration = HOUR, duration_reader(secs(60), 7 * DAY);
    "lock.on_overdue", lock_on_overdue: OnOverdue = OnOverdue::Wait, value::read_keyword;
    "lock.max_quarantined", lock_max_quarantined: u32 = 1, value::integer_reader(1, 1000);
    "etcd.endpoints", etcd_endpoints: Vec<String> = vec!["http://127.0.0.1:2379".to_owned()],
        address::read_etcd_endpoints;
    "etcd.prefix", etcd_prefix: String = "/lockkeeper/v1".to_owned(), value::read_etcd_prefix;
    "etcd.timeout", etcd_timeout: Duration = secs(5),
        duration_reader(Duration::from_millis(100), secs(60));
    "etcd.ca_file", etcd_ca_file: Option<PathBuf> = None, value::read_optional_path;
    "etcd.cert_file", etcd_cert_file: Option<PathBuf> = None, value::read_optional_path;
    "etcd.key_file", etcd_key_file: Option<PathBuf> = None, value::read_optional_path;
    "etcd.user", etcd_user: Option<String> = None, value::read_etcd_user;
    "etcd.password_file", etcd_password_file: Option<PathBuf> = None, value::read_optional_path;
    "fleet.forget_after", fleet_forget_after: Duration = 30 * DAY,
        duration_reader(Duration::ZERO, 3650 * DAY);
    "fleet.free_slots_after", fleet_free_slots_after: Duration = Duration::ZERO,
        duration_reader(Duration::ZERO, 3650 * DAY);
    "fleet.report_to", fleet_report_to: ReportTarget = ReportTarget::None, value::read_keyword;
    "fleet.accept_orders", fleet_accept_orders: bool = true, value::read_bool;
    "fleet.security_limit", fleet_security_limit: Duration = secs(DEFAULT_SECURITY_LIMIT_SECS),
        duration_reader(Duration::ZERO, 365 * DAY);
    "fleet_lock.url", fleet_lock_url: String = String::new(), address::read_fleet_lock_url;
    "fleet_lock.proxy", fleet_lock_proxy: String = String::new(), address::full_url_reader("http://proxy.example.com:3128");
    "fleet_lock.token_file", fleet_lock_token_file: Option<PathBuf> = None, value::read_optional_path;
    "fleet_lock.ca_file", fleet_lock_ca_file: Option<PathBuf> = None, value::read_optional_path;
    "fleet_lock.cert_file", fleet_lock_cert_file: Option<PathBuf> = None, value::read_optional_path;
    "fleet_lock.key_file", fleet_lock_key_file: Option<PathBuf> = None, value::read_optional_path;
    "fleet_lock.interval", fleet_lock_interval: Duration = secs(30), duration_reader(secs(1), secs(600));
    "fleet_lock.timeout", fleet_lock_timeout: Duration = secs(60), duration_reader(secs(1), secs(1800));
    "notify.webhook_url_file", notify_webhook_url_file: Option<PathBuf> = None, value::read_optional_path;
    "notify.webhook_format", notify_webhook_format: WebhookFormat = WebhookFormat::Json, value::read_keyword;
    "notify.webhook_template_file", notify_webhook_template_file: Option<PathBuf> = None, value::read_optional_path;
    "notify.webhook_token_file", notify_webhook_token_file: Option<PathBuf> = None, value::read_optional_path;
    "notify.webhook_headers_file", notify_webhook_headers_file: Option<PathBuf> = None, value::read_optional_path;
    "notify.webhook_min_severity", notify_webhook_min_severity: Severity = Severity::Info, value::read_keyword;
    "notify.webhooks", notify_webhooks: Vec<WebhookSettings> = Vec::new(), webhooks::read_webhooks;
    "notify.proxy", notify_proxy: String = String::new(), notify::read_proxy;
    "notify.fleet_name", notify_fleet_name: String = String::new(), value::read_string;
    "notify.ping_url_file", notify_ping_url_file: Option<PathBuf> = None, value::read_optional_path;
    "notify.ca_file", notify_ca_file: Option<PathBuf> = None, value::read_optional_path;
    "notify.mail_to", notify_mail_to: Vec<String> = Vec::new(), string_list_reader(notify::validate_mail_address);
    "notify.mail_from", notify_mail_from: String = String::new(), notify::read_mail_from;
    "notify.page_url", notify_page_url: String = String::new(), address::read_base_url;
    "notify.unchecked_after", notify_unchecked_after: Duration = DEFAULT_UNCHECKED_AFTER,
        duration_reader(Duration::ZERO, 365 * DAY);
    "notify.digest", notify_digest: DigestInterval = DigestInterval::Daily, value::read_keyword;
    "notify.digest_at", notify_digest_at: Time = jiff::civil::time(8, 0, 0, 0), notify::read_clock_time;
    "notify.digest_always", notify_digest_always: bool = false, value::read_bool;
    "blockers.users", blockers_users: LoggedInUsersPolicy = LoggedInUsersPolicy::Warn, value::read_keyword;
    "blockers.notice", blockers_notice: Duration = secs(60), duration_reader(Duration::ZERO, HOUR);
    "blockers.ssh_commands", blockers_ssh_commands: Duration = secs(900), duration_reader(Duration::ZERO, 2 * HOUR);
    "blockers.units", blockers_units: Vec<String> =
        vec!["apt-daily.service".to_owned(), "apt-daily-upgrade.service".to_owned()],
        string_list_reader(value::validate_systemd_unit_glob);
    "blockers.battery", blockers_battery: BatteryPolicy = BatteryPolicy::Ignore, value::read_keyword;
    "blockers.alerts_url", blockers_alerts_url: String = String::new(), address::read_base_url;
    "blockers.alerts_ignore", blockers_alerts_ignore: Vec<String> = Vec::new(),
        string_list_reader(value::validate_workload_glob);
    "blockers.alerts_ca_file", blockers_alerts_ca_file: Option<PathBuf> = None, value::read_optional_path;
    "blockers.alerts_token_file", blockers_alerts_token_file: Option<PathBuf> = None, value::read_optional_path;
    "drain.wait", drain_wait: Duration = secs(5), duration_reader(Duration::ZERO, HOUR);
    "balancer.address", balancer_address: Option<String> = None, address::read_balancer_address;
    "hooks.timeout", hooks_timeout: Duration = secs(5 * 60), duration_reader(secs(1), DAY);
    "hooks.timeouts", hooks_timeouts: Vec<String> = Vec::new(), string_list_reader(value::validate_hook_timeout);
    "hooks.advisory", hooks_advisory: Vec<String> = Vec::new(), string_list_reader(value::validate_hook_glob);
    "reboot.fast", reboot_fast: FastRebootMode = FastRebootMode::Never, value::read_keyword;
    "reboot.timeout", reboot_timeout: Duration = secs(10 * 60), duration_reader(secs(10), DAY);
    "reboot.kernel_trial", reboot_kernel_trial: bool = true, value::read_bool;
    "reboot.kernel_deadline", reboot_kernel_deadline: Duration = secs(10 * 60), duration_reader(secs(30), HOUR);
    "verify.grace", verify_grace: Duration = secs(60), duration_reader(Duration::ZERO, HOUR);
    "verify.settle", verify_settle: Duration = secs(30), duration_reader(Duration::ZERO, HOUR);
    "verify.timeout", verify_timeout: Duration = secs(10 * 60), duration_reader(secs(1), DAY);
    "verify.check_timeout", verify_check_timeout: Duration = secs(30), duration_reader(secs(1), secs(120));
    "verify.fail_fast", verify_fail_fast: Duration = secs(60), duration_reader(Duration::ZERO, DAY);
    "verify.ignore", verify_ignore: Vec<String> = Vec::new(), string_list_reader(value::validate_health_fact_glob);
    "verify.foreign_checks", verify_foreign_checks: bool = true, value::read_bool;
    "verify.boot_complete", verify_boot_complete: BootCompletePolicy = BootCompletePolicy::Ignore,
        value::read_keyword;
    "schedule.spread", schedule_spread: Duration = Duration::ZERO, duration_reader(Duration::ZERO, 7 * DAY);
    "schedule.min_remaining", schedule_min_remaining: Duration = secs(15 * 60),
        duration_reader(Duration::ZERO, 7 * DAY);
    "packages.origins", packages_origins: AllowedOrigins = AllowedOrigins::Distribution, value::read_package_origins;
    "packages.allow", packages_allow: Vec<String> = Vec::new(), string_list_reader(value::validate_package_glob);
    "packages.deny", packages_deny: Vec<String> = Vec::new(), string_list_reader(value::validate_package_glob);
    "packages.new_dependencies", packages_new_dependencies: NewDependencyPolicy =
        NewDependencyPolicy::Allow, value::read_keyword;
    "packages.removals", packages_removals: RemovalPolicy = RemovalPolicy::Refuse, value::read_keyword;
    "packages.phased", packages_phased: PhasedUpdatePolicy = PhasedUpdatePolicy::Respect, value::read_keyword;
    "packages.min_age", packages_min_age: Duration = Duration::ZERO, duration_reader(Duration::ZERO, 90 * DAY);
    "packages.min_security_age", packages_min_security_age: Duration = Duration::ZERO,
        duration_reader(Duration::ZERO, 90 * DAY);
    "packages.apply", packages_apply: ApplyMode = ApplyMode::Online, value::read_keyword;
    "packages.on_failure", packages_on_failure: OnFailure = OnFailure::RollBack, value::read_keyword;
    "packages.after_rollback", packages_after_rollback: AfterRollback = AfterRollback::Halt, value::read_keyword;
    "packages.without_way_back", packages_without_way_back: NoRollbackPolicy = NoRollbackPolicy::Allow,
        value::read_keyword;
    "packages.old_kernels", packages_old_kernels: OldKernelPolicy = OldKernelPolicy::Remove, value::read_keyword;
    "packages.snapshot", packages_snapshot: SnapshotBackend = SnapshotBackend::Off, value::read_keyword;
    "packages.keep_rollback", packages_keep_rollback: Duration = 3 * DAY, duration_reader(Duration::ZERO, 90 * DAY);
    "packages.never_restore", packages_never_restore: Vec<String> = Vec::new(), string_list_reader(value::validate_etc_glob);
    "packages.lock_wait", packages_lock_wait: Duration = secs(5 * 60), duration_reader(Duration::ZERO, HOUR);
    "packages.stalled_after", packages_stalled_after: Duration = secs(10 * 60), duration_reader(secs(1), DAY);
    "canary.publish", canary_publish: bool = false, value::read_bool;
    "canary.follow", canary_follow: Option<String> = None, value::read_canary_group;
    "canary.soak", canary_soak: Duration = DAY, duration_reader(Duration::ZERO, 90 * DAY);
    "services.restart", services_restart: StaleRestartMode = StaleRestartMode::Auto, value::read_keyword;
    "services.never", services_never: Vec<String> = Vec::new(), string_list_reader(value::validate_systemd_unit_glob);
    "services.by_reboot", services_by_reboot: Vec<String> = Vec::new(), string_list_reader(value::validate_systemd_unit_glob);
    "workloads.ignore", workloads_ignore: Vec<String> = Vec::new(), string_list_reader(value::validate_workload_glob);
    "workloads.resurrected", workloads_resurrected: ResurrectedPolicy = ResurrectedPolicy::Report,
        value::read_keyword;
    "workloads.users", workloads_users: Vec<String> = Vec::new(), string_list_reader(value::validate_user_name_glob);
    "workloads.start_anyway", workloads_start_anyway: Vec<String> = Vec::new(),
        string_list_reader(value::validate_workload_glob);
    "containers.pull", containers_pull: Vec<String> = Vec::new(), string_list_reader(value::validate_container_image_glob);
    "containers.update", containers_update: Vec<String> = Vec::new(), string_list_reader(value::validate_container_image_glob);
    "slots.deadline", slots_deadline: Duration = secs(10 * 60), duration_reader(secs(30), HOUR);
    "slots.carry", slots_carry: Vec<String> = image_slots::default_carried_etc_paths(), string_list_reader(image_slots::validate_carried_etc_path);
    "slots.share", slots_share: Vec<String> = image_slots::default_slot_shared_dirs(), string_list_reader(image_slots::validate_slot_shared_dir);
}

/// Returns all configuration keys, in the order of the manual. Keys of list entries start with
/// `window.`, `freeze.` or `probe.`.
pub fn known_keys() -> impl Iterator<Item = &'static str> {
    let lists = [MaintenanceWindowEntry::KEYS, FreezeEntry::KEYS, ProbeEntry::KEYS];
    PATHS.iter().chain(lists.into_iter().flatten()).copied()
}

impl MergedConfig {
    /// Returns every key with its value and origin. An empty list yields a single item, such as
    /// `window = []`.
    pub(super) fn effective_values(&self) -> Vec<EffectiveValue> {
        let mut keys = self.plain_keys();
        for (index, window) in self.windows.value.iter().enumerate() {
            keys.extend(window.effective_values(&format!("window[{index}]")));
        }
        if self.windows.value.is_empty() {
            keys.push(empty_list_value("window", &self.windows.origin));
        }
        for (index, freeze) in self.freezes.value.iter().enumerate() {
            keys.extend(freeze.effective_values(&format!("freeze[{index}]")));
        }
        if self.freezes.value.is_empty() {
            keys.push(empty_list_value("freeze", &self.freezes.origin));
        }
        for (index, probe) in self.probes.value.iter().enumerate() {
            keys.extend(probe.effective_values(&format!("probe[{index}]")));
        }
        if self.probes.value.is_empty() {
            keys.push(empty_list_value("probe", &self.probes.origin));
        }
        keys
    }
}

fn empty_list_value(key: &str, origin: &ValueOrigin) -> EffectiveValue {
    EffectiveValue { key: key.to_owned(), value: Value::Array(Vec::new()), origin: origin.clone() }
}

fn override_value<T>(
    key: &'static str,
    current: &mut ValueWithOrigin<T>,
    new_value: Option<ValueWithOrigin<T>>,
) -> Option<OverriddenKey> {
    let before = std::mem::replace(current, new_value?);
    let (ValueOrigin::File(by), ValueOrigin::File(place)) = (&current.origin, before.origin) else {
        return None;
    };
    Some(OverriddenKey { key, location: place, overridden_by: by.clone() })
}

/// A key whose value in one file is overridden by a file of higher precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverriddenKey {
    /// The dotted key, or the name of a list such as `window`.
    pub key: &'static str,
    /// The location of the overridden value.
    pub location: FileLocation,
    /// The location of the overriding value, which a later file may override in turn.
    pub overridden_by: FileLocation,
}

impl fmt::Display for OverriddenKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, location: place, overridden_by: by } = self;
        let (file, other) = (place.file.display(), by.file.display());
        write!(out, "{file}:{}: {key} is overridden by {other}:{}", place.line, by.line)
    }
}
