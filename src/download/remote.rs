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
use lockkeeper_channel::{FetchError, Reason};
use lockkeeper_http::{self as http, HttpError};
use reqwest::{Client, Response, StatusCode, header, redirect};
use sync_wrapper::SyncStream;
use tokio::time::{Instant, sleep, timeout};
use tough::{Bytes, Transport, TransportError, TransportErrorKind, TransportStream, async_trait};
use url::Url;

use crate::DownloadError;

const HOPS: usize = 5;
/// How many times the whole mirror list is tried for one byte range.
const ROUNDS: u32 = 3;

/// Timeouts and rate limits for downloads from a channel's mirrors.
#[derive(Clone, Debug)]
pub struct Manners {
    /// A mirror that sends nothing for this long is abandoned.
    pub silence: Duration,
    /// A mirror that averages fewer bytes per second is abandoned, after a grace period of
    /// `idle_timeout`.
    pub slowest: u64,
    /// The download rate limit in bytes per second, or 0 for no limit.
    pub fastest: u64,
}

impl Default for Manners {
    fn default() -> Self {
        Self { silence: Duration::from_secs(30), slowest: 1000, fastest: 0 }
    }
}

impl Manners {
    /// Returns how long to sleep to stay within the rate limit, after `received` bytes arrived in
    /// `elapsed`.
    #[must_use]
    pub fn pause(&self, had: u64, elapsed: Duration) -> Duration {
        let least = had.saturating_mul(1000).checked_div(self.fastest);
        Duration::from_millis(least.unwrap_or_default()).saturating_sub(elapsed)
    }
}

/// Fetches channel files from a list of HTTP mirrors. Clones share the mirror order, in which a
/// failed mirror moves to the end.
#[derive(Clone, Debug)]
pub struct Remote {
    client: Client,
    mirrors: Arc<Mutex<VecDeque<Url>>>,
    manners: Manners,
    /// Whether any byte range has been downloaded and verified, which makes retries worthwhile.
    serves: Arc<AtomicBool>,
}

/// The download of one file or byte range, which can continue on another mirror.
struct Download {
    remote: Remote,
    path: String,
    /// The mirrors that have not yet been tried for the remaining bytes.
    left: Vec<Url>,
    /// The current mirror and its open response.
    answer: Option<(Url, Response)>,
    had: u64,
    /// The offset at which the download ends, or `None` for the end of the file.
    end: Option<u64>,
    /// The number of leading response bytes to discard, because they were received before.
    skip: u64,
    /// The mirror that sent the most recent bytes.
    whose: Option<Url>,
    /// Whether the received bytes came from more than one mirror.
    is_mixed: bool,
    began: Instant,
    since: u64,
    last: FetchError,
}

impl Remote {
    /// Creates a transport for the channel's base URLs `mirrors`, in order of preference. `ca_file`
    /// replaces the system's certificate authorities.
    pub fn new(
        mirrors: &[Url],
        ca_file: Option<&std::path::Path>,
        manners: Manners,
    ) -> Result<Self, DownloadError> {
        if mirrors.is_empty() {
            return Err(DownloadError::NoMirror);
        }
        let connect = manners.silence;
        let builder = http::builder(ca_file)?
            .connect_timeout(connect)
            .redirect(redirect::Policy::custom(follow));
        let client = builder.build().map_err(HttpError::Request)?;
        Ok(Self {
            client,
            mirrors: Arc::new(Mutex::new(mirrors.iter().cloned().collect())),
            manners,
            serves: Arc::default(),
        })
    }

    /// Returns whether a download rate limit is set.
    #[must_use]
    pub(crate) const fn is_limited(&self) -> bool {
        self.manners.fastest > 0
    }

