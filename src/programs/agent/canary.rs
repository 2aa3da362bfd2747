//! The I/O for canary rollouts during an update check: a canary publishes the package versions it
//! has verified, and a follower reads them. `lockkeeper_selection::canary` decides which versions are
//! allowed.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use lockkeeper_config::settings::CanarySettings;
use lockkeeper_core::{
    cycle::verdict::Verdict, error::format_error_chain, packages::version::NamedVersion,
};
use lockkeeper_host::{
    clock,
    state_file::{self, StateFileError},
};
use lockkeeper_lock::{LockStore, LockStoreError};
use lockkeeper_packages::PackageError;
use lockkeeper_selection::canary::{
    CANARY_RECORD_SCHEMA, CanarySoakTracker, CanaryVerifiedVersions, SoakedVersions,
};
use lockkeeper_systemd::SystemdError;
use tracing::warn;

/// Why verified versions cannot be published or read. Print it with `format_error_chain`.
#[derive(Debug, thiserror::Error)]
pub(super) enum CanaryError {
    #[error(transparent)]
    Store(#[from] LockStoreError),
    #[error(transparent)]
    Packages(#[from] PackageError),
    #[error(transparent)]
    File(#[from] StateFileError),
    #[error(transparent)]
    Systemd(#[from] SystemdError),
}

/// Publishes a canary's verified versions, and remembers the last publication to avoid repeating
/// it. Clones share that state.
#[derive(Clone, Debug, Default)]
pub(super) struct CanaryPublisher(Arc<Mutex<Option<CanaryPublication>>>);

/// The groups that a canary record was published for, the record itself, and how often the lock
/// store had lost its data by then.
type CanaryPublication = (Vec<String>, CanaryVerifiedVersions, u64);

impl CanaryPublisher {
    /// Publishes `verified` for the followers of `groups`, unless the same record was already
    /// published.
    pub(super) async fn publish_if_changed(
        &self,
        store: &LockStore,
        groups: &[String],
        node: &str,
        verified: CanaryVerifiedVersions,
        loss_count: u64,
    ) -> Result<(), CanaryError> {
        let publication = (groups.to_vec(), verified, loss_count);
        // A hub does not tell its clients when it has lost its data, so it gets the record each time.
        let uses_hub = matches!(store, LockStore::FleetLock(_));
        if !uses_hub && self.last_published().as_ref() == Some(&publication) {
            return Ok(());
        }
        for group in groups {
            store.publish_canary_record(group, node, &publication.1).await?;
        }
        *self.last_published() = (!uses_hub).then_some(publication);
        Ok(())
    }

    fn last_published(&self) -> MutexGuard<'_, Option<CanaryPublication>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds the installed packages to this canary's record in `state_dir`, and returns the record.
/// They count as verified only if it is `healthy`.
/// Returns `None` until the canary has been healthy once. Fails if a package is broken.
pub(super) async fn update_verified_versions(
    state_dir: &Path,
    name: &str,
    healthy: bool,
    running: Option<Vec<NamedVersion>>,
) -> Result<Option<CanaryVerifiedVersions>, CanaryError> {
    let file = state_dir.join("verified.json");
    let before = state_file::read_state_file::<CanaryVerifiedVersions>(&file, CANARY_RECORD_SCHEMA)
        .unwrap_or_else(|error| {
            warn!(
                "the versions that this canary verified earlier are lost: {}",
                format_error_chain(&error)
            );
            None
        });
    if before.is_none() && !healthy {
        return Ok(None);
    }
    let installed = crate::installed::read_installed_versions().await?;
    let mut verified = before.clone().unwrap_or_else(|| CanaryVerifiedVersions::new(name));
    name.clone_into(&mut verified.name);
    verified.update((installed.by_package, running), healthy, |version, than| {
        (installed.compare)(version, than).is_gt()
    });
    if before.as_ref() != Some(&verified) {
        state_file::write_state_file(&file, &verified)?;
    }
    Ok(Some(verified))
}

/// Returns the versions that the followed canary group currently allows, plus a verdict if no
/// canary is reporting. Returns `None` if this node follows no group. The verified versions are
/// saved in `state_dir`, each with the time it was first seen.
pub(super) async fn load_soaked_versions(
    store: &LockStore,
    canary: &CanarySettings,
    state_dir: &Path,
) -> Result<Option<(SoakedVersions, Option<Verdict>)>, CanaryError> {
    let Some(group) = &canary.follow else { return Ok(None) };
    let verified = store.canary_records(group).await?;
    let views = store.view_groups(std::slice::from_ref(group)).await?;
    let alive = store.has_live_canary(group).await?;
    let file = soak_file_path(state_dir);
    let mut soaking = load_soak_tracker(&file, group);
    let now = clock::wall_clock_now();
    soaking.observe_canary_versions(&verified, now);
    let no_canary_verdict = soaking.record_liveness(alive, now);
    state_file::write_state_file(&file, &soaking)?;
    let halt = views.get(group).and_then(|view| view.slots.halt.as_ref());
    let soaked = match halt {
        Some(halt) => {
            SoakedVersions::for_halted_canary_group(format!("{} ({})", halt.reason, halt.by))
        }
        None => soaking.soaked_versions(canary.soak, now),
    };
    Ok(Some((soaked, no_canary_verdict)))
}

/// Loads the soak times. An unreadable file counts as empty, so every version starts its soak
/// period again.
fn load_soak_tracker(file: &Path, group: &str) -> CanarySoakTracker {
    let known = state_file::read_state_file::<CanarySoakTracker>(file, CANARY_RECORD_SCHEMA)
        .unwrap_or_else(|error| {
            warn!(
                "cannot read the soak times, so every version starts its soak period again: {}",
                format_error_chain(&error)
            );
            None
        });
    known.filter(|known| known.group == group).unwrap_or_else(|| CanarySoakTracker::new(group))
}

fn soak_file_path(state_dir: &Path) -> PathBuf {
    state_dir.join("canary.json")
}
