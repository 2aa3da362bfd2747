//! Runs apt's `DPkg::Pre-Invoke` and `DPkg::Post-Invoke` hooks (apt.conf(5)) when lockkeeper calls
//! dpkg without apt. Such hooks remount a read-only /usr, or commit changes in /etc.

use std::{fs::File, path::Path, process::ExitStatus};

use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};

use super::{AptError, program};

pub(super) const PRE_INVOKE: &str = "DPkg::Pre-Invoke::";
pub(super) const POST_INVOKE: &str = "DPkg::Post-Invoke::";

/// The dpkg hooks in apt's configuration. Their output goes to the log. A failing hook does not
/// abort anything, because the surrounding transaction has already begun and must be finished.
pub(super) struct AptHooks(String);

impl AptHooks {
    pub(super) async fn read_from_apt_config(layout: &SystemPathLayout) -> Self {
        let dump = ["dump", "--no-empty", "--format", "%f %v%n", "DPkg"];
        let config_dump =
            program::noninteractive_command(layout, "apt-config").args(dump).output().await;
        Self(config_dump.unwrap_or_else(|error| {
            // A rollback must work even if apt is broken, so continue without hooks.
            tracing::warn!(
                "cannot read apt's hooks, continuing without them: {}",
                format_error_chain(&error)
            );
            String::new()
        }))
    }

    /// Runs the hooks of one `kind`: [`PRE_INVOKE`] or [`POST_INVOKE`]. Each is a shell command line.
    pub(super) async fn run(
        &self,
        layout: &SystemPathLayout,
        kind: &str,
        log: &File,
    ) -> Result<(), AptError> {
        for line in hook_commands(&self.0, kind) {
            let hook = program::noninteractive_command(layout, "sh")
                .args(["-c", line])
                .current_dir(Path::new("/tmp"));
            let status = hook.run_detached(log).await?;
            if !status.success() {
                tracing::warn!(%status, "apt hook {kind} `{line}` failed");
            }
        }
        Ok(())
    }
}

/// Runs a dpkg command that changes packages, with apt's hooks before and after it.
pub(super) async fn run_dpkg_with_apt_hooks(
    layout: &SystemPathLayout,
    dpkg: HostCommand,
    log: &File,
) -> Result<ExitStatus, AptError> {
    let hooks = AptHooks::read_from_apt_config(layout).await;
    hooks.run(layout, PRE_INVOKE, log).await?;
    let status = dpkg.run_detached(log).await?;
    hooks.run(layout, POST_INVOKE, log).await?;
    Ok(status)
}

/// Returns the hook commands of one kind from `apt-config dump` lines such as `DPkg::Pre-Invoke::
/// mount -o remount,rw /usr`.
fn hook_commands<'a>(config_dump: &'a str, kind: &str) -> impl Iterator<Item = &'a str> {
    config_dump.lines().filter_map(move |line| {
        let (name, value) = line.split_once(' ')?;
        // Compare only the prefix, because a hook's key may end in a name of its own.
        name.get(..kind.len())?.eq_ignore_ascii_case(kind).then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_and_unnamed_hooks_are_found_by_kind() {
        let config_dump = "DPkg::Pre-Install-Pkgs:: /usr/sbin/dpkg-preconfigure --apt || true\n\
                     DPkg::Pre-Invoke:: mount -o remount,rw /usr\n\
                     Dpkg::Pre-Invoke::keeper etckeeper pre-install\nDPkg::Post-Invoke:: true\n";
        let found: Vec<_> = hook_commands(config_dump, "DPkg::Pre-Invoke::").collect();
        assert_eq!(found, ["mount -o remount,rw /usr", "etckeeper pre-install"]);
    }
}
