//! Notices that etcd was restored from a snapshot or has lost its data, and makes up for that. This is
//! for agents that use etcd directly; a hub does the same for its clients.
//!
//! Each agent keeps on disk what it has read, with the revisions, which only a loss can lower. The agent
//! that notices one begins a new *epoch* and halts all groups. Every agent of an earlier epoch then puts
//! back what it remembers. The halts end when all have done so.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use etcd_client::{GetOptions, KeyValue, TxnOp};
use lockkeeper_core::{
    error::format_error_chain,
    lock::{
        author::Author,
        change::{SemaphoreAdminOp, SemaphoreChange},
        semaphore::{GroupHalt, GroupSemaphore, GroupViews, SEMAPHORE_SCHEMA},
    },
    quarantine::{Quarantine, QuarantineChange, QuarantineEntry},
};
use lockkeeper_fleet::shared_settings::SharedSettings;
use lockkeeper_host::{clock, state_file};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::{
    EtcdStore,
    txn::{read_results, response_revision},
};
use crate::{
    LockStoreError, SharedValue,
    fleetlock::reminder::{memorable_part, missing_in},
};

const REASON: &str = "etcd has lost data, and not every machine has put back what it remembers yet; \
    agents before 0.4 cannot. Resume only if no missing machine is in an update or has failed one";
/// The name under which the revision of the whole store is remembered.
const STORE: &str = "";

/// The record of losses that all agents of one etcd share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Epoch {
    schema: u32,
    /// Rises with each loss.
    number: u64,
    recovery: Option<Recovery>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Recovery {
    /// The most machines that any agent remembers.
    machines: usize,
    heard: BTreeSet<String>,
    /// No group is halted twice, because an administrator may have resumed it.
    halted: BTreeSet<String>,
}

impl SharedValue for Epoch {
    const NAME: &str = "epoch";
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Remembered {
    schema: u32,
    fleet: String,
    epoch: u64,
    /// By key.
    revisions: BTreeMap<String, i64>,
    machines: usize,
    slots: BTreeMap<String, GroupSemaphore>,
    quarantine: Vec<QuarantineEntry>,
    settings: SharedSettings,
}

/// One agent's memory of etcd.
#[derive(Clone, Debug)]
pub struct EtcdMemory {
    pub file: PathBuf,
    /// Identifies the fleet, so that a machine that joins another one brings nothing along.
    pub fleet: String,
    pub node: String,
    pub name: String,
    pub groups: Vec<String>,
}

/// Returns the reason of a halt in `views` that waits for the machines after a loss.
#[must_use]
pub fn recovery_halt_reason(views: &GroupViews) -> Option<&str> {
    let mut halts = views.values().flat_map(|view| view.slots.halts());
    halts.find(|halt| is_recovery_halt(halt)).map(|halt| &*halt.reason)
}

fn is_recovery_halt(halt: &GroupHalt) -> bool {
    halt.by == Author::Agents && halt.reason == REASON
}

impl EtcdMemory {
    /// Compares etcd with the memory: gives back what etcd has lost, and remembers what is new. After an
    /// error or a crash, the next call does the rest.
    pub async fn compare(&self, etcd: &EtcdStore) -> Result<(), LockStoreError> {
        let known = state_file::read_state_file::<Remembered>(&self.file, SEMAPHORE_SCHEMA);
        let known = known.ok().flatten().filter(|known| known.fleet == self.fleet);
        let (mut epoch, revisions) = self.read_revisions(etcd).await?;
        if let Some(known) = &known {
            let is_lower = |(key, now): (&String, &i64)| known.revisions.get(key) > Some(now);
            if epoch.number < known.epoch
                || (epoch.number == known.epoch && revisions.iter().any(is_lower))
            {
                warn!(
                    "etcd has lost data: halting all groups until each machine has put back what it remembers"
                );
                let begin = |epoch: &mut Epoch| {
                    if epoch.number <= known.epoch {
                        let recovery = Some(Recovery::default());
                        *epoch =
                            Epoch { schema: SEMAPHORE_SCHEMA, number: known.epoch + 1, recovery };
                    }
                    Ok(())
                };
                epoch = etcd.update_value(begin).await?;
            }
        }
        let outdated = known.as_ref().filter(|known| known.epoch != epoch.number);
        if let Some(recovery) = &epoch.recovery {
            self.take_part(etcd, recovery, outdated).await?;
        } else if let Some(outdated) = outdated {
            self.give_back(etcd, outdated, false).await?;
        }
        let is_current = |known: &Remembered| {
            let is_same =
                |(key, now): (&String, &i64)| key == STORE || known.revisions.get(key) == Some(now);
            known.epoch == epoch.number && revisions.iter().all(is_same)
        };
        if !known.as_ref().is_some_and(is_current) {
            self.remember(etcd, epoch.number, revisions).await?;
        }
        Ok(())
    }

    async fn read_revisions(
        &self,
        etcd: &EtcdStore,
    ) -> Result<(Epoch, BTreeMap<String, i64>), LockStoreError> {
        let values = [Quarantine::NAME, SharedSettings::NAME].map(|name| etcd.keys.value_key(name));
        let keys: Vec<String> =
            self.groups.iter().map(|group| etcd.keys.semaphore_key(group)).chain(values).collect();
        let reads = keys
            .iter()
            .map(|key| TxnOp::get(key.as_str(), Some(GetOptions::new().with_keys_only())));
        let response = etcd.pool.read(reads.collect::<Vec<_>>()).await?;
        let found = read_results(&response).into_iter();
        let found = found.map(|get| get.kvs().first().map_or(0, KeyValue::mod_revision));
        let store = (STORE.to_owned(), response_revision(&response));
        let revisions = keys.into_iter().zip(found).chain([store]).collect();
        Ok((etcd.read_value().await?.value, revisions))
    }

