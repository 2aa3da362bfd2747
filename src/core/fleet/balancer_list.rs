//! Protects a load balancer's backend list from a lock store that has lost its data.
//!
//! A machine that leaves service updates its key, but does not delete it. So if the key of an
//! in-service machine disappears, the machine has not left service: either it was removed
//! permanently, or the store was recreated empty.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{cycle::state::IN_SERVICE, template::TemplateKeys};

/// The newest schema version of [`BackendList`] that this build supports.
pub const SCHEMA: u32 = 1;
/// The key prefix under which each machine publishes its service state.
const SERVICE_KEY: &str = "service";

/// Identifies the etcd cluster and revision from which a backend list was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreVersion {
    /// The etcd cluster id. A cluster that is recreated with the same settings gets the same id.
    #[serde(rename = "store")]
    pub cluster: u64,
    /// The etcd revision, which only grows during the life of a cluster.
    #[serde(default)]
    pub revision: i64,
}

impl StoreVersion {
    /// Returns whether the store was recreated or restored from a backup since `before`.
    fn was_reset_since(self, before: Self) -> bool {
        self.cluster != before.cluster || self.revision < before.revision
    }
}

/// The last known list of machines for a load balancer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendList {
    schema: u32,
    /// The cluster and revision from which the list was read.
    #[serde(flatten)]
    store: StoreVersion,
    /// The key prefix under which the list was read.
    prefix: String,
    /// For each machine, the values that it has published, by kind of key (`service`, `address`,
    /// …).
    machines: BTreeMap<String, BTreeMap<String, String>>,
    /// Machines whose keys have vanished from the store, but which are assumed to still exist.
    missed: BTreeSet<String>,
}

impl BackendList {
    /// Builds the list from `keys`, read from `store` under `prefix`; `known` is the previous list.
    /// If the store was reset, or more than half of the in-service machines vanished at once, the
    /// vanished machines keep their last values until they publish new ones.
    #[must_use]
    pub fn from_keys(
        known: Option<&Self>,
        store: StoreVersion,
        prefix: &str,
        keys: &TemplateKeys,
    ) -> Self {
        let prefix = prefix.to_owned();
        let mut now = Self { schema: SCHEMA, store, prefix, ..Self::default() };
        for (key, value) in keys.iter() {
            if let Some((kind, machine)) = split_key(key) {
                let values = now.machines.entry(machine.to_owned()).or_default();
                values.insert(kind.to_owned(), value.to_owned());
            }
        }
        now.machines.retain(|_, values| values.contains_key(SERVICE_KEY));
        // A different prefix means a different fleet, so the previous list does not apply.
        let Some(known) = known.filter(|known| known.prefix == now.prefix) else { return now };
        let is_in_service = |values: &BTreeMap<String, String>| {
            values.get(SERVICE_KEY).is_some_and(|word| word == IN_SERVICE)
        };
        let in_service = known.machines.iter().filter(|(_, values)| is_in_service(values));
        let (all, lost) = in_service.fold((0, 0), |(all, lost), (machine, _)| {
            (all + 1, lost + usize::from(!now.machines.contains_key(machine)))
        });
        let distrusted = store.was_reset_since(known.store) || 2 * lost > all;
        for (machine, values) in &known.machines {
            let is_missed = distrusted || known.missed.contains(machine);
            if is_missed && !now.machines.contains_key(machine) {
                now.machines.insert(machine.clone(), values.clone());
                now.missed.insert(machine.clone());
            }
        }
        now
    }

    /// Returns whether this list equals `before`, ignoring the store's revision.
    #[must_use]
    pub fn equals_ignoring_revision(&self, before: &Self) -> bool {
        let revision = self.store.revision;
        let known = Self { store: StoreVersion { revision, ..before.store }, ..before.clone() };
        *self == known
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.machines.is_empty()
    }

    /// Returns `keys` plus the last known keys of the machines that have vanished from the store.
    #[must_use]
    pub fn with_missing_keys(&self, keys: &TemplateKeys) -> TemplateKeys {
        let missed = self.missed.iter().filter_map(|machine| {
            let values = self.machines.get(machine)?.iter();
            Some(values.map(move |(kind, value)| (format!("/{kind}/{machine}"), value.clone())))
        });
        keys.iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .chain(missed.flatten())
            .collect()
    }

    /// Returns the names of the machines that have vanished from the store since `before`.
    #[must_use]
    pub fn newly_missing(&self, before: Option<&Self>) -> Vec<String> {
        let was_missing =
            |machine: &String| before.is_some_and(|before| before.missed.contains(machine));
        let name = |machine: &String| {
            let name = self.machines.get(machine).and_then(|values| values.get("name"));
            name.unwrap_or(machine).clone()
        };
        self.missed.iter().filter(|machine| !was_missing(machine)).map(name).collect()
    }
}

