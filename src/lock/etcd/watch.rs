//! An etcd watch on several key ranges that share one stream.

use std::collections::BTreeSet;

use etcd_client::{
    Client, Error, Event, EventType, ResponseHeader, WatchOptions, WatchResponse, WatchStream,
};
use tokio::time::timeout;

use super::client::{Call, Pool};
use super::failure::Failure;
use super::keys::Range;

/// A change to a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) key: String,
    /// The key's new value, or `None` if the key was deleted.
    pub(super) value: Option<Vec<u8>>,
    pub(super) revision: i64,
}

/// An event from an etcd watch.
#[derive(Debug)]
pub(super) enum News {
    Changes(Vec<Change>),
    /// The watch has ended (compaction, no leader, lost connection). The caller must open a new one
    /// and read the keys again.
    Lost(String),
}

/// The maximum number of key ranges on one watch stream, including those that are no longer needed.
const MOST_RANGES: usize = 64;

/// An open etcd watch, which delivers the changes made after it was opened.
///
/// Earlier state must be read *after* opening the watch. etcd serves a watch that starts at a past
/// revision only every 100 ms, so ours start at the current one; a revision that changes while the
/// watch is opening already counts as past.
pub(super) struct Watch {
    ranges: BTreeSet<Range>,
    stream: WatchStream,
    /// The latest revision at which one of the ranges started to be watched.
    since: i64,
}

impl Watch {
    /// Opens a watch on `ranges` and waits until etcd confirms it. Reuses the stream of an
    /// `earlier` watch if possible.
    pub(super) async fn on(
        pool: &Pool,
        ranges: &BTreeSet<Range>,
        earlier: Option<Self>,
    ) -> Result<Self, Failure> {
        if let Some(mut watch) = earlier.filter(|watch| watch.has_room_for(ranges)) {
            match timeout(pool.timeout(), watch.extend(ranges)).await {
                Ok(Ok(())) => return Ok(watch),
                Ok(Err(error)) => tracing::debug!(%error, "the etcd watch was lost"),
                Err(_late) => tracing::debug!("the etcd watch does not respond"),
            }
        }
        pool.call(Call::Read, |client| create(client, ranges.clone())).await
    }

    pub(super) fn is_on(&self, ranges: &BTreeSet<Range>) -> bool {
        self.ranges.is_superset(ranges)
    }

    /// Returns whether the watch delivers every change made after `revision`.
    pub(super) fn follows(&self, revision: i64) -> bool {
        self.since <= revision
    }

    fn has_room_for(&self, ranges: &BTreeSet<Range>) -> bool {
        self.ranges.len() + ranges.len() <= MOST_RANGES
    }

    async fn extend(&mut self, ranges: &BTreeSet<Range>) -> Result<(), Error> {
        let new: Vec<Range> = ranges.difference(&self.ranges).cloned().collect();
        for range in &new {
            self.stream.watch(range.from.as_str(), range.options()).await?;
        }
        self.begun(new.len()).await?;
        self.ranges.extend(new);
        Ok(())
    }

    /// Waits until etcd confirms `count` more watched ranges. Discards events that arrive in the
    /// meantime.
    async fn begun(&mut self, wanted: usize) -> Result<(), Error> {
        let mut created = 0;
        while created < wanted {
            match self.stream.message().await? {
                Some(answer) if answer.canceled() => {
                    return Err(Error::WatchError(why_canceled(&answer)));
                }
                Some(answer) if answer.created() => {
                    created += 1;
                    let began = answer.header().map_or(i64::MAX, ResponseHeader::revision);
                    self.since = self.since.max(began);
                }
                Some(_) => {}
                None => return Err(Error::WatchError("the watch ended".to_owned())),
            }
        }
        Ok(())
    }

    /// Waits for the next watch event. Cancel-safe.
    pub(super) async fn next(&mut self) -> News {
        loop {
            match self.stream.message().await {
                Ok(Some(answer)) if answer.canceled() => return News::Lost(why_canceled(&answer)),
                Ok(Some(answer)) if answer.events().is_empty() => {}
                Ok(Some(answer)) => {
                    return News::Changes(answer.events().iter().filter_map(change).collect());
                }
                Ok(None) => return News::Lost("the watch ended".to_owned()),
                Err(error) => return News::Lost(Failure::of("watch", &error).what),
            }
        }
    }
}

async fn create(mut client: Client, ranges: BTreeSet<Range>) -> Result<Watch, Error> {
    let Some(first) = ranges.first() else {
        return Err(Error::InvalidArgs("nothing to watch".to_owned()));
    };
    let stream = client.watch(first.from.as_str(), first.options()).await?;
    let mut watch = Watch { ranges: BTreeSet::from([first.clone()]), stream, since: 0 };
    watch.begun(1).await?;
    watch.extend(&ranges).await?;
    Ok(watch)
}

impl Range {
    fn options(&self) -> Option<WatchOptions> {
        let after = || format!("{}\0", self.last);
        (self.from != self.last).then(|| WatchOptions::new().with_range(after()))
    }
}

fn change(event: &Event) -> Option<Change> {
    let kv = event.kv()?;
    Some(Change {
        key: String::from_utf8_lossy(kv.key()).into_owned(),
        value: match event.event_type() {
            EventType::Put => Some(kv.value().to_vec()),
            EventType::Delete => None,
        },
        revision: kv.mod_revision(),
    })
}

fn why_canceled(answer: &WatchResponse) -> String {
    match answer.compact_revision() {
        0 => format!("etcd cancelled the watch: {}", answer.cancel_reason()),
        revision => format!("etcd compacted its history at revision {revision}"),
    }
}
