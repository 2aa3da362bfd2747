//! The I/O for canary rollouts during an update check: a canary publishes the package versions it
//! has verified, and a follower reads them. `core::packages::canary` decides which versions are
//! allowed.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use lockkeeper_config::settings::Canary;
use lockkeeper_core::{
    cycle::verdict::Verdict,
    error::chain,
    packages::canary::{Ripe, SCHEMA, Soaking, Verified},
};
use lockkeeper_host::{
    clock,
    layout::Layout,
    state_file::{self, StateFileError},
};
use lockkeeper_lock::{SlotStore, StoreError};
use lockkeeper_packages::{PackageError, database::Database};
use lockkeeper_systemd::SystemdError;
use tracing::warn;

/// Why verified versions cannot be published or read. Print it with [`chain`].
#[derive(Debug, thiserror::Error)]
pub(super) enum CanaryError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Packages(#[from] PackageError),
    #[error(transparent)]
    File(#[from] StateFileError),
    #[error(transparent)]
    Systemd(#[from] SystemdError),
}

/// Whether the versions that are installed on a canary count as verified.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Health {
    Healthy,
    Unhealthy,
}

/// Publishes a canary's verified versions, and remembers the last publication to avoid repeating
/// it. Clones share that state.
#[derive(Clone, Debug, Default)]
pub(super) struct Told(Arc<Mutex<Option<News>>>);

/// The groups that a canary record was published for, the record itself, and how often the lock
/// store had lost its data by then.
type News = (Vec<String>, Verified, u64);

impl Told {
    /// Publishes `verified` for the followers of `groups`, unless the same record was already
    /// published.
    pub(super) async fn tell(
        &self,
        store: &SlotStore,
        groups: &[String],
        node: &str,
        verified: Verified,
        losses: u64,
    ) -> Result<(), CanaryError> {
        let news = (groups.to_vec(), verified, losses);
        if self.last().as_ref() == Some(&news) {
            return Ok(());
        }
        for group in groups {
            store.publish_verified(group, node, &news.1).await?;
        }
        *self.last() = Some(news);
        Ok(())
    }

    fn last(&self) -> MutexGuard<'_, Option<News>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds the installed packages to this canary's record in `state_dir`, and returns the record.
/// Returns `None` until the canary has been healthy once. Fails if a package is broken.
pub(super) async fn update_verified(
    state: &Path,
    name: &str,
    health: Health,
) -> Result<Option<Verified>, CanaryError> {
    let healthy = health == Health::Healthy;
    let file = state.join("verified.json");
    let before = state_file::read::<Verified>(&file, SCHEMA).unwrap_or_else(|error| {
        warn!("the versions that this canary verified earlier are lost: {}", chain(&error));
        None
    });
    if before.is_none() && !healthy {
        return Ok(None);
    }
    // Only the package database is read, so the state directory is not needed.
    let layout = Layout::system(Path::new("/nonexistent"));
    let database = Database::of(&layout)?;
    let installed = database.installed(&layout).await?;
    let mut verified = before.clone().unwrap_or_else(|| Verified::new(name));
    name.clone_into(&mut verified.name);
    verified.update(installed, healthy, |version, than| database.is_newer(version, than));
    if before.as_ref() != Some(&verified) {
        state_file::write(&file, &verified)?;
    }
    Ok(Some(verified))
}

/// Returns the versions that the followed canary group currently allows, plus a verdict if no
/// canary is reporting. Returns `None` if this node follows no group. The verified versions are
/// saved in `state_dir`, each with the time it was first seen.
pub(super) async fn ripe(
    store: &SlotStore,
    canary: &Canary,
    state: &Path,
) -> Result<Option<(Ripe, Option<Verdict>)>, CanaryError> {
    let Some(group) = &canary.follow else { return Ok(None) };
    let verified = store.verified(group).await?;
    let views = store.view(std::slice::from_ref(group)).await?;
    let alive = store.has_canary(group).await?;
    let file = path(state);
    let mut soaking = remembered(&file, group);
    let now = clock::wall();
    soaking.look(&verified, now);
    let silent = soaking.hear(alive, now);
    state_file::write(&file, &soaking)?;
    let halt = views.get(group).and_then(|view| view.slots.halt.as_ref());
    let ripe = match halt {
        Some(halt) => Ripe::halted(format!("{} ({})", halt.reason, halt.by)),
        None => soaking.ripe(canary.soak, now),
    };
    Ok(Some((ripe, silent)))
}

/// Loads the soak times. An unreadable file counts as empty, so every version starts its soak
/// period again.
fn remembered(file: &Path, group: &str) -> Soaking {
    let known = state_file::read::<Soaking>(file, SCHEMA).unwrap_or_else(|error| {
        warn!("cannot read the soak times, so every version starts its soak period again: {}", chain(&error));
        None
    });
    known.filter(|known| known.group == group).unwrap_or_else(|| Soaking::new(group))
}

fn path(state: &Path) -> PathBuf {
    state.join("canary.json")
}
