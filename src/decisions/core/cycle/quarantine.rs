//! The agent's copy of the [quarantine](crate::quarantine), and the conditions under which the fleet
//! goes on without a halt.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::policy::Policy;
use crate::{
    change::Change,
    packages::{
        kept_back::{KeepBackReason, KeptBackPackage},
        plan::PlanId,
        version::NamedVersion,
    },
    quarantine::{
        Quarantine, QuarantineChange, QuarantineEntry, QuarantinedVersion,
        retry::{Progress, Retry, Versions},
        status::QuarantineStatus,
    },
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct QuarantineMemory {
    /// The lock store's quarantine, as it was last read.
    pub fleet: Quarantine,
    /// The failures of this machine that the lock store does not have.
    pub local: Quarantine,
    /// The change that must reach the lock store before the slot is released.
    pub unwritten: Option<QuarantineChange>,
    /// The entries of which the last check has found newer versions installed.
    pub superseded: BTreeSet<String>,
    /// By entry, one of its packages that the last check has found installed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub installed: BTreeMap<String, NamedVersion>,
    /// By entry, a package that something else than lockkeeper has installed despite it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub bypassed: BTreeMap<String, NamedVersion>,
    /// The attempts to lift this machine's own entries.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retries: Vec<Retry>,
}

/// Links a failed job to the entry that its failure has added to the quarantine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Blame {
    pub entry: String,
    /// The evidence that names the suspects. `None` if the group must be halted in any case.
    pub evidence: Option<SuspectEvidence>,
    /// The lock store has the entry, all machines obey it, and the settings let the group go on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_contained: bool,
    /// The suspects that were quarantined already, and were being tried again.
    #[serde(skip_serializing_if = "Versions::is_empty")]
    pub retried: Versions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SuspectEvidence {
    /// dpkg has named the packages that it could not install in the running system.
    Script,
    /// The suspects may belong to what was unhealthy, or have failed in a boot.
    Health,
}

/// The lock store's answer to a change of the quarantine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum QuarantineReceipt {
    Stored {
        quarantine: Quarantine,
        /// Every machine of the fleet is known to obey the quarantine.
        is_obeyed: bool,
    },
    /// The quarantine is full, or the hub is too old to have one.
    Refused,
    /// The store is a third-party FleetLock server.
    Unsupported,
}

impl QuarantineMemory {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &QuarantineEntry> {
        self.fleet.entries.iter().chain(&self.local.entries)
    }

    pub(crate) fn entry(&self, id: &str) -> Option<&QuarantineEntry> {
        self.entries().find(|entry| entry.id == id)
    }

    #[must_use]
    pub fn all(&self) -> Quarantine {
        Quarantine { entries: self.entries().cloned().collect(), ..Quarantine::default() }
    }

    /// Returns the entries without the versions that this machine tries again.
    #[must_use]
    pub fn effective(&self) -> Quarantine {
        let mut entries = self.all().entries;
        for (retry, batch) in self.retries.iter().filter_map(|retry| Some((retry, retry.batch()?)))
        {
            for entry in entries.iter_mut().filter(|entry| entry.id == retry.entry) {
                entry.versions.retain(|version| !batch.contains(&version.named));
            }
        }
        entries.retain(|entry| !entry.versions.is_empty());
        Quarantine { entries, ..Quarantine::default() }
    }

    /// Returns why this machine must not install `change`, if anything in it is quarantined.
    #[must_use]
    pub fn refusal(&self, change: &Change) -> Option<KeepBackReason> {
        self.effective().refusal(change)
    }

    /// Returns whether this machine will try again by itself what has failed in `plan`.
    pub(crate) fn will_retry(&self, plan: &PlanId) -> bool {
        let open = self.retries.iter().filter(|retry| retry.outlook().is_some());
        open.filter_map(|retry| self.entry(&retry.entry))
            .any(|entry| entry.plan.as_ref() == Some(plan))
    }

