//! Shares one reading of the store among the requests that arrive at about the same time.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use lockkeeper_lock::LockStoreError;
use tokio::time::Instant;

use super::response::HubResponse;

/// How old a reading may be that decides nothing about a slot.
pub(super) const RECENT: Duration = Duration::from_secs(1);

/// A failure is shared too, or each request would wait for its own while the store is down.
type Reading<T> = (Instant, Result<T, HubResponse>);

#[derive(Debug)]
pub(super) struct Recent<T> {
    last: tokio::sync::Mutex<Option<Reading<T>>>,
    changed_at: Mutex<Option<Instant>>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { last: None.into(), changed_at: None.into() }
    }
}

impl<T: Clone> Recent<T> {
    /// Returns a reading that began at most `max_age` ago, and after the last known change.
    pub(super) async fn get(
        &self,
        max_age: Duration,
        read: impl Future<Output = Result<T, LockStoreError>>,
    ) -> Result<T, HubResponse> {
        let changed_at = *self.changed_at.lock().unwrap_or_else(PoisonError::into_inner);
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        let is_current = |(began, result): &&Reading<T>| {
            Some(*began) > changed_at
                && *began + if result.is_ok() { max_age } else { Duration::ZERO } > asked
        };
        if let Some((_, result)) = last.as_ref().filter(is_current) {
            return result.clone();
        }
        let began = Instant::now();
        let result = read.await.map_err(HubResponse::from);
        let at = if result.is_ok() { began } else { Instant::now() };
        last.insert((at, result)).1.clone()
    }

    pub(super) fn note_change(&self) {
        *self.changed_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}
