//! The HTTP transport for a channel. It tries untrusted mirrors in order, and resumes an
//! interrupted download on the next mirror.

use std::{
    collections::VecDeque,
    fmt::Display,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::stream;
use lockkeeper_channel::{
    ChannelError, ChannelErrorKind, TransportFetchError, names::TIMESTAMP_PATH,
};
use lockkeeper_http::{self as http, HttpError};
use reqwest::{Client, Response, StatusCode, header, redirect};
use sync_wrapper::SyncStream;
use tokio::time::{Instant, sleep, timeout};
use tough::{Bytes, Transport, TransportError, TransportErrorKind, TransportStream, async_trait};
use url::Url;

use crate::DownloadError;

const MAX_REDIRECTS: usize = 5;
/// How many times the whole mirror list is tried for one byte range.
const MAX_MIRROR_ROUNDS: u32 = 3;

/// Timeouts and rate limits for downloads from a channel's mirrors.
#[derive(Clone, Debug)]
pub struct DownloadOptions {
    /// A mirror that sends nothing for this long is abandoned.
    pub idle_timeout: Duration,
    /// A mirror that averages fewer bytes per second is abandoned, after a grace period of
    /// `idle_timeout`.
    pub min_rate: u64,
    /// The download rate limit in bytes per second, or 0 for no limit.
    pub max_rate: u64,
}

impl Default for DownloadOptions {
    fn default() -> Self {
        Self { idle_timeout: Duration::from_secs(30), min_rate: 1000, max_rate: 0 }
    }
}

impl DownloadOptions {
    /// Returns how long to sleep to stay within the rate limit, after `received` bytes arrived in
    /// `elapsed`.
    #[must_use]
    pub fn throttle_delay(&self, received: u64, elapsed: Duration) -> Duration {
        let min_millis = received.saturating_mul(1000).checked_div(self.max_rate);
        Duration::from_millis(min_millis.unwrap_or_default()).saturating_sub(elapsed)
    }
}

/// Fetches channel files from a list of HTTP mirrors. Clones share the mirror order, in which a
/// failed mirror moves to the end.
#[derive(Clone, Debug)]
pub struct MirrorTransport {
    client: Client,
    mirrors: Arc<Mutex<VecDeque<Url>>>,
    options: DownloadOptions,
    /// Whether any byte range has been downloaded and verified, which makes retries worthwhile.
    has_served_range: Arc<AtomicBool>,
}

/// The download of one file or byte range, which can continue on another mirror.
pub(crate) struct MirrorDownload {
    remote: MirrorTransport,
    path: String,
    /// The mirrors that have not yet been tried for the remaining bytes.
    untried_mirrors: Vec<Url>,
    /// The current mirror and its open response.
    response: Option<(Url, Response)>,
    offset: u64,
    /// The offset at which the download ends, or `None` for the end of the file.
    end: Option<u64>,
    /// The number of leading response bytes to discard, because they were received before.
    skip: u64,
    /// The mirror that sent the most recent bytes.
    last_mirror: Option<Url>,
    /// Whether the received bytes came from more than one mirror.
    is_mixed: bool,
    response_started: Instant,
    response_bytes: u64,
    last_error: TransportFetchError,
}

impl MirrorTransport {
    /// Creates a transport for the channel's base URLs `mirrors`, in order of preference. `ca_file`
    /// replaces the system's certificate authorities.
    pub fn new(
        mirrors: &[Url],
        ca_file: Option<&std::path::Path>,
        options: DownloadOptions,
    ) -> Result<Self, DownloadError> {
        if mirrors.is_empty() {
            return Err(DownloadError::NoMirror);
        }
        let connect = options.idle_timeout;
        let builder = http::base_http_client_builder(ca_file)?
            .connect_timeout(connect)
            .redirect(redirect::Policy::custom(redirect_policy));
        let client = builder.build().map_err(HttpError::Request)?;
        Ok(Self {
            client,
            mirrors: Arc::new(Mutex::new(mirrors.iter().cloned().collect())),
            options,
            has_served_range: Arc::default(),
        })
    }

    /// Returns whether a download rate limit is set.
    #[must_use]
    pub(crate) const fn is_rate_limited(&self) -> bool {
        self.options.max_rate > 0
    }

    /// Adds the mirror that is in use to an error about one of its files.
    #[must_use]
    pub fn blame(&self, error: ChannelError) -> ChannelError {
        match self.mirrors().first() {
            Some(mirror) => error.read_from(mirror.as_str()),
            None => error,
        }
    }

    /// Starts the download of a channel file at `offset`.
    pub(crate) fn download_from(&self, path: &str, offset: u64) -> MirrorDownload {
        MirrorDownload {
            remote: self.clone(),
            path: path.to_owned(),
            untried_mirrors: self.mirrors(),
            response: None,
            offset,
            end: None,
            skip: 0,
            last_mirror: None,
            is_mixed: false,
            response_started: Instant::now(),
            response_bytes: 0,
            last_error: TransportFetchError::new(
                ChannelErrorKind::Unreachable,
                "all mirrors have been tried",
            ),
        }
    }

    fn mirrors(&self) -> Vec<Url> {
        self.mirrors.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// Moves a failed mirror to the end of the list, so that later downloads try other mirrors
    /// first.
    fn demote_mirror(&self, mirror: &Url) {
        let mut mirrors = self.mirrors.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = mirrors.iter().position(|known| known == mirror)
            && let Some(failed) = mirrors.remove(at)
        {
            mirrors.push_back(failed);
        }
    }

    /// Downloads a byte range of a channel file and returns the result of passing it to `verify`.
    /// Skips a mirror whose data fails verification or that does not support range requests. Tries
    /// the whole mirror list up to three times, with pauses, provided that some data has arrived.
    pub(crate) async fn fetch_range<T, E: Display, F>(
        &self,
        path: &str,
        range: Range<u64>,
        verify: impl Fn(Vec<u8>) -> F,
    ) -> Result<T, TransportFetchError>
    where
        F: Future<Output = Result<T, E>>,
    {
        let length = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        let mut download = self.download_from(path, range.start);
        download.end = Some(range.end);
        let (mut data, mut round) = (Vec::with_capacity(length), 1);
        loop {
            match download.next_bytes().await {
                Ok(Some(bytes)) => data.extend_from_slice(&bytes),
                Ok(None) => download.abandon_mirror("the response ended early"),
                Err(error) => {
                    let has_progress =
                        !data.is_empty() || self.has_served_range.load(Ordering::Relaxed);
                    if round == MAX_MIRROR_ROUNDS || !has_progress {
                        return Err(error);
                    }
                    sleep(self.options.idle_timeout / 10 * round).await;
                    round += 1;
                    download.untried_mirrors = self.mirrors();
                }
            }
            if data.len() < length {
                continue;
            }
            // A server may send more bytes than were requested.
            data.truncate(length);
            match verify(std::mem::take(&mut data)).await {
                Ok(verified) => {
                    self.has_served_range.store(true, Ordering::Relaxed);
                    return Ok(verified);
                }
                // The data came from several mirrors. Fetch it all from one, to find out which is
                // at fault.
                Err(_) if download.is_mixed => download.retry_current_mirror(),
                Err(why) => download.abandon_mirror(why),
            }
            download.restart_at(range.start);
        }
    }

    /// Requests `path` from one mirror, from `offset` up to `end` or the end of the file. Returns
    /// the response and the number of its leading bytes to discard.
    async fn request_from_mirror(
        &self,
        mirror: &Url,
        path: &str,
        (offset, end): (u64, Option<u64>),
    ) -> Result<(Response, u64), TransportFetchError> {
        let url = file_url_on_mirror(mirror, path).map_err(|error| {
            TransportFetchError::new(ChannelErrorKind::Unreachable, error.to_string())
        })?;
        let failed = |kind, why: &str| TransportFetchError::new(kind, format!("{url}: {why}"));
        let unreachable = |why: &str| failed(ChannelErrorKind::Unreachable, why);
        let mut request = self.client.get(url.clone()).header(header::ACCEPT_ENCODING, "identity");
        if path == TIMESTAMP_PATH {
            // A cached copy would hide a recall.
            request = request.header(header::CACHE_CONTROL, "no-cache");
        }
        if offset > 0 || end.is_some() {
            let last = end.map_or_default(|end| (end - 1).to_string());
            request = request.header(header::RANGE, format!("bytes={offset}-{last}"));
        }
        let response = match timeout(self.options.idle_timeout, request.send()).await {
            Err(_) => {
                return Err(failed(ChannelErrorKind::TooSlow, "timed out waiting for a response"));
            }
            Ok(Err(error)) if error.is_redirect() => {
                let why = http::describe_request_error(&error);
                return Err(failed(ChannelErrorKind::BadRedirect, &why));
            }
            Ok(Err(error)) => return Err(unreachable(&http::describe_request_error(&error))),
            Ok(Ok(response)) => response,
        };
        if let Some(coding) = response.headers().get(header::CONTENT_ENCODING)
            && coding != "identity"
        {
            return Err(unreachable("the server compressed the response, which was not requested"));
        }
        match response.status() {
            StatusCode::OK if end.is_some() => {
                Err(unreachable("the server ignored the range request and sent the whole file"))
            }
            StatusCode::OK => Ok((response, offset)),
            StatusCode::PARTIAL_CONTENT if range_starts_at(&response, offset) => Ok((response, 0)),
            StatusCode::PARTIAL_CONTENT => Err(unreachable("the server sent the wrong byte range")),
            status @ StatusCode::NOT_FOUND => {
                Err(TransportFetchError::not_found(format!("{url}: {status}")))
            }
            status => Err(unreachable(&status.to_string())),
        }
    }
}

/// Follows a limited number of HTTP and HTTPS redirects, but never from HTTPS to HTTP.
fn redirect_policy(attempt: redirect::Attempt<'_>) -> redirect::Action {
    let came_by_tls = attempt.previous().iter().any(|url| url.scheme() == "https");
    let to = attempt.url().clone();
    match to.scheme() {
        "http" if came_by_tls => attempt.error(format!("redirect to {to}, which is not encrypted")),
        "http" | "https" if attempt.previous().len() <= MAX_REDIRECTS => attempt.follow(),
        "http" | "https" => attempt.error("too many redirects"),
        _ => attempt.error(format!("redirect to {to}, which is not an HTTP or HTTPS URL")),
    }
}

/// Returns whether the `Content-Range` of a partial response starts at `offset`.
fn range_starts_at(response: &Response, offset: u64) -> bool {
    let range = response.headers().get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok());
    range.is_some_and(|range| range.starts_with(&format!("bytes {offset}-")))
}

/// Returns the URL of a channel file on one mirror.
fn file_url_on_mirror(mirror: &Url, path: &str) -> Result<Url, url::ParseError> {
    let mut base = mirror.clone();
    if !base.path().ends_with('/') {
        base.set_path(&format!("{}/", mirror.path()));
    }
    // Escape `+`, because Amazon S3 reads it as a space.
    base.join(&path.replace('+', "%2B"))
}

impl MirrorDownload {
    /// Returns the next bytes of the download, or `None` at the end. If a mirror fails, the next
    /// mirror continues from the same offset.
    pub(crate) async fn next_bytes(&mut self) -> Result<Option<Bytes>, TransportFetchError> {
        loop {
            let Some((mirror, response)) = &mut self.response else {
                self.connect_to_next_mirror().await?;
                continue;
            };
            let mirror = mirror.clone();
            let error = match timeout(self.remote.options.idle_timeout, response.chunk()).await {
                Err(_) => self.error_on(&mirror, ChannelErrorKind::TooSlow, "the transfer stalled"),
                Ok(Err(error)) => {
                    let why = http::describe_request_error(&error);
                    self.error_on(&mirror, ChannelErrorKind::Unreachable, why)
                }
                Ok(Ok(None)) => return Ok(None),
                Ok(Ok(Some(bytes))) => match self.throttle_and_take_new_bytes(bytes).await {
                    // All bytes of this block were received before.
                    Ok(bytes) if bytes.is_empty() => continue,
                    Ok(bytes) => {
                        self.is_mixed |=
                            self.last_mirror.as_ref().is_some_and(|whose| *whose != mirror);
                        self.last_mirror = Some(mirror);
                        return Ok(Some(bytes));
                    }
                    Err(error) => error,
                },
            };
            self.response = None;
            self.remote.demote_mirror(&mirror);
            self.last_error = error;
        }
    }

    fn error_on(
        &self,
        mirror: &Url,
        kind: ChannelErrorKind,
        why: impl Display,
    ) -> TransportFetchError {
        let base = mirror.as_str().trim_end_matches('/');
        TransportFetchError::new(kind, format!("{base}/{}: {why}", self.path))
    }

    /// Abandons the current mirror, so that the download continues on the next one.
    fn abandon_mirror(&mut self, why: impl Display) {
        if let Some((mirror, _)) = self.response.take() {
            self.remote.demote_mirror(&mirror);
            self.last_error = self.error_on(&mirror, ChannelErrorKind::TooShort, why);
        }
    }

    /// Closes the current response and makes its mirror the next one to try.
    fn retry_current_mirror(&mut self) {
        self.untried_mirrors.splice(0..0, self.response.take().map(|(mirror, _)| mirror));
    }

    /// Discards the download's progress and restarts it at the offset `start`.
    fn restart_at(&mut self, start: u64) {
        (self.offset, self.skip, self.last_mirror, self.is_mixed) = (start, 0, None, false);
    }

    /// Opens a response from the next mirror that accepts the request.
    async fn connect_to_next_mirror(&mut self) -> Result<(), TransportFetchError> {
        while !self.untried_mirrors.is_empty() {
            let mirror = self.untried_mirrors.remove(0);
            match self
                .remote
                .request_from_mirror(&mirror, &self.path, (self.offset, self.end))
                .await
            {
                Ok((response, skip)) => {
                    self.response = Some((mirror, response));
                    self.skip = skip;
                    self.response_started = Instant::now();
                    self.response_bytes = 0;
                    return Ok(());
                }
                Err(error) => {
                    self.remote.demote_mirror(&mirror);
                    self.last_error = error;
                }
            }
        }
        Err(self.last_error.clone())
    }

    /// Enforces the minimum and maximum download rates, and returns the part of `bytes` that was
    /// not received before.
    async fn throttle_and_take_new_bytes(
        &mut self,
        bytes: Bytes,
    ) -> Result<Bytes, TransportFetchError> {
        let length = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.response_bytes += length;
        let DownloadOptions { idle_timeout: silence, min_rate: slowest, .. } = self.remote.options;
        let elapsed = self.response_started.elapsed();
        let min_bytes = slowest.saturating_mul(elapsed.as_secs());
        if elapsed > silence && self.response_bytes < min_bytes {
            let rate = self.response_bytes / elapsed.as_secs().max(1);
            return Err(TransportFetchError::new(
                ChannelErrorKind::TooSlow,
                format!("{}: {rate} bytes/s", self.path),
            ));
        }
        let pause = self.remote.options.throttle_delay(self.response_bytes, elapsed);
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let repeated = self.skip.min(length);
        self.skip -= repeated;
        self.offset += length - repeated;
        Ok(bytes.slice(usize::try_from(repeated).unwrap_or(usize::MAX)..))
    }
}

#[async_trait]
impl Transport for MirrorTransport {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        let failed = |url: &Url, error: TransportFetchError| {
            let kind = if error.is_not_found {
                TransportErrorKind::FileNotFound
            } else {
                TransportErrorKind::Other
            };
            TransportError::new_with_cause(kind, url, error)
        };
        let path = lockkeeper_channel::client::channel_path_from_url(&url).map_err(|error| {
            failed(&url, TransportFetchError::new(ChannelErrorKind::UnsafeName, error.to_string()))
        })?;
        let mut download = self.download_from(&path, 0);
        download.connect_to_next_mirror().await.map_err(|error| failed(&url, error))?;
        let blocks = stream::try_unfold((download, url), move |(mut download, url)| async move {
            match download.next_bytes().await {
                Ok(Some(bytes)) => Ok(Some((bytes, (download, url)))),
                Ok(None) => Ok(None),
                Err(error) => Err(failed(&url, error)),
            }
        });
        // `tough` requires a `Sync` stream, although the stream is never shared.
        Ok(Box::pin(SyncStream::new(blocks)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttle_delay_enforces_the_rate_limit() {
        let (second, limit) = (Duration::from_secs(1), 100_000);
        let limited = DownloadOptions { max_rate: limit, ..DownloadOptions::default() };
        assert_eq!(limited.throttle_delay(limit, Duration::ZERO), second);
        assert_eq!(limited.throttle_delay(limit, second), Duration::ZERO);
        assert_eq!(limited.throttle_delay(3 * limit, second), 2 * second);
        // The total time depends only on the total size, not on how the data is split into blocks.
        let mut elapsed = Duration::ZERO;
        for received in (1..=50).map(|block| block * 16_384) {
            elapsed += limited.throttle_delay(received, elapsed);
        }
        assert_eq!(elapsed, Duration::from_millis(50 * 16_384 * 1000 / limit));
        assert_eq!(
            DownloadOptions::default().throttle_delay(u64::MAX, Duration::ZERO),
            Duration::ZERO
        );
    }
}
