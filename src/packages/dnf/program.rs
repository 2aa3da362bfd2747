//! Builds the dnf and rpm commands for the managed system, and extracts error messages from their
//! output.

use lockkeeper_host::{
    command::{Command, Finished, last_lines},
    layout::Layout,
};

use crate::{PackageError, durable};

/// Returns a dnf command for the managed system, with the system's own cache and repositories.
pub fn dnf(layout: &Layout) -> Command {
    let dnf = on(layout, "dnf").arg("-y");
    if layout.is_running_system() {
        return dnf;
    }
    dnf.arg(format!("--installroot={}", layout.root().display()))
}

/// Returns a dnf command that keeps its metadata and its log in lockkeeper's state directory.
pub(crate) fn with_our_metadata(layout: &Layout) -> Result<Command, PackageError> {
    let log = layout.metadata().join("log");
    durable::folder(&log)?;
    let dnf = match layout.limit() {
        Some(bytes) => dnf(layout).arg(format!("--setopt=*.throttle={bytes}")),
        None => dnf(layout),
    };
    Ok(dnf
        .arg(format!("--setopt=cachedir={}", layout.metadata().display()))
        .arg(format!("--setopt=logdir={}", log.display()))
        // Fail if a repository is unavailable: it might offer an important update.
        .arg("--setopt=*.skip_if_unavailable=False"))
}

/// The dnf option that keeps cached metadata from being refreshed during a download.
pub(crate) const AS_IT_IS: &str = "--setopt=*.metadata_expire=-1";

/// Returns a dnf command with all repositories disabled, so that it uses only the files passed to
/// it. It does not wait for another dnf, and removes neither unneeded dependencies nor the oldest
/// kernel.
pub(crate) fn offline(layout: &Layout) -> Command {
    dnf(layout).args([
        "--disablerepo=*",
        "--noautoremove",
        "--setopt=installonly_limit=0",
        "--setopt=exit_on_lock=True",
    ])
}

/// dnf's exit status when another dnf holds the lock.
pub const LOCKED: i32 = 200;

/// Returns a command that runs `name` (rpm, or a related tool such as rpmkeys) on the managed
/// system.
pub fn rpm(layout: &Layout, name: &str) -> Command {
    let rpm = on(layout, name);
    if layout.is_running_system() { rpm } else { rpm.arg("--root").arg(layout.root()) }
}

/// Returns a command for `name` that uses the managed system's rpm configuration, even if that
/// system is not the running one.
fn on(layout: &Layout, name: &str) -> Command {
    let mut command = Command::new(name);
    if !layout.with_services() {
        // With this variable, systemctl only enables and disables units (see systemd's
        // ENVIRONMENT.md).
        command = command.env("SYSTEMD_OFFLINE", "1");
    }
    let config = layout.at("usr/lib/rpm");
    if layout.is_running_system() || !config.exists() {
        return command;
    }
    command.env("RPM_CONFIGDIR", config)
}

/// Returns a short error message from a finished dnf command: its `Error:` lines, or else its last
/// lines of output.
pub fn complaint(done: &Finished) -> String {
    let errors: Vec<&str> =
        done.stderr.lines().filter_map(|line| line.strip_prefix("Error: ")).collect();
    match errors[..] {
        [] => last_lines(done.said(), 3),
        _ => errors.join("; "),
    }
}

/// Fails unless dnf is version 4. The output of dnf 5 differs and cannot be parsed.
pub async fn known(layout: &Layout) -> Result<(), PackageError> {
    let version = on(layout, "dnf").arg("--version").output().await?;
    let version = version.lines().next().unwrap_or_default();
    if version.starts_with("4.") {
        return Ok(());
    }
    let said = format!("only dnf 4 is supported, but this is {version:?}");
    Err(PackageError::Said { doing: "checking dnf's version", said })
}
