//! The keys of a machine's configuration, which are also the settings that the programs read.
//! CONTRIBUTING.md tells how to add one.

mod cycle;
mod lock;
mod updates;

use lockkeeper_core::{
    cycle::policy::UnreadableSettings,
    digest::encode_hex,
    lock::semaphore::ETCD_MEMBERS_GROUP,
    window::{MaintenanceFreeze, MaintenanceSchedule, MaintenanceWindow},
};
use lockkeeper_selection::age::MinimumAge;
use sha2::{Digest as _, Sha256};

pub use self::{cycle::*, lock::*, updates::*};
use super::{
    choices::choices,
    entries::table_list,
    keys::keys,
    notify::NotifySettings,
    probes::{HealthProbe, build_probe},
    value::keyword,
    windows::{build_freeze, build_window},
};

keys! {
    /// The complete configuration of a machine. The default is that of a machine without files.
    struct Settings {
        /// What lockkeeper may do with this machine. `"off"` looks for updates and stages them
        /// (downloads and checks them), nothing else. `"reboot"` installs updates and reboots,
        /// without a lock, for a single machine. `"etcd-lock"` does so while the machine holds a
        /// slot of its group in etcd, `"fleet-lock"` while it holds a slot from a
        /// [FleetLock server](fleet-lock.md): airlock, poseidon's, or lockkeeper-hub.
        strategy: Strategy = Strategy::Off, keyword();
        check: UpdateCheckSettings;
        /// `None` without `channel.name`.
        channel: Option<ChannelSettings>;
        download: DownloadSettings;
        lock: RebootLockSettings;
        etcd: EtcdSettings;
        fleet: FleetSettings;
        fleet_lock: FleetLockSettings;
        notify: NotifySettings;
        blockers: BlockerSettings;
        drain: DrainSettings;
        balancer: BalancerSettings;
        hooks: HookSettings;
        reboot: RebootSettings;
        verify: HealthVerifySettings;
        schedule: ScheduleSettings;
        packages: PackageSettings;
        canary: CanarySettings;
        services: ServiceRestartSettings;
        workloads: WorkloadSettings;
        containers: ContainerSettings;
        snaps: SnapSettings;
        slots: ImageSlotSettings;
        /// [Maintenance windows](schedules.md): any number. Without any, updates may begin at any
        /// time.
        windows as "window": Vec<MaintenanceWindow> = Vec::new(), table_list(build_window);
        /// Freeze dates: any number. No update begins from the first to the last date.
        freezes as "freeze": Vec<MaintenanceFreeze> = Vec::new(), table_list(build_freeze);
        /// [Probes](health.md#probes): any number. Each has one of `http`, `tcp` and `command`, and
        /// must succeed for the machine to be healthy.
        probes as "probe": Vec<HealthProbe> = Vec::new(), table_list(build_probe);
        unreadable: UnreadableSettings;
    }
}

choices! {
    #[derive(serde::Serialize, serde::Deserialize)]
    Strategy, "strategy": {
        Off = "off", Reboot = "reboot", EtcdLock = "etcd-lock", FleetLock = "fleet-lock"
    }
}

/// The schema version of a stored [`LockSelection`].
pub const LOCK_SELECTION_SCHEMA: u32 = 1;
/// The name of the file in the agent's state directory that stores the [`LockSelection`].
pub const LOCK_SELECTION_FILE: &str = "lock.json";

/// The machine's own token, which `rebootctl join` writes.
pub const HUB_TOKEN_FILE: &str = "/etc/lockkeeper/hub-token";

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

impl LockSelection {
    /// Returns whether both selections refer to the same lock, so that a slot held under one is
    /// valid under the other. Connection details such as credentials and timeouts may differ.
    #[must_use]
    pub fn is_same_lock(&self, other: &Self) -> bool {
        // A joined machine's token is valid at one hub only, so another address is that hub's new one.
        let has_joined = |lock: &Self| lock.fleet_lock.token_file == Some(HUB_TOKEN_FILE.into());
        self.strategy == other.strategy
            && self.lock == other.lock
            && self.etcd.endpoints == other.etcd.endpoints
            && self.etcd.prefix == other.etcd.prefix
            && (self.fleet_lock.url == other.fleet_lock.url
                || (has_joined(self) && has_joined(other)))
    }
}

impl Settings {
    /// Returns whether the machine takes turns with others, at etcd or a FleetLock server.
    #[must_use]
    pub fn is_in_fleet(&self) -> bool {
        matches!(self.strategy, Strategy::EtcdLock | Strategy::FleetLock)
    }

    /// Returns whether the machine looks between cycles whether it is in service.
    #[must_use]
    pub fn watches_service(&self) -> bool {
        self.fleet.keep_majority && self.strategy != Strategy::Off
    }

    /// Resets the optional sections that are not in use.
    pub(crate) fn drop_unused_sections(&mut self) {
        self.channel.take_if(|channel| channel.name.is_empty());
        self.blockers.alerts.take_if(|alerts| alerts.url.is_empty());
    }

    /// Combines `[schedule]` with the `[[window]]` and `[[freeze]]` entries.
    #[must_use]
    pub fn maintenance_schedule(&self) -> MaintenanceSchedule {
        let (windows, freezes) = (self.windows.clone(), self.freezes.clone());
        let ScheduleSettings { spread, min_remaining, .. } = self.schedule;
        MaintenanceSchedule { windows, freezes, spread, min_remaining }
    }

    /// Returns where the machine reports without taking part in a lock. With a fleet's strategy, it
    /// reports to its lock.
    #[must_use]
    pub fn report_target(&self) -> ReportTarget {
        match self.strategy {
            Strategy::Off | Strategy::Reboot => self.fleet.report_to,
            Strategy::EtcdLock | Strategy::FleetLock => ReportTarget::None,
        }
    }

    /// Returns a hash of all settings that affect package selection. A plan is not applied if this
    /// hash has changed since the plan was made.
    #[must_use]
    pub fn package_selection_hash(&self) -> String {
        let PackageSettings { origins, allow, deny, new_dependencies, removals, phased, .. } =
            &self.packages;
        let CanarySettings { follow, soak, .. } = &self.canary;
        let channel = self.channel.as_ref();
        let channel =
            channel.map(|channel| (&channel.name, &channel.root, channel.pacer(), &channel.within));
        let packages = (origins, allow, deny, new_dependencies, removals, phased);
        let all = (packages, follow, soak, channel);
        // The hash covers `Debug` output: renaming a variant or field of these values changes it.
        // Without a minimum age it is the same as in earlier versions, so staged plans stay valid.
        let age = Some(self.packages.minimum_age()).filter(|age| *age != MinimumAge::default());
        let age = age.map_or_default(|age| format!("{age:?}"));
        let unused =
            Some(self.packages.remove_unused).filter(|unused| *unused != UnusedPolicy::None);
        let unused = unused.map_or("", UnusedPolicy::name);
        encode_hex(&Sha256::digest(format!("{all:?}{age}{unused}")))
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
