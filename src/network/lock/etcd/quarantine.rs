//! The fleet's quarantine in etcd: one value without a lease, changed by compare-and-swap.

use etcd_client::{Compare, CompareOp, GetOptions, Txn, TxnOp};
use lockkeeper_core::quarantine::{Quarantine, QuarantineChange};

use super::{
    EtcdStore, MAX_CONFLICT_ROUNDS, backoff::Backoff, client::EtcdCallRetrySafety,
    value::encode_json_value,
};
use crate::{error::LockStoreError, stored::parse_versioned};

impl EtcdStore {
    /// Returns the quarantine, and the revision at which it was last changed.
    pub(crate) async fn read_quarantine(&self) -> Result<(Quarantine, i64), LockStoreError> {
        let key = self.keys.quarantine_key();
        match self.pool.get_key_range(&key, GetOptions::new()).await?.kvs().first() {
            Some(stored) => Ok((parse_versioned(stored.value(), &key)?, stored.mod_revision())),
            None => Ok((Quarantine::default(), 0)),
        }
    }

    pub(crate) async fn change_quarantine(
        &self,
        change: &QuarantineChange,
    ) -> Result<Quarantine, LockStoreError> {
        let (key, mut backoff) = (self.keys.quarantine_key(), Backoff::for_conflicts());
        for _ in 0..MAX_CONFLICT_ROUNDS {
            let (stored, revision) = self.read_quarantine().await?;
            let next = stored.with_change(change)?;
            if next == stored {
                return Ok(next);
            }
            let write = Txn::new()
                .when([Compare::mod_revision(key.as_str(), CompareOp::Equal, revision)])
                .and_then([TxnOp::put(key.as_str(), encode_json_value(&next)?, None)]);
            if self.pool.txn(EtcdCallRetrySafety::Write, write).await?.succeeded() {
                return Ok(next);
            }
            backoff.sleep_and_double().await;
        }
        let message = "cannot change the quarantine: too many conflicting writes".to_owned();
        Err(LockStoreError::Unreachable { message })
    }
}
