//! The hub signs the data that agents remember, so that it can trust that data after a loss.

use lockkeeper_core::{lock::semaphore::GroupSemaphore, quarantine::QuarantineEntry};
use lockkeeper_fleet::shared_settings::SharedSettings;
use lockkeeper_lock::fleetlock::{join::hmac_hex, reminder::StoreStamp};
use serde_json::json;

/// The texts are the names of groups.
#[derive(Clone, Copy)]
pub(super) enum Signed<'a> {
    Settings(&'a str, &'a SharedSettings),
    Slots(&'a str, &'a GroupSemaphore),
    Quarantine(&'a [QuarantineEntry]),
    Stamp(&'a StoreStamp),
}

impl Signed<'_> {
    /// Each kind has a key of its own, which differs from `token`, so that no signature is a machine's token.
    pub(super) fn signature(self, token: &str) -> String {
        let (kind, content) = match self {
            Self::Settings(group, settings) => ("settings", json!([group, settings])),
            Self::Slots(group, slots) => ("slots", json!([group, slots])),
            Self::Quarantine(entries) => ("quarantine", json!(entries)),
            Self::Stamp(stamp) => ("stamp", json!(stamp)),
        };
        hmac_hex(&format!("{kind} {token}"), &content.to_string())
    }
}
