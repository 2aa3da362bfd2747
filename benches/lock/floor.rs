//! Minimal etcd operations that serve as lower bounds for the lock: a compare-and-swap of one
//! value, and a watch-based queue.

use anyhow::{Context as _, Result, bail};
use etcd_client::{
    Client, Compare, CompareOp, EventType, GetOptions, PutOptions, SortOrder, SortTarget, Txn,
    TxnOp, TxnOpResponse,
};

use crate::Lock;

/// A single client that repeatedly updates a 64-byte value by compare-and-swap.
pub struct CompareAndSwap {
    client: Client,
    key: String,
    revision: i64,
}

impl CompareAndSwap {
    pub async fn connect(url: &str, key: &str) -> Result<Self> {
        let mut client = Client::connect([url], None).await?;
        let put = client.put(key, [b'-'; 64], None).await?;
        let revision = put.header().context("no header")?.revision();
        Ok(Self { client, key: key.to_owned(), revision })
    }

    pub async fn swap(&mut self) -> Result<()> {
        let unchanged = Compare::mod_revision(self.key.as_str(), CompareOp::Equal, self.revision);
        let put = TxnOp::put(self.key.as_str(), [b'-'; 64], None);
        let response = self.client.txn(Txn::new().when([unchanged]).and_then([put])).await?;
        if !response.succeeded() {
            bail!("another client changed {}", self.key);
        }
        self.revision = response.header().context("no header")?.revision();
        Ok(())
    }

    pub async fn read(&mut self) -> Result<()> {
        self.store_revision().await?;
        Ok(())
    }

    /// Returns etcd's store revision, which increases with every write by any client.
    pub async fn store_revision(&mut self) -> Result<i64> {
        let read = self.client.get(self.key.as_str(), None).await?;
        Ok(read.header().context("no header")?.revision())
    }
}

/// A minimal one-slot lock: a queue of keys without leases, in which the oldest key holds the slot.
/// It does not handle crashes, leaving the queue, halts or settle periods.
pub struct MinimalLock {
    client: Client,
    prefix: String,
    own_key: String,
}

impl MinimalLock {
    pub async fn connect(url: &str, prefix: &str, node: &str) -> Result<Self> {
        let mut client = Client::connect([url], None).await?;
        client.get("connected", None).await?;
        Ok(Self { client, prefix: prefix.to_owned(), own_key: format!("{prefix}{node}") })
    }

    /// Returns the newest key in the queue that was created before `revision`.
    async fn find_predecessor(&mut self, revision: i64) -> Result<Option<Vec<u8>>> {
        let youngest = GetOptions::new()
            .with_prefix()
            .with_sort(SortTarget::Create, SortOrder::Descend)
            .with_max_create_revision(revision - 1)
            .with_limit(1);
        let found = self.client.get(self.prefix.as_str(), Some(youngest)).await?;
        Ok(found.kvs().first().map(|kv| kv.key().to_vec()))
    }

    /// Waits until `key` is deleted.
    async fn wait_for_deletion(&mut self, key: Vec<u8>) -> Result<()> {
        let mut watch = self.client.watch(key.clone(), None).await?;
        // Read the key only after the watch is established, so that no deletion is missed.
        while !watch.message().await?.context("the watch ended")?.created() {}
        if self.client.get(key, None).await?.kvs().is_empty() {
            return Ok(());
        }
        loop {
            let response = watch.message().await?.context("the watch ended")?;
            if response.events().iter().any(|event| event.event_type() == EventType::Delete) {
                return Ok(());
            }
        }
    }
}

/// Performs only the etcd writes that any crash-safe lock needs: a lease, a queue key bound to it,
/// and an admission that outlives it. Shows how much of lockkeeper's time is spent in etcd.
pub struct MinimalDurableLock(pub MinimalLock);

impl Lock for MinimalDurableLock {
    async fn acquire(&mut self) -> Result<()> {
        let MinimalLock { client, prefix, own_key: own } = &mut self.0;
        let lease = PutOptions::new().with_lease(client.lease_grant(300, None).await?.id());
        let youngest = GetOptions::new()
            .with_prefix()
            .with_sort(SortTarget::Create, SortOrder::Descend)
            .with_limit(2);
        let join = [
            TxnOp::put(own.as_str(), "", Some(lease)),
            TxnOp::get(prefix.as_str(), Some(youngest)),
        ];
        let joined = client.txn(Txn::new().and_then(join)).await?;
        if let Some(TxnOpResponse::Get(queue)) = joined.op_responses().last()
            && let Some(before) = queue.kvs().get(1)
        {
            self.0.wait_for_deletion(before.key().to_vec()).await?;
        }
        self.0.client.put(self.0.own_key.as_str(), "held", None).await?;
        Ok(())
    }

    async fn release(&mut self) -> Result<()> {
        self.0.release().await
    }
}

impl Lock for MinimalLock {
    async fn acquire(&mut self) -> Result<()> {
        let put = self.client.put(self.own_key.as_str(), "", None).await?;
        let revision = put.header().context("no header")?.revision();
        match self.find_predecessor(revision).await? {
            Some(key) => self.wait_for_deletion(key).await,
            None => Ok(()),
        }
    }

    async fn release(&mut self) -> Result<()> {
        self.client.delete(self.own_key.as_str(), None).await?;
        Ok(())
    }
}
