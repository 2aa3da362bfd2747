//! Runs apt's and dpkg's programs non-interactively.

use std::path::PathBuf;

use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};

use super::AptError;

/// Returns a command for an apt or dpkg program, with an environment that suppresses all prompts.
#[must_use]
pub fn noninteractive_command(layout: &SystemPathLayout, name: &str) -> HostCommand {
    let command = HostCommand::new(name)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("DEBIAN_PRIORITY", "critical")
        .env("NEEDRESTART_SUSPEND", "1")
        .env("APT_LISTCHANGES_FRONTEND", "none")
        .env("APT_LISTBUGS_FRONTEND", "none");
    let command = match layout.apt_config() {
        Some(file) => command.env("APT_CONFIG", file),
        None => command,
    };
    if layout.may_manage_services() {
        return command;
    }
    // In offline mode, systemctl only enables and disables units (see systemd's ENVIRONMENT.md).
    command.env("SYSTEMD_OFFLINE", "1")
}

/// Maintainer scripts take this directory for a running systemd, so it must never be created.
pub(crate) fn has_systemd(layout: &SystemPathLayout) -> bool {
    layout.is_running_system() && layout.path_under_root("run/systemd/system").is_dir()
}

/// Returns the paths that apt's configuration has for `keys`, such as `Dir::Etc::SourceList/f`.
pub async fn query_apt_config_paths<const N: usize>(
    layout: &SystemPathLayout,
    keys: [&str; N],
) -> Result<[PathBuf; N], AptError> {
    let names: Vec<String> = (0..N).map(|at| format!("P{at}")).collect();
    let arguments = names.iter().map(String::as_str).zip(keys).flat_map(|(name, key)| [name, key]);
    let shell =
        noninteractive_command(layout, "apt-config").arg("shell").args(arguments).output().await?;
    let value = |name: &String| {
        let quoted = shell.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        quoted.and_then(|text| text.strip_prefix('\'')?.strip_suffix('\'')).map(PathBuf::from)
    };
    let paths: Option<Vec<PathBuf>> = names.iter().map(value).collect();
    paths
        .and_then(|paths| paths.try_into().ok())
        .ok_or_else(|| AptError::UnexpectedOutput { program: "apt-config", line: shell.clone() })
}
