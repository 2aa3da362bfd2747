//! Fleet-wide operations on any lock store: reading all machines and groups, keeping the records of
//! the hub's clients, and marking overdue slot holders.

use std::{sync::Arc, time::Duration};

use lockkeeper_core::{
    fleet::{
        duplicates,
        overview::{Fleet, Machine},
        record::Relayed,
    },
    lock::{
        change::{AdminOp, Change},
        history::Entry,
        overdue::Overdue,
        semaphore::Views,
    },
};
use lockkeeper_host::clock;
use tracing::warn;

use super::{SlotStore, error::StoreError, fleetlock::wire::NONCE};

impl SlotStore {
    /// Reads all machines and all lock groups of the fleet.
    pub async fn fleet(&self) -> Result<Fleet, StoreError> {
        let fleet = match self {
            Self::FleetLock(store) => return store.fleet().await,
            Self::Etcd(store) => Box::pin(store.machines()).await?,
            Self::Local(store) => {
                let mut machines = store
                    .clients()
                    .map(|clients| clients.machines(clock::wall()))
                    .unwrap_or_default();
                machines.extend(
                    store.nodes()?.into_iter().map(|(id, record)| (id, Machine::heard(record))),
                );
                Fleet { machines, ..Fleet::default() }
            }
        };
        Ok(Fleet { groups: self.locks().await?, ..fleet })
    }

    /// Reads all lock groups. Unlike [`Self::fleet`], this stays cheap in a large fleet.
    pub async fn locks(&self) -> Result<Views, StoreError> {
        Box::pin(self.view(&self.groups().await?)).await
    }

    /// Returns the entries in the lock history of `group` that concern `node`, oldest first.
    pub async fn history_of(&self, group: &str, node: &str) -> Result<Vec<Entry>, StoreError> {
        if let Self::Etcd(store) = self {
            return store.history_of(group, node).await;
        }
        Ok(self.history(group).await?.into_iter().filter(|entry| entry.node == node).collect())
    }

    /// Stores the status record of a hub's client for 30 days. If several machines use the client's
    /// node id, returns their host names.
    pub async fn relay(&self, mut relayed: Relayed) -> Result<Vec<String>, StoreError> {
        let previous = self.client(&relayed.node).await?.map(|previous| previous.record);
        relayed.record =
            Arc::new(duplicates::with_earlier_writers(&relayed.record, previous.as_deref()));
        let names = duplicates::names(&relayed.record);
        match self {
            Self::Etcd(store) => store.relay(&relayed).await,
            Self::Local(store) => store.clients().map_or(Ok(()), |clients| clients.keep(relayed)),
            Self::FleetLock(store) => Err(store.cannot("store the records of other machines")),
        }?;
        Ok(names)
    }

    /// Returns the status record of a hub's client. Only lockkeeper's own agents send such records.
    pub async fn client(&self, node: &str) -> Result<Option<Relayed>, StoreError> {
        match self {
            Self::Etcd(store) => store.client(node).await,
            Self::Local(store) => Ok(store.clients().and_then(|clients| clients.get(node))),
            Self::FleetLock(_) => Ok(None),
        }
    }

    /// Deletes the status record of a hub's client.
    pub async fn forget_client(&self, node: &str) -> Result<(), StoreError> {
        match self {
            Self::Etcd(store) => store.forget_client(node).await,
            Self::Local(store) => store.clients().map_or(Ok(()), |clients| clients.forget(node)),
            Self::FleetLock(store) => Err(store.cannot("store the records of other machines")),
        }
    }

    /// Sets `expected_secs` for slot holders that are FleetLock clients, because that protocol
    /// cannot transmit it. Uses the time in the client's status record, or else `default`.
    pub async fn expect_of_clients(
        &self,
        views: &mut Views,
        default: Duration,
    ) -> Result<(), StoreError> {
        let holders = views.values_mut().flat_map(|view| view.slots.holders.iter_mut());
        let clients: Vec<_> =
            holders.filter(|holder| holder.nonce == NONCE && !holder.overdue).collect();
        for holder in clients {
            let client = self.client(&holder.node).await?;
            let own = client.and_then(|client| Some(client.record.report.as_ref()?.pace.expected));
            holder.expected_secs =
                own.filter(|secs| *secs > 0).map_or(default.as_secs(), u64::from);
        }
        Ok(())
    }

    /// Marks the slot holders that `watch` finds overdue, both in the store and in `views`.
    pub async fn mark_overdue(
        &self,
        views: &mut Views,
        watch: &mut Overdue,
        by: &str,
    ) -> Result<(), StoreError> {
        for (group, holder) in watch.look(views, clock::mono()) {
            warn!(group, name = holder.name, "a lock slot holder is overdue");
            let change = Change {
                op: AdminOp::MarkOverdue { node: holder.node, nonce: holder.nonce },
                by: by.to_owned(),
                reason: format!("expected to need {} s", holder.expected_secs),
            };
            let view = Box::pin(self.admin(&group, &change)).await?;
            views.insert(group, view);
        }
        Ok(())
    }
}
