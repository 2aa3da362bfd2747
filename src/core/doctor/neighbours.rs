//! `doctor` findings about other programs that update this machine, such as unattended-upgrades.

use super::{
    facts::{Machine, Mode},
    finding::{Finding, Severity, note, trouble, warning},
    updaters::{CronApt, PackageKit, Unattended},
};

pub(super) fn examine(machine: &Machine) -> Vec<Finding> {
    let found = match &machine.neighbours {
        Ok(found) => found,
        Err(why) => {
            let text =
                format!("cannot determine whether other programs update this machine: {why}");
            return vec![note("neighbours-unknown", text)];
        }
    };
    let acts = matches!(machine.mode, Ok(Mode::Alone | Mode::Fleet));
    // While lockkeeper is off, another updater is welcome, so report it only as a note.
    let weighed = |finding: Finding| {
        let severity = if acts { finding.severity } else { Severity::Note };
        Finding { severity, ..finding }
    };
    let nobody = matches!(machine.mode, Ok(Mode::Off))
        && found.switched_over
        && found.unattended_upgrades == Unattended::Nothing;
    [
        nobody.then(nobody_updates),
        unattended(found.unattended_upgrades, acts).map(weighed),
        cron_apt(found.cron_apt).map(weighed),
        package_kit(found.package_kit).map(weighed),
        found.snaps.then(snaps),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn nobody_updates() -> Finding {
    let text = "nothing installs updates here: unattended-upgrades was disabled in favour of lockkeeper, whose strategy is \"off\"";
    warning("nobody-updates", text).fix([
        "editor /etc/lockkeeper/lockkeeper.toml  # choose a strategy, or else".to_owned(),
        "rm /etc/apt/apt.conf.d/99lockkeeper  # enable unattended-upgrades again".to_owned(),
    ])
}

fn unattended(does: Unattended, acts: bool) -> Option<Finding> {
    let finding = match does {
        Unattended::Nothing => return None,
        Unattended::Reboots if acts => {
            let text = "unattended-upgrades installs updates and reboots independently of lockkeeper: without a slot, \
                outside the windows, and with no rollback";
            trouble("unattended-upgrades-reboots", text)
        }
        Unattended::Installs | Unattended::Reboots => {
            let text = "unattended-upgrades installs updates independently of lockkeeper: without a slot, outside the \
                windows, and with no rollback";
            warning("unattended-upgrades-runs", text)
        }
    };
    let look = "rebootctl migrate unattended-upgrades --dry-run  # shows its settings, and which have no equivalent";
    let switch = "rebootctl migrate unattended-upgrades --switch-over";
    let commands = [Some(look), acts.then_some(switch)];
    Some(finding.fix(commands.into_iter().flatten().map(str::to_owned)))
}

fn cron_apt(does: CronApt) -> Option<Finding> {
    let text = "cron-apt installs updates independently of lockkeeper: without a slot, outside the windows, and with no rollback";
    let commands = [
        "grep -rn upgrade /etc/cron-apt/action.d  # add -d where it is missing, or else".to_owned(),
        "apt-get remove cron-apt".to_owned(),
    ];
    (does == CronApt::Installs).then(|| warning("cron-apt-runs", text).fix(commands))
}

fn package_kit(does: PackageKit) -> Option<Finding> {
    let mask = "systemctl mask packagekit-offline-update.service".to_owned();
    if does == PackageKit::Waits {
        let text = "a user has requested an offline update: PackageKit will install it at the next reboot, even one by \
            lockkeeper, and then reboot once more";
        let cancel = "busctl call org.freedesktop.PackageKit /org/freedesktop/PackageKit \
                      org.freedesktop.PackageKit.Offline Cancel  # cancels this update";
        return Some(warning("package-kit-waits", text).fix([cancel.to_owned(), mask]));
    }
    let text = "PackageKit can install updates at a reboot if a user requests it (system-update.target); no update is requested now";
    (does == PackageKit::Idle).then(|| note("package-kit", text).fix([mask]))
}

fn snaps() -> Finding {
    let text = "snapd refreshes the snaps of this machine, and restarts their services, without a slot \
                and outside the windows";
    note("snaps-refresh", text)
        .fix(["snap refresh --hold  # refresh them yourself, with `snap refresh NAME`".to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::{testing::good, updaters::Neighbours};

    fn of(mode: Mode, neighbours: Neighbours) -> Vec<(String, Severity)> {
        let machine = Machine { mode: Ok(mode), neighbours: Ok(neighbours), ..good() };
        let found = examine(&machine);
        assert!(found.iter().all(|finding| !finding.commands.is_empty()), "{found:?}");
        found.into_iter().map(|finding| (finding.code, finding.severity)).collect()
    }

    fn code(code: &str, severity: Severity) -> (String, Severity) {
        (code.to_owned(), severity)
    }

    #[test]
    fn unattended_upgrades_is_weighed_by_what_lockkeeper_does() {
        let does =
            |unattended_upgrades| Neighbours { unattended_upgrades, ..Neighbours::default() };
        let (runs, reboots) = (does(Unattended::Installs), does(Unattended::Reboots));
        let noted = [code("unattended-upgrades-runs", Severity::Note)];
        assert_eq!(of(Mode::Fleet, runs), [code("unattended-upgrades-runs", Severity::Warning)]);
        assert_eq!(of(Mode::Off, runs), noted);
        assert_eq!(of(Mode::Off, reboots), noted);
        let bad = [code("unattended-upgrades-reboots", Severity::Trouble)];
        assert_eq!(of(Mode::Alone, reboots), bad);
        assert_eq!(of(Mode::Alone, Neighbours::default()), []);
    }

    #[test]
    fn a_machine_that_nobody_updates_is_told() {
        let switched = Neighbours { switched_over: true, ..Neighbours::default() };
        assert_eq!(of(Mode::Off, switched), [code("nobody-updates", Severity::Warning)]);
        assert_eq!(of(Mode::Alone, switched), []);
        let on = Neighbours { unattended_upgrades: Unattended::Installs, ..switched };
        assert_eq!(of(Mode::Off, on), [code("unattended-upgrades-runs", Severity::Note)]);
    }

    #[test]
    fn the_others_are_told_for_what_they_do() {
        let all = Neighbours {
            cron_apt: CronApt::Installs,
            package_kit: PackageKit::Idle,
            snaps: true,
            ..Neighbours::default()
        };
        let quiet = [code("package-kit", Severity::Note), code("snaps-refresh", Severity::Note)];
        let cron = code("cron-apt-runs", Severity::Warning);
        assert_eq!(of(Mode::Fleet, all), [&[cron][..], &quiet].concat());
        let waits = Neighbours { package_kit: PackageKit::Waits, ..Neighbours::default() };
        assert_eq!(of(Mode::Fleet, waits), [code("package-kit-waits", Severity::Warning)]);
        assert_eq!(of(Mode::Off, waits), [code("package-kit-waits", Severity::Note)]);
    }

    #[test]
    fn cron_apt_installs_only_where_an_action_says_so() {
        for (actions, expected) in [
            ("", CronApt::Nothing),
            ("update -o quiet=2\n", CronApt::Nothing),
            (
                "autoclean -y\ndist-upgrade -d -y -o APT::Get::Show-Upgraded=true\n",
                CronApt::Nothing,
            ),
            ("dist-upgrade -qyd\n", CronApt::Nothing),
            ("upgrade --download-only -y\n", CronApt::Nothing),
            ("# upgrade -y\n", CronApt::Nothing),
            ("update\nupgrade -y -o Dpkg::Options::=--force-confold\n", CronApt::Installs),
            ("dist-upgrade -y -oDir::Cache=/var/d\n", CronApt::Installs),
        ] {
            assert_eq!(CronApt::of(actions), expected, "{actions}");
        }
    }
}
