//! Waiting for other package managers.
//!
//! `daily_lock` is what apt-daily's own timers take around all they do; we hold it while we work.
//! Any user can lock that file, so we go on without it unless root holds it.
//! dpkg's locks are taken by apt itself: of those we only wait until they are free.

use std::{fs::File, path::PathBuf, time::Duration};

use lockkeeper_host::{clock, layout::Layout, processes};
use rustix::fs::{FlockOperation, fcntl_lock, flock};

use super::AptError;
use crate::locks::{LockHolder, is_free, open, who_holds};

const PAUSE: Duration = Duration::from_millis(250);

/// Held while we work; released when dropped.
#[derive(Debug)]
pub(crate) struct DailyLock(#[allow(dead_code)] File);

/// Takes the daily lock, and waits until dpkg's locks are free; for `limit` in all.
pub async fn take(
    layout: &Layout,
    limit: Duration,
) -> Result<Result<DailyLock, LockHolder>, AptError> {
    let path = layout.at("var/lib/apt/daily_lock");
    let daily = open(&path)?;
    let busy = || match flock(&daily, FlockOperation::NonBlockingLockExclusive) {
        Err(_) if processes::is_flocked_by_root(&daily).unwrap_or(true) => Ok(Some(path.clone())),
        _ => of_dpkg(layout),
    };
    Ok(wait(limit, busy).await?.map_or_else(|| Ok(DailyLock(daily)), Err))
}

/// Waits until nobody has dpkg's locks, for `limit` at most; answers with who has one then. For whoever has the
/// daily lock already.
pub async fn free(layout: &Layout, limit: Duration) -> Result<Option<LockHolder>, AptError> {
    wait(limit, || of_dpkg(layout)).await
}

/// The lock of dpkg's that somebody has.
fn of_dpkg(layout: &Layout) -> Result<Option<PathBuf>, AptError> {
    for path in ["var/lib/dpkg/lock-frontend", "var/lib/dpkg/lock"].map(|path| layout.at(path)) {
        if !is_free(&path)? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Waits until no lock is `busy`, for `limit` at most.
async fn wait(
    limit: Duration,
    busy: impl Fn() -> Result<Option<PathBuf>, AptError>,
) -> Result<Option<LockHolder>, AptError> {
    let deadline = clock::since_boot() + limit;
    while let Some(path) = busy()? {
        if clock::since_boot() >= deadline {
            return Ok(Some(who_holds(&path)));
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(None)
}

/// dpkg's own lock for those who call it, held until dropped. A dpkg is told with the environment
/// variable `DPKG_FRONTEND_LOCKED` that its caller has it.
#[derive(Debug)]
pub(crate) struct FrontendLock(#[allow(dead_code)] File);

/// Takes the lock of dpkg's callers; `None` when others keep it for longer than `limit`.
pub(crate) async fn frontend(
    layout: &Layout,
    limit: Duration,
) -> Result<Option<FrontendLock>, AptError> {
    let path = layout.at("var/lib/dpkg/lock-frontend");
    let file = open(&path)?;
    let is_busy = || fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive).is_err();
    let held = wait(limit, || Ok(is_busy().then(|| path.clone()))).await?;
    Ok(held.is_none().then(|| FrontendLock(file)))
}
