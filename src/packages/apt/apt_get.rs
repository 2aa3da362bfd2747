//! How apt and dpkg are called: environment and options, in one place.

use std::path::{Path, PathBuf};

use lockkeeper_host::{command::Command, layout::Layout};

use super::{AptError, config_path, durable, program::program};

/// Seconds apt waits for dpkg's lock; a race only, the long wait is [`super::locks`]'.
const LOCK_SECS: u32 = 120;

/// With a file of ours, where there is one; what follows counts more.
fn configured_by(layout: &Layout, name: &str, file: &Path) -> Command {
    let command = program(layout, name);
    if file.exists() { command.arg("-c").arg(file) } else { command }
}

fn always(command: Command) -> Command {
    ALWAYS.iter().fold(command, |command, option| command.args(["-o", option]))
}

/// The directory of the lists that packages may be taken from.
pub(super) fn lists(layout: &Layout) -> PathBuf {
    Some(layout.current_lists()).filter(|dir| dir.exists()).unwrap_or_else(|| layout.lists())
}

/// An apt program that sees the system's sources through our own lists, and takes no lock of the
/// system's. What it has read of them is kept for the next call, until [`forget_cache`]: to read them
/// is most of what such a call costs.
#[must_use]
pub fn with_our_lists(layout: &Layout, name: &str) -> Command {
    let mut command = always(configured_by(layout, name, &config_path::path(layout)));
    if layout.sources().exists() {
        command =
            options(command, &[("Dir::Etc::SourceList", layout.sources().display().to_string())]);
    }
    if layout.valid_sources().exists() {
        let parts = layout.valid_sources().display().to_string();
        command = options(command, &[("Dir::Etc::SourceParts", parts)]);
    }
    if let Some(bytes) = layout.limit() {
        // In KiB; https takes http's.
        command = options(command, &[("Acquire::http::Dl-Limit", (bytes / 1024).to_string())]);
    }
    options(
        command,
        &[
            ("Dir::State::Lists", lists(layout).display().to_string()),
            ("Dir::Cache::Archives", layout.no_archives().display().to_string()),
            ("Dir::Cache::pkgcache", layout.cache().display().to_string()),
            // Nobody looks on who could be asked: only a source itself may be said to be trusted.
            ("Acquire::AllowInsecureRepositories", "false".to_owned()),
            ("Acquire::AllowDowngradeToInsecureRepositories", "false".to_owned()),
            ("APT::Get::AllowUnauthenticated", "false".to_owned()),
            // What may be removed, packages.removals says; apt's newer solver spares of itself what was
            // installed by hand.
            ("APT::Get::Remove", "true".to_owned()),
            ("APT::Solver::RemoveManual", "true".to_owned()),
            ("APT::Get::Show-User-Simulation-Note", "false".to_owned()),
            ("APT::Get::AutomaticRemove", "false".to_owned()),
        ],
    )
}

/// An apt program that sees nothing but the stage in `plan_dir`.
#[must_use]
pub(crate) fn with_stage(layout: &Layout, plan_dir: &Path, name: &str) -> Command {
    let inside = |file: &str| plan_dir.join(file).display().to_string();
    options(
        always(configured_by(layout, name, &config_path::of_stage(layout))),
        &[
            ("Dir::Etc::SourceList", inside("sources.list")),
            ("Dir::Etc::SourceParts", inside("empty")),
            ("Dir::Etc::Preferences", inside("prefs")),
            ("Dir::Etc::PreferencesParts", inside("empty")),
            ("Dir::State::Lists", inside("lists")),
            ("Dir::Cache::Archives", inside("cache")),
            // Nothing is fetched: it need not be able to become somebody else for that.
            ("APT::Sandbox::User", "root".to_owned()),
            // A release the admin prefers does not exist here, and apt would refuse to run.
            ("APT::Default-Release", String::new()),
            // The rollback removes what the update has brought, and the update what its plan says.
            ("APT::Get::Remove", "true".to_owned()),
            // A purge script may delete data that is older than its package.
            ("APT::Get::Purge", "false".to_owned()),
            ("APT::Solver::RemoveManual", "true".to_owned()),
            ("APT::Get::Show-User-Simulation-Note", "false".to_owned()),
            ("APT::Get::AutomaticRemove", "false".to_owned()),
            // Whether this node is in a phase was decided when the plan was made.
            ("APT::Get::Always-Include-Phased-Updates", "true".to_owned()),
        ],
    )
}

/// The options of the one call that changes the system.
#[must_use]
pub(crate) fn for_real(command: Command) -> Command {
    options(
        command,
        &[
            ("Dpkg::Use-Pty", "0".to_owned()),
            ("Dpkg::Options::", "--force-confdef".to_owned()),
            ("Dpkg::Options::", "--force-confold".to_owned()),
            ("DPkg::Lock::Timeout", LOCK_SECS.to_string()),
            ("DPkg::ConfigurePending", "true".to_owned()),
            ("APT::Get::Download-Only", "false".to_owned()),
            ("APT::Get::Simulate", "false".to_owned()),
        ],
    )
    .args(["-y", "-qq"])
    // For `super::progress`. Not standard output: apt closes this descriptor for dpkg, scripts and hooks.
    .with_log_descriptor("--option=APT::Status-Fd=")
}

/// dpkg, in the system looked after.
#[must_use]
pub fn dpkg(layout: &Layout) -> Command {
    let command = program(layout, "dpkg");
    if layout.is_running_system() {
        return command;
    }
    command.arg(format!("--root={}", layout.root().display()))
}

/// dpkg-query, in the system looked after.
#[must_use]
pub(crate) fn dpkg_query(layout: &Layout) -> Command {
    program(layout, "dpkg-query").arg(format!("--admindir={}", layout.at("var/lib/dpkg").display()))
}

/// Takes the cache of our lists away, when no call follows soon: it is as large as they are.
pub(crate) fn forget_cache(layout: &Layout) -> Result<(), AptError> {
    durable::remove(&layout.cache())
}

/// No cache files (they would be the system's, or stale), no translations; a hold is a hold.
const ALWAYS: [&str; 4] = [
    "Dir::Cache::pkgcache=",
    "Dir::Cache::srcpkgcache=",
    "Acquire::Languages=none",
    "APT::Ignore-Hold=false",
];

fn options(command: Command, options: &[(&str, String)]) -> Command {
    options
        .iter()
        .fold(command, |command, (key, value)| command.arg("-o").arg(format!("{key}={value}")))
}
