//! Enums for settings whose value is one of a fixed set of keywords, such as `strategy`.

use lockkeeper_core::reboot::{reboot_kind::FastRebootMode, stale::StaleRestartMode};

/// A setting whose value is one of a fixed set of keywords.
pub(super) trait KeywordSetting: Copy + 'static {
    /// The name of the setting in the error for an unknown keyword, as in `unknown strategy "x"`.
    const NAME_IN_ERRORS: &'static str;
    const VARIANTS: &'static [Self];

    /// Returns the keyword that selects this variant in configuration files.
    fn keyword(self) -> &'static str;
}

/// Defines keyword enums. Each entry gives the type name, its description for error messages, and
/// its variants with their keywords.
macro_rules! choices {
    ($(
        $(#[$enum_attr:meta])*
        $name:ident, $description:literal: {
            $($(#[$variant_attr:meta])* $choice:ident = $word:literal,)+
        }
    )+) => {$(
        $(#[$enum_attr])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_attr])* $choice,)+
        }

        impl $name {
            /// All variants, in the order of the manual.
            pub const ALL: [Self; [$($word),+].len()] = [$(Self::$choice,)+];

            /// Returns the keyword that selects this variant in configuration files.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$choice => $word,)+
                }
            }
        }

        impl KeywordSetting for $name {
            const NAME_IN_ERRORS: &'static str = $description;
            const VARIANTS: &'static [Self] = &Self::ALL;

            fn keyword(self) -> &'static str {
                self.name()
            }
        }
    )+};
}

