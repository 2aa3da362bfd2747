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
const MAX_RECORDED_METADATA_SIZE: usize = 32 * 1024 * 1024;

/// A transport that records the metadata fetched through it. Clones share the recording.
#[derive(Clone, Debug)]
pub struct RecordingTransport<T> {
    inner: T,
    recorded: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
}

impl<T> RecordingTransport<T> {
    /// Wraps the transport `inner`.
    #[must_use]
    pub fn new(inner: T) -> Self {
        Self { inner, recorded: Arc::default() }
    }

    /// Returns the recorded metadata files by their path in the channel. The recorder does not
    /// verify them.
    #[must_use]
    pub fn recorded_files(&self) -> BTreeMap<String, Vec<u8>> {
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[async_trait]
impl<T: Transport + Clone + 'static> Transport for RecordingTransport<T> {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        let stream = self.inner.fetch(url.clone()).await?;
        let path = super::client::channel_path_from_url(&url).unwrap_or_default();
        if !path.starts_with("metadata/") {
            return Ok(stream);
        }
        let text = read_stream_up_to_limit(stream, MAX_RECORDED_METADATA_SIZE).await?;
        self.recorded.lock().unwrap_or_else(PoisonError::into_inner).insert(path, text.clone());
        Ok(Box::pin(stream::iter([Ok(text.into())])))
    }
}

/// Reads a stream into memory, and stops soon after it exceeds `limit` bytes.
pub async fn read_stream_up_to_limit(
    stream: TransportStream,
    limit: usize,
) -> Result<Vec<u8>, TransportError> {
    let mut total = 0;
    let bounded = stream.take_while(move |block| {
        let before = total;
        total += block.as_ref().map_or(0, Bytes::len);
        std::future::ready(before <= limit)
    });
    bounded.into_vec().await
}
