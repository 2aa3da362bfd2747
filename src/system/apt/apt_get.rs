//! Builds the command lines for apt and dpkg, so that their options are defined in one place.

use std::path::{Path, PathBuf};

use lockkeeper_host::{
    command::HostCommand, layout::SystemPathLayout, memory::available_memory, room::Room,
};
use lockkeeper_packages::{durable, file_system::UsedSpace};

use super::{AptError, config_path, program::noninteractive_command, sources};

/// How long apt waits for dpkg's lock, in seconds. This only covers a race: the long wait for other
/// package managers is in [`super::locks`].
const DPKG_LOCK_TIMEOUT_SECS: u32 = 120;
/// The most that apt's cache is larger than the compressed lists.
const CACHE_BYTES_PER_LIST_BYTE: u64 = 3;
const MEMORY_FOR_THREADS_BYTES: u64 = 500_000_000;

/// Returns an apt command that reads the configuration `file`, if it exists. Later options override
/// the file.
fn apt_command_with_config(layout: &SystemPathLayout, name: &str, file: &Path) -> HostCommand {
    let command = noninteractive_command(layout, name);
    if file.exists() { command.arg("-c").arg(file) } else { command }
}

fn with_common_apt_options(command: HostCommand) -> HostCommand {
    COMMON_APT_OPTIONS.iter().fold(command, |command, option| command.args(["-o", option]))
}

/// Returns the directory of the package lists that updates may come from, which excludes the stale
/// lists of broken sources.
pub(super) fn usable_package_lists_dir(layout: &SystemPathLayout) -> PathBuf {
    Some(layout.package_lists_without_broken_sources_dir())
        .filter(|dir| dir.exists())
        .unwrap_or_else(|| layout.package_lists_dir())
}

/// Returns an apt command that uses the system's sources with lockkeeper's private package lists,
/// and takes none of the system's locks. Parsing the lists is most of the cost of a call, so apt
/// caches the result until [`remove_private_apt_cache`].
#[must_use]
pub fn apt_command_with_private_lists(layout: &SystemPathLayout, name: &str) -> HostCommand {
    let mut command = with_common_apt_options(apt_command_with_config(
        layout,
        name,
        &config_path::private_lists_apt_config_path(layout),
    ));
    if layout.channel_sources_list_path().exists() {
        command = with_apt_options(
            command,
            &[("Dir::Etc::SourceList", layout.channel_sources_list_path().display().to_string())],
        );
    }
    if layout.valid_sources_dir().exists() {
        let parts = layout.valid_sources_dir().display().to_string();
        command = with_apt_options(command, &[("Dir::Etc::SourceParts", parts)]);
    }
    if let Some(bytes) = layout.download_limit() {
        // apt expects the limit in KiB, and applies the http setting to https too.
        command =
            with_apt_options(command, &[("Acquire::http::Dl-Limit", (bytes / 1024).to_string())]);
    }
    with_apt_options(
        command,
        &[
            ("Dir::State::Lists", usable_package_lists_dir(layout).display().to_string()),
            ("Dir::Cache::Archives", layout.empty_archives_dir().display().to_string()),
            ("Dir::Cache::pkgcache", private_cache_option(layout)),
            // We run unattended, so refuse unsigned repositories unless the source itself is marked
            // as trusted.
            ("Acquire::AllowInsecureRepositories", "false".to_owned()),
            ("Acquire::AllowDowngradeToInsecureRepositories", "false".to_owned()),
            ("APT::Get::AllowUnauthenticated", "false".to_owned()),
            // Only `packages.removals` decides which packages may be removed. By default, apt's
            // newer solver would spare manually installed packages.
            ("APT::Get::Remove", "true".to_owned()),
            ("APT::Solver::RemoveManual", "true".to_owned()),
            ("APT::Get::Show-User-Simulation-Note", "false".to_owned()),
            ("APT::Get::AutomaticRemove", "false".to_owned()),
        ],
    )
}

/// Returns the path of apt's cache of the private lists, or nothing if it would fill the disk. apt then parses the
/// lists in each call.
fn private_cache_option(layout: &SystemPathLayout) -> String {
    let path = layout.apt_cache_path();
    let has_room = |room: Room| {
        let size = UsedSpace::of(&layout.package_lists_dir()).bytes * CACHE_BYTES_PER_LIST_BYTE;
        room.bytes.saturating_sub(size) >= room.floor_bytes
    };
    if path.exists() || Room::measure(&path).is_ok_and(has_room) {
        return path.display().to_string();
    }
    String::new()
}

