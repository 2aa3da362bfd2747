//! The validated settings that the rest of lockkeeper uses, with one struct per configuration
//! section. Fields are named after their configuration keys unless noted.

use std::{path::PathBuf, time::Duration};

use semver::VersionReq;
use sha2::{Digest as _, Sha256};
use url::Url;

pub use super::choices::{
    AfterRollback, ApplyMode, BatteryPolicy, BootCompletePolicy, LoggedInUsersPolicy,
    MeteredPolicy, NewDependencyPolicy, NoRollbackPolicy, OldKernelPolicy, OnFailure, OnOverdue,
    PhasedUpdatePolicy, RemovalPolicy, ReportTarget, ResurrectedPolicy, SnapshotBackend, Strategy,
};
use lockkeeper_core::{
    digest::encode_hex,
    glob::{matches_any_glob, matches_glob},
    lock::semaphore::ETCD_MEMBERS_GROUP,
    packages::origin::AllowedOrigins,
    reboot::{reboot_kind::FastRebootMode, stale::StaleRestartMode},
    window::MaintenanceSchedule,
};
use lockkeeper_fleet::missing::MissingMachinePolicy;
use lockkeeper_selection::age::MinimumAge;

use super::{notify::NotifySettings, probes::HealthProbe, rate::DownloadRate};

/// The complete, validated configuration of a machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    pub strategy: Strategy,
    pub check: UpdateCheckSettings,
    /// The release channel that this node follows; `None` by default.
    pub channel: Option<ChannelSettings>,
    pub download: DownloadSettings,
    pub lock: RebootLockSettings,
    pub etcd: EtcdSettings,
    /// `[fleet]`: how to treat machines that have stopped reporting, with strategy `etcd-lock`. The
    /// keys are `forget_after` (default 30d) and `free_slots_after` (default never); 0s means
    /// never.
    pub fleet: MissingMachinePolicy,
    /// `fleet.report_to`; see [`Settings::report_target`].
    pub report_to: ReportTarget,
    /// `fleet.accept_orders`.
    pub accept_orders: bool,
    /// `fleet.security_limit`: how long a security update may wait; zero for no limit.
    pub security_limit: Duration,
    pub fleet_lock: FleetLockSettings,
    pub notify: NotifySettings,
    pub blockers: BlockerSettings,
    pub drain: DrainSettings,
    pub balancer: BalancerSettings,
    pub hooks: HookSettings,
    pub reboot: RebootSettings,
    pub verify: HealthVerifySettings,
    /// The `[[probe]]` entries.
    pub probes: Vec<HealthProbe>,
    /// The `[schedule]` section, combined with the `[[window]]` and `[[freeze]]` entries.
    pub schedule: MaintenanceSchedule,
    pub packages: PackageSettings,
    pub canary: CanarySettings,
    pub services: ServiceRestartSettings,
    pub workloads: WorkloadSettings,
    pub containers: ContainerSettings,
    pub slots: ImageSlotSettings,
}

/// `[check]`: when to check for updates.
#[derive(Clone, Debug, PartialEq)]
pub struct UpdateCheckSettings {
    /// The delay between the agent's start and the first update check (default 7m).
    pub first: Duration,
    /// The time between update checks (default 45m; at least 10s).
    pub interval: Duration,
    /// The maximum jitter that is added to or subtracted from each check delay (default 5m; at most
    /// `interval`). It may exceed `first`, but a delay is never negative.
    pub spread: Duration,
}

/// `[channel]`: the release channel that determines this node's software (docs/channels.md).
#[derive(Clone, Debug, PartialEq)]
pub struct ChannelSettings {
    /// The channel's name, such as `stable`.
    pub name: String,
    /// The channel's mirrors, preferred mirror first; at least one.
    pub urls: Vec<Url>,
    /// The file with the channel's initial root of trust (default
    /// `/etc/lockkeeper/channel.root.json`).
    pub root: PathBuf,
    /// CA certificates for verifying the channel's servers (default: the system's trust store).
    pub ca_file: Option<PathBuf>,
    /// From `graph_url` or `omaha_url`: an optional server that decides which release may be
    /// installed next.
    pub pacer: Option<PacingServer>,
    /// The range of release versions that this node may install (default: all).
    pub within: Option<VersionReq>,
    /// Whether to install the packages that the channel keeps, for which only its release key vouches.
    pub trust_packages: bool,
}

