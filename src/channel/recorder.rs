//! A TUF transport wrapper that records the metadata that it fetches, so that a mirror can pass the
//! metadata on to clients, which verify it themselves.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use futures_util::{StreamExt, stream};
use tough::{Bytes, IntoVec, Transport, TransportError, TransportStream, async_trait};
use url::Url;

/// The maximum size of a recorded metadata file. The TUF client rejects larger files anyway.
const MOST: usize = 32 * 1024 * 1024;

/// A transport that records the metadata fetched through it. Clones share the recording.
#[derive(Clone, Debug)]
pub struct Recorder<T> {
    inner: T,
    seen: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
}

impl<T> Recorder<T> {
    /// Wraps the transport `inner`.
    #[must_use]
    pub fn of(inner: T) -> Self {
        Self { inner, seen: Arc::default() }
    }

    /// Returns the recorded metadata files by their path in the channel. The recorder does not
    /// verify them.
    #[must_use]
    pub fn seen(&self) -> BTreeMap<String, Vec<u8>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[async_trait]
impl<T: Transport + Clone + 'static> Transport for Recorder<T> {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        let stream = self.inner.fetch(url.clone()).await?;
        let path = super::client::relative(&url).unwrap_or_default();
        if !path.starts_with("metadata/") {
            return Ok(stream);
        }
        let text = collect(stream, MOST).await?;
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).insert(path, text.clone());
        Ok(Box::pin(stream::iter([Ok(text.into())])))
    }
}

/// Reads a stream into memory, and stops soon after it exceeds `limit` bytes.
pub async fn collect(stream: TransportStream, most: usize) -> Result<Vec<u8>, TransportError> {
    let mut had = 0;
    let bounded = stream.take_while(move |piece| {
        let before = had;
        had += piece.as_ref().map_or(0, Bytes::len);
        std::future::ready(before <= most)
    });
    bounded.into_vec().await
}
