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
pub enum Vice {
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
    Short(usize),
    /// Appends this many bytes to the file.
    Long(usize),
    /// Redirects to this location.
    Elsewhere(String),
    /// Claims `Content-Encoding: gzip` for an uncompressed body.
    Compressed,
    /// Responds to a range request with the wrong range.
    WrongPart,
    /// Ignores range requests and sends the whole file.
    NoParts,
    /// Responds with this HTTP status and an empty body.
    Status(u16),
}

type Vices = Arc<Mutex<BTreeMap<String, Vice>>>;

/// A test HTTP server, which stops on drop.
pub struct Server {
    pub url: Url,
    vices: Vices,
    asked: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    pub async fn of(folder: &Path) -> Self {
        Self::start(folder, None).await
    }

    pub async fn with_tls(folder: &Path, acceptor: TlsAcceptor) -> Self {
        Self::start(folder, Some(acceptor)).await
    }

    async fn start(folder: &Path, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (vices, asked) = (Vices::default(), Arc::new(Mutex::new(vec![])));
        let served =
            Served { folder: folder.to_owned(), vices: vices.clone(), asked: asked.clone() };
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let (served, tls) = (served.clone(), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        None => served.answer(stream).await,
                        Some(tls) => match tls.accept(stream).await {
                            Ok(stream) => served.answer(stream).await,
                            Err(_) => None,
                        },
                    }
                });
            }
        });
        let url = Url::parse(&format!("{scheme}://localhost:{port}/")).unwrap();
        Self { url, vices, asked, task }
    }

    /// Applies `fault` from now on to every request whose path ends with `suffix`.
    pub fn vice(&self, ending: &str, vice: Vice) {
        self.vices.lock().unwrap().insert(ending.to_owned(), vice);
    }

    pub fn repent(&self) {
        self.vices.lock().unwrap().clear();
    }

    /// Returns the paths requested so far, each with its byte range if it had one.
    pub fn asked(&self) -> Vec<String> {
        self.asked.lock().unwrap().clone()
    }
}

#[derive(Clone)]
struct Served {
    folder: PathBuf,
    vices: Vices,
    asked: Arc<Mutex<Vec<String>>>,
}

impl Served {
    /// Handles one request; returns `None` if the client has disconnected.
    async fn answer<S: AsyncRead + AsyncWrite + Unpin>(&self, mut stream: S) -> Option<()> {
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
        self.asked.lock().unwrap().push(match range {
            Some((from, None)) => format!("{path} from {from}"),
            Some((from, Some(last))) => format!("{path} from {from} to {last}"),
            None => path.clone(),
        });
        let vice = {
            let mut vices = self.vices.lock().unwrap();
            let found = vices.iter().find(|(ending, _)| path.ends_with(ending.as_str()));
            let found = found.map(|(ending, vice)| (ending.clone(), vice.clone()));
            if let Some((ending, Vice::CutOnce(_))) = &found {
                vices.remove(ending);
            }
            found.map(|(_, vice)| vice)
        };
        let file = path.split('?').next().unwrap_or_default();
        let text = std::fs::read(self.folder.join(file)).ok();
        let Some(text) = text.or_else(|| vice.is_some().then(Vec::new)) else {
            return head(&mut stream, 404, "Content-Length: 0").await;
        };
        let end = range.and_then(|(_, last)| last).map_or(text.len(), |last| last + 1);
        let end = end.min(text.len());
        let part = |from: usize| format!("Content-Range: bytes {from}-{}/{}", end - 1, text.len());
        let size = |bytes: usize| format!("Content-Length: {bytes}");
        match vice {
            Some(Vice::Status(status)) => head(&mut stream, status, "Content-Length: 0").await,
            Some(Vice::Elsewhere(to)) => {
                head(&mut stream, 302, &format!("Location: {to}\r\nContent-Length: 0")).await
            }
            Some(Vice::Endless) => {
                head(&mut stream, 200, "X: y").await?;
                loop {
                    stream.write_all(&vec![b' '; 65536]).await.ok()?;
                }
            }
            Some(Vice::Drip) => {
                head(&mut stream, 200, &size(text.len())).await?;
                for byte in text {
                    stream.write_all(&[byte]).await.ok()?;
                    stream.flush().await.ok()?;
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Some(())
            }
            Some(Vice::Silent) => {
                tokio::time::sleep(Duration::from_secs(600)).await;
                None
            }
            Some(Vice::Compressed) => {
                let how = format!("Content-Encoding: gzip\r\n{}", size(text.len()));
                head(&mut stream, 200, &how).await?;
                body(&mut stream, &text).await
            }
            Some(Vice::Text(text)) => {
                head(&mut stream, 200, &size(text.len())).await?;
                body(&mut stream, &text).await
            }
            Some(Vice::CutOnce(count)) if range.is_some() => {
                let sent = text.get(from..end).unwrap_or_default();
                let how = format!("{}\r\n{}", part(from), size(sent.len()));
                head(&mut stream, 206, &how).await?;
                body(&mut stream, &sent[..count.min(sent.len())]).await
            }
            Some(Vice::CutOnce(count)) => {
                head(&mut stream, 200, &size(text.len())).await?;
                body(&mut stream, &text[..count]).await
            }
            Some(Vice::Short(count)) => {
                head(&mut stream, 200, &size(count)).await?;
                body(&mut stream, &text[..count]).await
            }
            Some(Vice::Long(count)) => {
                head(&mut stream, 200, &size(text.len() + count)).await?;
                body(&mut stream, &[text, vec![b' '; count]].concat()).await
            }
            Some(Vice::WrongPart) if range.is_some() => {
                head(&mut stream, 206, &format!("{}\r\n{}", part(0), size(text.len()))).await?;
                body(&mut stream, &text).await
            }
            None | Some(Vice::WrongPart) if range.is_some() => {
                let sent = text.get(from..end).unwrap_or_default();
                let how = format!("{}\r\n{}", part(from), size(sent.len()));
                head(&mut stream, 206, &how).await?;
                body(&mut stream, sent).await
            }
            None | Some(Vice::NoParts | Vice::WrongPart) => {
                head(&mut stream, 200, &size(text.len())).await?;
                body(&mut stream, &text).await
            }
        }
    }
}

async fn head<S: AsyncWrite + Unpin>(stream: &mut S, status: u16, fields: &str) -> Option<()> {
    let text = match status {
        404 => "404 Not Found".to_owned(),
        status => format!("{status} So"),
    };
    let text = format!("HTTP/1.1 {text}\r\nConnection: close\r\n{fields}\r\n\r\n");
    stream.write_all(text.as_bytes()).await.ok()
}

async fn body<S: AsyncWrite + Unpin>(stream: &mut S, text: &[u8]) -> Option<()> {
    stream.write_all(text).await.ok()?;
    stream.shutdown().await.ok()
}
