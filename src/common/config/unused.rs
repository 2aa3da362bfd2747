//! Warns about keys that are set in a file but have no effect with the configured strategy.

use super::{EffectiveValue, layers::SHIPPED_DEFAULTS_PATH, settings::Strategy};

/// Keys that work only when the agent manages the lock itself, each with the reason that is shown
/// for strategy `fleet-lock`.
const KEYS_IGNORED_WITH_FLEET_LOCK: [(&str, &str); 6] = [
    ("lock.settle", "the server decides that (`settle` in hub.toml)"),
    ("lock.on_overdue", LOCK_SERVER_DECIDES_HINT),
    ("lock.max_quarantined", LOCK_SERVER_DECIDES_HINT),
    ("fleet.forget_after", NEEDS_ETCD_HINT),
    ("fleet.free_slots_after", NEEDS_ETCD_HINT),
    ("balancer.address", NEEDS_ETCD_HINT),
];
const LOCK_SERVER_DECIDES_HINT: &str = "the server decides who gets a slot";
const NEEDS_ETCD_HINT: &str = "it needs \"etcd-lock\"";

/// Returns a warning for each key that `strategy` ignores. Strategy `off` gives no warnings,
/// because files are often prepared before the strategy is switched on.
pub fn unused_key_warnings(
    strategy: Strategy,
    keys: &[EffectiveValue],
) -> impl Iterator<Item = String> {
    let reports_to_hub = keys.iter().any(|key| key.key == "fleet.report_to" && key.value == "hub");
    keys.iter().filter_map(move |EffectiveValue { key, origin, .. }| {
        let reason = match strategy {
            _ if origin
                .location()
                .is_none_or(|place| place.file.ends_with(SHIPPED_DEFAULTS_PATH)) =>
            {
                return None;
            }
            Strategy::FleetLock => {
                KEYS_IGNORED_WITH_FLEET_LOCK.iter().find(|(name, _)| name == key)?.1
            }
            Strategy::Reboot if reports_to_hub => return None,
            Strategy::Reboot | Strategy::EtcdLock if key == "fleet_lock.url" => {
                "it needs \"fleet-lock\""
            }
            Strategy::Off | Strategy::Reboot | Strategy::EtcdLock => return None,
        };
        Some(format!("{origin}: {key} has no effect with strategy {:?}: {reason}", strategy.name()))
    })
}
