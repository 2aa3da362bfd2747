//! A whole fleet at one moment: its machines and its locks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    duplicates,
    record::{NodeRecord, Relayed, Report, shared},
};
use crate::{
    lock::semaphore::{Holder, Views},
    text,
};

/// Stands for the verdict and the service state of a silent machine: silence must not look like health.
pub const NOT_HEARD: &str = "not-heard";
/// Stands for the verdict of an agent that is too old to publish one.
pub const UNKNOWN: &str = "unknown";

/// A fleet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fleet {
    /// By node id. FleetLock clients without an agent appear only in `groups`.
    pub machines: BTreeMap<String, Machine>,
    /// The lock of each group.
    pub groups: Views,
    /// The machines that also need the slot of etcd's members, judging by their earlier cycles.
    pub members: BTreeSet<String>,
}

/// One machine; an entry of `rebootctl nodes --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// What it last published.
    #[serde(flatten, with = "shared")]
    pub record: Arc<NodeRecord>,
    /// It has not been heard for at least this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_secs: Option<u64>,
}

impl Fleet {
    /// Each machine that holds a slot, by node id, with the groups in which it does.
    #[must_use]
    pub fn holders(&self) -> BTreeMap<&str, (&Holder, Vec<&str>)> {
        let mut holders = BTreeMap::new();
        for (group, view) in &self.groups {
            for holder in &view.slots.holders {
                let (known, groups) =
                    holders.entry(holder.node.as_str()).or_insert((holder, Vec::new()));
                groups.push(group.as_str());
                if holder.overdue {
                    *known = holder;
                }
            }
        }
        holders
    }

    /// How many machines have each verdict, the most common first.
    #[must_use]
    pub fn verdicts(&self) -> Vec<(&str, usize)> {
        let mut counts = BTreeMap::new();
        for machine in self.machines.values() {
            *counts.entry(machine.verdict()).or_insert(0) += 1;
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        counts
    }
}

impl Machine {
    /// A machine that is being heard.
    #[must_use]
    pub fn heard(record: NodeRecord) -> Self {
        Self { record: Arc::new(record), silent_secs: None }
    }

    /// A client of a hub. It sends no heartbeat but reports each check, so it is silent once it has missed two.
    #[must_use]
    pub fn relayed(relayed: &Relayed, now: Timestamp) -> Self {
        let check = relayed.record.report.as_ref().map_or(0, |report| u64::from(report.pace.check));
        let secs = u64::try_from(now.as_second() - relayed.heard.as_second()).ok();
        Self {
            record: Arc::clone(&relayed.record),
            silent_secs: secs.filter(|secs| *secs > 2 * check + 60),
        }
    }

    /// The state of its updates, if it publishes that.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        self.record.report.as_deref()
    }

    /// The code of its verdict, [`NOT_HEARD`] or [`UNKNOWN`].
    #[must_use]
    pub fn verdict(&self) -> &str {
        if self.silent_secs.is_some() {
            NOT_HEARD
        } else {
            self.report().map_or(UNKNOWN, |report| &report.verdict)
        }
    }

    /// Its service state, or [`NOT_HEARD`].
    #[must_use]
    pub fn service(&self) -> &str {
        if self.silent_secs.is_some() { NOT_HEARD } else { &self.record.service }
    }

    /// Its lock groups, if it publishes them.
    #[must_use]
    pub fn groups(&self) -> &[String] {
        self.report().map_or(&[], |report| &report.groups)
    }

    /// Its one sentence.
    #[must_use]
    pub fn sentence(&self) -> String {
        let mut said = text::line(&self.record.text, usize::MAX);
        if let Some(duplicate) = duplicates::sentence(&duplicates::names(&self.record)) {
            said = format!("{said}; {duplicate}");
        }
        match self.silent_secs {
            Some(secs) => format!("not heard for {} min; before: {said}", secs / 60),
            None => said,
        }
    }
}
