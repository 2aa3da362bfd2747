//! Facts about other programs that update this machine, as input for `doctor`.

/// The activity of unattended-upgrades on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UnattendedUpgradesActivity {
    /// unattended-upgrades is not installed, or is disabled.
    #[default]
    Inactive,
    /// unattended-upgrades installs updates, but does not reboot.
    Installs,
    /// unattended-upgrades installs updates and reboots the machine.
    Reboots,
}

/// The activity of cron-apt on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CronAptActivity {
    /// cron-apt is not installed, or only downloads updates, which is its default.
    #[default]
    Inactive,
    /// One of cron-apt's configured actions installs updates.
    Installs,
}

/// The state of `PackageKit`'s offline updates on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PackageKitActivity {
    /// `PackageKit` cannot install updates at a reboot.
    #[default]
    Inactive,
    /// `PackageKit` could install updates at a reboot, but no user has requested one.
    Idle,
    /// A user has requested an offline update for the next reboot.
    UpdatePending,
}

/// The programs other than lockkeeper that update a machine automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OtherUpdaters {
    pub unattended_upgrades: UnattendedUpgradesActivity,
    /// unattended-upgrades was disabled in favour of lockkeeper.
    pub switched_over: bool,
    pub cron_apt: CronAptActivity,
    pub package_kit: PackageKitActivity,
    /// snapd automatically refreshes installed snaps.
    pub snaps: bool,
    pub containers: ContainerUpdaters,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerUpdaters {
    /// `podman-auto-update.timer` is enabled.
    pub podman: bool,
    /// Watchtower is running.
    pub watchtower: bool,
}

impl CronAptActivity {
    /// Determines cron-apt's activity from its action files, in which each line holds arguments for
    /// apt-get; see cron-apt(8).
    #[must_use]
    pub fn from_action_files(actions: &str) -> Self {
        const APT_GET_INSTALL_COMMANDS: [&str; 5] =
            ["upgrade", "dist-upgrade", "full-upgrade", "install", "dselect-upgrade"];
        let prevents_install = |word: &str| match word.strip_prefix("--") {
            Some(long) => ["download-only", "simulate", "dry-run", "just-print"].contains(&long),
            None => word.starts_with('-') && !word.starts_with("-o") && word.contains(['d', 's']),
        };
        let installs = |line: &str| {
            let mut words = line.split_whitespace();
            !line.trim_start().starts_with('#')
                && words.clone().any(|word| APT_GET_INSTALL_COMMANDS.contains(&word))
                && !words.any(prevents_install)
        };
        if actions.lines().any(installs) { Self::Installs } else { Self::Inactive }
    }
}
