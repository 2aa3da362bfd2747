//! Tells a hub in which groups a waiter's turn may have come, whoever has changed them.

use std::{collections::BTreeSet, convert::Infallible};

use super::{
    EtcdStore,
    backoff::Backoff,
    keys::KeyRange,
    watch::{KeyWatch, WatchEvent},
};

impl EtcdStore {
    /// Calls `on_change` with the group of each changed semaphore, and of each ticket, settle time or
    /// timed halt that ends. Changes are missed while etcd is unreachable.
    pub async fn follow_group_changes(&self, on_change: impl Fn(&str)) -> Infallible {
        let from = self.keys.groups_prefix();
        // '~' follows every character of a group's name.
        let ranges = BTreeSet::from([KeyRange { last: format!("{from}~"), from }]);
        let mut backoff = Backoff::for_outages();
        loop {
            if let Ok(mut watch) = KeyWatch::open(&self.pool, &ranges, None).await {
                backoff.reset();
                while let WatchEvent::Changes(changes) = watch.next().await {
                    for change in &changes {
                        let Some(group) = self.keys.group_from_key(&change.key) else { continue };
                        if change.value.is_none() || change.key == self.keys.semaphore_key(group) {
                            on_change(group);
                        }
                    }
                }
            }
            backoff.sleep_and_double().await;
        }
    }
}
