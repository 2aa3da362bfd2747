//! apt's hooks around dpkg (`DPkg::Pre-Invoke` and `DPkg::Post-Invoke` of apt.conf(5)), where dpkg is called without
//! apt: they open a /usr that is mounted read-only, or keep a history of /etc.

use std::{fs::File, path::Path, process::ExitStatus};

use lockkeeper_core::error::chain;
use lockkeeper_host::{command::Command, layout::Layout};

use super::{AptError, program};

/// The configured hooks. Their output goes into the log, and their failure stops nothing: what they surround
/// here has begun already, and must be finished.
pub(super) struct Hooks(String);

impl Hooks {
    pub(super) async fn read(layout: &Layout) -> Self {
        let dump = ["dump", "--no-empty", "--format", "%f %v%n", "DPkg"];
        let known = program::program(layout, "apt-config").args(dump).output().await;
        Self(known.unwrap_or_else(|error| {
            // The rollback does not need apt.
            tracing::warn!("apt's hooks are not known: {}", chain(&error));
            String::new()
        }))
    }

    pub(super) async fn before(&self, layout: &Layout, log: &File) -> Result<(), AptError> {
        run(layout, &self.0, "DPkg::Pre-Invoke::", log).await
    }

    pub(super) async fn after(&self, layout: &Layout, log: &File) -> Result<(), AptError> {
        run(layout, &self.0, "DPkg::Post-Invoke::", log).await
    }
}

/// Runs a dpkg that changes packages, between the hooks.
pub(super) async fn around(
    layout: &Layout,
    dpkg: Command,
    log: &File,
) -> Result<ExitStatus, AptError> {
    let hooks = Hooks::read(layout).await;
    hooks.before(layout, log).await?;
    let status = dpkg.run_apart(log).await?;
    hooks.after(layout, log).await?;
    Ok(status)
}

/// They are lines for a shell.
async fn run(layout: &Layout, known: &str, kind: &str, log: &File) -> Result<(), AptError> {
    for line in lines(known, kind) {
        let hook = program::program(layout, "sh").args(["-c", line]).current_dir(Path::new("/tmp"));
        let status = hook.run_apart(log).await?;
        if !status.success() {
            tracing::warn!(%status, "{kind} `{line}` did not succeed");
        }
    }
    Ok(())
}

/// `DPkg::Pre-Invoke:: mount -o remount,rw /usr`, a line each.
fn lines<'a>(known: &'a str, kind: &str) -> impl Iterator<Item = &'a str> {
    known.lines().filter_map(move |line| {
        let (name, value) = line.split_once(' ')?;
        // A hook may have a name of its own.
        name.get(..kind.len())?.eq_ignore_ascii_case(kind).then_some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hooks_are_found_by_their_kind_whatever_their_names() {
        let known = "DPkg::Pre-Install-Pkgs:: /usr/sbin/dpkg-preconfigure --apt || true\n\
                     DPkg::Pre-Invoke:: mount -o remount,rw /usr\n\
                     Dpkg::Pre-Invoke::keeper etckeeper pre-install\nDPkg::Post-Invoke:: true\n";
        let found: Vec<_> = lines(known, "DPkg::Pre-Invoke::").collect();
        assert_eq!(found, ["mount -o remount,rw /usr", "etckeeper pre-install"]);
    }
}
