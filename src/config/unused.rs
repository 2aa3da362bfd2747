//! Warns about keys that are set in a file but have no effect with the configured strategy.

use super::{Effective, layers::BUILT_IN, settings::Strategy};

/// Keys that work only when the agent manages the lock itself, each with the reason that is shown
/// for strategy `fleet-lock`.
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

/// Returns a warning for each key that `strategy` ignores. Strategy `off` gives no warnings,
/// because files are often prepared before the strategy is switched on.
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