choices! {
    /// Whether lockkeeper installs updates on this machine, and which lock coordinates them.
    #[derive(serde::Serialize, serde::Deserialize)]
    Strategy, "strategy": {
        /// Check for updates and stage them, but never install or reboot. The default.
        Off = "off",
        /// Install and reboot without coordinating with other machines (the lock is a local file).
        Reboot = "reboot",
        /// Install and reboot while holding one of the group's lock slots in etcd.
        EtcdLock = "etcd-lock",
        /// Install and reboot while holding a lock slot from a FleetLock server.
        FleetLock = "fleet-lock",
    }

    /// How a waiting node treats a node that has held its lock slot for longer than expected.
    #[derive(serde::Serialize, serde::Deserialize)]
    #[serde(rename_all = "kebab-case")]
    OnOverdue, "overdue policy": {
        /// Wait until the overdue node releases its slot or an admin unlocks it. The default.
        Wait = "wait",
        /// Stop counting the overdue node, so that more than `max` nodes may be down at once.
        Quarantine = "quarantine",
    }

    /// How logged-in users affect an update cycle.
    LoggedInUsersPolicy, "logged-in users policy": {
        /// Warn logged-in users, and give them time before the machine is disrupted. The default.
        Warn = "warn",
        /// Do not start a cycle while any user is logged in.
        Wait = "wait",
        /// Neither warn logged-in users nor wait for them.
        Ignore = "ignore",
    }

    /// Whether systemd's `boot-complete.target` is part of the health check.
    BootCompletePolicy, "boot-complete policy": {
        /// Do not check `boot-complete.target`. The default.
        Ignore = "ignore",
        /// The node is healthy only once `boot-complete.target` is reached.
        Require = "require",
    }

    /// Whether an update may install packages that are not installed yet.
    NewDependencyPolicy, "new-dependency policy": {
        /// Install new dependencies. The default.
        Allow = "allow",
        /// Keep back updates that need new dependencies.
        Refuse = "refuse",
    }

    /// Whether to download over a metered connection.
    MeteredPolicy, "metered-connection policy": {
        /// Download even if the connection is metered. The default.
        Go = "go",
        /// Postpone downloads until the connection is not metered.
        Wait = "wait",
    }

    /// Whether running on battery blocks an update cycle.
    BatteryPolicy, "battery policy": {
        /// Start cycles regardless of the power source. The default.
        Ignore = "ignore",
        /// Do not start a cycle while the machine runs on battery.
        Wait = "wait",
    }

    /// Whether an update may remove installed packages.
    RemovalPolicy, "removal policy": {
        /// Keep back updates that would remove a package. The default.
        Refuse = "refuse",
        /// Allow removals, except of packages that are essential to the machine.
        Allow = "allow",
    }

    /// How to treat phased updates, which an archive rolls out to a fraction of machines at a time.
    PhasedUpdatePolicy, "phased-update policy": {
        /// Install a phased update only once apt includes this machine in the rollout. The default.
        Respect = "respect",
        /// Install phased updates immediately.
        Ignore = "ignore",
    }

    /// When staged packages are installed.
    ApplyMode, "installation mode": {
        /// Install while services are running, and reboot only if needed. The default.
        Online = "online",
        /// Install during a dedicated boot, before any service starts: systemd.offline-updates(7).
        Offline = "offline",
    }

    /// The action to take on a node after its update has failed.
    OnFailure, "failure policy": {
        /// Roll back to the previous package versions. The default.
        RollBack = "roll-back",
        /// Leave the node as it is until an admin repairs it.
        Stay = "stay",
    }

    /// Whether the group is halted after a failed update has been rolled back.
    AfterRollback, "policy after a rollback": {
        /// The group stays halted until an admin resumes it. The default.
        Halt = "halt",
        /// The group goes on if the quarantine contains the failure.
        Continue = "continue",
    }

    /// Whether to accept an update plan that could not be rolled back.
    NoRollbackPolicy, "no-rollback policy": {
        /// Stage and install the plan even without a rollback. The default.
        Allow = "allow",
        /// Fail staging, with an error that lists the packages that could not be rolled back.
        Refuse = "refuse",
    }

    /// Whether to remove kernels that are no longer needed.
    OldKernelPolicy, "old-kernel policy": {
        /// Remove unneeded kernels once an update is confirmed. The default.
        Remove = "remove",
        /// Leave old kernels installed.
        Keep = "keep",
    }

    /// The kind of root file system snapshot, if any, that is used to roll back an update.
    SnapshotBackend, "snapshot type": {
        /// Take no snapshot, and roll back by reinstalling the previous packages. The default.
        Off = "off",
        /// Snapshot the root btrfs subvolume before each update.
        Btrfs = "btrfs",
        /// Snapshot the root LVM thin volume before each update.
        LvmThin = "lvm-thin",
        /// Snapshot the root ZFS file system before each update.
        Zfs = "zfs",
    }

    /// Where a machine without a fleet's lock sends its record.
    ReportTarget, "report target": {
        /// Nowhere. The default.
        None = "none",
        /// To the etcd of `[etcd]`.
        Etcd = "etcd",
        /// To the hub of `[fleet_lock]`.
        Hub = "hub",
    }

    /// The format of a webhook's request body.
    WebhookFormat, "webhook format": {
        /// lockkeeper's own JSON format. The default.
        Json = "json",
        Slack = "slack",
        Mattermost = "mattermost",
        /// The format for a Microsoft Teams workflow.
        Teams = "teams",
        Discord = "discord",
        Ntfy = "ntfy",
    }

    /// How often the digest (a periodic summary notification) is sent.
    DigestInterval, "digest interval": {
        /// Send the digest every day. The default.
        Daily = "daily",
        /// Send the digest on Mondays.
        Weekly = "weekly",
        Off = "off",
    }

    /// How to treat a container that had been stopped, but that its engine has started again.
    ResurrectedPolicy, "resurrected-container policy": {
        /// Log the container in the journal and leave it running. The default.
        Report = "report",
        /// Stop the container again.
        Stop = "stop",
    }
}

impl KeywordSetting for FastRebootMode {
    const NAME_IN_ERRORS: &'static str = "fast reboot mode";
    const VARIANTS: &'static [Self] = &Self::ALL;

    fn keyword(self) -> &'static str {
        self.name()
    }
}

impl KeywordSetting for StaleRestartMode {
    const NAME_IN_ERRORS: &'static str = "restart mode";
    const VARIANTS: &'static [Self] = &Self::ALL;

    fn keyword(self) -> &'static str {
        self.name()
    }
}
