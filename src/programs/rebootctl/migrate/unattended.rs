//! Reads the configuration of unattended-upgrades through apt, detects which of its parts are
//! installed and enabled, and disables it for `migrate unattended-upgrades --switch-over`.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use lockkeeper_doctor::UnattendedUpgradesActivity;
use lockkeeper_host::{
    command::{CommandError, HostCommand},
    state_file,
};
use lockkeeper_migrate::unattended::{
    AptOptions, TIMER_UNIT, UnattendedUpgradesSetup, UpgradeTimer,
};
use lockkeeper_systemd::unit_files::can_unit_get_started;

/// The apt configuration file that disables unattended-upgrades. Removing lockkeeper's package also
/// removes this file, so that the machine is not left without any updates.
pub const DISABLE_UNATTENDED_UPGRADES_FILE: &str = "etc/apt/apt.conf.d/99lockkeeper";

const DISABLE_UNATTENDED_UPGRADES_TEXT: &str = "\
// Made by rebootctl: lockkeeper updates this machine.
// Remove this file to enable unattended-upgrades again.
APT::Periodic::Unattended-Upgrade \"0\";
Unattended-Upgrade::InstallOnShutdown \"false\";
";

/// Why unattended-upgrades could not be disabled. Nothing has been changed in that case.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DisableUnattendedUpgradesError {
    /// The apt configuration file that disables unattended-upgrades cannot be written or removed.
    #[error("cannot write {}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// Running `apt-config` failed.
    #[error(transparent)]
    Apt(#[from] CommandError),
    /// A file that apt reads later overrides the switch-over file.
    #[error("{} is overridden by a file that apt reads later{}: remove that setting, and run this again", path.display(), format_file_list(.by))]
    Overridden {
        /// Path of the switch-over file.
        path: PathBuf,
        /// The files that may override it.
        by: Vec<PathBuf>,
    },
}

/// Reads all of apt's options with `apt-config dump`. If `apt_config` is given, it is passed to apt
/// as `APT_CONFIG`.
pub async fn read_apt_options(apt_config: Option<&Path>) -> Result<AptOptions, CommandError> {
    let dump = HostCommand::new("apt-config").args(["dump", "--format", "%F=%V%n"]);
    let dump = match apt_config {
        Some(file) => dump.env("APT_CONFIG", file),
        None => dump,
    };
    Ok(AptOptions::parse_apt_config_dump(&dump.output().await?))
}

/// Returns which parts of unattended-upgrades are installed and enabled on the system at `root`.
#[must_use]
pub fn detect_unattended_upgrades(root: &Path) -> UnattendedUpgradesSetup {
    UnattendedUpgradesSetup {
        program: root.join("usr/bin/unattended-upgrade").exists(),
        timer: can_unit_get_started(root, "apt-daily-upgrade.timer")
            && can_unit_get_started(root, "apt-daily-upgrade.service"),
        service: can_unit_get_started(root, "unattended-upgrades.service"),
    }
}

/// Reads the timer of unattended-upgrades on the system at `root`, with its drop-ins.
#[must_use]
pub fn read_upgrade_timer(root: &Path) -> UpgradeTimer {
    // The last directory takes precedence.
    let dirs = ["lib", "usr/lib", "run", "etc"].map(|base| root.join(base).join("systemd/system"));
    let unit = dirs.iter().rev().map(|dir| dir.join(TIMER_UNIT)).find(|file| file.exists());
    let entries = dirs.iter().flat_map(|dir| {
        fs::read_dir(dir.join(format!("{TIMER_UNIT}.d"))).into_iter().flatten().flatten()
    });
    let drop_ins: BTreeMap<_, _> = entries.map(|entry| (entry.file_name(), entry.path())).collect();
    let files = unit.into_iter().chain(
        drop_ins.into_values().filter(|file| file.extension().is_some_and(|end| end == "conf")),
    );
    UpgradeTimer::parse(
        &files.filter_map(|file| fs::read_to_string(file).ok()).collect::<Vec<_>>().join("\n"),
    )
}

/// Disables unattended-upgrades on the system at `root`, and verifies with apt that this took
/// effect. Returns the path of the file that disables it.
pub(crate) async fn disable_unattended_upgrades(
    root: &Path,
    apt_config: Option<&Path>,
) -> Result<PathBuf, DisableUnattendedUpgradesError> {
    let path = root.join(DISABLE_UNATTENDED_UPGRADES_FILE);
    let failed = |source| DisableUnattendedUpgradesError::File { path: path.clone(), source };
    write_world_readable(&path, DISABLE_UNATTENDED_UPGRADES_TEXT).map_err(failed)?;
    let everything = UnattendedUpgradesSetup { program: true, timer: true, service: true };
    let reread = read_apt_options(apt_config).await;
    if reread.as_ref().is_ok_and(|options| {
        options.unattended_activity(everything) == UnattendedUpgradesActivity::Inactive
    }) {
        return Ok(path);
    }
    fs::remove_file(&path).map_err(failed)?;
    reread?;
    let by = possibly_overriding_apt_files(root, &path);
    Err(DisableUnattendedUpgradesError::Overridden { path, by })
}

/// Returns whether `--switch-over` has disabled unattended-upgrades.
#[must_use]
pub(crate) fn has_disabled_unattended_upgrades(root: &Path) -> bool {
    root.join(DISABLE_UNATTENDED_UPGRADES_FILE).exists()
}

/// Writes a file durably and makes it world-readable, regardless of the umask.
pub fn write_world_readable(path: &Path, text: &str) -> io::Result<()> {
    state_file::replace_file_atomically(path, text.as_bytes(), 0o644)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o644))
}

/// Returns the files that apt reads after `ours` and that mention unattended-upgrades.
fn possibly_overriding_apt_files(root: &Path, ours: &Path) -> Vec<PathBuf> {
    let parts = ours.parent().and_then(|parts| fs::read_dir(parts).ok()).into_iter().flatten();
    let mut parts: Vec<PathBuf> = parts.filter_map(|entry| Some(entry.ok()?.path())).collect();
    parts.sort();
    let later = parts.into_iter().filter(|path| path.file_name() > ours.file_name());
    let mentions_unattended = |path: &PathBuf| {
        let text = fs::read_to_string(path).unwrap_or_default().to_ascii_lowercase();
        text.contains("unattended-upgrade")
    };
    later.chain([root.join("etc/apt/apt.conf")]).filter(mentions_unattended).collect()
}

fn format_file_list(files: &[PathBuf]) -> String {
    let files: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    if files.is_empty() { String::new() } else { format!(" ({})", files.join(", ")) }
}