    fn mirrors(&self) -> Vec<Url> {
        self.mirrors.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// Moves a failed mirror to the end of the list, so that later downloads try other mirrors
    /// first.
    fn put_last(&self, mirror: &Url) {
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
    pub(crate) async fn part<T, E: Display, F>(
        &self,
        path: &str,
        part: Range<u64>,
        judge: impl Fn(Vec<u8>) -> F,
    ) -> Result<T, FetchError>
    where
        F: Future<Output = Result<T, E>>,
    {
        let length = usize::try_from(part.end - part.start).unwrap_or(usize::MAX);
        let mut download = self.download(path.to_owned());
        download.begin_again(part.start);
        download.end = Some(part.end);
        let (mut text, mut round) = (Vec::with_capacity(length), 1);
        loop {
            match download.next().await {
                Ok(Some(piece)) => text.extend_from_slice(&piece),
                Ok(None) => download.give_up("the response ended early"),
                Err(error) => {
                    let comes = !text.is_empty() || self.serves.load(Ordering::Relaxed);
                    if round == ROUNDS || !comes {
                        return Err(error);
                    }
                    sleep(self.manners.silence / 10 * round).await;
                    round += 1;
                    download.left = self.mirrors();
                }
            }
            if text.len() < length {
                continue;
            }
            // A server may send more bytes than were requested.
            text.truncate(length);
            match judge(std::mem::take(&mut text)).await {
                Ok(made) => {
                    self.serves.store(true, Ordering::Relaxed);
                    return Ok(made);
                }
                // The data came from several mirrors. Fetch it all from one, to find out which is
                // at fault.
                Err(_) if download.is_mixed => download.ask_alone(),
                Err(why) => download.give_up(why),
            }
            download.begin_again(part.start);
        }
    }

    fn download(&self, path: String) -> Download {
        Download {
            remote: self.clone(),
            path,
            left: self.mirrors(),
            answer: None,
            had: 0,
            end: None,
            skip: 0,
            whose: None,
            is_mixed: false,
            began: Instant::now(),
            since: 0,
            last: FetchError::new(Reason::Unreachable, "all mirrors have been tried"),
        }
    }

    /// Requests `path` from one mirror, from `offset` up to `end` or the end of the file. Returns
    /// the response and the number of its leading bytes to discard.
    async fn ask(
        &self,
        mirror: &Url,
        path: &str,
        (had, end): (u64, Option<u64>),
    ) -> Result<(Response, u64), FetchError> {
        let unreachable = |said: String| FetchError::new(Reason::Unreachable, said);
        let url = beside(mirror, path).map_err(|error| unreachable(error.to_string()))?;
        let mut request = self.client.get(url.clone()).header(header::ACCEPT_ENCODING, "identity");
        if had > 0 || end.is_some() {
            let last = end.map(|end| (end - 1).to_string()).unwrap_or_default();
            request = request.header(header::RANGE, format!("bytes={had}-{last}"));
        }
        let answer = match timeout(self.manners.silence, request.send()).await {
            Err(_) => return Err(FetchError::new(Reason::Slow, format!("{url}: timed out waiting for a response"))),
            Ok(Err(error)) if error.is_redirect() => {
                let said = format!("{url}: {}", http::cause(&error));
                return Err(FetchError::new(Reason::Redirected, said));
            }
            Ok(Err(error)) => return Err(unreachable(format!("{url}: {}", http::cause(&error)))),
            Ok(Ok(answer)) => answer,
        };
        if let Some(coding) = answer.headers().get(header::CONTENT_ENCODING)
            && coding != "identity"
        {
            return Err(unreachable(format!(
                "{url}: the server compressed the response, which was not requested"
            )));
        }
        match answer.status() {
            StatusCode::OK if end.is_some() => {
                Err(unreachable(format!("{url}: the server ignored the range request and sent the whole file")))
            }
            StatusCode::OK => Ok((answer, had)),
            StatusCode::PARTIAL_CONTENT if starts_at(&answer, had) => Ok((answer, 0)),
            StatusCode::PARTIAL_CONTENT => Err(unreachable(format!("{url}: the server sent the wrong byte range"))),
            status @ StatusCode::NOT_FOUND => Err(FetchError::absent(format!("{url}: {status}"))),
            status => Err(unreachable(format!("{url}: {status}"))),
        }
    }
}

/// Follows a limited number of HTTP and HTTPS redirects, but never from HTTPS to HTTP.
fn follow(attempt: redirect::Attempt<'_>) -> redirect::Action {
    let came_by_tls = attempt.previous().iter().any(|url| url.scheme() == "https");
    let to = attempt.url().clone();
    match to.scheme() {
        "http" if came_by_tls => attempt.error(format!("redirect to {to}, which is not encrypted")),
        "http" | "https" if attempt.previous().len() <= HOPS => attempt.follow(),
        "http" | "https" => attempt.error("too many redirects"),
        _ => attempt.error(format!("redirect to {to}, which is not an HTTP or HTTPS URL")),
    }
}

/// Returns whether the `Content-Range` of a partial response starts at `offset`.
fn starts_at(answer: &Response, had: u64) -> bool {
    let range = answer.headers().get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok());
    range.is_some_and(|range| range.starts_with(&format!("bytes {had}-")))
}

/// Returns the URL of a channel file on one mirror.
fn beside(mirror: &Url, path: &str) -> Result<Url, url::ParseError> {
    let mut folder = mirror.clone();
    if !folder.path().ends_with('/') {
        folder.set_path(&format!("{}/", mirror.path()));
    }
    // Escape `+`, because Amazon S3 reads it as a space.
    folder.join(&path.replace('+', "%2B"))
}

impl Download {
    /// Returns the next bytes of the download, or `None` at the end. If a mirror fails, the next
    /// mirror continues from the same offset.
    async fn next(&mut self) -> Result<Option<Bytes>, FetchError> {
        loop {
            let Some((mirror, answer)) = &mut self.answer else {
                self.connect().await?;
                continue;
            };
            let mirror = mirror.clone();
            let error = match timeout(self.remote.manners.silence, answer.chunk()).await {
                Err(_) => FetchError::new(Reason::Slow, format!("{mirror}: the transfer stalled")),
                Ok(Err(error)) => {
                    let said = format!("{mirror}: {}", http::cause(&error));
                    FetchError::new(Reason::Unreachable, said)
                }
                Ok(Ok(None)) => return Ok(None),
                Ok(Ok(Some(piece))) => match self.take(piece).await {
                    // All bytes of this block were received before.
                    Ok(piece) if piece.is_empty() => continue,
                    Ok(piece) => {
                        self.is_mixed |= self.whose.as_ref().is_some_and(|whose| *whose != mirror);
                        self.whose = Some(mirror);
                        return Ok(Some(piece));
                    }
                    Err(error) => error,
                },
            };
            self.answer = None;
            self.remote.put_last(&mirror);
            self.last = error;
        }
    }