    /// Calls `visit` for each retry, with its entry, and drops those whose entry has ended.
    pub(crate) fn update_retries(&mut self, mut visit: impl FnMut(&mut Retry, &QuarantineEntry)) {
        let mut retries = std::mem::take(&mut self.retries);
        retries.retain_mut(|retry| {
            self.entry(&retry.entry).inspect(|entry| visit(retry, entry)).is_some()
        });
        self.retries = retries;
    }

    /// `installed` are the quarantined packages that a check has found, and `kept_back` is from the check before.
    /// A machine that `is_new` has got all of them from its image or its provisioning.
    pub(crate) fn note_installed(
        &mut self,
        installed: BTreeSet<(String, NamedVersion)>,
        kept_back: &[KeptBackPackage],
        is_new: bool,
    ) {
        let skipped = kept_back.iter().filter_map(|kept| {
            Some((kept.why.quarantine.clone()?, NamedVersion::new(&kept.name, &kept.version)))
        });
        let provisioned = installed.iter().rev().filter(|_| is_new).cloned();
        let all = skipped.chain(provisioned).chain(std::mem::take(&mut self.bypassed));
        self.bypassed = all.filter(|package| installed.contains(package)).collect();
        self.installed = installed.into_iter().rev().collect();
    }

    /// Evaluates the check at `checked`, which has found `kept_back`.
    pub(crate) fn status(
        &self,
        kept_back: &[KeptBackPackage],
        checked: Option<Timestamp>,
    ) -> QuarantineStatus {
        // The executor does not see an entry that is all in the batch, so it cannot say that its packages are gone.
        let is_gone = |retry: &&Retry| {
            let is_in_batch = |version: &QuarantinedVersion| {
                !version.packages.is_empty()
                    && retry.batch().is_some_and(|batch| batch.contains(&version.named))
            };
            retry.progress == Progress::NotOffered
                && self
                    .entry(&retry.entry)
                    .is_some_and(|entry| entry.versions.iter().all(is_in_batch))
        };
        let gone = self.retries.iter().filter(is_gone).map(|retry| retry.entry.clone()).collect();
        let superseded = &self.superseded | &gone;
        let status = QuarantineStatus::after_check(self.entries(), kept_back, &superseded, checked);
        QuarantineStatus {
            installed: self.installed.clone(),
            bypassed: self.bypassed.clone(),
            ..status
        }
    }

    /// Takes over what the store has. A failure of this `node` that is missing there, and was not
    /// lifted, stays in force here: the store was replaced, or has lost its data.
    pub fn observe_store(&mut self, stored: Quarantine, node: &str) {
        let own = self.fleet.entries.drain(..).filter(|entry| entry.node.as_deref() == Some(node));
        self.local.entries.extend(own);
        self.local.entries.retain(|entry| !stored.contains(entry) && !stored.was_lifted(&entry.id));
        self.fleet = Quarantine { entries: stored.entries, ..Quarantine::default() };
    }
}

impl SuspectEvidence {
    /// Returns whether such a failure may leave the group running. A failed script halts no group
    /// with any setting.
    pub(crate) fn may_continue(self, policy: &Policy) -> bool {
        self == Self::Script || policy.continues_after_rollback
    }
}

impl QuarantineReceipt {
    /// Returns whether the fleet is safe without a halt, now that the store has had `change`.
    pub(crate) fn contains_failure(
        &self,
        change: &QuarantineChange,
        evidence: SuspectEvidence,
        policy: &Policy,
    ) -> bool {
        match (self, change) {
            (Self::Stored { quarantine, is_obeyed }, QuarantineChange::Add(entry)) => {
                *is_obeyed && quarantine.contains(entry) && evidence.may_continue(policy)
            }
            // There, a halt would mean keeping the slot, with no way to resume from elsewhere.
            (Self::Unsupported, _) => evidence == SuspectEvidence::Script,
            (Self::Stored { .. } | Self::Refused, _) => false,
        }
    }
}
