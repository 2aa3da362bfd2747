//! Keys that a file sets although the chosen strategy ignores them.

use super::{Effective, layers::BUILT_IN, settings::Strategy};

/// These work only where the agent itself keeps the lock, each with what to use in its place.
const NOT_WITH_FLEET_LOCK: [(&str, &str); 7] = [
    ("lock.settle", "the server decides that (`settle` in hub.toml)"),
    ("lock.expected", SERVER),
    ("lock.on_overdue", SERVER),
    ("lock.max_quarantined", SERVER),
    ("fleet.forget_after", ETCD),
    ("fleet.free_slots_after", ETCD),
    ("balancer.address", ETCD),
];
const SERVER: &str = "the server decides who gets a slot";
const ETCD: &str = "it needs \"etcd-lock\"";

/// A sentence for each. With strategy "off" there is none: files are often prepared before it is changed.
pub fn unused(strategy: Strategy, keys: &[Effective]) -> impl Iterator<Item = String> {
    keys.iter().filter_map(move |Effective { key, origin, .. }| {
        let why = match strategy {
            _ if origin.place().is_none_or(|place| place.file.ends_with(BUILT_IN)) => return None,
            Strategy::FleetLock => NOT_WITH_FLEET_LOCK.iter().find(|(name, _)| name == key)?.1,
            Strategy::Reboot | Strategy::EtcdLock if key == "fleet_lock.url" => {
                "it needs \"fleet-lock\""
            }
            Strategy::Off | Strategy::Reboot | Strategy::EtcdLock => return None,
        };
        Some(format!("{origin}: {key} has no effect with strategy {:?}: {why}", strategy.name()))
    })
}