/// An update server that paces a rollout by deciding which release may be installed next.
#[derive(Clone, Debug, PartialEq)]
pub enum PacingServer {
    /// A server that uses the Cincinnati protocol, from `graph_url`.
    Graph(Url),
    /// A server that uses the Omaha protocol.
    Omaha {
        /// The Omaha server's URL, from `omaha_url`.
        url: Url,
        /// The application id on the Omaha server, from `omaha_app`.
        app: String,
    },
}

impl PacingServer {
    #[must_use]
    pub const fn url(&self) -> &Url {
        match self {
            Self::Graph(url) | Self::Omaha { url, .. } => url,
        }
    }
}

/// `[download]`: restrictions on downloads.
#[derive(Clone, Debug, PartialEq)]
pub struct DownloadSettings {
    /// The maximum download rate, applied separately to package lists, packages and channel files
    /// (default: unlimited). Image downloads are not limited.
    pub limit: Option<DownloadRate>,
    /// Whether to download over a metered connection (default `go`).
    pub on_metered: MeteredPolicy,
}

/// `[lock]`: the reboot lock.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct RebootLockSettings {
    /// From `group`: the lock groups of this node, sorted (default `default`). Each name matches
    /// `^[a-zA-Z0-9.-]+$`, and there are at most `MAX_GROUPS_PER_NODE`.
    pub groups: Vec<String>,
    /// How long to wait after a slot is released before admitting the next node (default 0s).
    /// etcd's minimum lease is about 2s.
    pub settle: Duration,
    /// How long this node is expected to hold a lock slot at most (default 1h). After that, waiting
    /// nodes mark it as overdue.
    pub expected: Duration,
    /// How this node treats an overdue slot holder while waiting for the lock (default `wait`).
    pub on_overdue: OnOverdue,
    /// With `on_overdue = "quarantine"`, the maximum number of overdue slot holders that this node
    /// disregards (default 1).
    pub max_quarantined: u32,
}

impl RebootLockSettings {
    /// Returns how many overdue slot holders this node may disregard when it takes the lock.
    #[must_use]
    pub const fn quarantine_limit(&self) -> u32 {
        match self.on_overdue {
            OnOverdue::Wait => 0,
            OnOverdue::Quarantine => self.max_quarantined,
        }
    }
}

/// `[etcd]`: the connection to etcd, used with strategy `etcd-lock`.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct EtcdSettings {
    /// At least one etcd URL, either all `http://host:port` or all `https://host:port` (default
    /// `http://127.0.0.1:2379`).
    pub endpoints: Vec<String>,
    /// The prefix of all of lockkeeper's keys in etcd (default `/lockkeeper/v1`).
    pub prefix: String,
    /// The timeout of a single etcd request (default 5s).
    pub timeout: Duration,
    /// The CA of etcd's certificates. Set if and only if the endpoints use `https`.
    #[serde(default)]
    pub ca_file: Option<PathBuf>,
    /// This node's client certificate for etcd. Set together with `key_file`.
    #[serde(default)]
    pub cert_file: Option<PathBuf>,
    /// The private key of the client certificate.
    #[serde(default)]
    pub key_file: Option<PathBuf>,
    /// The etcd user that this node logs in as. Set together with `password_file`.
    #[serde(default)]
    pub user: Option<String>,
    /// A file with the etcd user's password.
    #[serde(default)]
    pub password_file: Option<PathBuf>,
}

/// `[fleet_lock]`: the connection to a FleetLock server, used with strategy `fleet-lock`.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct FleetLockSettings {
    /// The FleetLock server's base URL, without the protocol's paths. Required with strategy
    /// `fleet-lock`.
    pub url: String,
    /// The URL of an HTTP proxy; empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub proxy: String,
    /// A file with a bearer token for the FleetLock server.
    pub token_file: Option<PathBuf>,
    /// CA certificates for verifying the FleetLock server (default: the system's trust store).
    pub ca_file: Option<PathBuf>,
    /// This node's client certificate for the FleetLock server. Set together with `key_file`.
    pub cert_file: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key_file: Option<PathBuf>,
    /// The time between requests for a slot, unless the server sends `Retry-After` (default 30s).
    pub interval: Duration,
    /// The timeout of a single request. The default is as long as 1m because Poseidon's FleetLock
    /// server drains a node before it responds.
    pub timeout: Duration,
}

/// `[blockers]`: conditions that postpone an update cycle.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockerSettings {
    /// How logged-in users affect an update cycle (default `warn`).
    pub users: LoggedInUsersPolicy,
    /// How long before the disruption logged-in users are warned (default 1m).
    pub notice: Duration,
    /// How long after its start a command over SSH is waited for (default 15m).
    pub ssh_commands: Duration,
    /// No cycle starts while a unit that matches one of these globs is running (default: apt's
    /// daily services).
    pub units: Vec<String>,
    /// Whether running on battery blocks an update cycle (default `ignore`).
    pub battery: BatteryPolicy,
    /// From the `alerts_*` keys: a server whose firing alerts block update cycles; `None` by
    /// default.
    pub alerts: Option<AlertSettings>,
}

