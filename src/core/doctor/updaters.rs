//! Facts about other programs that update this machine, as input for `doctor`.

/// The activity of unattended-upgrades on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unattended {
    /// unattended-upgrades is not installed, or is disabled.
    #[default]
    Nothing,
    /// unattended-upgrades installs updates, but does not reboot.
    Installs,
    /// unattended-upgrades installs updates and reboots the machine.
    Reboots,
}

/// The activity of cron-apt on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CronApt {
    /// cron-apt is not installed, or only downloads updates, which is its default.
    #[default]
    Nothing,
    /// One of cron-apt's configured actions installs updates.
    Installs,
}

/// The state of `PackageKit`'s offline updates on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PackageKit {
    /// `PackageKit` cannot install updates at a reboot.
    #[default]
    Nothing,
    /// `PackageKit` could install updates at a reboot, but no user has requested one.
    Idle,
    /// A user has requested an offline update for the next reboot.
    Waits,
}

/// The programs other than lockkeeper that update a machine automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Neighbours {
    pub unattended_upgrades: Unattended,
    /// unattended-upgrades was disabled in favour of lockkeeper.
    pub switched_over: bool,
    pub cron_apt: CronApt,
    pub package_kit: PackageKit,
    /// snapd automatically refreshes installed snaps.
    pub snaps: bool,
}

impl CronApt {
    /// Determines cron-apt's activity from its action files, in which each line holds arguments for
    /// apt-get; see cron-apt(8).
    #[must_use]
    pub fn of(actions: &str) -> Self {
        const INSTALL: [&str; 5] =
            ["upgrade", "dist-upgrade", "full-upgrade", "install", "dselect-upgrade"];
        let harmless = |word: &str| match word.strip_prefix("--") {
            Some(long) => ["download-only", "simulate", "dry-run", "just-print"].contains(&long),
            None => word.starts_with('-') && !word.starts_with("-o") && word.contains(['d', 's']),
        };
        let installs = |line: &str| {
            let mut words = line.split_whitespace();
            !line.trim_start().starts_with('#')
                && words.clone().any(|word| INSTALL.contains(&word))
                && !words.any(harmless)
        };
        if actions.lines().any(installs) { Self::Installs } else { Self::Nothing }
    }
}