    /// Abandons the current mirror, so that the download continues on the next one.
    fn give_up(&mut self, why: impl Display) {
        if let Some((mirror, _)) = self.answer.take() {
            self.remote.put_last(&mirror);
            self.last = FetchError::new(Reason::TooShort, format!("{mirror}: {why}"));
        }
    }

    /// Closes the current response and makes its mirror the next one to try.
    fn ask_alone(&mut self) {
        self.left.splice(0..0, self.answer.take().map(|(mirror, _)| mirror));
    }

    /// Discards the download's progress and restarts it at the offset `start`.
    fn begin_again(&mut self, start: u64) {
        (self.had, self.skip, self.whose, self.is_mixed) = (start, 0, None, false);
    }

    /// Opens a response from the next mirror that accepts the request.
    async fn connect(&mut self) -> Result<(), FetchError> {
        while !self.left.is_empty() {
            let mirror = self.left.remove(0);
            match self.remote.ask(&mirror, &self.path, (self.had, self.end)).await {
                Ok((answer, skip)) => {
                    self.answer = Some((mirror, answer));
                    self.skip = skip;
                    self.began = Instant::now();
                    self.since = 0;
                    return Ok(());
                }
                Err(error) => {
                    self.remote.put_last(&mirror);
                    self.last = error;
                }
            }
        }
        Err(self.last.clone())
    }

    /// Enforces the minimum and maximum download rates, and returns the part of `bytes` that was
    /// not received before.
    async fn take(&mut self, piece: Bytes) -> Result<Bytes, FetchError> {
        let length = u64::try_from(piece.len()).unwrap_or(u64::MAX);
        self.since += length;
        let Manners { silence, slowest, .. } = self.remote.manners;
        let elapsed = self.began.elapsed();
        let least = slowest.saturating_mul(elapsed.as_secs());
        if elapsed > silence && self.since < least {
            let rate = self.since / elapsed.as_secs().max(1);
            return Err(FetchError::new(Reason::Slow, format!("{}: {rate} bytes/s", self.path)));
        }
        let pause = self.remote.manners.pause(self.since, elapsed);
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let again = self.skip.min(length);
        self.skip -= again;
        self.had += length - again;
        Ok(piece.slice(usize::try_from(again).unwrap_or(usize::MAX)..))
    }
}

#[async_trait]
impl Transport for Remote {
    async fn fetch(&self, url: Url) -> Result<TransportStream, TransportError> {
        let failed = |url: &Url, error: FetchError| {
            let kind = if error.absent {
                TransportErrorKind::FileNotFound
            } else {
                TransportErrorKind::Other
            };
            TransportError::new_with_cause(kind, url, error)
        };
        let path = lockkeeper_channel::client::relative(&url)
            .map_err(|error| failed(&url, FetchError::new(Reason::Name, error.to_string())))?;
        let mut download = self.download(path);
        download.connect().await.map_err(|error| failed(&url, error))?;
        let pieces = stream::try_unfold((download, url), move |(mut download, url)| async move {
            match download.next().await {
                Ok(Some(piece)) => Ok(Some((piece, (download, url)))),
                Ok(None) => Ok(None),
                Err(error) => Err(failed(&url, error)),
            }
        });
        // `tough` requires a `Sync` stream, although the stream is never shared.
        Ok(Box::pin(SyncStream::new(pieces)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_than_is_wanted_is_taken_in_any_time() {
        let (second, limit) = (Duration::from_secs(1), 100_000);
        let slowly = Manners { fastest: limit, ..Manners::default() };
        assert_eq!(slowly.pause(limit, Duration::ZERO), second);
        assert_eq!(slowly.pause(limit, second), Duration::ZERO);
        assert_eq!(slowly.pause(3 * limit, second), 2 * second);
        // The total time depends only on the total size, not on how the data is split into blocks.
        let mut elapsed = Duration::ZERO;
        for had in (1..=50).map(|piece| piece * 16_384) {
            elapsed += slowly.pause(had, elapsed);
        }
        assert_eq!(elapsed, Duration::from_millis(50 * 16_384 * 1000 / limit));
        assert_eq!(Manners::default().pause(u64::MAX, Duration::ZERO), Duration::ZERO);
    }
}