/// A Prometheus server that is queried for firing alerts.
#[derive(Clone, Debug, PartialEq)]
pub struct AlertSettings {
    /// `alerts_url`: the Prometheus server's base URL.
    pub url: String,
    /// `alerts_ignore`: globs for the names of alerts that do not block a cycle (default none).
    pub ignore: Vec<String>,
    /// `alerts_ca_file`: a PEM file with the CA of the Prometheus server's certificate.
    pub ca_file: Option<PathBuf>,
    /// `alerts_token_file`: a file with a bearer token for the Prometheus server.
    pub token_file: Option<PathBuf>,
}

/// `[drain]`: taking the node out of service before an update.
#[derive(Clone, Debug, PartialEq)]
pub struct DrainSettings {
    /// The time between publishing "draining" and the first disruption (default 5s).
    pub wait: Duration,
}

/// `[balancer]`: the information that this node publishes for load balancers, with strategy
/// `etcd-lock`.
#[derive(Clone, Debug, PartialEq)]
pub struct BalancerSettings {
    /// The address at which load balancers reach this node (default: the local address of its
    /// connection to etcd).
    pub address: Option<String>,
}

/// `[hooks]`: settings for the admin's programs that run at fixed points of an update cycle.
#[derive(Clone, Debug, PartialEq)]
pub struct HookSettings {
    /// A hook that runs longer than this is killed and counts as failed (default 5m).
    pub timeout: Duration,
    /// Timeouts for individual hooks, by `POINT/NAME` glob. The first match wins.
    pub timeouts: Vec<(String, Duration)>,
    /// `POINT/NAME` globs for hooks whose failure does not affect the cycle.
    pub advisory: Vec<String>,
}

impl HookSettings {
    /// Returns the timeout of a hook, given as `POINT/NAME`, such as `pre-apply/10-pool`.
    #[must_use]
    pub fn timeout_for(&self, hook: &str) -> Duration {
        let matching = self.timeouts.iter().find(|(glob, _)| matches_glob(glob, hook));
        matching.map_or(self.timeout, |(_, limit)| *limit)
    }

    /// Returns whether a hook is advisory, which means that its failure does not affect the cycle.
    #[must_use]
    pub fn is_advisory(&self, hook: &str) -> bool {
        matches_any_glob(&self.advisory, hook)
    }
}

/// `[reboot]`: how the machine is rebooted.
#[derive(Clone, Debug, PartialEq)]
pub struct RebootSettings {
    /// Which faster kinds of reboot (soft-reboot, kexec) may be used when they are sufficient
    /// (default `never`).
    pub fast: FastRebootMode,
    /// If a requested reboot has not happened after this time, it is requested again (default 10m).
    pub timeout: Duration,
    /// Whether a new kernel is checked, booted once, and left if it fails (default true).
    pub kernel_trial: bool,
    /// A new kernel's trial boot is reset after this long without progress (default 10m).
    pub kernel_deadline: Duration,
}

/// `[verify]`: the health check after an update.
#[derive(Clone, Debug, PartialEq)]
pub struct HealthVerifySettings {
    /// How long to wait for systemd and the container engines to start workloads by themselves,
    /// before lockkeeper starts them (default 60s).
    pub grace: Duration,
    /// How long the node must be continuously healthy after an update (default 30s).
    pub settle: Duration,
    /// The update has failed if the node is not healthy within this time (default 10m; longer than
    /// `settle`).
    pub timeout: Duration,
    /// A program in `health.d` fails if it runs longer than this (default 30s).
    pub check_timeout: Duration,
    /// The update has failed if something that it changed fails with the same error for this long
    /// (default 1m; zero for never).
    pub fail_fast: Duration,
    /// Glob patterns of the baseline's facts that are not checked, such as `port 8080/tcp`.
    pub ignore: Vec<String>,
    /// Whether to run the checks of greenboot and health-checker as well (default true).
    pub foreign_checks: bool,
    /// Whether the node must reach `boot-complete.target` to be healthy (default `ignore`).
    pub boot_complete: BootCompletePolicy,
}

