//! Calls in progress, of those who may call: as long as there are any, the service stays.

use std::{fmt::Display, path::Path, sync::Arc, time::Duration};

use lockkeeper_api::error::Error;
use lockkeeper_config as config;
use tokio::{sync::watch, time::timeout};
use tracing::{debug, warn};
use zbus::{Connection, fdo, message::Header, proxy::CacheProperties};

/// The configuration is looked at when nobody has called for so long.
const BETWEEN: Duration = Duration::from_millis(500);

/// How many there are.
#[derive(Clone, Debug, Default)]
pub(super) struct Calls(Arc<watch::Sender<usize>>);

/// One of them, until it is dropped.
pub(super) struct Call(Calls);

impl Calls {
    /// Counts a call, if its sender is one of the users `allowed`.
    pub(super) async fn admit(
        &self,
        allowed: &[u32],
        bus: &Connection,
        header: &Header<'_>,
    ) -> Result<Call, Error> {
        let call = self.begin();
        let verb = header.member().map(ToString::to_string).unwrap_or_default();
        let denied = |why: &dyn Display| {
            warn!("{verb} refused: {why}");
            Error::AccessDenied(format!("{verb} is not for you: {why}"))
        };
        let sender = header.sender().ok_or_else(|| denied(&"the caller has no name"))?;
        let daemon = fdo::DBusProxy::builder(bus).cache_properties(CacheProperties::No);
        let daemon = daemon.build().await?;
        let user = daemon.get_connection_unix_user(sender.clone().into()).await;
        let user = user.map_err(|error| denied(&error))?;
        if !allowed.contains(&user) {
            return Err(denied(&format!("user {user} is neither root nor lockkeeper")));
        }
        debug!("{verb} called by user {user}");
        Ok(call)
    }

    /// Another one.
    fn begin(&self) -> Call {
        self.0.send_modify(|count| *count += 1);
        Call(self.clone())
    }

    /// How many there are.
    pub(super) fn count(&self) -> usize {
        *self.0.borrow()
    }

    /// Completes when there was none for `idle`.
    pub(super) async fn unused(&self, idle: Duration) {
        let mut count = self.0.subscribe();
        loop {
            // The sender lives as long as this function's argument: neither wait can fail.
            let _ = count.wait_for(|count| *count == 0).await;
            if timeout(idle, count.changed()).await.is_err() {
                return;
            }
        }
    }
}

/// Completes when nobody calls and the configuration under `root` has changed: the next call starts a process that
/// knows it. One that cannot be read changes nothing.
pub(super) async fn outdated(calls: &Calls, root: &Path) {
    let read = || {
        let settings = config::load(root).ok()?.settings;
        Some((settings.workloads, settings.services))
    };
    let begun_with = read();
    loop {
        calls.unused(BETWEEN).await;
        if read().is_some_and(|now| begun_with.as_ref() != Some(&now)) {
            return;
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn a_changed_configuration_is_noticed_between_calls_and_a_broken_one_is_not() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("etc/lockkeeper/lockkeeper.toml");
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "[workloads]\nignore = [\"a\"]\n").unwrap();
        let calls = Calls::default();
        let watch = outdated(&calls, root.path());
        tokio::pin!(watch);
        let soon = BETWEEN * 3;
        assert!(timeout(soon, &mut watch).await.is_err());
        fs::write(&file, "[workloads\n").unwrap();
        assert!(timeout(soon, &mut watch).await.is_err(), "it cannot be read");
        let call = calls.begin();
        fs::write(&file, "[workloads]\nignore = [\"b\"]\n").unwrap();
        assert!(timeout(soon, &mut watch).await.is_err(), "somebody calls");
        drop(call);
        timeout(BETWEEN * 10, watch).await.unwrap();
    }
}
