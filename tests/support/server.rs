//! An HTTP server for tests that serves a directory and can be told to misbehave in various ways.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpListener,
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;
use url::Url;

/// A way in which the test server misbehaves instead of sending a file correctly.
#[derive(Clone, Debug)]
pub enum HttpFault {
    /// Sends this body instead of the file.
    Text(Vec<u8>),
    /// Sends a body that never ends.
    Endless,
    /// Sends the file one byte every 50 ms.
    Drip,
    /// Keeps the connection open without responding.
    Silent,
    /// Closes the connection after this many bytes of the body, for one request only.
    CutOnce(usize),
    /// Truncates the file to this many bytes, with a matching `Content-Length`.
    Truncated(usize),
    /// Appends this many bytes to the file.
    Padded(usize),
    /// Redirects to this location.
    Redirect(String),
    /// Claims `Content-Encoding: gzip` for an uncompressed body.
    Compressed,
    /// Responds to a range request with the wrong range.
    WrongRange,
    /// Ignores range requests and sends the whole file.
    IgnoreRange,
    /// Responds with this HTTP status and an empty body.
    Status(u16),
}

type FaultsBySuffix = Arc<Mutex<BTreeMap<String, HttpFault>>>;

/// A test HTTP server, which stops on drop.
pub struct FileServer {
    pub url: Url,
    faults: FaultsBySuffix,
    requests: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Drop for FileServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FileServer {
    pub async fn serve(dir: &Path) -> Self {
        Self::start(dir, None).await
    }

    pub async fn with_tls(dir: &Path, acceptor: TlsAcceptor) -> Self {
        Self::start(dir, Some(acceptor)).await
    }

    async fn start(dir: &Path, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (faults, requests) = (FaultsBySuffix::default(), Arc::new(Mutex::new(vec![])));
        let handler =
            FileHandler { dir: dir.to_owned(), faults: faults.clone(), requests: requests.clone() };
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let (handler, tls) = (handler.clone(), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        None => handler.handle_request(stream).await,
                        Some(tls) => match tls.accept(stream).await {
                            Ok(stream) => handler.handle_request(stream).await,
                            Err(_) => None,
                        },
                    }
                });
            }
        });
        let url = Url::parse(&format!("{scheme}://localhost:{port}/")).unwrap();
        Self { url, faults, requests, task }
    }

    /// Applies `fault` from now on to every request whose path ends with `suffix`.
    pub fn inject_fault(&self, suffix: &str, fault: HttpFault) {
        self.faults.lock().unwrap().insert(suffix.to_owned(), fault);
    }

    pub fn clear_faults(&self) {
        self.faults.lock().unwrap().clear();
    }

    /// Returns the paths requested so far, each with its byte range or "uncached" if it asked for that.
    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

#[derive(Clone)]
struct FileHandler {
    dir: PathBuf,
    faults: FaultsBySuffix,
    requests: Arc<Mutex<Vec<String>>>,
}

