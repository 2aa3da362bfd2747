//! Reads and changes the fleet's [quarantine](lockkeeper_core::quarantine), in any lock store.

use std::collections::BTreeSet;

use lockkeeper_core::quarantine::{Lift, Quarantine, QuarantineChange};
use lockkeeper_host::clock;

use super::{
    LockStore,
    error::LockStoreError,
    fleetlock::wire::{HUB_QUARANTINE_URL_PATH, QuarantineRequest},
    stored::SharedValue,
};

impl SharedValue for Quarantine {
    const NAME: &str = "quarantine";
}

impl LockStore {
    /// Returns the quarantine, or `None` if the store cannot keep one: it is a third-party FleetLock
    /// server, or a hub that is too old.
    pub async fn read_quarantine(&self) -> Result<Option<Quarantine>, LockStoreError> {
        match self {
            Self::Etcd(store) => Ok(Some(store.read_value().await?.value)),
            Self::Local(store) => store.read_quarantine().map(Some),
            Self::FleetLock(store) => store.fetch_quarantine(&QuarantineRequest::Read).await,
        }
    }

    /// Applies `change`, and returns the result like [`Self::read_quarantine`]. Safe to retry.
    ///
    /// # Errors
    /// `Denied` if the change is invalid, or the quarantine is full.
    pub async fn change_quarantine(
        &self,
        change: &QuarantineChange,
    ) -> Result<Option<Quarantine>, LockStoreError> {
        match self {
            Self::Etcd(store) => {
                let edit = |stored: &mut Quarantine| {
                    *stored = stored.with_change(change)?;
                    Ok(())
                };
                store.update_value(edit).await.map(Some)
            }
            Self::Local(store) => store.change_quarantine(change).map(Some),
            Self::FleetLock(store) => {
                store.fetch_quarantine(&QuarantineRequest::Change(Box::new(change.clone()))).await
            }
        }
    }

    /// Removes the entries whose versions no machine could still install, and returns what is left.
    pub async fn end_passed_quarantine_entries(
        &self,
    ) -> Result<Option<Quarantine>, LockStoreError> {
        if let Self::FleetLock(store) = self {
            return store.fetch_quarantine(&QuarantineRequest::EndPassed).await;
        }
        let fleet = self.read_fleet().await?;
        let mut remaining = Some(fleet.quarantine.clone());
        for id in fleet.ended_quarantine_entries(clock::wall_clock_now()) {
            let (by, reason) = ("lockkeeper", "no machine could still install it");
            let lift = Lift::new(id, (by, reason), clock::wall_clock_now());
            remaining = self.change_quarantine(&QuarantineChange::Lift(lift)).await?;
        }
        Ok(remaining)
    }

    /// Returns the names of the machines that would install a quarantined version.
    pub async fn machines_ignoring_quarantine(&self) -> Result<BTreeSet<String>, LockStoreError> {
        let Self::FleetLock(store) = self else {
            return Ok(self.read_fleet().await?.machines_ignoring_quarantine());
        };
        let names = store.ask_hub(HUB_QUARANTINE_URL_PATH, &QuarantineRequest::Ignoring).await?;
        names.ok_or_else(|| store.unsupported_operation_error("keep a quarantine"))
    }

    /// Returns whether the store is a FleetLock server other than lockkeeper-hub.
    pub async fn is_third_party(&self, group: &str) -> Result<bool, LockStoreError> {
        match self {
            Self::Etcd(_) | Self::Local(_) => Ok(false),
            Self::FleetLock(store) => Ok(store.query_group(group).await?.is_none()),
        }
    }
}
