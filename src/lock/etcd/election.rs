//! Elects the one agent or hub that sends the fleet's notifications. The other candidates wait on a
//! watch, which costs no requests.

use std::{collections::BTreeSet, time::Duration};

use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};
use lockkeeper_core::fleet::messages::outbox::Outbox;
use tokio::time::timeout;

use super::{
    EtcdStore,
    client::CallKind,
    failure::EtcdFailureKind,
    keys::KeyRange,
    value::encode,
    watch::{KeyWatch, WatchEvent},
};
use crate::error::StoreError;

/// A notification sender that does not renew its lease for this long is replaced.
const SENDER_LEASE_TTL: Duration = Duration::from_secs(25);
/// Candidates check the election again after this long, in case their watch has died unnoticed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// The lease of the elected notification sender, which proves that it won the election.
#[derive(Clone, Copy, Debug)]
pub struct SenderTerm(i64);

impl EtcdStore {
    /// Waits until the caller, identified by `name`, is elected as the notification sender.
    /// Cancel-safe.
    pub async fn campaign_for_sender(&self, name: &str) -> Result<SenderTerm, StoreError> {
        let key = self.keys.sender();
        let ranges = BTreeSet::from([KeyRange { from: key.clone(), last: key.clone() }]);
        loop {
            let mut watch = KeyWatch::open(&self.pool, &ranges, None).await?;
            if !self.has_sender().await? {
                let lease = self.pool.grant_lease(SENDER_LEASE_TTL).await?;
                let vacant = Compare::create_revision(key.as_str(), CompareOp::Equal, 0);
                let put = TxnOp::put(key.as_str(), name, Some(PutOptions::new().with_lease(lease)));
                if self
                    .pool
                    .txn(CallKind::Write, Txn::new().when([vacant]).and_then([put]))
                    .await?
                    .succeeded()
                {
                    return Ok(SenderTerm(lease));
                }
            }
            if let Ok(WatchEvent::Lost(message)) = timeout(RECHECK_INTERVAL, watch.next()).await {
                return Err(StoreError::Unreachable { message });
            }
        }
    }

    /// Returns whether any agent or hub is currently the notification sender.
    pub async fn has_sender(&self) -> Result<bool, StoreError> {
        Ok(self.pool.get(&self.keys.sender(), GetOptions::new().with_count_only()).await?.count()
            > 0)
    }

    /// Renews the sender's lease. Returns false if its term has ended.
    pub async fn renew_term(&self, term: SenderTerm) -> Result<bool, StoreError> {
        match self.pool.renew_lease(term.0).await {
            Ok(()) => {
                Ok(self.pool.txn(CallKind::Read, self.txn_guarded_by_term(term)).await?.succeeded())
            }
            Err(failure) if failure.kind == EtcdFailureKind::LeaseGone => Ok(false),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Reads the fleet's outbox of notifications.
    pub async fn outbox(&self) -> Result<Outbox, StoreError> {
        Ok(self.get_json_lenient(&self.keys.outbox()).await?.unwrap_or_default())
    }

    /// Replaces the notification outbox, unless the sender's term has ended.
    pub async fn save_outbox(&self, term: SenderTerm, outbox: &Outbox) -> Result<(), StoreError> {
        let put = TxnOp::put(self.keys.outbox(), encode(outbox)?, None);
        self.pool.txn(CallKind::Write, self.txn_guarded_by_term(term).and_then([put])).await?;
        Ok(())
    }

    fn txn_guarded_by_term(&self, term: SenderTerm) -> Txn {
        Txn::new().when([Compare::lease(self.keys.sender(), CompareOp::Equal, term.0)])
    }
}
