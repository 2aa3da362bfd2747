//! Tells the machine that wrote a state from a clone that booted a copy of its disk. See docs/design/lock.md.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::verdict::{Verdict, Word};
use crate::lock::semaphore::Holder;

/// A machine that is back within this time of its first start was rebooted by its provisioning.
const PROVISIONING: SignedDuration = SignedDuration::from_hours(1);
/// How many of its nonces a machine remembers.
const NONCES: usize = 32;

/// The properties by which a machine is recognised after a boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Fingerprint {
    /// Node id, derived from the machine id.
    pub node: String,
    /// The MAC addresses that come from the hardware, the hypervisor or the container manager.
    pub hardware: BTreeSet<String>,
    /// Host name.
    pub name: String,
    /// IP addresses.
    pub addresses: BTreeSet<String>,
}

/// Which machine wrote a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// This one.
    ThisMachine,
    /// Another one: the disk is a copy.
    AnotherMachine,
    /// The hardware does not tell, and nothing else suggests a copy.
    Unproven,
}

impl Fingerprint {
    /// Whether the machine with the fingerprint `current` is the one that recorded `self`.
    #[must_use]
    pub fn origin(&self, current: &Self) -> Origin {
        if self.node != current.node {
            return Origin::AnotherMachine;
        }
        let (before, now) = (&self.hardware, &current.hardware);
        if !before.is_empty() && !now.is_empty() {
            if before.is_disjoint(now) {
                return Origin::AnotherMachine;
            }
            if !has_replacement(before, now) {
                return Origin::ThisMachine;
            }
        }
        if self.name != current.name && has_replacement(&self.addresses, &current.addresses) {
            Origin::AnotherMachine
        } else {
            Origin::Unproven
        }
    }
}

/// One entry went and another came. A mere loss or gain means nothing: interfaces come up late in a boot.
fn has_replacement(before: &BTreeSet<String>, now: &BTreeSet<String>) -> bool {
    !before.is_subset(now) && !now.is_subset(before)
}

/// The part of the state that says which machine it belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Identity {
    /// A random id. It survives reboots and renames, and a recognised clone gets its own.
    pub installation: String,
    /// The machine at the agent's last start or last request for a slot.
    pub fingerprint: Fingerprint,
    /// The nonces of this machine's latest requests for a slot, the oldest first.
    pub nonces: Vec<String>,
    /// When a clone or a cloud instance first started. Cleared by its next boot or request for a slot.
    pub provisioned: Option<Timestamp>,
    /// The cycle that was under way on the copied disk. Cleared by the next request for a slot.
    pub abandoned: Option<Verdict>,
}

impl Identity {
    /// Notes a request for a slot under `nonce`.
    pub(crate) fn note_request(&mut self, nonce: String, fingerprint: Fingerprint) {
        self.nonces.push(nonce);
        self.nonces.drain(..self.nonces.len().saturating_sub(NONCES));
        self.fingerprint = fingerprint;
        self.provisioned = None;
        self.abandoned = None;
    }

    /// The nonce under which this machine took the slot of `holder`, if it did.
    #[must_use]
    pub fn nonce_of(&self, holder: &Holder) -> Option<&String> {
        // The hub stores a client's nonce in `boot_id`.
        self.nonces.iter().find(|nonce| **nonce == holder.nonce || **nonce == holder.boot_id)
    }

    /// Whether a boot at `now` is the reboot that ends this machine's provisioning.
    #[must_use]
    pub(crate) fn is_provisioning(&self, now: Timestamp) -> bool {
        self.provisioned.is_some_and(|since| now.duration_since(since) < PROVISIONING)
    }
}

/// Reports that the cycle of the machine `template`, copied in `phase`, is not continued here.
#[must_use]
pub(crate) fn abandoned_cycle(template: &Fingerprint, phase: &str) -> Verdict {
    let Fingerprint { name, node, .. } = template;
    let text = format!(
        "this disk was copied from {name} during a cycle ({phase}); this machine neither continues that cycle nor \
         releases its slot. If {name} is gone, or is this machine with new hardware or a new machine id, put it \
         back into service and run `rebootctl unlock {node}`"
    );
    Verdict::new(Word::CycleAbandoned, text)
}