impl FileHandler {
    /// Handles one request; returns `None` if the client has disconnected.
    async fn handle_request<S: AsyncRead + AsyncWrite + Unpin>(&self, mut stream: S) -> Option<()> {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.ok()?);
        }
        let request = String::from_utf8(request).ok()?;
        let path = request.split(' ').nth(1)?.trim_start_matches('/').to_owned();
        let range = request.lines().find_map(|line| {
            let (name, value) = line.split_once(": ")?;
            let (from, last) = value.strip_prefix("bytes=")?.split_once('-')?;
            let range = (from.parse::<usize>().ok()?, last.parse::<usize>().ok());
            name.eq_ignore_ascii_case("range").then_some(range)
        });
        let from = range.map_or(0, |(from, _)| from);
        self.requests.lock().unwrap().push(match range {
            Some((from, None)) => format!("{path} from {from}"),
            Some((from, Some(last))) => format!("{path} from {from} to {last}"),
            None if request.contains("cache-control: no-cache") => format!("{path} uncached"),
            None => path.clone(),
        });
        let fault = {
            let mut faults = self.faults.lock().unwrap();
            let found = faults.iter().find(|(suffix, _)| path.ends_with(suffix.as_str()));
            let found = found.map(|(suffix, fault)| (suffix.clone(), fault.clone()));
            if let Some((suffix, HttpFault::CutOnce(_))) = &found {
                faults.remove(suffix);
            }
            found.map(|(_, fault)| fault)
        };
        let file = path.split('?').next().unwrap_or_default().replace("%2B", "+");
        let text = std::fs::read(self.dir.join(file)).ok();
        let Some(text) = text.or_else(|| fault.is_some().then(Vec::new)) else {
            return send_head(&mut stream, 404, "Content-Length: 0").await;
        };
        let end = range.and_then(|(_, last)| last).map_or(text.len(), |last| last + 1);
        let end = end.min(text.len());
        let content_range =
            |from: usize| format!("Content-Range: bytes {from}-{}/{}", end - 1, text.len());
        let content_length = |bytes: usize| format!("Content-Length: {bytes}");
        match fault {
            Some(HttpFault::Status(status)) => {
                send_head(&mut stream, status, "Content-Length: 0").await
            }
            Some(HttpFault::Redirect(to)) => {
                send_head(&mut stream, 302, &format!("Location: {to}\r\nContent-Length: 0")).await
            }
            Some(HttpFault::Endless) => {
                send_head(&mut stream, 200, "X: y").await?;
                loop {
                    stream.write_all(&vec![b' '; 65536]).await.ok()?;
                }
            }
            Some(HttpFault::Drip) => {
                send_head(&mut stream, 200, &content_length(text.len())).await?;
                for byte in text {
                    stream.write_all(&[byte]).await.ok()?;
                    stream.flush().await.ok()?;
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Some(())
            }
            Some(HttpFault::Silent) => {
                tokio::time::sleep(Duration::from_secs(600)).await;
                None
            }
            Some(HttpFault::Compressed) => {
                let headers = format!("Content-Encoding: gzip\r\n{}", content_length(text.len()));
                send_head(&mut stream, 200, &headers).await?;
                send_body(&mut stream, &text).await
            }
            Some(HttpFault::Text(text)) => {
                send_head(&mut stream, 200, &content_length(text.len())).await?;
                send_body(&mut stream, &text).await
            }
            Some(HttpFault::CutOnce(count)) if range.is_some() => {
                let sent = text.get(from..end).unwrap_or_default();
                let headers = format!("{}\r\n{}", content_range(from), content_length(sent.len()));
                send_head(&mut stream, 206, &headers).await?;
                send_body(&mut stream, &sent[..count.min(sent.len())]).await
            }
            Some(HttpFault::CutOnce(count)) => {
                send_head(&mut stream, 200, &content_length(text.len())).await?;
                send_body(&mut stream, &text[..count]).await
            }
            Some(HttpFault::Truncated(count)) => {
                send_head(&mut stream, 200, &content_length(count)).await?;
                send_body(&mut stream, &text[..count]).await
            }
            Some(HttpFault::Padded(count)) => {
                send_head(&mut stream, 200, &content_length(text.len() + count)).await?;
                send_body(&mut stream, &[text, vec![b' '; count]].concat()).await
            }
            Some(HttpFault::WrongRange) if range.is_some() => {
                send_head(
                    &mut stream,
                    206,
                    &format!("{}\r\n{}", content_range(0), content_length(text.len())),
                )
                .await?;
                send_body(&mut stream, &text).await
            }
            None | Some(HttpFault::WrongRange) if range.is_some() => {
                let sent = text.get(from..end).unwrap_or_default();
                let headers = format!("{}\r\n{}", content_range(from), content_length(sent.len()));
                send_head(&mut stream, 206, &headers).await?;
                send_body(&mut stream, sent).await
            }
            None | Some(HttpFault::IgnoreRange | HttpFault::WrongRange) => {
                send_head(&mut stream, 200, &content_length(text.len())).await?;
                send_body(&mut stream, &text).await
            }
        }
    }
}

async fn send_head<S: AsyncWrite + Unpin>(stream: &mut S, status: u16, fields: &str) -> Option<()> {
    let text = match status {
        404 => "404 Not Found".to_owned(),
        status => format!("{status} So"),
    };
    let text = format!("HTTP/1.1 {text}\r\nConnection: close\r\n{fields}\r\n\r\n");
    stream.write_all(text.as_bytes()).await.ok()
}

async fn send_body<S: AsyncWrite + Unpin>(stream: &mut S, text: &[u8]) -> Option<()> {
    stream.write_all(text).await.ok()?;
    stream.shutdown().await.ok()
}
