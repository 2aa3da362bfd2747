//! Stores the changes that are not plans, so that the agent can name them by their ids.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::{
    change::Change,
    packages::{kept_back::KeepBackReason, plan::PlanId},
};
use lockkeeper_host::{clock, state_file, state_file::StateFileError};
use lockkeeper_selection::{age::VersionAges, canary::SoakedVersions, rules::LastInstalled};
use lockkeeper_workloads::record::{Units, WorkloadRecord};
use serde::{Deserialize, Serialize};

use crate::context::ExecutorContext;

const SCHEMA: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ChangeStore {
    schema: u32,
    /// What the last search has found.
    pub ready: Vec<Change>,
    /// Why the last search has kept back images, by their user and their id.
    pub waiting_images: BTreeMap<String, BTreeMap<String, KeepBackReason>>,
    /// The last confirmed change of each name, oldest first.
    pub confirmed: Vec<ConfirmedChange>,
    pub installed: LastInstalled,
    pub ages: VersionAges,
    /// Only the system image that the last check was offered.
    pub system_image_age: VersionAges,
    /// What the canaries had verified at the last check.
    pub verified: SoakedVersions,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ConfirmedChange {
    pub change: Change,
    pub at: Timestamp,
    /// The units that were running before it, and their containers.
    pub record: WorkloadRecord,
    /// Its workloads that have failed since.
    pub failing: Vec<String>,
}

impl ConfirmedChange {
    /// Returns until when the change can be rolled back. `keep` is `packages.keep_rollback`.
    pub fn kept_until(&self, keep: Duration) -> Timestamp {
        self.at.checked_add(keep).ok().filter(|_| self.failing.is_empty()).unwrap_or(Timestamp::MAX)
    }
}

fn path(context: &ExecutorContext) -> PathBuf {
    context.layout.state_dir().join("changes.json")
}

impl ChangeStore {
    pub fn load(context: &ExecutorContext) -> Result<Self, StateFileError> {
        Ok(state_file::read_state_file(&path(context), SCHEMA)?.unwrap_or_default())
    }

    pub fn find(&self, id: &PlanId) -> Option<&Change> {
        self.ready
            .iter()
            .chain(self.confirmed.iter().map(|confirmed| &confirmed.change))
            .find(|change| change.id == *id)
    }

    /// Returns the confirmed changes that can still be rolled back.
    pub fn kept(context: &ExecutorContext) -> Result<Vec<ConfirmedChange>, StateFileError> {
        let mut all = Self::load(context)?.confirmed;
        if !all.is_empty() {
            let keep = context.current_settings().packages.keep_rollback;
            all.retain(|confirmed| clock::wall_clock_now() < confirmed.kept_until(keep));
        }
        Ok(all)
    }

    /// Returns the confirmed change `id`, if it can still be rolled back.
    pub fn find_kept(
        context: &ExecutorContext,
        id: &PlanId,
    ) -> Result<Option<ConfirmedChange>, StateFileError> {
        Ok(Self::kept(context)?.into_iter().find(|confirmed| confirmed.change.id == *id))
    }

    /// Notes that `change` is installed, in place of the last one of its name.
    pub fn confirm(&mut self, change: &Change, mut record: WorkloadRecord) {
        record.units.retain(|unit| change.item_restarting(&unit.name).is_some());
        record.containers.retain(|container| {
            container.unit.as_ref().is_some_and(|unit| change.item_restarting(unit).is_some())
        });
        let record = WorkloadRecord {
            units: record.units,
            containers: record.containers,
            failing: record.failing,
            ..WorkloadRecord::new(record.boot_id, record.taken, &Units::new(), &[])
        };
        self.confirmed.retain(|confirmed| confirmed.change.name != change.name);
        self.confirmed.push(ConfirmedChange {
            change: change.clone(),
            at: clock::wall_clock_now(),
            record,
            failing: Vec::new(),
        });
        let versions = change.items.iter().map(|item| (item.name.clone(), item.new.clone()));
        self.installed.entry(change.name.clone()).or_default().extend(versions);
    }

    /// Notes that `change` is not installed, or no longer.
    pub fn forget(&mut self, change: &Change) {
        let has = |name: &str, version: &str| {
            change.items.iter().any(|item| (&*item.name, &*item.new) == (name, version))
        };
        self.confirmed.retain(|confirmed| {
            confirmed.change.name != change.name
                || !confirmed.change.items.iter().any(|item| has(&item.name, &item.new))
        });
        if let Some(versions) = self.installed.get_mut(&change.name) {
            versions.retain(|name, version| !has(name, version));
        }
    }

    /// Runs `change`, and stores the result if it differs. No other call can come in between,
    /// because the executor has one thread.
    pub fn edit<T>(
        context: &ExecutorContext,
        change: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, StateFileError> {
        let before = Self::load(context)?;
        let mut store = before.clone();
        let result = change(&mut store);
        if store != before {
            state_file::write_state_file(&path(context), &Self { schema: SCHEMA, ..store })?;
        }
        Ok(result)
    }
}
