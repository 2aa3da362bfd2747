//! Builds the holder entry with which a test node claims a lock slot.

use jiff::Timestamp;
use lockkeeper_core::lock::semaphore::LockSlotHolder;

pub fn holder(node: &str) -> LockSlotHolder {
    LockSlotHolder {
        node: node.to_owned(),
        name: format!("host-{node}"),
        nonce: format!("nonce-{node}"),
        since: Timestamp::UNIX_EPOCH,
        reason: "update".to_owned(),
        release: None,
        boot_id: "boot".to_owned(),
        expected_secs: 0,
        overdue: false,
    }
}
