//! Protects a load balancer's backend list from a lock store that has lost its data.
//!
//! A machine that leaves service updates its key, but does not delete it. So if the key of an
//! in-service machine disappears, the machine has not left service: either it was removed
//! permanently, or the store was recreated empty.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{cycle::state::IN_SERVICE, template::Keys};

/// The newest schema version of [`BackendList`] that this build supports.
pub const SCHEMA: u32 = 1;
/// The key prefix under which each machine publishes its service state.
const SERVICE: &str = "service";

/// Identifies the etcd cluster and revision from which a backend list was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    /// The etcd cluster id. A cluster that is recreated with the same settings gets the same id.
    #[serde(rename = "store")]
    pub cluster: u64,
    /// The etcd revision, which only grows during the life of a cluster.
    #[serde(default)]
    pub revision: i64,
}

impl Store {
    /// Returns whether the store was recreated or restored from a backup since `before`.
    fn is_another_than(self, before: Self) -> bool {
        self.cluster != before.cluster || self.revision < before.revision
    }
}

/// The last known list of machines for a load balancer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    schema: u32,
    /// The cluster and revision from which the list was read.
    #[serde(flatten)]
    store: Store,
    /// The key prefix under which the list was read.
    prefix: String,
    /// For each machine, the values that it has published, by kind of key (`service`, `address`,
    /// …).
    machines: BTreeMap<String, BTreeMap<String, String>>,
    /// Machines whose keys have vanished from the store, but which are assumed to still exist.
    missed: BTreeSet<String>,
}

impl Listed {
    /// Builds the list from `keys`, read from `store` under `prefix`; `known` is the previous list.
    /// If the store was reset, or more than half of the in-service machines vanished at once, the
    /// vanished machines keep their last values until they publish new ones.
    #[must_use]
    pub fn after(known: Option<&Self>, store: Store, prefix: &str, keys: &Keys) -> Self {
        let prefix = prefix.to_owned();
        let mut now = Self { schema: SCHEMA, store, prefix, ..Self::default() };
        for (key, value) in keys.iter() {
            if let Some((kind, machine)) = parts(key) {
                let said = now.machines.entry(machine.to_owned()).or_default();
                said.insert(kind.to_owned(), value.to_owned());
            }
        }
        now.machines.retain(|_, said| said.contains_key(SERVICE));
        // A different prefix means a different fleet, so the previous list does not apply.
        let Some(known) = known.filter(|known| known.prefix == now.prefix) else { return now };
        let is_in = |said: &BTreeMap<String, String>| {
            said.get(SERVICE).is_some_and(|word| word == IN_SERVICE)
        };
        let served = known.machines.iter().filter(|(_, said)| is_in(said));
        let (all, lost) = served.fold((0, 0), |(all, lost), (machine, _)| {
            (all + 1, lost + usize::from(!now.machines.contains_key(machine)))
        });
        let distrusted = store.is_another_than(known.store) || 2 * lost > all;
        for (machine, said) in &known.machines {
            let is_missed = distrusted || known.missed.contains(machine);
            if is_missed && !now.machines.contains_key(machine) {
                now.machines.insert(machine.clone(), said.clone());
                now.missed.insert(machine.clone());
            }
        }
        now
    }

    /// Returns whether this list equals `before`, ignoring the store's revision.
    #[must_use]
    pub fn is_as(&self, before: &Self) -> bool {
        let revision = self.store.revision;
        let known = Self { store: Store { revision, ..before.store }, ..before.clone() };
        *self == known
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.machines.is_empty()
    }

    /// Returns `keys` plus the last known keys of the machines that have vanished from the store.
    #[must_use]
    pub fn complete(&self, keys: &Keys) -> Keys {
        let missed = self.missed.iter().filter_map(|machine| {
            let said = self.machines.get(machine)?.iter();
            Some(said.map(move |(kind, value)| (format!("/{kind}/{machine}"), value.clone())))
        });
        keys.iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .chain(missed.flatten())
            .collect()
    }

    /// Returns the names of the machines that have vanished from the store since `before`.
    #[must_use]
    pub fn newly_missed(&self, before: Option<&Self>) -> Vec<String> {
        let was = |machine: &String| before.is_some_and(|before| before.missed.contains(machine));
        let name = |machine: &String| {
            let name = self.machines.get(machine).and_then(|said| said.get("name"));
            name.unwrap_or(machine).clone()
        };
        self.missed.iter().filter(|machine| !was(machine)).map(name).collect()
    }
}

