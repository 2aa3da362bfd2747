//! Builds the dnf and rpm commands for the managed system, and extracts error messages from their
//! output.

use lockkeeper_host::{
    command::{CommandOutput, HostCommand, last_lines},
    layout::SystemPathLayout,
};
use lockkeeper_packages::{PackageError, durable};

/// Returns a dnf command for the managed system, with the system's own cache and repositories.
pub fn system_dnf_command(layout: &SystemPathLayout) -> HostCommand {
    let dnf = command_with_system_rpm_config(layout, "dnf").arg("-y");
    if layout.is_running_system() {
        return dnf;
    }
    dnf.arg(format!("--installroot={}", layout.root().display()))
}

/// Returns a dnf command that keeps its metadata and its log in lockkeeper's state directory.
pub(crate) fn dnf_with_private_cache(
    layout: &SystemPathLayout,
) -> Result<HostCommand, PackageError> {
    let log = layout.dnf_cache_dir().join("log");
    durable::create_dir(&log)?;
    let dnf = match layout.download_limit() {
        Some(bytes) => system_dnf_command(layout).arg(format!("--setopt=*.throttle={bytes}")),
        None => system_dnf_command(layout),
    };
    Ok(dnf
        .arg(format!("--setopt=cachedir={}", layout.dnf_cache_dir().display()))
        .arg(format!("--setopt=logdir={}", log.display()))
        // Fail if a repository is unavailable: it might offer an important update.
        .arg("--setopt=*.skip_if_unavailable=False"))
}

/// The dnf option that keeps cached metadata from being refreshed during a download.
pub(crate) const NO_METADATA_EXPIRY: &str = "--setopt=*.metadata_expire=-1";

/// Returns a dnf command with all repositories disabled, so that it uses only the files passed to
/// it. It does not wait for another dnf, and removes neither unneeded dependencies nor the oldest
/// kernel.
pub(crate) fn dnf_offline(layout: &SystemPathLayout) -> HostCommand {
    system_dnf_command(layout).args([
        "--disablerepo=*",
        "--noautoremove",
        "--setopt=installonly_limit=0",
        "--setopt=exit_on_lock=True",
    ])
}

/// dnf's exit status when another dnf holds the lock.
pub const DNF_LOCKED_EXIT_CODE: i32 = 200;

/// Returns a command that runs `name` (rpm, or a related tool such as rpmkeys) on the managed
/// system.
pub fn rpm_tool_command(layout: &SystemPathLayout, name: &str) -> HostCommand {
    let rpm = command_with_system_rpm_config(layout, name);
    if layout.is_running_system() { rpm } else { rpm.arg("--root").arg(layout.root()) }
}

/// Returns a command for `name` that uses the managed system's rpm configuration, even if that
/// system is not the running one.
fn command_with_system_rpm_config(layout: &SystemPathLayout, name: &str) -> HostCommand {
    let mut command = HostCommand::new(name);
    if !layout.may_manage_services() {
        // With this variable, systemctl only enables and disables units (see systemd's
        // ENVIRONMENT.md).
        command = command.env("SYSTEMD_OFFLINE", "1");
    }
    let config = layout.path_under_root("usr/lib/rpm");
    if layout.is_running_system() || !config.exists() {
        return command;
    }
    command.env("RPM_CONFIGDIR", config)
}

/// Returns a short error message from a finished dnf command: its `Error:` lines, or else its last
/// lines of output.
pub fn dnf_error_message(output: &CommandOutput) -> String {
    let errors: Vec<&str> =
        output.stderr.lines().filter_map(|line| line.strip_prefix("Error: ")).collect();
    match errors[..] {
        [] => last_lines(output.error_output(), 3),
        _ => errors.join("; "),
    }
}

/// Fails unless dnf is version 4. The output of dnf 5 differs and cannot be parsed.
pub async fn require_dnf4(layout: &SystemPathLayout) -> Result<(), PackageError> {
    let version = command_with_system_rpm_config(layout, "dnf").arg("--version").output().await?;
    let version = version.lines().next().unwrap_or_default();
    if version.starts_with("4.") {
        return Ok(());
    }
    let message = format!("only dnf 4 is supported, but this is {version:?}");
    Err(PackageError::Failed { operation: "checking dnf's version", message })
}
