//! Values as they are written to etcd and read from it.

use std::collections::BTreeMap;

use etcd_client::Compare;
use lockkeeper_core::lock::semaphore::Slots;

use super::{
    failure::{Failure, Kind},
    halt_leases::HaltLeases,
};

/// The semaphores of some groups, as they count, at one revision.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) revision: i64,
    /// With the revision of each one's last change.
    pub(super) groups: BTreeMap<String, (Slots, i64)>,
    /// The leases of their halts; empty if the change cannot affect a halt.
    pub(super) halt_leases: HaltLeases,
    /// What else must still be so when they are changed.
    pub(super) also: Vec<Compare>,
}

pub(super) fn encode<T: serde::Serialize>(value: &T) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(value)
        .map_err(|error| Failure::new(Kind::Denied, "etcd", &format!("encode: {error}")))
}
