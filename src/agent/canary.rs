//! The canary's and the follower's part in a check; what is allowed is decided in `core::packages::canary`.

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

/// What this node told its followers last. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Told(Arc<Mutex<Option<News>>>);

/// For the followers of these groups; and how often the store had lost all by then.
type News = (Vec<String>, Verified, u64);

impl Told {
    /// Publishes `verified` for the followers of `groups`, unless it is there already.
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

/// Updates this canary's record under `state` with the installed packages, and returns it. `None` until the
/// canary has been healthy once. A broken package is an error.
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
    // Only the package manager's record is read.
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

/// What the canary group allows now, and a verdict if it is silent; `None` when none is followed. What it has
/// verified is remembered under `state`, with the time it was seen first.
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

/// A memory that cannot be read is none: then everything soaks again.
fn remembered(file: &Path, group: &str) -> Soaking {
    let known = state_file::read::<Soaking>(file, SCHEMA).unwrap_or_else(|error| {
        warn!("every version soaks again: {}", chain(&error));
        None
    });
    known.filter(|known| known.group == group).unwrap_or_else(|| Soaking::new(group))
}

fn path(state: &Path) -> PathBuf {
    state.join("canary.json")
}
