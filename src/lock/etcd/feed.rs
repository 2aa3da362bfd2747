//! Reads arbitrary etcd keys and waits for them to change. `rebootctl balancer` renders its
//! templates from these keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use etcd_client::{GetOptions, GetResponse, KeyValue, Txn, TxnOp};
use lockkeeper_core::fleet::listed::Store;
use tokio::time::{sleep, timeout};

use super::{
    access::Access,
    client::{Call, Pool},
    keys::Range,
    look::as_get,
    watch::{News, Watch},
};
use crate::error::StoreError;

/// The keys are read again after this long, even if the watch reports no change.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// A consistent snapshot of etcd keys and their values.
#[derive(Debug, Default)]
pub struct Found {
    /// The id and revision of the etcd cluster from which the keys were read.
    pub store: Store,
    pub keys: BTreeMap<String, String>,
}

/// Reads a set of etcd keys and watches them for changes.
pub struct Feed {
    pool: Pool,
    watch: Option<Watch>,
}

impl Feed {
    /// Creates a feed of etcd keys. Does not connect yet.
    #[must_use]
    pub fn new(access: &Access) -> Self {
        Self { pool: Pool::new(access), watch: None }
    }

    /// Returns a consistent snapshot of the keys in `roots` and all keys below them. Any later
    /// change wakes [`KeyFeed::changed`].
    pub async fn read(&mut self, tops: &BTreeSet<String>) -> Result<Found, StoreError> {
        let ranges = tops.iter().map(|top| around(top)).collect();
        if !self.watch.as_ref().is_some_and(|watch| watch.is_on(&ranges)) {
            self.watch = Some(Watch::on(&self.pool, &ranges, self.watch.take()).await?);
        }
        let reads = tops.iter().flat_map(|top| {
            let below = GetOptions::new().with_prefix();
            [TxnOp::get(top.as_str(), None), TxnOp::get(format!("{top}/"), Some(below))]
        });
        let reads: Vec<_> = reads.collect();
        let wanted = reads.len();
        let answer = self.pool.txn(Call::Read, Txn::new().and_then(reads)).await?;
        let answers = answer.op_responses();
        if answers.len() != wanted {
            let what = "etcd sent an incomplete response".to_owned();
            return Err(StoreError::Unreachable { what });
        }
        let found = answers.iter().filter_map(as_get).flat_map(GetResponse::kvs);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(Found {
            store: answer.header().map_or_else(Store::default, |header| Store {
                cluster: header.cluster_id(),
                revision: header.revision(),
            }),
            keys: found.map(|kv: &KeyValue| (text(kv.key()), text(kv.value()))).collect(),
        })
    }

    /// Waits until the keys may have changed since the last read. Cancel-safe.
    pub async fn changed(&mut self) {
        let Some(watch) = &mut self.watch else { return sleep(LOOK_AGAIN).await };
        match timeout(LOOK_AGAIN, watch.next()).await {
            Ok(News::Changes(_)) | Err(_) => {}
            Ok(News::Lost(why)) => {
                tracing::debug!(why, "the etcd watch was lost: reopening it");
                self.watch = None;
                self.pool.pass_over();
            }
        }
    }
}

/// Returns a range that covers `root` and all keys below it. The range includes a few unrelated
/// keys, which is harmless for a watch.
fn around(top: &str) -> Range {
    // '0' is the byte after '/'.
    Range { from: top.to_owned(), last: format!("{top}0") }
}
