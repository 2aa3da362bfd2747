//! Runs apt's `DPkg::Pre-Invoke` and `DPkg::Post-Invoke` hooks (apt.conf(5)) when lockkeeper calls
//! dpkg without apt. Such hooks remount a read-only /usr, or commit changes in /etc.

use std::{fs::File, path::Path, process::ExitStatus};

use lockkeeper_core::error::chain;
use lockkeeper_host::{command::Command, layout::Layout};

use super::{AptError, program};

/// The dpkg hooks in apt's configuration. Their output goes to the log. A failing hook does not
/// abort anything, because the surrounding transaction has already begun and must be finished.
pub(super) struct Hooks(String);

impl Hooks {
    pub(super) async fn read(layout: &Layout) -> Self {
        let dump = ["dump", "--no-empty", "--format", "%f %v%n", "DPkg"];
        let known = program::program(layout, "apt-config").args(dump).output().await;
        Self(known.unwrap_or_else(|error| {
            // A rollback must work even if apt is broken, so continue without hooks.
            tracing::warn!("cannot read apt's hooks, continuing without them: {}", chain(&error));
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

/// Runs a dpkg command that changes packages, with apt's hooks before and after it.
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

/// Runs all hooks of one kind. Each hook is a shell command line.
async fn run(layout: &Layout, known: &str, kind: &str, log: &File) -> Result<(), AptError> {
    for line in lines(known, kind) {
        let hook = program::program(layout, "sh").args(["-c", line]).current_dir(Path::new("/tmp"));
        let status = hook.run_apart(log).await?;
        if !status.success() {
            tracing::warn!(%status, "apt hook {kind} `{line}` failed");
        }
    }
    Ok(())
}

/// Returns the hook commands of one kind from `apt-config dump` lines such as `DPkg::Pre-Invoke::
/// mount -o remount,rw /usr`.
fn lines<'a>(known: &'a str, kind: &str) -> impl Iterator<Item = &'a str> {
    known.lines().filter_map(move |line| {
        let (name, value) = line.split_once(' ')?;
        // Compare only the prefix, because a hook's key may end in a name of its own.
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
