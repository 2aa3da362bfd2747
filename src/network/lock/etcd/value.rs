//! The semaphore snapshot on which changes are based, and the JSON encoding of values for etcd.

use std::collections::BTreeMap;

use etcd_client::Compare;
use lockkeeper_core::lock::semaphore::GroupSemaphore;

use super::{
    failure::{EtcdFailure, EtcdFailureKind},
    halt_leases::TimedHaltLeaseIds,
};

/// The semaphores of several lock groups at one etcd revision, without their expired halts.
#[derive(Debug)]
pub(super) struct SemaphoreSnapshot {
    pub(super) revision: i64,
    /// Each group's semaphore and its modification revision.
    pub(super) groups: BTreeMap<String, (GroupSemaphore, i64)>,
    /// The leases of the groups' timed halts; empty if the change cannot affect a halt.
    pub(super) halt_leases: TimedHaltLeaseIds,
    /// Further conditions for the transaction that changes the semaphores.
    pub(super) extra_guards: Vec<Compare>,
}

pub(super) fn encode_json_value<T: serde::Serialize>(value: &T) -> Result<Vec<u8>, EtcdFailure> {
    serde_json::to_vec(value).map_err(|error| {
        EtcdFailure::new(EtcdFailureKind::Denied, "etcd", &format!("encode: {error}"))
    })
}