/// Splits a key such as `/service/MACHINE` into its kind and machine.
fn parts(key: &str) -> Option<(&str, &str)> {
    let (kind, machine) = key.strip_prefix('/')?.split_once('/')?;
    (!machine.contains('/')).then_some((kind, machine))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(machines: &[(&str, &str)]) -> Keys {
        let each = machines.iter().flat_map(|(machine, word)| {
            [
                (format!("/service/{machine}"), (*word).to_owned()),
                (format!("/address/{machine}"), format!("192.0.2.{machine}")),
                (format!("/name/{machine}"), format!("web-{machine}")),
            ]
        });
        each.collect()
    }

    /// Returns the keys that a load balancer gets after the lists `before`, followed by `last` read
    /// from `store`.
    fn told(before: &[&[(&str, &str)]], store: Store, last: &[(&str, &str)]) -> Keys {
        let known = before.iter().fold(None, |known: Option<Listed>, list| {
            Some(Listed::after(known.as_ref(), OLD, "/l", &keys(list)))
        });
        Listed::after(known.as_ref(), store, "/l", &keys(last)).complete(&keys(last))
    }

    const OLD: Store = Store { cluster: 1, revision: 100 };
    const OTHER: Store = Store { cluster: 2, revision: 100 };
    const IN: &str = "in-service";
    const OUT: &str = "draining";

    #[test]
    fn a_store_that_is_new_has_not_sent_anybody_away() {
        let both = [("1", IN), ("2", IN)];
        assert_eq!(told(&[&both], OTHER, &[]), keys(&both));
        assert_eq!(told(&[&both], OTHER, &[("1", OUT)]), keys(&[("1", OUT), ("2", IN)]));
        assert_eq!(
            told(&[&[("1", IN), ("2", OUT)]], OTHER, &[("1", IN)]),
            keys(&[("1", IN), ("2", OUT)])
        );
    }

    #[test]
    fn a_store_that_has_gone_back_in_time_is_another() {
        let both = [("1", IN), ("2", IN)];
        let anew = Store { revision: 4, ..OLD };
        assert_eq!(told(&[&both], anew, &[("1", OUT)]), keys(&[("1", OUT), ("2", IN)]));
        let later = Store { revision: 101, ..OLD };
        assert_eq!(told(&[&both], later, &[("1", OUT)]), keys(&[("1", OUT)]), "removed by hand");
    }

    #[test]
    fn a_list_is_news_only_when_a_machine_says_something_else() {
        let list = |store, word| Listed::after(None, store, "/l", &keys(&[("1", word)]));
        let later = Store { revision: 101, ..OLD };
        assert!(list(later, IN).is_as(&list(OLD, IN)));
        assert!(!list(later, OUT).is_as(&list(OLD, IN)));
        assert!(!list(OTHER, IN).is_as(&list(OLD, IN)));
    }

    #[test]
    fn who_is_missed_stays_until_he_says_something() {
        let first = Listed::after(None, OLD, "/l", &keys(&[("1", IN), ("2", IN)]));
        let emptied = Listed::after(Some(&first), OTHER, "/l", &keys(&[]));
        assert_eq!(emptied.newly_missed(Some(&first)), ["web-1", "web-2"]);
        let one_back = Listed::after(Some(&emptied), OTHER, "/l", &keys(&[("1", OUT)]));
        assert_eq!(one_back.newly_missed(Some(&emptied)), [""; 0]);
        let list = keys(&[("1", OUT)]);
        assert_eq!(one_back.complete(&list), keys(&[("1", OUT), ("2", IN)]));
        let all_back =
            Listed::after(Some(&one_back), OTHER, "/l", &keys(&[("1", OUT), ("2", OUT)]));
        let removed = Listed::after(Some(&all_back), OTHER, "/l", &keys(&[("1", OUT)]));
        assert_eq!(removed.complete(&keys(&[("1", OUT)])), keys(&[("1", OUT)]));
    }

    #[test]
    fn one_store_that_loses_more_than_half_at_once_is_not_believed() {
        let three = [("1", IN), ("2", IN), ("3", IN)];
        assert_eq!(told(&[&three], OLD, &[("1", IN)]), keys(&three));
        assert_eq!(told(&[&three], OLD, &three[..2]), keys(&three[..2]), "removed by hand");
        let all_but_one_left = [("1", IN), ("2", OUT), ("3", OUT)];
        assert_eq!(told(&[&all_but_one_left], OLD, &[("1", IN)]), keys(&[("1", IN)]));
    }

    #[test]
    fn another_prefix_has_other_machines() {
        let known = Listed::after(None, OLD, "/l", &keys(&[("1", IN), ("2", IN)]));
        let other = keys(&[("3", IN)]);
        assert_eq!(Listed::after(Some(&known), OLD, "/m", &other).complete(&other), other);
    }

    #[test]
    fn keys_that_are_of_no_machine_are_left_alone() {
        let other: Keys = [("/a".to_owned(), "b".to_owned())].into_iter().collect();
        let known = Listed::after(None, OLD, "/l", &other);
        assert!(known.is_empty());
        assert_eq!(
            Listed::after(Some(&known), OTHER, "/l", &Keys::default()).complete(&Keys::default()),
            Keys::default()
        );
    }
}