/// Splits a key such as `/service/MACHINE` into its kind and machine.
fn split_key(key: &str) -> Option<(&str, &str)> {
    let (kind, machine) = key.strip_prefix('/')?.split_once('/')?;
    (!machine.contains('/')).then_some((kind, machine))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(machines: &[(&str, &str)]) -> TemplateKeys {
        let pairs = machines.iter().flat_map(|(machine, word)| {
            [
                (format!("/service/{machine}"), (*word).to_owned()),
                (format!("/address/{machine}"), format!("192.0.2.{machine}")),
                (format!("/name/{machine}"), format!("web-{machine}")),
            ]
        });
        pairs.collect()
    }

    /// Returns the keys that a load balancer gets after the lists `before`, followed by `last` read
    /// from `store`.
    fn balancer_keys(
        before: &[&[(&str, &str)]],
        store: StoreVersion,
        last: &[(&str, &str)],
    ) -> TemplateKeys {
        let known = before.iter().fold(None, |known: Option<BackendList>, list| {
            Some(BackendList::from_keys(known.as_ref(), ORIGINAL_STORE, "/l", &keys(list)))
        });
        BackendList::from_keys(known.as_ref(), store, "/l", &keys(last))
            .with_missing_keys(&keys(last))
    }

    const ORIGINAL_STORE: StoreVersion = StoreVersion { cluster: 1, revision: 100 };
    const OTHER_STORE: StoreVersion = StoreVersion { cluster: 2, revision: 100 };
    const IN: &str = "in-service";
    const OUT: &str = "draining";

    #[test]
    fn machines_missing_from_a_new_cluster_are_kept() {
        let both = [("1", IN), ("2", IN)];
        assert_eq!(balancer_keys(&[&both], OTHER_STORE, &[]), keys(&both));
        assert_eq!(
            balancer_keys(&[&both], OTHER_STORE, &[("1", OUT)]),
            keys(&[("1", OUT), ("2", IN)])
        );
        assert_eq!(
            balancer_keys(&[&[("1", IN), ("2", OUT)]], OTHER_STORE, &[("1", IN)]),
            keys(&[("1", IN), ("2", OUT)])
        );
    }

    #[test]
    fn lower_revision_counts_as_a_store_reset() {
        let both = [("1", IN), ("2", IN)];
        let recreated = StoreVersion { revision: 4, ..ORIGINAL_STORE };
        assert_eq!(
            balancer_keys(&[&both], recreated, &[("1", OUT)]),
            keys(&[("1", OUT), ("2", IN)])
        );
        let later = StoreVersion { revision: 101, ..ORIGINAL_STORE };
        assert_eq!(
            balancer_keys(&[&both], later, &[("1", OUT)]),
            keys(&[("1", OUT)]),
            "removed by hand"
        );
    }

    #[test]
    fn lists_that_differ_only_in_revision_are_equal() {
        let list = |store, word| BackendList::from_keys(None, store, "/l", &keys(&[("1", word)]));
        let later = StoreVersion { revision: 101, ..ORIGINAL_STORE };
        assert!(list(later, IN).equals_ignoring_revision(&list(ORIGINAL_STORE, IN)));
        assert!(!list(later, OUT).equals_ignoring_revision(&list(ORIGINAL_STORE, IN)));
        assert!(!list(OTHER_STORE, IN).equals_ignoring_revision(&list(ORIGINAL_STORE, IN)));
    }

    #[test]
    fn missing_machine_is_kept_until_it_publishes_again() {
        let first =
            BackendList::from_keys(None, ORIGINAL_STORE, "/l", &keys(&[("1", IN), ("2", IN)]));
        let emptied = BackendList::from_keys(Some(&first), OTHER_STORE, "/l", &keys(&[]));
        assert_eq!(emptied.newly_missing(Some(&first)), ["web-1", "web-2"]);
        let one_back =
            BackendList::from_keys(Some(&emptied), OTHER_STORE, "/l", &keys(&[("1", OUT)]));
        assert_eq!(one_back.newly_missing(Some(&emptied)), [""; 0]);
        let list = keys(&[("1", OUT)]);
        assert_eq!(one_back.with_missing_keys(&list), keys(&[("1", OUT), ("2", IN)]));
        let all_back = BackendList::from_keys(
            Some(&one_back),
            OTHER_STORE,
            "/l",
            &keys(&[("1", OUT), ("2", OUT)]),
        );
        let removed =
            BackendList::from_keys(Some(&all_back), OTHER_STORE, "/l", &keys(&[("1", OUT)]));
        assert_eq!(removed.with_missing_keys(&keys(&[("1", OUT)])), keys(&[("1", OUT)]));
    }

    #[test]
    fn machines_are_kept_if_more_than_half_vanish_at_once() {
        let three = [("1", IN), ("2", IN), ("3", IN)];
        assert_eq!(balancer_keys(&[&three], ORIGINAL_STORE, &[("1", IN)]), keys(&three));
        assert_eq!(
            balancer_keys(&[&three], ORIGINAL_STORE, &three[..2]),
            keys(&three[..2]),
            "removed by hand"
        );
        let all_but_one_left = [("1", IN), ("2", OUT), ("3", OUT)];
        assert_eq!(
            balancer_keys(&[&all_but_one_left], ORIGINAL_STORE, &[("1", IN)]),
            keys(&[("1", IN)])
        );
    }

    #[test]
    fn changing_the_prefix_discards_the_previous_list() {
        let known =
            BackendList::from_keys(None, ORIGINAL_STORE, "/l", &keys(&[("1", IN), ("2", IN)]));
        let other = keys(&[("3", IN)]);
        assert_eq!(
            BackendList::from_keys(Some(&known), ORIGINAL_STORE, "/m", &other)
                .with_missing_keys(&other),
            other
        );
    }

    #[test]
    fn keys_that_belong_to_no_machine_are_not_tracked() {
        let other: TemplateKeys = [("/a".to_owned(), "b".to_owned())].into_iter().collect();
        let known = BackendList::from_keys(None, ORIGINAL_STORE, "/l", &other);
        assert!(known.is_empty());
        assert_eq!(
            BackendList::from_keys(Some(&known), OTHER_STORE, "/l", &TemplateKeys::default())
                .with_missing_keys(&TemplateKeys::default()),
            TemplateKeys::default()
        );
    }
}