    async fn remember(
        &self,
        etcd: &EtcdStore,
        epoch: u64,
        revisions: BTreeMap<String, i64>,
    ) -> Result<(), LockStoreError> {
        let views = etcd.view_groups(&self.groups).await?;
        let slots = views
            .into_iter()
            .map(|(group, view)| (group, view.slots.retain_halts(|halt| !is_recovery_halt(halt))));
        let settings: SharedSettings = etcd.read_value().await?.value;
        let remembered = Remembered {
            schema: SEMAPHORE_SCHEMA,
            fleet: self.fleet.clone(),
            epoch,
            revisions,
            machines: etcd.count_node_records().await?,
            slots: slots.collect(),
            quarantine: etcd.read_value::<Quarantine>().await?.value.entries,
            settings: settings.for_groups(&self.groups),
        };
        // A full disk must not keep the machine from the lock.
        if let Err(error) = state_file::write_state_file(&self.file, &remembered) {
            warn!("{}", format_error_chain(&error));
        }
        Ok(())
    }

    /// Does this machine's part of a recovery, and ends it if no machine is missing.
    async fn take_part(
        &self,
        etcd: &EtcdStore,
        recovery: &Recovery,
        outdated: Option<&Remembered>,
    ) -> Result<(), LockStoreError> {
        let mut groups = BTreeSet::from_iter(etcd.group_names().await?);
        groups.extend(self.groups.iter().cloned());
        let mut recovery = recovery.clone();
        if outdated.is_some() || !recovery.heard.contains(&self.node) {
            for group in groups.difference(&recovery.halted) {
                let (reason, by, since) =
                    (REASON.to_owned(), Author::Agents, clock::wall_clock_now());
                let halt = GroupHalt {
                    reason: reason.into(),
                    by,
                    since,
                    release: None,
                    expires: None,
                    node: None,
                };
                self.change(etcd, group, SemaphoreAdminOp::Halt { halt, for_secs: None }).await?;
            }
            if let Some(outdated) = outdated {
                self.give_back(etcd, outdated, true).await?;
            }
            let report = |epoch: &mut Epoch| {
                if let Some(recovery) = &mut epoch.recovery {
                    recovery.machines =
                        recovery.machines.max(outdated.map_or(0, |known| known.machines));
                    recovery.heard.insert(self.node.clone());
                    recovery.halted.extend(groups.iter().cloned());
                }
                Ok(())
            };
            if let Some(now) = etcd.update_value(report).await?.recovery {
                recovery = now;
            }
        }
        if recovery.heard.len() < recovery.machines.max(etcd.count_node_records().await?) {
            return Ok(());
        }
        for (group, view) in etcd.view_groups(&Vec::from_iter(groups)).await? {
            for halt in view.slots.halts().filter(|halt| is_recovery_halt(halt)) {
                self.change(etcd, &group, SemaphoreAdminOp::EndHalt(halt.clone())).await?;
            }
        }
        info!("all machines have put back what etcd had lost");
        let end = |epoch: &mut Epoch| {
            epoch.recovery = None;
            Ok(())
        };
        etcd.update_value(end).await.map(drop)
    }

    /// After the recovery, only the settings and the machine's own slots and failures are given back:
    /// the rest may have been lifted since.
    async fn give_back(
        &self,
        etcd: &EtcdStore,
        known: &Remembered,
        is_recovering: bool,
    ) -> Result<(), LockStoreError> {
        let restore = |all: &mut SharedSettings| {
            known.slots.keys().for_each(|group| all.restore(group, &known.settings));
            Ok(())
        };
        etcd.update_value(restore).await?;
        let add = |all: &mut Quarantine| {
            for entry in known
                .quarantine
                .iter()
                .filter(|entry| is_recovering || entry.node.as_ref() == Some(&self.node))
            {
                if let Ok(next) = all.with_change(&QuarantineChange::Add(entry.clone())) {
                    *all = next;
                }
            }
            Ok(())
        };
        etcd.update_value(add).await?;
        for (group, view) in etcd.view_groups(&self.groups).await? {
            let Some(slots) = known.slots.get(&group) else { continue };
            let own = slots
                .holder(&self.node)
                .filter(|holder| !view.slots.is_held_by(&holder.node, &holder.nonce));
            let others = is_recovering.then(|| missing_in(&view.slots, memorable_part(slots)));
            for op in own
                .cloned()
                .map(SemaphoreAdminOp::Restore)
                .into_iter()
                .chain(others.into_iter().flatten())
            {
                self.change(etcd, &group, op).await?;
            }
        }
        Ok(())
    }

    async fn change(
        &self,
        etcd: &EtcdStore,
        group: &str,
        op: SemaphoreAdminOp,
    ) -> Result<(), LockStoreError> {
        let change = SemaphoreChange {
            op,
            by: Author::Client(self.name.clone()),
            reason: "etcd had lost data".into(),
        };
        Box::pin(etcd.apply_semaphore_change(group, &change)).await.map(drop)
    }
}
