//! Sets up HTTP clients: TLS, client certificates, bearer tokens and timeouts. Also reads responses up to a
//! limit, and describes a failed request by its cause.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::error::chain;
use reqwest::{Certificate, Client, ClientBuilder, Identity, Response, redirect};

/// A server that does not take the connection within this is not there.
pub const CONNECT: Duration = Duration::from_secs(10);
/// A connection that was not used for this long is not used again.
const IDLE: Duration = Duration::from_secs(15);

/// Why a client cannot be set up, or a response cannot be read. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum HttpError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} has no token of printable ASCII characters", .0.display())]
    NoToken(PathBuf),
    #[error("{} has no certificate", .0.display())]
    NoCertificate(PathBuf),
    #[error("{}: {}", path.display(), chain(error))]
    BadAuthorities { path: PathBuf, error: reqwest::Error },
    #[error("{} and {}: {}", cert.display(), key.display(), chain(error))]
    BadIdentity { cert: PathBuf, key: PathBuf, error: reqwest::Error },
    #[error("{}", chain(.0))]
    Build(reqwest::Error),
    /// A request failed; the text is its [`cause`].
    #[error("{}", cause(.0))]
    Request(reqwest::Error),
    #[error("the answer is too long")]
    TooLong,
}

/// How a server is spoken to.
#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    /// PEM file with the authorities that its certificate may be of; otherwise the system's.
    pub ca_file: Option<&'a Path>,
    /// PEM files with our own certificate and its key.
    pub identity: Option<(&'a Path, &'a Path)>,
    /// How long one request may take.
    pub timeout: Duration,
}

/// A client for one server. Redirections are not followed, since a redirected POST becomes a GET;
/// proxies of the environment are not asked, since a lock is near.
pub fn client(peer: &Peer<'_>) -> Result<Client, HttpError> {
    let mut builder = builder(peer.ca_file)?
        .redirect(redirect::Policy::none())
        .no_proxy()
        .connect_timeout(CONNECT.min(peer.timeout))
        .timeout(peer.timeout);
    if let Some((cert, key)) = peer.identity {
        builder = builder.identity(identity(cert, key)?);
    }
    builder.build().map_err(HttpError::Build)
}

/// A client certificate with its key, from PEM files.
pub fn identity(cert: &Path, key: &Path) -> Result<Identity, HttpError> {
    let pem = [read(cert)?, b"\n".to_vec(), read(key)?].concat();
    Identity::from_pem(&pem).map_err(|error| HttpError::BadIdentity {
        cert: cert.into(),
        key: key.into(),
        error,
    })
}

/// What all clients have in common. `ca_file`: PEM file with the authorities that a server's certificate
/// may be of; otherwise the system's.
pub fn builder(ca_file: Option<&Path>) -> Result<ClientBuilder, HttpError> {
    // Whoever is first decides; everybody here decides alike.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let builder = Client::builder()
        // Shorter than servers keep connections, so that none is hung up on just when it is used.
        .pool_idle_timeout(IDLE)
        .user_agent(concat!("lockkeeper/", env!("CARGO_PKG_VERSION")));
    let Some(path) = ca_file else {
        // A small system has none, and may still speak to servers that need none: those without TLS.
        let has_none = rustls_native_certs::load_native_certs().certs.is_empty();
        return Ok(if has_none { builder.tls_certs_only([]) } else { builder });
    };
    let bundle = Certificate::from_pem_bundle(&read(path)?)
        .map_err(|error| HttpError::BadAuthorities { path: path.into(), error })?;
    if bundle.is_empty() {
        return Err(HttpError::NoCertificate(path.into()));
    }
    Ok(builder.tls_certs_only(bundle))
}

/// All that a server answers, but not more than `most` bytes.
pub async fn body(mut answer: Response, most: usize) -> Result<Vec<u8>, HttpError> {
    let mut body = Vec::new();
    while let Some(bytes) = answer.chunk().await.map_err(HttpError::Request)? {
        body.extend_from_slice(&bytes);
        if body.len() > most {
            return Err(HttpError::TooLong);
        }
    }
    Ok(body)
}

/// A small file's content; the error names it.
pub fn read(path: &Path) -> Result<Vec<u8>, HttpError> {
    fs::read(path).map_err(|source| HttpError::Read { path: path.into(), source })
}

/// The token in a file; the last one of several, which is the newest where they are being changed.
pub fn token(path: &Path) -> Result<String, HttpError> {
    let text = String::from_utf8(read(path)?).unwrap_or_default();
    let token = text.trim().lines().last().unwrap_or_default().trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(HttpError::NoToken(path.into()));
    }
    Ok(token.to_owned())
}

/// The innermost error, which names the cause, and not the layers above it.
pub fn cause(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "no answer in time".to_owned();
    }
    let mut innermost: &dyn std::error::Error = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    let said = innermost.to_string();
    if said.contains("InvalidContentType") {
        return "it does not speak TLS: should the URL begin with http://?".to_owned();
    }
    if innermost.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse) {
        return "its answer is not HTTP: should the URL begin with https://?".to_owned();
    }
    match said.strip_prefix("invalid peer certificate: ") {
        Some(why) => format!("its certificate is not accepted: {why}"),
        None => plain(innermost),
    }
}

/// An error of the system as a fragment, without its number.
pub fn plain(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    text.split(" (os error ").next().unwrap_or_default().to_lowercase()
}
