//! Scans the fleet for machines that have stopped reporting, and releases their lock slots or
//! forgets them as configured. All agents take turns at this scan.

use std::collections::BTreeMap;

use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_core::{
    error::format_error_chain,
    lock::semaphore::{GroupViews, LockSlotHolder},
};
use lockkeeper_fleet::missing::{
    MachineSilence, MissingMachineAction, MissingMachinePolicy, decide_missing_machine_action,
    is_about_to_be_forgotten,
};
use lockkeeper_lock::{LockStore, LockStoreError, NodeRecord};
use tokio::{
    sync::{OnceCell, watch},
    time::timeout,
};
use tracing::{debug, error, info, warn};
use zbus::Connection;

use super::snapshot::AgentSnapshot;

/// Scans periodically for machines without a heartbeat, until the agent exits.
pub(super) async fn watch_for_missing_machines(
    bus: Connection,
    mut snapshots: watch::Receiver<AgentSnapshot>,
) {
    loop {
        let rules_of = |snapshot: &AgentSnapshot| snapshot.settings.fleet.missing_machine_policy();
        let rules = rules_of(&snapshots.borrow());
        let changed = async { snapshots.wait_for(|now| rules_of(now) != rules).await.map(drop) };
        match timeout(rules.scan_interval(), changed).await {
            Ok(Ok(())) => continue,
            Ok(Err(_)) => return,
            Err(_) => {}
        }
        let (store, name) = {
            let snapshot = snapshots.borrow();
            (snapshot.store.clone(), snapshot.name.clone())
        };
        let records = OnceCell::new();
        let scan = MissingMachineScan { bus: &bus, store: &store, records, rules, own_name: &name };
        if let Err(error) = scan.run().await {
            debug!("cannot scan for missing machines: {}", format_error_chain(&error));
        }
    }
}

struct MissingMachineScan<'a> {
    bus: &'a Connection,
    store: &'a LockStore,
    /// The records of all nodes in the fleet, loaded on first use.
    records: OnceCell<BTreeMap<String, NodeRecord>>,
    rules: MissingMachinePolicy,
    /// This machine's host name, recorded as the author of changes to the lock.
    own_name: &'a str,
}

impl MissingMachineScan<'_> {
    async fn run(&self) -> Result<(), LockStoreError> {
        let Some(missed) = self.store.scan_missing_nodes(self.rules.scan_interval()).await? else {
            return Ok(());
        };
        if missed.machines().is_empty() {
            return Ok(());
        }
        let views = self.store.view_groups(&self.store.group_names().await?).await?;
        for (node, silence) in missed.machines() {
            let held = lock_slots_held_by(&views, node);
            let holders: Vec<&LockSlotHolder> = held.iter().map(|(_, holder)| *holder).collect();
            let groups: Vec<String> = held.iter().map(|(group, _)| (*group).clone()).collect();
            match decide_missing_machine_action(&self.rules, silence.secs, &holders) {
                MissingMachineAction::Keep => {
                    let limit = self.rules.forget_after.unwrap_or_default().as_secs();
                    if is_about_to_be_forgotten(silence.secs, limit) {
                        error!(
                            "{node} has not reported for {} s, and is forgotten after {limit} s",
                            silence.secs
                        );
                    }
                }
                MissingMachineAction::Forget => {
                    if self.store.forget_missing_node(node, silence).await? {
                        info!(
                            "{node} has not reported for {} s: removed it from the fleet",
                            silence.secs
                        );
                    }
                }
                MissingMachineAction::ReleaseSlots => {
                    let why =
                        format!("has not reported for {} s (fleet.free_slots_after)", silence.secs);
                    self.release_lock_slots(node, silence, &groups, &why).await?;
                }
                MissingMachineAction::CheckIfGone => {
                    let Some(why) = self.ask_if_permanently_gone(node, &holders).await? else {
                        continue;
                    };
                    if self.release_lock_slots(node, silence, &groups, &why).await? {
                        self.store.forget_missing_node_now(node, silence).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn release_lock_slots(
        &self,
        node: &str,
        silence: &MachineSilence,
        groups: &[String],
        why: &str,
    ) -> Result<bool, LockStoreError> {
        let freed =
            self.store.free_missing_node_slots(groups, node, silence, (self.own_name, why)).await?;
        if freed {
            warn!("released the slot of {node} in {}: {why}", groups.join(", "));
        }
        Ok(freed)
    }

    /// Asks the executor's `gone.d` programs whether a machine is permanently gone. Returns their
    /// explanation if it is, and `None` if that is not known.
    async fn ask_if_permanently_gone(
        &self,
        node: &str,
        held: &[&LockSlotHolder],
    ) -> Result<Option<String>, LockStoreError> {
        let records = self.records.get_or_try_init(|| self.store.node_records()).await?;
        let Some(NodeRecord { instance: Some(instance), .. }) = records.get(node) else {
            return Ok(None);
        };
        let name = held.first().map_or("", |holder| &holder.name);
        let response = async {
            let executor = ExecutorProxy::new(self.bus).await?;
            executor.ask_if_machine_is_gone(node, name, instance).await
        };
        let response = response.await.map_err(|error| format_error_chain(&error));
        let known =
            response.and_then(|response| response.parse().map_err(|error| error.to_string()));
        Ok(known.unwrap_or_else(|why| {
            warn!("cannot determine whether {name} ({node}) is permanently gone: {why}");
            None
        }))
    }
}

/// Returns the lock slots that `node` holds, each with the name of its group.
fn lock_slots_held_by<'a>(
    views: &'a GroupViews,
    node: &str,
) -> Vec<(&'a String, &'a LockSlotHolder)> {
    let held = views.iter().map(|(group, view)| Some((group, view.slots.holder(node)?)));
    held.flatten().collect()
}
