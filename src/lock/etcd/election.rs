//! Elects the one agent or hub that sends the fleet's notifications. The other candidates wait on a
//! watch, which costs no requests.

use std::{collections::BTreeSet, time::Duration};

use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};
use lockkeeper_core::fleet::messages::outbox::Outbox;
use tokio::time::timeout;

use super::{
    EtcdStore,
    client::Call,
    failure::Kind,
    keys::Range,
    value::encode,
    watch::{News, Watch},
};
use crate::error::StoreError;

/// A notification sender that does not renew its lease for this long is replaced.
const LEASE: Duration = Duration::from_secs(25);
/// Candidates check the election again after this long, in case their watch has died unnoticed.
const LOOK_AGAIN: Duration = Duration::from_secs(6 * 3600);

/// The lease of the elected notification sender, which proves that it won the election.
#[derive(Clone, Copy, Debug)]
pub struct Term(i64);

impl EtcdStore {
    /// Waits until the caller, identified by `name`, is elected as the notification sender.
    /// Cancel-safe.
    pub async fn elect(&self, name: &str) -> Result<Term, StoreError> {
        let key = self.keys.sender();
        let ranges = BTreeSet::from([Range { from: key.clone(), last: key.clone() }]);
        loop {
            let mut watch = Watch::on(&self.pool, &ranges, None).await?;
            if !self.has_sender().await? {
                let lease = self.pool.grant(LEASE).await?;
                let nobody = Compare::create_revision(key.as_str(), CompareOp::Equal, 0);
                let put = TxnOp::put(key.as_str(), name, Some(PutOptions::new().with_lease(lease)));
                if self
                    .pool
                    .txn(Call::Write, Txn::new().when([nobody]).and_then([put]))
                    .await?
                    .succeeded()
                {
                    return Ok(Term(lease));
                }
            }
            if let Ok(News::Lost(what)) = timeout(LOOK_AGAIN, watch.next()).await {
                return Err(StoreError::Unreachable { what });
            }
        }
    }

    /// Returns whether any agent or hub is currently the notification sender.
    pub async fn has_sender(&self) -> Result<bool, StoreError> {
        Ok(self.pool.get(&self.keys.sender(), GetOptions::new().with_count_only()).await?.count()
            > 0)
    }

    /// Renews the sender's lease. Returns false if its term has ended.
    pub async fn extend(&self, term: Term) -> Result<bool, StoreError> {
        match self.pool.keep_alive(term.0).await {
            Ok(()) => Ok(self.pool.txn(Call::Read, self.during(term)).await?.succeeded()),
            Err(failure) if failure.kind == Kind::LeaseGone => Ok(false),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Reads the fleet's outbox of notifications.
    pub async fn outbox(&self) -> Result<Outbox, StoreError> {
        Ok(self.value(&self.keys.outbox()).await?.unwrap_or_default())
    }

    /// Replaces the notification outbox, unless the sender's term has ended.
    pub async fn keep_outbox(&self, term: Term, outbox: &Outbox) -> Result<(), StoreError> {
        let put = TxnOp::put(self.keys.outbox(), encode(outbox)?, None);
        self.pool.txn(Call::Write, self.during(term).and_then([put])).await?;
        Ok(())
    }

    fn during(&self, term: Term) -> Txn {
        Txn::new().when([Compare::lease(self.keys.sender(), CompareOp::Equal, term.0)])
    }
}
