//! A channel on web servers: mirrors in order, none of them trusted.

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

/// How many times a request may be sent elsewhere.
const HOPS: usize = 5;
/// How often all mirrors are asked for a part.
const ROUNDS: u32 = 3;

/// How a channel's servers are spoken to.
#[derive(Clone, Debug)]
pub struct Manners {
    /// A server that says nothing for this long is given up.
    pub silence: Duration,
    /// A server that sends less than this many bytes a second is given up, once it has had
    /// `silence` to begin with.
    pub slowest: u64,
    /// At most so many bytes a second are taken; 0: as many as there are.
    pub fastest: u64,
}

impl Default for Manners {
    fn default() -> Self {
        Self { silence: Duration::from_secs(30), slowest: 1000, fastest: 0 }
    }
}

impl Manners {
    /// How long to wait before more is taken, where `had` bytes were in `elapsed`.
    #[must_use]
    pub fn pause(&self, had: u64, elapsed: Duration) -> Duration {
        let least = had.saturating_mul(1000).checked_div(self.fastest);
        Duration::from_millis(least.unwrap_or_default()).saturating_sub(elapsed)
    }
}

/// The mirrors of one channel. Clones share which of them failed last.
#[derive(Clone, Debug)]
pub struct Remote {
    client: Client,
    mirrors: Arc<Mutex<VecDeque<Url>>>,
    manners: Manners,
    /// A part has come as it should be.
    serves: Arc<AtomicBool>,
}

/// One file, on its way.
struct Download {
    remote: Remote,
    path: String,
    /// Mirrors that have not been asked for what is still to come.
    left: Vec<Url>,
    /// What answers now, and which mirror's that is.
    answer: Option<(Url, Response)>,
    had: u64,
    /// Where it ends, if that is not the file's end.
    end: Option<u64>,
    /// Bytes that were had already, and come again.
    skip: u64,
    /// Which mirror the last of what was had is from.
    whose: Option<Url>,
    /// What was had is from several.
    is_mixed: bool,
    began: Instant,
    since: u64,
    last: FetchError,
}

impl Remote {
    /// `mirrors`: where the channel's folder is, the best one first. `ca_file`: the authorities that
    /// their certificates may be of, instead of the system's.
    ///
    /// # Errors
    /// When there is no mirror, or the file cannot be used.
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

    /// Whether no more than so many bytes a second are to be taken.
    #[must_use]
    pub(crate) const fn is_limited(&self) -> bool {
        self.manners.fastest > 0
    }

    fn mirrors(&self) -> Vec<Url> {
        self.mirrors.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// The next file is asked for elsewhere first.
    fn put_last(&self, mirror: &Url) {
        let mut mirrors = self.mirrors.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = mirrors.iter().position(|known| known == mirror)
            && let Some(failed) = mirrors.remove(at)
        {
            mirrors.push_back(failed);
        }
    }

    /// A part of a file in the channel's folder, and what `judge` makes of it. Whoever has sent what that
    /// refuses is left for the next mirror, as are those that send no parts. All of them are asked up to
    /// three times, with pauses between, as long as something comes.
    ///
    /// # Errors
    /// When no mirror has sent all of it as it should be.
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
                Ok(None) => download.give_up("it ends before it should"),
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
            // A server may send more than it was asked for.
            text.truncate(length);
            match judge(std::mem::take(&mut text)).await {
                Ok(made) => {
                    self.serves.store(true, Ordering::Relaxed);
                    return Ok(made);
                }
                // Whose fault that is shows when one has sent all of it.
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
            last: FetchError::new(Reason::Unreachable, "no mirror is left"),
        }
    }

