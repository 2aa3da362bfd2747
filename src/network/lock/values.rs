//! Values that the whole fleet shares, each under a name of its own, in etcd or in a local store.

use lockkeeper_config::shared::with_kept_entries;
use lockkeeper_core::lock::semaphore::GroupViews;
use lockkeeper_fleet::shared_settings::{SharedSetting, SharedSettings};
use lockkeeper_host::clock;

use super::{LockStore, error::LockStoreError, stored::SharedValue};

impl SharedValue for SharedSettings {
    const NAME: &str = "settings";
}

impl LockStore {
    /// Returns the value, and the revision of the whole store, which rises with each change to it.
    pub async fn read_value<T: SharedValue>(&self) -> Result<(T, i64), LockStoreError> {
        match self {
            Self::Etcd(store) => {
                store.read_value().await.map(|read| (read.value, read.store_revision))
            }
            Self::Local(store) => store.read_value(),
            Self::FleetLock(store) => Err(store.unsupported_operation_error("keep other values")),
        }
    }

    /// Changes the value atomically, and returns the result. `edit` may be called several times.
    pub async fn update_value<T: SharedValue>(
        &self,
        edit: impl Fn(&mut T) -> Result<(), LockStoreError>,
    ) -> Result<T, LockStoreError> {
        match self {
            Self::Etcd(store) => store.update_value(edit).await,
            Self::Local(store) => store.update_value(edit),
            Self::FleetLock(store) => Err(store.unsupported_operation_error("keep other values")),
        }
    }

    /// Applies `change`, if any, and returns the settings of all groups. The caller checks its value.
    pub async fn shared_settings(
        &self,
        change: Option<&SharedSetting>,
    ) -> Result<SharedSettings, LockStoreError> {
        match (self, change) {
            (Self::FleetLock(store), _) => store.shared_settings(change).await,
            (_, None) => Ok(self.read_value().await?.0),
            (_, Some(change)) => {
                let full = |why| LockStoreError::Denied { message: format!("{why}") };
                let apply = |all: &mut SharedSettings| {
                    let change = with_kept_entries(change, all, false, clock::wall_clock_now());
                    all.apply(&change).map_err(full)
                };
                self.update_value(apply).await
            }
        }
    }

    /// Like [`Self::view_groups`], but also returns the settings for `groups`, if the store keeps any.
    /// A hub answers both in one request.
    pub async fn view_groups_and_settings(
        &self,
        groups: &[String],
    ) -> Result<(GroupViews, Option<SharedSettings>), LockStoreError> {
        let views = self.view_groups(groups).await?;
        let settings = match self {
            Self::Etcd(_) => Some(self.shared_settings(None).await?.for_groups(groups)),
            Self::Local(_) => None,
            Self::FleetLock(store) => store.last_settings(),
        };
        Ok((views, settings))
    }
}
