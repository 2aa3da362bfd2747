//! The semaphore snapshot on which changes are based, and the JSON encoding of values for etcd.

use std::collections::BTreeMap;

use etcd_client::Compare;
use lockkeeper_core::lock::semaphore::Slots;

use super::{
    failure::{Failure, Kind},
    halt_leases::HaltLeases,
};

/// The semaphores of several lock groups at one etcd revision, without their expired halts.
#[derive(Debug)]
pub(super) struct Seen {
    pub(super) revision: i64,
    /// Each group's semaphore and its modification revision.
    pub(super) groups: BTreeMap<String, (Slots, i64)>,
    /// The leases of the groups' timed halts; empty if the change cannot affect a halt.
    pub(super) halt_leases: HaltLeases,
    /// Further conditions for the transaction that changes the semaphores.
    pub(super) also: Vec<Compare>,
}

pub(super) fn encode<T: serde::Serialize>(value: &T) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(value)
        .map_err(|error| Failure::new(Kind::Denied, "etcd", &format!("encode: {error}")))
}
