//! Fleet-wide operations on any lock store: reading all machines and groups, keeping the records of
//! the hub's clients, and marking overdue slot holders.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use lockkeeper_core::lock::{
    author::Author,
    change::{SemaphoreAdminOp, SemaphoreChange},
    first_use::FirstUses,
    history::LockHistoryEntry,
    overdue::OverdueHolderTracker,
    semaphore::GroupViews,
};
use lockkeeper_fleet::{
    duplicates,
    overview::{Fleet, FleetMachine},
    record::RelayedRecord,
};
use lockkeeper_host::clock;
use tracing::warn;

use super::{
    LockStore, error::LockStoreError, fleetlock::wire::FLEET_LOCK_NONCE,
    local::clients::HubClientRecords,
};

impl LockStore {
    /// Reads all machines and all lock groups of the fleet.
    pub async fn read_fleet(&self) -> Result<Fleet, LockStoreError> {
        if let Self::FleetLock(store) = self {
            return store.read_fleet().await;
        }
        let fleet = self.read_machines().await?;
        let quarantine = Box::pin(self.read_quarantine()).await?.unwrap_or_default();
        let (groups, (first_uses, _)) =
            (self.view_all_groups().await?, self.read_value::<FirstUses>().await?);
        let running = first_uses
            .first_uses
            .into_iter()
            .filter(|first_use| first_use.holder(&groups).is_some());
        let first_uses = running.map(|first_use| (first_use.node, first_use.summary)).collect();
        Ok(Fleet { groups, quarantine, first_uses, ..fleet })
    }

    /// Like [`Self::read_fleet`], but may leave out all except the machines.
    pub(crate) async fn read_machines(&self) -> Result<Fleet, LockStoreError> {
        Ok(match self {
            Self::FleetLock(store) => store.read_fleet().await?,
            Self::Etcd(store) => Box::pin(store.read_fleet_machines()).await?,
            Self::Local(store) => {
                let (mut machines, now) = (BTreeMap::new(), clock::wall_clock_now());
                self.visit_client_records(|relayed| {
                    machines.insert(relayed.node.clone(), FleetMachine::from_relayed(relayed, now));
                })
                .await?;
                machines.extend(
                    store
                        .node_records()?
                        .into_iter()
                        .map(|(id, record)| (id, FleetMachine::new_reporting(record))),
                );
                Fleet { machines, ..Fleet::default() }
            }
        })
    }

    /// Reads all lock groups. Unlike [`Self::read_fleet`], this stays cheap in a large fleet.
    pub async fn view_all_groups(&self) -> Result<GroupViews, LockStoreError> {
        Box::pin(self.view_groups(&self.group_names().await?)).await
    }

    /// Returns the entries in the lock history of `group` that concern `node`, oldest first.
    pub async fn node_history(
        &self,
        group: &str,
        node: &str,
    ) -> Result<Vec<LockHistoryEntry>, LockStoreError> {
        if let Self::Etcd(store) = self {
            return store.group_history(group, Some(node)).await;
        }
        Ok(self
            .group_history(group)
            .await?
            .into_iter()
            .filter(|entry| entry.node == node)
            .collect())
    }

    /// Stores the status record of a hub's client for 30 days. If several machines use the client's
    /// node id, returns their host names.
    pub async fn store_client_record(
        &self,
        mut relayed: RelayedRecord,
    ) -> Result<Vec<String>, LockStoreError> {
        let previous = self.client_record(&relayed.node).await?.map(|previous| previous.record);
        relayed.record =
            Arc::new(duplicates::with_earlier_record_writers(&relayed.record, previous.as_deref()));
        let names = duplicates::hosts_sharing_machine_id(&relayed.record);
        match self {
            Self::Etcd(store) => {
                if previous.is_none() {
                    store.make_room_for_client().await?;
                }
                store.store_client_record(&relayed).await
            }
            Self::Local(store) => {
                store.hub_client_records().map_or(Ok(()), |clients| clients.insert(relayed))
            }
            Self::FleetLock(store) => {
                Err(store.unsupported_operation_error("store the records of other machines"))
            }
        }?;
        Ok(names)
    }

    /// Returns the status record of a hub's client. Only lockkeeper's own agents send such records.
    pub async fn client_record(&self, node: &str) -> Result<Option<RelayedRecord>, LockStoreError> {
        match self {
            Self::Etcd(store) => store.client_record(node).await,
            Self::Local(store) => {
                Ok(store.hub_client_records().and_then(|clients| clients.get(node)))
            }
            Self::FleetLock(_) => Ok(None),
        }
    }

    /// Passes the status record of each client of a hub to `visit`.
    pub async fn visit_client_records(
        &self,
        visit: impl FnMut(&RelayedRecord),
    ) -> Result<(), LockStoreError> {
        match self {
            Self::Etcd(store) => return Box::pin(store.visit_client_records(visit)).await,
            Self::Local(store) => {
                if let Some(clients) = store.hub_client_records() {
                    clients.visit(clock::wall_clock_now(), visit);
                }
            }
            Self::FleetLock(_) => {}
        }
        Ok(())
    }

    pub async fn count_client_records(&self) -> Result<usize, LockStoreError> {
        match self {
            Self::Etcd(store) => store.count_client_records().await,
            Self::Local(store) => Ok(store.hub_client_records().map_or(0, HubClientRecords::count)),
            Self::FleetLock(_) => Ok(0),
        }
    }

    /// Deletes the status record of a hub's client.
    pub async fn forget_client(&self, node: &str) -> Result<(), LockStoreError> {
        match self {
            Self::Etcd(store) => store.forget_client(node).await,
            Self::Local(store) => {
                store.hub_client_records().map_or(Ok(()), |clients| clients.forget(node))
            }
            Self::FleetLock(store) => {
                Err(store.unsupported_operation_error("store the records of other machines"))
            }
        }
    }

    /// Sets `expected_secs` for slot holders that are FleetLock clients, because that protocol
    /// cannot transmit it. Uses the time in the client's status record, or else `default`.
    pub async fn fill_expected_hold_times(
        &self,
        views: &mut GroupViews,
        default: Duration,
    ) -> Result<(), LockStoreError> {
        let holders = views.values_mut().flat_map(|view| view.slots.holders.iter_mut());
        let clients: Vec<_> =
            holders.filter(|holder| holder.nonce == FLEET_LOCK_NONCE && !holder.overdue).collect();
        for holder in clients {
            let client = self.client_record(&holder.node).await?;
            let reported_secs =
                client.and_then(|client| Some(client.record.report.as_ref()?.timings.expected));
            holder.expected_secs =
                reported_secs.filter(|secs| *secs > 0).map_or(default.as_secs(), u64::from);
        }
        Ok(())
    }

    /// Marks the slot holders that `watch` finds overdue, both in the store and in `views`.
    pub async fn mark_overdue(
        &self,
        views: &mut GroupViews,
        watch: &mut OverdueHolderTracker,
        by: &Author,
    ) -> Result<(), LockStoreError> {
        for (group, holder) in watch.find_overdue(views, clock::monotonic_now()) {
            warn!(group, name = holder.name, "a lock slot holder is overdue");
            let change = SemaphoreChange {
                op: SemaphoreAdminOp::MarkOverdue { node: holder.node, nonce: holder.nonce },
                by: by.clone(),
                reason: format!("expected to need {} s", holder.expected_secs).into(),
            };
            let view = Box::pin(self.apply_semaphore_change(&group, &change)).await?;
            views.insert(group, view);
        }
        Ok(())
    }
}
