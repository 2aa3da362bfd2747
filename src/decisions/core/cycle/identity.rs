//! Distinguishes the machine that wrote a state file from a clone that booted a copy of its disk.
//! See docs/design/lock.md.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::verdict::{Verdict, VerdictCode};
use crate::lock::semaphore::LockSlotHolder;

/// A reboot within this time of a machine's first start is attributed to provisioning, and not
/// reported as an outage.
const PROVISIONING_PERIOD: SignedDuration = SignedDuration::from_hours(1);
/// How many nonces of past slot requests a machine remembers.
const MAX_REMEMBERED_NONCES: usize = 32;

/// The properties by which a machine is recognised after a boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineFingerprint {
    /// Node id, derived from the machine id.
    pub node: String,
    /// The MAC addresses that come from the hardware, the hypervisor or the container manager.
    pub hardware: BTreeSet<String>,
    /// The machine's host name.
    pub name: String,
    /// The machine's IP addresses.
    pub addresses: BTreeSet<String>,
}

/// Whether a state file was written by this machine or by the machine that it was cloned from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateFileOrigin {
    ThisMachine,
    /// Another machine wrote the state: this disk is a clone.
    AnotherMachine,
    /// The MAC addresses are inconclusive, and nothing else suggests a clone.
    Unproven,
}

impl MachineFingerprint {
    /// Determines whether `current` is the fingerprint of the same machine that recorded `self`.
    #[must_use]
    pub fn same_machine_or_clone(&self, current: &Self) -> StateFileOrigin {
        if self.node != current.node {
            return StateFileOrigin::AnotherMachine;
        }
        let (before, now) = (&self.hardware, &current.hardware);
        if !before.is_empty() && !now.is_empty() {
            if before.is_disjoint(now) {
                return StateFileOrigin::AnotherMachine;
            }
            if !has_replaced_entry(before, now) {
                return StateFileOrigin::ThisMachine;
            }
        }
        if self.name != current.name && has_replaced_entry(&self.addresses, &current.addresses) {
            StateFileOrigin::AnotherMachine
        } else {
            StateFileOrigin::Unproven
        }
    }
}

/// Returns whether one entry disappeared and another appeared. A loss or a gain alone proves
/// nothing, because interfaces can come up late during boot.
fn has_replaced_entry(before: &BTreeSet<String>, now: &BTreeSet<String>) -> bool {
    !before.is_subset(now) && !now.is_subset(before)
}

/// The part of the state that says which machine it belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineIdentity {
    /// A random id. It survives reboots and renames, and a recognised clone gets its own.
    pub installation: String,
    /// The machine's fingerprint at the agent's last start or last slot request.
    pub fingerprint: MachineFingerprint,
    /// The nonces of this machine's latest requests for a slot, the oldest first.
    pub nonces: Vec<String>,
    /// When a clone or a cloud instance first started. Cleared by its next boot or request for a slot.
    pub provisioned: Option<Timestamp>,
    /// The verdict about a cycle that was in progress when this disk was cloned. Cleared by the
    /// next slot request.
    pub abandoned: Option<Verdict>,
}

impl MachineIdentity {
    /// Records a slot request made with `nonce`, and updates the stored fingerprint.
    pub(crate) fn record_slot_request(&mut self, nonce: String, fingerprint: MachineFingerprint) {
        self.nonces.push(nonce);
        self.nonces.drain(..self.nonces.len().saturating_sub(MAX_REMEMBERED_NONCES));
        self.fingerprint = fingerprint;
        self.provisioned = None;
        self.abandoned = None;
    }

    /// Returns this machine's nonce that matches `holder`, or `None` if another machine took that
    /// lock slot.
    #[must_use]
    pub fn nonce_matching_holder(&self, holder: &LockSlotHolder) -> Option<&String> {
        // The hub stores a client's nonce in `boot_id`.
        self.nonces.iter().find(|nonce| **nonce == holder.nonce || **nonce == holder.boot_id)
    }

    /// Returns whether a boot at `now` counts as the reboot that ends this machine's provisioning.
    #[must_use]
    pub(crate) fn is_provisioning_boot(&self, now: Timestamp) -> bool {
        self.provisioned.is_some_and(|since| now.duration_since(since) < PROVISIONING_PERIOD)
    }
}

/// Builds the verdict that this clone does not continue the cycle of `template`, the original
/// machine, whose disk was copied in `phase`.
#[must_use]
pub(crate) fn clone_abandoned_cycle_verdict(template: &MachineFingerprint, phase: &str) -> Verdict {
    let MachineFingerprint { name, node, .. } = template;
    let text = format!(
        "this disk was copied from {name} during a cycle ({phase}); this machine neither continues that cycle nor \
         releases its slot. If {name} is gone, or is this machine with new hardware or a new machine id, put it \
         back into service and run `rebootctl unlock {node}`"
    );
    Verdict::new(VerdictCode::CycleAbandoned, text)
}
