//! Detects other programs that update this machine automatically (unattended-upgrades, cron-apt,
//! `PackageKit`, snapd and the updaters of containers), so that `rebootctl doctor` can warn about them.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_core::glob::matches_glob;
use lockkeeper_doctor::{
    ContainerUpdaters, CronAptActivity, OtherUpdaters, PackageKitActivity,
    UnattendedUpgradesActivity,
};
use lockkeeper_host::{
    command::{CommandError, HostCommand},
    processes::list_processes,
};
use lockkeeper_systemd::unit_files::{can_unit_get_started, is_unit_enabled};

use super::migrate::unattended;

pub(crate) const PODMAN_TIMER: &str = "podman-auto-update.timer";

/// Detects the other updaters of the system at `root`. If `apt_config` is given, it is passed to
/// apt as `APT_CONFIG`.
///
/// # Errors
/// Fails if apt's configuration cannot be read.
pub async fn detect_other_updaters(
    root: &Path,
    apt_config: Option<&Path>,
) -> Result<OtherUpdaters, CommandError> {
    let snapd =
        root.join("usr/lib/snapd/snapd").exists() && can_unit_get_started(root, "snapd.service");
    Ok(OtherUpdaters {
        unattended_upgrades: unattended_upgrades_activity(root, apt_config).await?,
        switched_over: unattended::has_disabled_unattended_upgrades(root),
        cron_apt: cron_apt_activity(root),
        package_kit: package_kit_activity(root),
        snaps: snapd && has_snaps(root),
        containers: ContainerUpdaters::default(),
    })
}

/// Detects the programs that update this machine's containers.
pub(crate) fn detect_container_updaters(root: &Path) -> ContainerUpdaters {
    ContainerUpdaters {
        podman: is_unit_enabled(root, PODMAN_TIMER) == Some(true),
        watchtower: list_processes()
            .is_ok_and(|all| all.iter().any(|process| process.name == "watchtower")),
    }
}

/// Returns the images of root's containers that Podman's timer updates.
pub(crate) async fn images_updated_by_podman(root: &Path) -> Vec<String> {
    if !detect_container_updaters(root).podman {
        return Vec::new();
    }
    let list = ["ps", "--filter=label=io.containers.autoupdate=registry", "--format={{.Image}}"];
    let output = HostCommand::new("podman").args(list).run_unchecked().await;
    let images: BTreeSet<_> =
        output.iter().flat_map(|output| output.stdout.lines()).map(str::to_owned).collect();
    images.into_iter().collect()
}

async fn unattended_upgrades_activity(
    root: &Path,
    apt_config: Option<&Path>,
) -> Result<UnattendedUpgradesActivity, CommandError> {
    let installed = unattended::detect_unattended_upgrades(root);
    if !installed.program {
        return Ok(UnattendedUpgradesActivity::Inactive);
    }
    Ok(unattended::read_apt_options(apt_config).await?.unattended_activity(installed))
}

fn cron_apt_activity(root: &Path) -> CronAptActivity {
    if !root.join("usr/sbin/cron-apt").exists() {
        return CronAptActivity::Inactive;
    }
    let actions = fs::read_dir(root.join("etc/cron-apt/action.d")).into_iter().flatten();
    let text = |entry: fs::DirEntry| fs::read_to_string(entry.path()).ok();
    let texts: Vec<String> = actions.filter_map(|entry| text(entry.ok()?)).collect();
    CronAptActivity::from_action_files(&texts.join("\n"))
}

/// `PackageKit` installs an update at the next boot if both the `system-update` link and its own
/// action file exist; see systemd.offline-updates(7).
fn package_kit_activity(root: &Path) -> PackageKitActivity {
    let exists = |path: &str| fs::symlink_metadata(root.join(path)).is_ok();
    let programs = ["usr/libexec/pk-offline-update", "usr/lib/packagekit/pk-offline-update"];
    if !programs.into_iter().any(exists)
        || !can_unit_get_started(root, "packagekit-offline-update.service")
    {
        return PackageKitActivity::Inactive;
    }
    let boots_into_update = exists("system-update") || exists("etc/system-update");
    let is_requested = boots_into_update && exists("var/lib/PackageKit/offline-update-action");
    if is_requested { PackageKitActivity::UpdatePending } else { PackageKitActivity::Idle }
}

/// Returns whether any snap has a service.
pub(crate) fn has_snap_services(root: &Path) -> bool {
    let mut units = fs::read_dir(root.join("etc/systemd/system")).into_iter().flatten().flatten();
    units.any(|unit| matches_glob("snap.*.service", &unit.file_name().to_string_lossy()))
}

/// Returns whether any snaps are installed, apart from those that snapd itself needs.
fn has_snaps(root: &Path) -> bool {
    let files = fs::read_dir(root.join("var/lib/snapd/snaps")).into_iter().flatten();
    let mut names = files.filter_map(|entry| Some(PathBuf::from(entry.ok()?.file_name())));
    let is_base_snap = |name: &Path| {
        let name = name.to_string_lossy();
        ["snapd_", "core", "bare_"].iter().any(|start| name.starts_with(start))
    };
    names.any(|name| name.extension().is_some_and(|end| end == "snap") && !is_base_snap(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podmans_timer_is_also_found_in_etc() {
        let root = tempfile::tempdir().unwrap();
        assert!(!detect_container_updaters(root.path()).podman);
        let units = root.path().join("etc/systemd/system");
        fs::create_dir_all(&units).unwrap();
        fs::write(units.join(PODMAN_TIMER), "[Timer]\n").unwrap();
        assert!(detect_container_updaters(root.path()).podman);
    }
}