/// `[packages]`: which packages are updated, and how they are installed and rolled back.
#[derive(Clone, Debug, PartialEq)]
pub struct PackageSettings {
    /// The archives that packages may come from (default `distribution`).
    pub origins: AllowedOrigins,
    /// Only packages that match one of these globs are updated. An empty list allows all packages.
    pub allow: Vec<String>,
    /// Packages that match one of these globs are never updated.
    pub deny: Vec<String>,
    /// Whether an update may install new packages as dependencies (default `allow`).
    pub new_dependencies: NewDependencyPolicy,
    /// Whether an update may remove installed packages (default `refuse`).
    pub removals: RemovalPolicy,
    /// Whether this machine waits for its turn in a phased update (default `respect`).
    pub phased: PhasedUpdatePolicy,
    /// `min_age` and `min_security_age` (default 0s).
    pub min_age: MinimumAge,
    /// Whether packages are installed while services run or in a dedicated boot (default `online`).
    pub apply: ApplyMode,
    /// Whether to roll back after a failed update (default `roll-back`).
    pub on_failure: OnFailure,
    /// Whether the group stays halted after a rollback (default `halt`).
    pub after_rollback: AfterRollback,
    /// Whether to accept a plan even though the installed version of one of its packages cannot be
    /// saved for rollback (default `allow`).
    pub without_way_back: NoRollbackPolicy,
    /// Whether to remove kernels that are no longer needed (default `remove`).
    pub old_kernels: OldKernelPolicy,
    /// The kind of root file system snapshot to use for rollback (default `off`).
    pub snapshot: SnapshotBackend,
    /// How long the last confirmed update can still be rolled back (default 3d).
    pub keep_rollback: Duration,
    /// Globs for the paths in `/etc` that a rollback neither saves nor restores.
    pub never_restore: Vec<String>,
    /// How long to wait for another running package manager before refusing a transaction (default
    /// 5m).
    pub lock_wait: Duration,
    /// A maintainer script that makes no progress for this long is reported (default 10m).
    pub stalled_after: Duration,
}

impl PackageSettings {
    /// Returns the effective policy for plans that could not be rolled back. With `on_failure =
    /// "stay"`, failed updates are not rolled back anyway, so such plans are allowed.
    #[must_use]
    pub fn policy_if_rollback_impossible(&self) -> NoRollbackPolicy {
        match self.on_failure {
            OnFailure::RollBack => self.without_way_back,
            OnFailure::Stay => NoRollbackPolicy::Allow,
        }
    }
}

/// `[canary]`: lets nodes install only package versions that canary nodes have verified.
#[derive(Clone, Debug, PartialEq)]
pub struct CanarySettings {
    /// Whether this node publishes the versions that it has verified, for nodes that follow its
    /// groups (default false).
    pub publish: bool,
    /// The lock group whose nodes must have verified a version before this node installs it.
    pub follow: Option<String>,
    /// How long this node must have known of a verified version before installing it (default 1d;
    /// at most 90d).
    pub soak: Duration,
}

/// `[services]`: how to handle services that still use files that an update has replaced.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceRestartSettings {
    /// Whether stale services are restarted, only listed, or not detected at all (default `auto`).
    pub restart: StaleRestartMode,
    /// Globs for units that are never restarted for using replaced files.
    pub never: Vec<String>,
    /// Globs for units that require a reboot instead of a restart when they use replaced files.
    pub by_reboot: Vec<String>,
}

/// `[workloads]`: which units and containers are restored and verified after an update.
#[derive(Clone, Debug, PartialEq)]
pub struct WorkloadSettings {
    /// Globs for units and containers that are neither restored nor verified.
    pub ignore: Vec<String>,
    /// How to treat a container that had been stopped, but that its engine has started again
    /// (default `report`).
    pub resurrected: ResurrectedPolicy,
    /// Globs for lingering users whose units and containers are restored and verified like the
    /// system's (default none).
    pub users: Vec<String>,
    /// Globs for units and containers that are restarted even if a cluster manager may have moved
    /// them to another node (default none).
    pub start_anyway: Vec<String>,
}

/// `[containers]`: which container images are pulled and updated.
#[derive(Clone, Debug, PartialEq)]
pub struct ContainerSettings {
    /// Globs for image references to pull in advance, if a running container refers to them by tag
    /// (default none).
    pub pull: Vec<String>,
    /// Globs for image references that are pulled in advance and whose containers are recreated
    /// while the node holds a lock slot (default none).
    pub update: Vec<String>,
}

impl ContainerSettings {
    /// Returns the globs of all images to pull: those in `pull` and those in `update`.
    #[must_use]
    pub fn image_globs_to_pull(&self) -> Vec<String> {
        self.pull.iter().chain(&self.update).cloned().collect()
    }
}

