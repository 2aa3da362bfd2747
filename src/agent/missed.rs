//! Scans the fleet for machines that have stopped reporting, and releases their lock slots or
//! forgets them as configured. All agents take turns at this scan.

use std::collections::BTreeMap;

use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_core::{
    error::chain,
    fleet::missed::{Fate, Rules, Silence, fate},
    lock::semaphore::{Holder, Views},
};
use lockkeeper_lock::{NodeRecord, SlotStore, StoreError};
use tokio::{
    sync::{OnceCell, watch},
    time::timeout,
};
use tracing::{debug, info, warn};
use zbus::Connection;

use super::snapshot::Snapshot;

/// Scans periodically for machines without a heartbeat, until the agent exits.
pub(super) async fn watch(bus: Connection, mut snapshots: watch::Receiver<Snapshot>) {
    loop {
        let rules = snapshots.borrow().fleet;
        let changed = async { snapshots.wait_for(|now| now.fleet != rules).await.map(drop) };
        match timeout(rules.every(), changed).await {
            Ok(Ok(())) => continue,
            Ok(Err(_)) => return,
            Err(_) => {}
        }
        let (store, name) = {
            let snapshot = snapshots.borrow();
            (snapshot.store.clone(), snapshot.name.clone())
        };
        let records = OnceCell::new();
        let look = Look { bus: &bus, store: &store, records, rules, by: &name };
        if let Err(error) = look.all().await {
            debug!("cannot scan for missing machines: {}", chain(&error));
        }
    }
}

struct Look<'a> {
    bus: &'a Connection,
    store: &'a SlotStore,
    /// The records of all nodes in the fleet, loaded on first use.
    records: OnceCell<BTreeMap<String, NodeRecord>>,
    rules: Rules,
    /// This machine's host name, recorded as the author of changes to the lock.
    by: &'a str,
}

impl Look<'_> {
    async fn all(&self) -> Result<(), StoreError> {
        let Some(missed) = self.store.missed(self.rules.every()).await? else { return Ok(()) };
        if missed.machines().is_empty() {
            return Ok(());
        }
        let views = self.store.view(&self.store.groups().await?).await?;
        for (node, silence) in missed.machines() {
            let held = held(&views, node);
            let holders: Vec<&Holder> = held.iter().map(|(_, holder)| *holder).collect();
            let groups: Vec<String> = held.iter().map(|(group, _)| (*group).clone()).collect();
            match fate(&self.rules, silence.secs, &holders) {
                Fate::Keep => {}
                Fate::Forget => {
                    if self.store.forget(node, silence).await? {
                        info!("{node} has not reported for {} s: removed it from the fleet", silence.secs);
                    }
                }
                Fate::Free => {
                    let why = format!("has not reported for {} s (fleet.free_slots_after)", silence.secs);
                    self.free(node, silence, &groups, &why).await?;
                }
                Fate::Ask => {
                    let Some(why) = self.is_gone(node, &holders).await? else { continue };
                    if self.free(node, silence, &groups, &why).await? {
                        self.store.forget_at_once(node, silence).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn free(
        &self,
        node: &str,
        silence: &Silence,
        groups: &[String],
        why: &str,
    ) -> Result<bool, StoreError> {
        let freed = self.store.free(groups, node, silence, (self.by, why)).await?;
        if freed {
            warn!("released the slot of {node} in {}: {why}", groups.join(", "));
        }
        Ok(freed)
    }

    /// Asks the executor's `gone.d` programs whether a machine is permanently gone. Returns their
    /// explanation if it is, and `None` if that is not known.
    async fn is_gone(&self, node: &str, held: &[&Holder]) -> Result<Option<String>, StoreError> {
        let records = self.records.get_or_try_init(|| self.store.nodes()).await?;
        let Some(NodeRecord { instance: Some(instance), .. }) = records.get(node) else {
            return Ok(None);
        };
        let name = held.first().map_or("", |holder| &holder.name);
        let said = async {
            let executor = ExecutorProxy::new(self.bus).await?;
            executor.gone(node, name, instance).await
        };
        let said = said.await.map_err(|error| chain(&error));
        let known = said.and_then(|said| said.parse().map_err(|error| error.to_string()));
        Ok(known.unwrap_or_else(|why| {
            warn!("cannot determine whether {name} ({node}) is permanently gone: {why}");
            None
        }))
    }
}

/// Returns the lock slots that `node` holds, each with the name of its group.
fn held<'a>(views: &'a Views, node: &str) -> Vec<(&'a String, &'a Holder)> {
    let held = views.iter().map(|(group, view)| Some((group, view.slots.holder(node)?)));
    held.flatten().collect()
}
