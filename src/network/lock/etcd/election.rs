//! Elects the one agent or hub that sends the fleet's notifications. The other candidates wait on a
//! watch, which costs no requests.

use std::{collections::BTreeSet, time::Duration};

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use lockkeeper_fleet::messages::outbox::NotificationOutbox;
use tokio::time::timeout;

use super::{
    EtcdStore,
    client::EtcdCallRetrySafety,
    failure::EtcdFailureKind,
    keys::KeyRange,
    value::encode_json_value,
    watch::{KeyWatch, WatchEvent},
};
use crate::error::LockStoreError;

/// A notification sender that does not renew its lease for this long is replaced.
const SENDER_LEASE_TTL: Duration = Duration::from_secs(25);
/// Candidates check the election again after this long, in case their watch has died unnoticed.
const ELECTION_RECHECK_INTERVAL: Duration = Duration::from_hours(6);

/// The lease of the elected notification sender, which proves that it won the election.
#[derive(Clone, Copy, Debug)]
pub struct NotificationSenderTerm(i64);

impl EtcdStore {
    /// Waits until the caller, identified by `name`, is elected as the notification sender.
    /// Cancel-safe.
    pub async fn campaign_for_notification_sender(
        &self,
        name: &str,
    ) -> Result<NotificationSenderTerm, LockStoreError> {
        let key = self.keys.notification_sender_key();
        let ranges = BTreeSet::from([KeyRange { from: key.clone(), last: key.clone() }]);
        loop {
            let mut watch = KeyWatch::open(&self.pool, &ranges, None).await?;
            if !self.has_notification_sender().await?
                && let Some(lease) = self.pool.claim_key(&key, name, SENDER_LEASE_TTL).await?
            {
                return Ok(NotificationSenderTerm(lease));
            }
            if let Ok(WatchEvent::Lost(message)) =
                timeout(ELECTION_RECHECK_INTERVAL, watch.next()).await
            {
                return Err(LockStoreError::Unreachable { message });
            }
        }
    }

    /// Returns whether any agent or hub is currently the notification sender.
    pub async fn has_notification_sender(&self) -> Result<bool, LockStoreError> {
        Ok(self.pool.has_key(&self.keys.notification_sender_key()).await?)
    }

    /// Renews the sender's lease. Returns false if its term has ended.
    pub async fn renew_sender_term(
        &self,
        term: NotificationSenderTerm,
    ) -> Result<bool, LockStoreError> {
        match self.pool.renew_lease(term.0).await {
            Ok(()) => {
                let check = Txn::new().when([self.sender_guard(term)]);
                Ok(self.pool.txn(EtcdCallRetrySafety::Read, check).await?.succeeded())
            }
            Err(failure) if failure.kind == EtcdFailureKind::LeaseGone => Ok(false),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Reads the fleet's outbox of notifications.
    pub async fn read_notification_outbox(&self) -> Result<NotificationOutbox, LockStoreError> {
        Ok(self.get_json_lenient(&self.keys.notification_outbox_key()).await?.unwrap_or_default())
    }

    /// Replaces the notification outbox, unless the sender's term has ended.
    pub async fn save_notification_outbox(
        &self,
        term: NotificationSenderTerm,
        outbox: &NotificationOutbox,
    ) -> Result<(), LockStoreError> {
        let put = TxnOp::put(self.keys.notification_outbox_key(), encode_json_value(outbox)?, None);
        self.pool.write_if([self.sender_guard(term)], [put]).await?;
        Ok(())
    }

    /// Checks that `term` has not ended.
    fn sender_guard(&self, term: NotificationSenderTerm) -> Compare {
        Compare::lease(self.keys.notification_sender_key(), CompareOp::Equal, term.0)
    }
}
