//! An etcd watch on several key ranges that share one stream.

use std::collections::BTreeSet;

use etcd_client::{
    Client, Error, Event, EventType, ResponseHeader, WatchOptions, WatchResponse, WatchStream,
};
use tokio::time::timeout;

use super::client::{EtcdCallRetrySafety, EtcdEndpointPool};
use super::failure::EtcdFailure;
use super::keys::KeyRange;

/// A change to a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyChange {
    pub(super) key: String,
    /// The key's new value, or `None` if the key was deleted.
    pub(super) value: Option<Vec<u8>>,
    pub(super) revision: i64,
}

/// An event from an etcd watch.
#[derive(Debug)]
pub(super) enum WatchEvent {
    Changes(Vec<KeyChange>),
    /// The watch has ended (compaction, no leader, lost connection). The caller must open a new one
    /// and read the keys again.
    Lost(String),
}

/// The maximum number of key ranges on one watch stream, including those that are no longer needed.
const MAX_RANGES_PER_STREAM: usize = 64;

/// An open etcd watch, which delivers the changes made after it was opened.
///
/// Earlier state must be read *after* opening the watch. etcd serves a watch that starts at a past
/// revision only every 100 ms, so ours start at the current one; a revision that changes while the
/// watch is opening already counts as past.
pub(super) struct KeyWatch {
    ranges: BTreeSet<KeyRange>,
    stream: WatchStream,
    /// The latest revision at which one of the ranges started to be watched.
    since: i64,
}

impl KeyWatch {
    /// Opens a watch on `ranges` and waits until etcd confirms it. Reuses the stream of an
    /// `earlier` watch if possible.
    pub(super) async fn open(
        pool: &EtcdEndpointPool,
        ranges: &BTreeSet<KeyRange>,
        earlier: Option<Self>,
    ) -> Result<Self, EtcdFailure> {
        if let Some(mut watch) = earlier.filter(|watch| watch.has_room_for_ranges(ranges)) {
            match timeout(pool.timeout_per_attempt(), watch.add_ranges(ranges)).await {
                Ok(Ok(())) => return Ok(watch),
                Ok(Err(error)) => tracing::debug!(%error, "the etcd watch was lost"),
                Err(_elapsed) => tracing::debug!("the etcd watch does not respond"),
            }
        }
        pool.call_with_failover(EtcdCallRetrySafety::Read, |client| {
            create_watch(client, ranges.clone())
        })
        .await
    }

    pub(super) fn covers(&self, ranges: &BTreeSet<KeyRange>) -> bool {
        self.ranges.is_superset(ranges)
    }

    /// Returns whether the watch delivers every change made after `revision`.
    pub(super) fn sees_changes_after(&self, revision: i64) -> bool {
        self.since <= revision
    }

    fn has_room_for_ranges(&self, ranges: &BTreeSet<KeyRange>) -> bool {
        self.ranges.len() + ranges.len() <= MAX_RANGES_PER_STREAM
    }

    async fn add_ranges(&mut self, ranges: &BTreeSet<KeyRange>) -> Result<(), Error> {
        let new: Vec<KeyRange> = ranges.difference(&self.ranges).cloned().collect();
        for range in &new {
            self.stream.watch(range.from.as_str(), range.watch_options()).await?;
        }
        self.await_confirmations(new.len()).await?;
        self.ranges.extend(new);
        Ok(())
    }

    /// Waits until etcd confirms `count` more watched ranges. Discards events that arrive in the
    /// meantime.
    async fn await_confirmations(&mut self, count: usize) -> Result<(), Error> {
        let mut created = 0;
        while created < count {
            match self.stream.message().await? {
                Some(response) if response.canceled() => {
                    return Err(Error::WatchError(watch_cancellation_reason(&response)));
                }
                Some(response) if response.created() => {
                    created += 1;
                    let began = response.header().map_or(i64::MAX, ResponseHeader::revision);
                    self.since = self.since.max(began);
                }
                Some(_) => {}
                None => return Err(Error::WatchError("the watch ended".to_owned())),
            }
        }
        Ok(())
    }

    /// Waits for the next watch event. Cancel-safe.
    pub(super) async fn next(&mut self) -> WatchEvent {
        loop {
            match self.stream.message().await {
                Ok(Some(response)) if response.canceled() => {
                    return WatchEvent::Lost(watch_cancellation_reason(&response));
                }
                Ok(Some(response)) if response.events().is_empty() => {}
                Ok(Some(response)) => {
                    return WatchEvent::Changes(
                        response.events().iter().filter_map(key_change_from_event).collect(),
                    );
                }
                Ok(None) => return WatchEvent::Lost("the watch ended".to_owned()),
                Err(error) => {
                    return WatchEvent::Lost(
                        EtcdFailure::from_client_error("watch", &error).message,
                    );
                }
            }
        }
    }
}

async fn create_watch(mut client: Client, ranges: BTreeSet<KeyRange>) -> Result<KeyWatch, Error> {
    let Some(first) = ranges.first() else {
        return Err(Error::InvalidArgs("nothing to watch".to_owned()));
    };
    let stream = client.watch(first.from.as_str(), first.watch_options()).await?;
    let mut watch = KeyWatch { ranges: BTreeSet::from([first.clone()]), stream, since: 0 };
    watch.await_confirmations(1).await?;
    watch.add_ranges(&ranges).await?;
    Ok(watch)
}

impl KeyRange {
    fn watch_options(&self) -> Option<WatchOptions> {
        let after = || format!("{}\0", self.last);
        (self.from != self.last).then(|| WatchOptions::new().with_range(after()))
    }
}

fn key_change_from_event(event: &Event) -> Option<KeyChange> {
    let kv = event.kv()?;
    Some(KeyChange {
        key: String::from_utf8_lossy(kv.key()).into_owned(),
        value: match event.event_type() {
            EventType::Put => Some(kv.value().to_vec()),
            EventType::Delete => None,
        },
        revision: kv.mod_revision(),
    })
}

fn watch_cancellation_reason(response: &WatchResponse) -> String {
    match response.compact_revision() {
        0 => format!("etcd cancelled the watch: {}", response.cancel_reason()),
        revision => format!("etcd compacted its history at revision {revision}"),
    }
}