/// The schema version of a stored [`LockSelection`].
pub const LOCK_SELECTION_SCHEMA: u32 = 1;
/// The name of the file in the agent's state directory that stores the [`LockSelection`].
pub const LOCK_SELECTION_FILE: &str = "lock.json";

/// The settings that select this node's lock. They must not change while the node holds a slot or
/// is queued for one.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct LockSelection {
    /// The schema version, [`LOCK_SELECTION_SCHEMA`].
    pub schema: u32,
    pub strategy: Strategy,
    pub lock: RebootLockSettings,
    pub etcd: EtcdSettings,
    #[serde(default)]
    pub fleet_lock: FleetLockSettings,
}

impl Default for FleetLockSettings {
    fn default() -> Self {
        Settings::default().fleet_lock
    }
}

impl LockSelection {
    /// Returns whether both selections refer to the same lock, so that a slot held under one is
    /// valid under the other. Connection details such as credentials and timeouts may differ.
    #[must_use]
    pub fn is_same_lock(&self, other: &Self) -> bool {
        self.strategy == other.strategy
            && self.lock == other.lock
            && self.etcd.endpoints == other.etcd.endpoints
            && self.etcd.prefix == other.etcd.prefix
            && self.fleet_lock.url == other.fleet_lock.url
    }
}

/// `[slots]`: image slots, which hold whole systems next to the machine's own (docs/images.md).
#[derive(Clone, Debug, PartialEq)]
pub struct ImageSlotSettings {
    /// The machine is reset if an image on trial is not confirmed within this time after its initrd
    /// starts (default 10m; 30s to 1h). In an update cycle, the `[verify]` times are added.
    pub deadline: Duration,
    /// Paths under `/etc` that are copied from the running system when an image is staged. The last
    /// component may contain `*`.
    pub carry: Vec<String>,
    /// The machine's directories that every image slot shares. Always includes `/var`, and never
    /// `/boot`.
    pub share: Vec<String>,
}

impl Settings {
    /// Returns where the machine reports without taking part in a lock. With a fleet's strategy, it
    /// reports to its lock.
    #[must_use]
    pub fn report_target(&self) -> ReportTarget {
        match self.strategy {
            Strategy::Off | Strategy::Reboot => self.report_to,
            Strategy::EtcdLock | Strategy::FleetLock => ReportTarget::None,
        }
    }

    /// Returns a hash of all settings that affect package selection. A plan is not applied if this
    /// hash has changed since the plan was made.
    #[must_use]
    pub fn package_selection_hash(&self) -> String {
        let PackageSettings { origins, allow, deny, new_dependencies, removals, phased, .. } =
            &self.packages;
        let CanarySettings { publish: _, follow, soak } = &self.canary;
        let channel = self.channel.as_ref();
        let channel =
            channel.map(|channel| (&channel.name, &channel.root, &channel.pacer, &channel.within));
        let packages = (origins, allow, deny, new_dependencies, removals, phased);
        let all = (packages, follow, soak, channel);
        // The hash covers `Debug` output: renaming a variant or field of these values changes it.
        // Without a minimum age it is the same as in earlier versions, so staged plans stay valid.
        let age = Some(self.packages.min_age).filter(|age| *age != MinimumAge::default());
        let age = age.map(|age| format!("{age:?}")).unwrap_or_default();
        encode_hex(&Sha256::digest(format!("{all:?}{age}")))
    }

    /// Returns every lock group in which this node may hold a slot.
    #[must_use]
    pub fn lock_groups(&self) -> Vec<String> {
        let mut groups = self.lock.groups.clone();
        if self.strategy == Strategy::EtcdLock && !groups.iter().any(|g| g == ETCD_MEMBERS_GROUP) {
            groups.push(ETCD_MEMBERS_GROUP.to_owned());
        }
        groups
    }

    /// Returns the settings that select the lock.
    #[must_use]
    pub fn lock_selection(&self) -> LockSelection {
        LockSelection {
            schema: LOCK_SELECTION_SCHEMA,
            strategy: self.strategy,
            lock: self.lock.clone(),
            etcd: self.etcd.clone(),
            fleet_lock: self.fleet_lock.clone(),
        }
    }

    /// Returns these settings with the lock settings replaced by `selection`.
    #[must_use]
    pub fn with_lock_selection(self, selection: LockSelection) -> Self {
        let LockSelection { schema: _, strategy, lock, etcd, fleet_lock } = selection;
        Self { strategy, lock, etcd, fleet_lock, ..self }
    }
}
