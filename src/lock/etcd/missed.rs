//! Detects nodes that have stopped sending heartbeats, frees their lock slots, and removes their
//! records from etcd.

use std::{collections::BTreeMap, time::Duration};

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, PutOptions, Txn, TxnOp};
use lockkeeper_core::{
    cycle::state::{DOWN, IN_SERVICE},
    fleet::missed::{Missed, Silence},
    lock::{
        history::{Entry, What},
        semaphore::Slots,
    },
};
use lockkeeper_host::clock;
use tokio::time::sleep;

use super::{AT_ONCE, Changed, EtcdStore, PAGE, client::Call, value::encode};
use crate::{error::StoreError, stored::parse};

/// The time that load balancers get to notice that a node is down, before its keys are deleted.
const NOTICED: Duration = Duration::from_secs(1);

impl EtcdStore {
    pub(crate) async fn missed(&self, every: Duration) -> Result<Option<Missed>, StoreError> {
        let lately = self.keys.missed_lately();
        let count = GetOptions::new().with_count_only();
        if self.pool.get(&lately, count).await?.count() > 0 {
            return Ok(None);
        }
        let lease = PutOptions::new().with_lease(self.pool.grant(every).await?);
        let nobody = Compare::create_revision(lately.as_str(), CompareOp::Equal, 0);
        let turn = Txn::new().when([nobody]).and_then([TxnOp::put(lately, "", Some(lease))]);
        if !self.pool.txn(Call::Write, turn).await?.succeeded() {
            return Ok(None);
        }
        // Read the records before the heartbeats: a node that reports in between gets a new
        // revision, which distinguishes it from a missing node.
        let (prefix, keys) = (self.keys.nodes(), GetOptions::new().with_keys_only());
        let records = self.pool.all(&prefix, PAGE, keys).await?;
        let alive = self.alive().await?;
        let told = |kv: &KeyValue| {
            let key = String::from_utf8_lossy(kv.key()).into_owned();
            let node = key.strip_prefix(&prefix).unwrap_or(&key).to_owned();
            (!alive.contains(&node)).then_some((node, kv.mod_revision()))
        };
        let missing: BTreeMap<String, i64> = records.iter().filter_map(told).collect();

        let key = self.keys.missed();
        let found = self.pool.get(&key, GetOptions::new()).await?;
        let (before, revision) = match found.kvs().first() {
            Some(kv) => (parse::<Missed>(kv.value(), &key)?, kv.mod_revision()),
            None => (Missed::default(), 0),
        };
        let missed = before.after(missing, every);
        let unchanged = Compare::mod_revision(key.as_str(), CompareOp::Equal, revision);
        let put = TxnOp::put(key, encode(&missed)?, None);
        let kept = self.pool.txn(Call::Write, Txn::new().when([unchanged]).and_then([put])).await?;
        Ok(kept.succeeded().then_some(missed))
    }

    pub(crate) async fn free(
        &self,
        groups: &[String],
        node: &str,
        silence: &Silence,
        (by, reason): (&str, &str),
    ) -> Result<bool, StoreError> {
        let free = |slots: &Slots| {
            let entry = |name: &str| Entry {
                at: clock::wall(),
                what: What::UnlockedByForce,
                node: node.to_owned(),
                name: name.to_owned(),
                by: by.to_owned(),
                reason: reason.to_owned(),
                release: None,
            };
            Ok(slots.holder(node).map(|holder| (slots.without(node), entry(&holder.name))))
        };
        let mut seen = self.seen(groups).await?;
        seen.also = self.unheard(node, silence.told).into();
        Ok(matches!(self.try_change(&seen, free, None).await?, Changed::Yes))
    }

    pub(crate) async fn forget(&self, node: &str, silence: &Silence) -> Result<bool, StoreError> {
        let service = self.keys.service(node);
        let unheard = self.unheard(node, silence.told);
        let is_down = Compare::value(service.as_str(), CompareOp::Equal, DOWN);
        let known =
            [self.keys.node(node), service.clone(), self.keys.address(node), self.keys.name(node)];
        let tell = Txn::new().when(unheard.clone()).and_then([TxnOp::put(service, DOWN, None)]);
        let forget = Txn::new()
            .when(unheard.into_iter().chain([is_down]).collect::<Vec<_>>())
            .and_then(known.map(|key| TxnOp::delete(key, None)))
            .or_else([TxnOp::txn(tell)]);
        if !self.pool.txn(Call::Write, forget).await?.succeeded() {
            return Ok(false);
        }
        // Also delete the package lists that the node published as a canary.
        for groups in self.groups().await?.chunks(AT_ONCE) {
            let verified = groups.iter().map(|group| self.keys.verified(group, node));
            let deletes: Vec<_> = verified.map(|key| TxnOp::delete(key, None)).collect();
            self.pool.txn(Call::Write, Txn::new().and_then(deletes)).await?;
        }
        Ok(true)
    }

    pub(crate) async fn forget_at_once(
        &self,
        node: &str,
        silence: &Silence,
    ) -> Result<bool, StoreError> {
        if self.forget(node, silence).await? {
            return Ok(true);
        }
        sleep(NOTICED).await;
        self.forget(node, silence).await
    }

    pub(crate) async fn say_goodbye(&self, node: &str) -> Result<(), StoreError> {
        let alive = TxnOp::delete(self.keys.alive(node), None);
        self.pool.txn(Call::Write, Txn::new().and_then([alive])).await?;
        loop {
            let key = self.keys.node(node);
            let found = self.pool.get(&key, GetOptions::new().with_keys_only()).await?;
            let Some(told) = found.kvs().first().map(KeyValue::mod_revision) else {
                return Ok(());
            };
            if self.forget_at_once(node, &Silence { told, secs: 0 }).await? {
                return Ok(());
            }
        }
    }

    /// Marks other node ids with the same host name and address, and no heartbeat, as down. They
    /// belong to an earlier installation of this machine, to which load balancers would otherwise
    /// keep sending requests.
    pub(super) async fn take_former_along(
        &self,
        node: &str,
        name: &str,
        address: &str,
    ) -> Result<(), StoreError> {
        let prefix = self.keys.addresses();
        let all = self.pool.all(&prefix, PAGE, GetOptions::new()).await?;
        let here = all.iter().filter(|kv| kv.value() == address.as_bytes());
        for key in here.map(|kv| String::from_utf8_lossy(kv.key())) {
            let Some(other) = key.strip_prefix(&prefix).filter(|other| *other != node) else {
                continue;
            };
            let service = self.keys.service(other);
            let former = [
                Compare::value(self.keys.name(other), CompareOp::Equal, name),
                Compare::value(service.as_str(), CompareOp::Equal, IN_SERVICE),
                Compare::create_revision(self.keys.alive(other), CompareOp::Equal, 0),
            ];
            let down = Txn::new().when(former).and_then([TxnOp::put(service, DOWN, None)]);
            self.pool.txn(Call::Write, down).await?;
        }
        Ok(())
    }

    /// Returns transaction guards which check that the node's record is still at `revision` and
    /// that the node has no heartbeat.
    fn unheard(&self, node: &str, told: i64) -> [Compare; 2] {
        [
            Compare::mod_revision(self.keys.node(node), CompareOp::Equal, told),
            Compare::create_revision(self.keys.alive(node), CompareOp::Equal, 0),
        ]
    }
}
