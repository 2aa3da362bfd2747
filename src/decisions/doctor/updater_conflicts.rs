//! `doctor` findings about other programs that update this machine, such as unattended-upgrades.

use lockkeeper_conditions::findings::{FindingCode, FindingSeverity};

use super::{
    facts::{DoctorMachineFacts, UpdateStrategyKind},
    finding::{DoctorFinding, finding},
    updaters::{CronAptActivity, PackageKitActivity, UnattendedUpgradesActivity},
};

pub(super) fn diagnose_updater_conflicts(machine: &DoctorMachineFacts) -> Vec<DoctorFinding> {
    let updaters = match &machine.other_updaters {
        Ok(found) => found,
        Err(why) => {
            let text =
                format!("cannot determine whether other programs update this machine: {why}");
            return vec![finding(FindingCode::NeighboursUnknown, text)];
        }
    };
    let is_enabled = machine.is_enabled();
    // While lockkeeper is off, another updater is welcome, so report it only as a note.
    let adjust_severity = |finding: DoctorFinding| {
        let severity = if is_enabled { finding.severity } else { FindingSeverity::Note };
        DoctorFinding { severity, ..finding }
    };
    let no_updater = matches!(machine.mode, Ok(UpdateStrategyKind::Off | UpdateStrategyKind::Left))
        && updaters.switched_over
        && updaters.unattended_upgrades == UnattendedUpgradesActivity::Inactive;
    [
        no_updater.then(|| no_updater_finding(machine)),
        diagnose_unattended_upgrades(updaters.unattended_upgrades, is_enabled).map(adjust_severity),
        diagnose_cron_apt(updaters.cron_apt).map(adjust_severity),
        diagnose_package_kit(updaters.package_kit).map(adjust_severity),
        updaters.snaps.then(snap_refresh_finding),
        updaters
            .containers
            .podman
            .then(|| {
                container_updater_finding(
                    "podman-auto-update.timer",
                    "systemctl disable --now podman-auto-update.timer",
                )
            })
            .map(adjust_severity),
        updaters
            .containers
            .watchtower
            .then(|| {
                container_updater_finding(
                    "Watchtower",
                    "docker ps | grep watchtower  # remove that container",
                )
            })
            .map(adjust_severity),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn no_updater_finding(machine: &DoctorMachineFacts) -> DoctorFinding {
    let text = "nothing installs updates here: unattended-upgrades was disabled in favour of lockkeeper, whose strategy is \"off\"";
    let switch_on = match machine.mode {
        Ok(UpdateStrategyKind::Left) => "rebootctl join STRING  # or else",
        _ => "editor /etc/lockkeeper/lockkeeper.toml  # choose a strategy, or else",
    };
    finding(FindingCode::NobodyUpdates, text).with_commands([
        switch_on,
        "rm /etc/apt/apt.conf.d/99lockkeeper  # enable unattended-upgrades again",
    ])
}

fn diagnose_unattended_upgrades(
    activity: UnattendedUpgradesActivity,
    is_enabled: bool,
) -> Option<DoctorFinding> {
    let finding = match activity {
        UnattendedUpgradesActivity::Inactive => return None,
        UnattendedUpgradesActivity::Reboots if is_enabled => {
            let text = "unattended-upgrades installs updates and reboots independently of lockkeeper: without a slot, \
                outside the windows, and with no rollback";
            finding(FindingCode::UnattendedUpgradesReboots, text)
        }
        UnattendedUpgradesActivity::Installs | UnattendedUpgradesActivity::Reboots => {
            let text = "unattended-upgrades installs updates independently of lockkeeper: without a slot, outside the \
                windows, and with no rollback";
            finding(FindingCode::UnattendedUpgradesRuns, text)
        }
    };
    let dry_run = "rebootctl migrate unattended-upgrades --dry-run  # shows its settings, and which have no equivalent";
    let switch = "rebootctl migrate unattended-upgrades --switch-over";
    let commands = [Some(dry_run), is_enabled.then_some(switch)];
    Some(finding.with_commands(commands.into_iter().flatten()))
}

fn diagnose_cron_apt(activity: CronAptActivity) -> Option<DoctorFinding> {
    let text = "cron-apt installs updates independently of lockkeeper: without a slot, outside the windows, and with no rollback";
    let commands = [
        "grep -rn upgrade /etc/cron-apt/action.d  # add -d where it is missing, or else".to_owned(),
        "apt-get remove cron-apt".to_owned(),
    ];
    (activity == CronAptActivity::Installs)
        .then(|| finding(FindingCode::CronAptRuns, text).with_commands(commands))
}

fn diagnose_package_kit(activity: PackageKitActivity) -> Option<DoctorFinding> {
    let mask = "systemctl mask packagekit-offline-update.service".to_owned();
    if activity == PackageKitActivity::UpdatePending {
        let text = "a user has requested an offline update: PackageKit will install it at the next reboot, even one by \
            lockkeeper, and then reboot once more";
        let cancel = "busctl call org.freedesktop.PackageKit /org/freedesktop/PackageKit \
                      org.freedesktop.PackageKit.Offline Cancel  # cancels this update";
        return Some(
            finding(FindingCode::PackageKitWaits, text).with_commands([cancel.to_owned(), mask]),
        );
    }
    let text = "PackageKit can install updates at a reboot if a user requests it (system-update.target); no update is requested now";
    (activity == PackageKitActivity::Idle)
        .then(|| finding(FindingCode::PackageKit, text).with_commands([mask]))
}

fn container_updater_finding(program: &str, command: &str) -> DoctorFinding {
    let text = format!(
        "{program} can update containers too, without a health check, and install an image that lockkeeper has rolled back"
    );
    finding(FindingCode::ContainerUpdaterRuns, text).with_commands([command])
}

fn snap_refresh_finding() -> DoctorFinding {
    let text = "snapd refreshes the snaps of this machine, and restarts their services, without a slot \
                and outside the windows";
    finding(FindingCode::SnapsRefresh, text).with_commands([
        "rebootctl init --snaps lockkeeper  # refreshes them in this machine's turn",
    ])
}

#[cfg(test)]
mod tests {
    use super::{
        FindingSeverity::{Note, Trouble, Warning},
        UpdateStrategyKind::{Fleet, Off, Standalone},
        *,
    };
    use crate::{testing::healthy_machine_facts, updaters::OtherUpdaters};

    #[track_caller]
    fn assert_findings(
        mode: UpdateStrategyKind,
        neighbours: OtherUpdaters,
        expected: &[(&str, FindingSeverity)],
    ) {
        let machine = DoctorMachineFacts {
            mode: Ok(mode),
            other_updaters: Ok(neighbours),
            ..healthy_machine_facts()
        };
        let found = diagnose_updater_conflicts(&machine);
        assert!(found.iter().all(|finding| !finding.commands.is_empty()), "{found:?}");
        let codes = found.iter().map(|finding| (finding.code.as_str(), finding.severity));
        assert_eq!(codes.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn severity_of_unattended_upgrades_depends_on_the_strategy() {
        let with_activity =
            |unattended_upgrades| OtherUpdaters { unattended_upgrades, ..OtherUpdaters::default() };
        let runs = with_activity(UnattendedUpgradesActivity::Installs);
        let reboots = with_activity(UnattendedUpgradesActivity::Reboots);
        assert_findings(Fleet, runs, &[("unattended-upgrades-runs", Warning)]);
        assert_findings(Off, runs, &[("unattended-upgrades-runs", Note)]);
        assert_findings(Off, reboots, &[("unattended-upgrades-runs", Note)]);
        assert_findings(Standalone, reboots, &[("unattended-upgrades-reboots", Trouble)]);
        assert_findings(Standalone, OtherUpdaters::default(), &[]);
    }

    #[test]
    fn machine_without_any_updater_gets_a_warning() {
        let switched = OtherUpdaters { switched_over: true, ..OtherUpdaters::default() };
        assert_findings(Off, switched, &[("nobody-updates", Warning)]);
        assert_findings(Standalone, switched, &[]);
        let left =
            DoctorMachineFacts { mode: Ok(UpdateStrategyKind::Left), ..healthy_machine_facts() };
        assert!(no_updater_finding(&left).commands[0].starts_with("rebootctl join"));
        let on =
            OtherUpdaters { unattended_upgrades: UnattendedUpgradesActivity::Installs, ..switched };
        assert_findings(Off, on, &[("unattended-upgrades-runs", Note)]);
    }

    #[test]
    fn cron_apt_package_kit_and_snaps_are_reported() {
        let all = OtherUpdaters {
            cron_apt: CronAptActivity::Installs,
            package_kit: PackageKitActivity::Idle,
            snaps: true,
            ..OtherUpdaters::default()
        };
        let found = [("cron-apt-runs", Warning), ("package-kit", Note), ("snaps-refresh", Note)];
        assert_findings(Fleet, all, &found);
        let waits = OtherUpdaters {
            package_kit: PackageKitActivity::UpdatePending,
            ..OtherUpdaters::default()
        };
        assert_findings(Fleet, waits, &[("package-kit-waits", Warning)]);
        assert_findings(Off, waits, &[("package-kit-waits", Note)]);
    }

    #[test]
    fn cron_apt_installs_only_where_an_action_says_so() {
        for (actions, expected) in [
            ("", CronAptActivity::Inactive),
            ("update -o quiet=2\n", CronAptActivity::Inactive),
            (
                "autoclean -y\ndist-upgrade -d -y -o APT::Get::Show-Upgraded=true\n",
                CronAptActivity::Inactive,
            ),
            ("dist-upgrade -qyd\n", CronAptActivity::Inactive),
            ("upgrade --download-only -y\n", CronAptActivity::Inactive),
            ("# upgrade -y\n", CronAptActivity::Inactive),
            ("update\nupgrade -y -o Dpkg::Options::=--force-confold\n", CronAptActivity::Installs),
            ("dist-upgrade -y -oDir::Cache=/var/d\n", CronAptActivity::Installs),
        ] {
            assert_eq!(CronAptActivity::from_action_files(actions), expected, "{actions}");
        }
    }
}
