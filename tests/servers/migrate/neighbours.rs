//! Tests the detection of other automatic updaters from the files on a machine.

use std::{fs, os::unix::fs::symlink};

use lockkeeper_doctor::{
    CronAptActivity, OtherUpdaters, PackageKitActivity, UnattendedUpgradesActivity,
};
use lockkeeper_rebootctl::neighbours;

use super::unattended::Machine;

async fn detect_updaters(machine: &Machine) -> OtherUpdaters {
    neighbours::detect_other_updaters(&machine.path(""), Some(&machine.apt_config())).await.unwrap()
}

#[tokio::test]
async fn unattended_upgrades_is_detected_until_it_is_switched_over_or_masked() {
    let reboots = "Unattended-Upgrade::Automatic-Reboot \"true\";\n";
    assert_eq!(detect_updaters(&Machine::empty()).await, OtherUpdaters::default());
    assert_eq!(
        detect_updaters(&Machine::new("")).await.unattended_upgrades,
        UnattendedUpgradesActivity::Installs
    );

    let machine = Machine::new(reboots);
    let timer = "usr/lib/systemd/system/apt-daily-upgrade.timer";
    machine.write(timer, "[Timer]\nOnCalendar=*-*-* 6:00\n[Install]\nWantedBy=timers.target\n");
    assert_eq!(
        detect_updaters(&machine).await.unattended_upgrades,
        UnattendedUpgradesActivity::Inactive
    );
    let wants = machine.path("etc/systemd/system/timers.target.wants");
    fs::create_dir_all(&wants).unwrap();
    symlink(format!("/{timer}"), wants.join("apt-daily-upgrade.timer")).unwrap();
    assert_eq!(
        detect_updaters(&machine).await.unattended_upgrades,
        UnattendedUpgradesActivity::Reboots
    );

    let (code, text) = machine.migrate(&["--switch-over"]);
    assert_eq!(code, 0, "{text}");
    let after = OtherUpdaters { switched_over: true, ..OtherUpdaters::default() };
    assert_eq!(detect_updaters(&machine).await, after);
    fs::remove_file(machine.path("etc/apt/apt.conf.d/99lockkeeper")).unwrap();
    let mask = machine.path("etc/systemd/system/apt-daily-upgrade.timer");
    symlink("/dev/null", mask).unwrap();
    assert_eq!(detect_updaters(&machine).await, OtherUpdaters::default());
    machine
        .write("etc/apt/apt.conf.d/53local", "Unattended-Upgrade::InstallOnShutdown \"true\";\n");
    assert_eq!(
        detect_updaters(&machine).await.unattended_upgrades,
        UnattendedUpgradesActivity::Reboots
    );
}

#[tokio::test]
async fn cron_apt_package_kit_and_snaps_are_classified_by_their_configuration() {
    let machine = Machine::empty();
    machine.write("usr/sbin/cron-apt", "");
    machine.write("etc/cron-apt/action.d/3-download", "autoclean -y\ndist-upgrade -d -y\n");
    machine.write("usr/libexec/pk-offline-update", "");
    machine.write("usr/lib/snapd/snapd", "");
    machine.write("var/lib/snapd/snaps/core22_1.snap", "");
    let quiet = OtherUpdaters { package_kit: PackageKitActivity::Idle, ..OtherUpdaters::default() };
    assert_eq!(detect_updaters(&machine).await, quiet);

    machine.write("etc/cron-apt/action.d/5-upgrade", "dist-upgrade -y\n");
    machine.write("var/lib/snapd/snaps/lxd_1.snap", "");
    machine.write("var/lib/PackageKit/offline-update-action", "reboot");
    let more = OtherUpdaters { cron_apt: CronAptActivity::Installs, snaps: true, ..quiet };
    assert_eq!(
        detect_updaters(&machine).await,
        more,
        "no offline update is pending without /system-update"
    );
    symlink("/var/cache", machine.path("system-update")).unwrap();
    assert_eq!(
        detect_updaters(&machine).await,
        OtherUpdaters { package_kit: PackageKitActivity::UpdatePending, ..more }
    );
    fs::create_dir_all(machine.path("etc/systemd/system")).unwrap();
    let unit = "etc/systemd/system/packagekit-offline-update.service";
    symlink("/dev/null", machine.path(unit)).unwrap();
    assert_eq!(
        detect_updaters(&machine).await,
        OtherUpdaters { package_kit: PackageKitActivity::Inactive, ..more }
    );
}
