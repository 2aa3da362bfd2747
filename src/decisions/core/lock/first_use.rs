//! First uses: while one machine tries versions that no machine has confirmed, the others that need any
//! of them wait, in all groups. The manual calls this a first trial.
//!
//! A first use lasts as long as its machine holds the slot, so nothing has to end it. If it has failed, the
//! quarantine is written before that.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::semaphore::{GroupViews, LockSlotHolder};
use crate::{digest::encode_hex, packages::version::NamedVersion, text};

/// With these limits, the stored value stays below etcd's limit for a request.
const MAX_FIRST_USES: usize = 20;
pub const MAX_VERSIONS_IN_FIRST_USE: usize = 3000;
/// A version that is forgotten only gets another first use.
const MAX_CONFIRMED: usize = 6000;

/// Versions are stored as short digests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct FirstUses {
    schema: u32,
    /// Also has first uses whose machine no longer holds its slot.
    #[serde(rename = "trials")]
    pub first_uses: Vec<FirstUse>,
    /// Oldest first.
    confirmed: VecDeque<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FirstUse {
    pub node: String,
    /// A group in which it holds a slot.
    pub group: String,
    /// Differs for each attempt.
    pub token: String,
    /// Names the first few versions.
    pub summary: String,
    versions: BTreeSet<String>,
}

/// An image is the same under any name.
fn digest_of(version: &NamedVersion) -> String {
    let name = if version.is_digest() { "" } else { &version.name };
    encode_hex(&Sha256::digest(format!("{name} {}", version.version))[..6])
}

impl FirstUse {
    /// Returns the slot that keeps the first use going.
    #[must_use]
    pub fn holder<'a>(&self, views: &'a GroupViews) -> Option<&'a LockSlotHolder> {
        views.get(&self.group)?.slots.holder(&self.node).filter(|holder| !holder.is_manual())
    }
}

impl FirstUses {
    /// Returns the first use of another machine that this `attempt` (node, group and token) has to wait for. If there
    /// is none, begins one with the unconfirmed `versions`, in place of the node's earlier one.
    pub fn begin_or_find_conflict(
        &mut self,
        attempt: (&str, &str, &str),
        versions: &[NamedVersion],
    ) -> Option<FirstUse> {
        let ((node, ..), wanted) = (attempt, self.needed_first_use(attempt, versions));
        let conflict = wanted.as_ref().and_then(|wanted| self.find_conflict(wanted)).cloned();
        if conflict.is_none() {
            self.first_uses.retain(|old| old.node != node);
            self.first_uses.extend(wanted);
        }
        conflict
    }

    /// Returns the first use that `node` would begin with `versions`, or `None` if all are confirmed.
    fn needed_first_use(
        &self,
        (node, group, token): (&str, &str, &str),
        versions: &[NamedVersion],
    ) -> Option<FirstUse> {
        let confirmed: BTreeSet<&String> = self.confirmed.iter().collect();
        let all = versions.iter().map(|version| (digest_of(version), version));
        let new =
            all.filter(|(digest, _)| !confirmed.contains(digest)).take(MAX_VERSIONS_IN_FIRST_USE);
        let (versions, names): (BTreeSet<String>, Vec<String>) =
            new.map(|(digest, version)| (digest, version.to_string())).unzip();
        let summary = text::abbreviated_list(names.iter().map(String::as_str), 3);
        (!versions.is_empty()).then(|| FirstUse {
            node: node.to_owned(),
            group: group.to_owned(),
            token: token.to_owned(),
            summary: text::sanitize_and_truncate_line(&summary, 300),
            versions,
        })
    }

    /// Returns the first use of another machine that `wanted` has to wait for.
    fn find_conflict(&self, wanted: &FirstUse) -> Option<&FirstUse> {
        let others = || self.first_uses.iter().filter(|first_use| first_use.node != wanted.node);
        others()
            .find(|first_use| !first_use.versions.is_disjoint(&wanted.versions))
            .or_else(|| others().nth(MAX_FIRST_USES - 1))
    }

    /// Removes the first uses that have ended. `views` must have been read after `seen`, which is an earlier
    /// reading of this value: a first use that has begun since may be missing in them.
    pub fn remove_ended(&mut self, seen: &Self, views: &GroupViews) {
        self.first_uses.retain(|first_use| {
            first_use.holder(views).is_some() || !seen.first_uses.contains(first_use)
        });
    }

    /// Notes that `versions` work on `node`, as far as it has been trying them.
    pub fn confirm(&mut self, node: &str, versions: &[NamedVersion]) {
        for first_use in self.first_uses.iter_mut().filter(|first_use| first_use.node == node) {
            self.confirmed.extend(
                versions.iter().filter_map(|version| first_use.versions.take(&digest_of(version))),
            );
        }
        self.first_uses.retain(|first_use| !first_use.versions.is_empty());
        self.confirmed.drain(..self.confirmed.len().saturating_sub(MAX_CONFIRMED));
    }
}