    /// Asks one mirror for what comes after the first `had` bytes, up to `end` where there is one.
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
            Err(_) => return Err(FetchError::new(Reason::Slow, format!("{url}: no answer"))),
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
                "{url}: it comes compressed, which was not asked for"
            )));
        }
        match answer.status() {
            StatusCode::OK if end.is_some() => {
                Err(unreachable(format!("{url}: all of it was sent, and not a part")))
            }
            StatusCode::OK => Ok((answer, had)),
            StatusCode::PARTIAL_CONTENT if starts_at(&answer, had) => Ok((answer, 0)),
            StatusCode::PARTIAL_CONTENT => Err(unreachable(format!("{url}: another part of it"))),
            status @ StatusCode::NOT_FOUND => Err(FetchError::absent(format!("{url}: {status}"))),
            status => Err(unreachable(format!("{url}: {status}"))),
        }
    }
}

/// Nobody is led from a server that has proved itself to one that need not.
fn follow(attempt: redirect::Attempt<'_>) -> redirect::Action {
    let came_by_tls = attempt.previous().iter().any(|url| url.scheme() == "https");
    let to = attempt.url().clone();
    match to.scheme() {
        "http" if came_by_tls => attempt.error(format!("it leads to {to}, which is not encrypted")),
        "http" | "https" if attempt.previous().len() <= HOPS => attempt.follow(),
        "http" | "https" => attempt.error("it leads in circles"),
        _ => attempt.error(format!("it leads to {to}")),
    }
}

/// Whether a part begins where the one before it has ended.
fn starts_at(answer: &Response, had: u64) -> bool {
    let range = answer.headers().get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok());
    range.is_some_and(|range| range.starts_with(&format!("bytes {had}-")))
}

/// A file of the channel at one mirror.
fn beside(mirror: &Url, path: &str) -> Result<Url, url::ParseError> {
    let mut folder = mirror.clone();
    if !folder.path().ends_with('/') {
        folder.set_path(&format!("{}/", mirror.path()));
    }
    // A bucket of Amazon's takes a plus for a space.
    folder.join(&path.replace('+', "%2B"))
}

impl Download {
    /// The next piece; `None` at the end. A mirror that fails is left for the next one, which goes on
    /// where it stopped.
    async fn next(&mut self) -> Result<Option<Bytes>, FetchError> {
        loop {
            let Some((mirror, answer)) = &mut self.answer else {
                self.connect().await?;
                continue;
            };
            let mirror = mirror.clone();
            let error = match timeout(self.remote.manners.silence, answer.chunk()).await {
                Err(_) => FetchError::new(Reason::Slow, format!("{mirror}: silence")),
                Ok(Err(error)) => {
                    let said = format!("{mirror}: {}", http::cause(&error));
                    FetchError::new(Reason::Unreachable, said)
                }
                Ok(Ok(None)) => return Ok(None),
                Ok(Ok(Some(piece))) => match self.take(piece).await {
                    // All of it was had before.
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

    /// Leaves the mirror that answers now for the next one.
    fn give_up(&mut self, why: impl Display) {
        if let Some((mirror, _)) = self.answer.take() {
            self.remote.put_last(&mirror);
            self.last = FetchError::new(Reason::TooShort, format!("{mirror}: {why}"));
        }
    }

    /// Has the mirror that answers now be the next one.
    fn ask_alone(&mut self) {
        self.left.splice(0..0, self.answer.take().map(|(mirror, _)| mirror));
    }

    /// Forgets what was had, but for what is before a part.
    fn begin_again(&mut self, start: u64) {
        (self.had, self.skip, self.whose, self.is_mixed) = (start, 0, None, false);
    }

    /// Takes an answer from the next mirror.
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

    /// What is new of a piece, at the pace that is wanted.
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
        // `tough` wants a stream that may be shared; nobody shares it.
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
        // Whatever the pieces are, the whole of them takes as long as it must.
        let mut elapsed = Duration::ZERO;
        for had in (1..=50).map(|piece| piece * 16_384) {
            elapsed += slowly.pause(had, elapsed);
        }
        assert_eq!(elapsed, Duration::from_millis(50 * 16_384 * 1000 / limit));
        assert_eq!(Manners::default().pause(u64::MAX, Duration::ZERO), Duration::ZERO);
    }
}