/// Returns an apt command whose only source is the staged repository in `plan_dir`.
#[must_use]
pub(crate) fn apt_command_for_staged_repo(
    layout: &SystemPathLayout,
    plan_dir: &Path,
    name: &str,
) -> HostCommand {
    let inside = |file: &str| plan_dir.join(file).display().to_string();
    with_apt_options(
        with_common_apt_options(apt_command_with_config(
            layout,
            name,
            &config_path::staged_repo_apt_config_path(layout),
        )),
        &[
            ("Dir::Etc::SourceList", inside("sources.list")),
            ("Dir::Etc::SourceParts", inside("empty")),
            ("Dir::Etc::Preferences", inside("prefs")),
            ("Dir::Etc::PreferencesParts", inside("empty")),
            ("Dir::State::Lists", inside("lists")),
            ("Dir::Cache::Archives", inside("cache")),
            // Nothing is downloaded, so apt need not be able to switch to its unprivileged user.
            ("APT::Sandbox::User", "root".to_owned()),
            // The administrator's default release does not exist in the stage, and apt would refuse
            // to run.
            ("APT::Default-Release", String::new()),
            // Updates and rollbacks both remove packages: those that the plan lists, and those that
            // it has added.
            ("APT::Get::Remove", "true".to_owned()),
            // A purge script may delete data that is older than its package.
            ("APT::Get::Purge", "false".to_owned()),
            ("APT::Solver::RemoveManual", "true".to_owned()),
            ("APT::Get::Show-User-Simulation-Note", "false".to_owned()),
            ("APT::Get::AutomaticRemove", "false".to_owned()),
            // Whether a phased update applies to this machine was decided when the plan was made.
            ("APT::Get::Always-Include-Phased-Updates", "true".to_owned()),
        ],
    )
}

/// Adds the options for an apt call that really changes packages, as opposed to a simulation.
#[must_use]
pub(crate) fn with_install_options(mut command: HostCommand) -> HostCommand {
    // dpkg takes a database's shared memory for free, and each of its threads for xz needs 70 MB.
    if available_memory(Path::new("/")).is_some_and(|bytes| bytes < MEMORY_FOR_THREADS_BYTES) {
        command = command.env("DPKG_DEB_THREADS_MAX", "1");
    }
    with_apt_options(
        command,
        &[
            ("Dpkg::Use-Pty", "0".to_owned()),
            // Without this, a newer ucf takes confold for an order to keep unedited files too.
            ("Dpkg::Options::", "--force-confdef".to_owned()),
            ("Dpkg::Options::", "--force-confold".to_owned()),
            ("DPkg::Lock::Timeout", DPKG_LOCK_TIMEOUT_SECS.to_string()),
            ("DPkg::ConfigurePending", "true".to_owned()),
            ("APT::Get::Download-Only", "false".to_owned()),
            ("APT::Get::Simulate", "false".to_owned()),
        ],
    )
    .args(["-y", "-qq"])
    // Progress lines for `lockkeeper_packages::progress`. They cannot go to standard output, because apt closes
    // its status descriptor for dpkg, scripts and hooks.
    .with_log_descriptor("--option=APT::Status-Fd=")
}

/// Returns a dpkg command that operates on the managed system's root directory.
#[must_use]
pub fn dpkg_command(layout: &SystemPathLayout) -> HostCommand {
    let command = noninteractive_command(layout, "dpkg");
    if layout.is_running_system() {
        return command;
    }
    command.arg(format!("--root={}", layout.root().display()))
}

/// Returns a dpkg-query command that reads the managed system's database.
#[must_use]
pub(crate) fn dpkg_query_command(layout: &SystemPathLayout) -> HostCommand {
    noninteractive_command(layout, "dpkg-query")
        .arg(format!("--admindir={}", layout.path_under_root("var/lib/dpkg").display()))
}

/// Returns a text in dpkg-query's `format` for each package in dpkg's database.
pub(crate) async fn query_dpkg(
    layout: &SystemPathLayout,
    format: &str,
) -> Result<String, AptError> {
    Ok(dpkg_query_command(layout).args(["-W", "-f", format]).output().await?)
}

/// Runs one of apt's programs, and returns its standard output. If it fails, the error names the
/// `operation` and summarizes apt's errors.
pub(crate) async fn run_apt(
    command: HostCommand,
    operation: &'static str,
) -> Result<String, AptError> {
    let done = command.run_unchecked().await?;
    if done.status.success() {
        return Ok(done.stdout);
    }
    Err(AptError::Failed { operation, message: sources::summarize_apt_errors(done.error_output()) })
}

/// Deletes apt's binary cache of the private lists, which is as large as the lists. Call this when
/// no further apt call follows soon.
pub(crate) fn remove_private_apt_cache(layout: &SystemPathLayout) -> Result<(), AptError> {
    durable::remove_file_or_dir(&layout.apt_cache_path())
}

/// Options for every apt call: use no cache files (they would be the system's, or stale), fetch no
/// translations, and respect holds.
const COMMON_APT_OPTIONS: [&str; 4] = [
    "Dir::Cache::pkgcache=",
    "Dir::Cache::srcpkgcache=",
    "Acquire::Languages=none",
    "APT::Ignore-Hold=false",
];

fn with_apt_options(command: HostCommand, options: &[(&str, String)]) -> HostCommand {
    options
        .iter()
        .fold(command, |command, (key, value)| command.arg("-o").arg(format!("{key}={value}")))
}
