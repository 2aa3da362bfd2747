//! What is known about other updaters on this machine.

/// What unattended-upgrades does on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unattended {
    /// It is not installed, or told not to run.
    #[default]
    Nothing,
    /// It installs.
    Installs,
    /// It installs, and reboots.
    Reboots,
}

/// What cron-apt does on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CronApt {
    /// It is not there, or downloads at most, as it comes.
    #[default]
    Nothing,
    /// One of its actions installs.
    Installs,
}

/// What `PackageKit` does on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PackageKit {
    /// It installs nothing at a reboot.
    #[default]
    Nothing,
    /// It would install what a user asks for at a reboot.
    Idle,
    /// A user has asked for it.
    Waits,
}

/// Programs that update a machine by themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Neighbours {
    /// What unattended-upgrades does here.
    pub unattended_upgrades: Unattended,
    /// It was put out of work for lockkeeper.
    pub switched_over: bool,
    /// What cron-apt does here.
    pub cron_apt: CronApt,
    /// What `PackageKit` does here.
    pub package_kit: PackageKit,
    /// snapd refreshes snaps that are installed.
    pub snaps: bool,
}

impl CronApt {
    /// By its actions: lines of arguments for apt-get (cron-apt(8)).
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
