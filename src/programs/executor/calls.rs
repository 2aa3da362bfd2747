//! Authorizes D-Bus calls and counts those in progress, so that the executor exits only when idle.

use std::{fmt::Display, os::unix::fs::MetadataExt, path::Path, sync::Arc, time::Duration};

use lockkeeper_api::error::Error;
use lockkeeper_config::{ConfigSources, settings::Settings};
use tokio::{sync::watch, time::timeout};
use tracing::{debug, warn};
use zbus::{Connection, fdo, message::Header, proxy::CacheProperties};

/// How long the executor must be idle before it checks for configuration changes.
const CONFIG_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a replaced executor must be idle before it exits. It is longer than the pauses of a running
/// cycle, whose progress is in memory, and shorter than those between the polls of a failed or steady machine.
const REPLACED_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts the D-Bus calls in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct CallCounter(Arc<watch::Sender<usize>>);

/// Counts as one D-Bus call in progress until dropped.
pub(super) struct ActiveCallGuard(CallCounter);

impl CallCounter {
    /// Accepts and counts a D-Bus call if the sender's user id is in `allowed`.
    pub(super) async fn authorize_and_count_call(
        &self,
        allowed: &[u32],
        bus: &Connection,
        header: &Header<'_>,
    ) -> Result<ActiveCallGuard, Error> {
        let call = self.begin_call();
        let method = header.member().map_or_default(ToString::to_string);
        let denied = |why: &dyn Display| {
            warn!("{method} refused: {why}");
            Error::AccessDenied(format!("permission denied for {method}: {why}"))
        };
        let sender = header.sender().ok_or_else(|| denied(&"the caller has no bus name"))?;
        let daemon = fdo::DBusProxy::builder(bus).cache_properties(CacheProperties::No);
        let daemon = daemon.build().await?;
        let user = daemon.get_connection_unix_user(sender.clone().into()).await;
        let user = user.map_err(|error| denied(&error))?;
        if !allowed.contains(&user) {
            return Err(denied(&format!("user {user} is neither root nor lockkeeper")));
        }
        debug!("{method} called by user {user}");
        Ok(call)
    }

    fn begin_call(&self) -> ActiveCallGuard {
        self.0.send_modify(|count| *count += 1);
        ActiveCallGuard(self.clone())
    }

    pub(super) fn count(&self) -> usize {
        *self.0.borrow()
    }

    /// Waits until no call has been in progress for the duration `idle`.
    pub(super) async fn wait_until_idle(&self, idle: Duration) {
        let mut count = self.0.subscribe();
        loop {
            // `self` keeps the watch channel's sender alive, so neither wait can fail.
            let _ = count.wait_for(|count| *count == 0).await;
            if timeout(idle, count.changed()).await.is_err() {
                return;
            }
        }
    }
}

/// Waits until the executor is idle and only a new process can go on, and returns why. The agent's polls may
/// keep this one alive for good.
///
/// That is so if `[workloads]` or `[services]` under `root` has changed (an unreadable configuration does not
/// count), or if somebody has deleted the private /tmp by emptying the host's.
pub(super) async fn wait_until_outdated(calls: &CallCounter, root: &Path) -> &'static str {
    let mut parsed = None;
    let mut read = || {
        let settings = parse_if_changed(root, &mut parsed)?;
        Some((settings.workloads, settings.services))
    };
    let initial = read();
    loop {
        calls.wait_until_idle(CONFIG_POLL_INTERVAL).await;
        if read().is_some_and(|now| initial.as_ref() != Some(&now)) {
            return "the configuration has changed";
        }
        if std::fs::metadata("/tmp").is_ok_and(|dir| dir.nlink() == 0) {
            return "the private /tmp was deleted";
        }
    }
}

/// Waits until the executor is idle, and an update has replaced its program.
pub(super) async fn wait_until_replaced(calls: &CallCounter) {
    loop {
        calls.wait_until_idle(REPLACED_IDLE_TIMEOUT).await;
        if is_own_executable_replaced() {
            return;
        }
    }
}

pub(super) fn is_own_executable_replaced() -> bool {
    std::fs::read_link("/proc/self/exe")
        .is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
}

/// Returns the settings under `root`, unless they are invalid or their files are those last `parsed`.
fn parse_if_changed(root: &Path, parsed: &mut Option<ConfigSources>) -> Option<Settings> {
    let sources = ConfigSources::read(root).filter(|now| parsed.as_ref() != Some(now))?;
    Some(parsed.insert(sources).parse_and_validate(root).ok()?.settings)
}

impl Drop for ActiveCallGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn unchanged_files_are_parsed_only_once() {
        let (root, mut parsed) = (tempfile::tempdir().unwrap(), None);
        assert!(parse_if_changed(root.path(), &mut parsed).is_some());
        assert!(parse_if_changed(root.path(), &mut parsed).is_none());
    }

    #[tokio::test]
    async fn config_change_is_detected_only_when_idle_and_valid() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("etc/lockkeeper/lockkeeper.toml");
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "[workloads]\nignore = [\"a\"]\n").unwrap();
        let calls = CallCounter::default();
        let watch = wait_until_outdated(&calls, root.path());
        tokio::pin!(watch);
        let soon = CONFIG_POLL_INTERVAL * 3;
        assert!(timeout(soon, &mut watch).await.is_err());
        fs::write(&file, "[workloads\n").unwrap();
        assert!(
            timeout(soon, &mut watch).await.is_err(),
            "an invalid configuration must be ignored"
        );
        let call = calls.begin_call();
        fs::write(&file, "[workloads]\nignore = [\"b\"]\n").unwrap();
        assert!(timeout(soon, &mut watch).await.is_err(), "a call is still in progress");
        drop(call);
        timeout(CONFIG_POLL_INTERVAL * 10, watch).await.unwrap();
    }
}
