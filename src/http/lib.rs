//! Sets up HTTP clients: TLS, client certificates, bearer tokens and timeouts. Also reads responses up to a
//! limit, and describes a failed request by its cause.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::error::format_error_chain;
use reqwest::{Certificate, Client, ClientBuilder, Identity, Response, redirect};

/// A server that does not accept a connection within this time counts as unreachable.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pooled connections that were idle for this long are not reused.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Why an HTTP client cannot be set up, or a response cannot be read. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} does not contain a token of printable ASCII characters", .0.display())]
    NoToken(PathBuf),
    #[error("{} has no certificate", .0.display())]
    NoCertificate(PathBuf),
    #[error("{}: {}", path.display(), format_error_chain(error))]
    InvalidCaFile { path: PathBuf, error: reqwest::Error },
    #[error("{} and {}: {}", cert.display(), key.display(), format_error_chain(error))]
    InvalidClientCertificate { cert: PathBuf, key: PathBuf, error: reqwest::Error },
    #[error("{}", format_error_chain(.0))]
    Build(reqwest::Error),
    /// An HTTP request failed. The message comes from [`describe_request_error`].
    #[error("{}", describe_request_error(.0))]
    Request(reqwest::Error),
    #[error("the response is too large")]
    ResponseTooLarge,
}

/// The TLS settings and timeout for an HTTP client that talks to one server.
#[derive(Clone, Copy, Debug)]
pub struct HttpClientOptions<'a> {
    /// A PEM file with the certificate authorities to trust instead of the system's.
    pub ca_file: Option<&'a Path>,
    /// The PEM files with the client certificate and its private key.
    pub identity: Option<(&'a Path, &'a Path)>,
    /// How long one request may take.
    pub timeout: Duration,
}

/// Builds an HTTP client for one server. It does not follow redirects, because a redirected POST
/// becomes a GET. It ignores proxy environment variables, because lock servers are expected to be
/// nearby.
pub fn build_single_server_client(options: &HttpClientOptions<'_>) -> Result<Client, HttpError> {
    let mut builder = base_http_client_builder(options.ca_file)?
        .redirect(redirect::Policy::none())
        .no_proxy()
        .connect_timeout(CONNECT_TIMEOUT.min(options.timeout))
        .timeout(options.timeout);
    if let Some((cert, key)) = options.identity {
        builder = builder.identity(load_tls_client_identity(cert, key)?);
    }
    builder.build().map_err(HttpError::Build)
}

/// Loads a client certificate and its private key from PEM files.
pub fn load_tls_client_identity(cert: &Path, key: &Path) -> Result<Identity, HttpError> {
    let pem = [read_file(cert)?, b"\n".to_vec(), read_file(key)?].concat();
    Identity::from_pem(&pem).map_err(|error| HttpError::InvalidClientCertificate {
        cert: cert.into(),
        key: key.into(),
        error,
    })
}

/// Returns a builder with the settings that all of lockkeeper's HTTP clients share. `ca_file` is a
/// PEM file with the certificate authorities to trust instead of the system's.
pub fn base_http_client_builder(ca_file: Option<&Path>) -> Result<ClientBuilder, HttpError> {
    // Only the first call installs the crypto provider. Later calls fail harmlessly, since all
    // callers choose the same one.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let builder = Client::builder()
        // Stay below servers' keep-alive timeouts, so that no connection is closed just as it is
        // reused.
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        .user_agent(concat!("lockkeeper/", env!("CARGO_PKG_VERSION")));
    let Some(path) = ca_file else {
        // A minimal system may have no CA certificates, but must still be able to use plain HTTP.
        let has_no_system_cas = rustls_native_certs::load_native_certs().certs.is_empty();
        return Ok(if has_no_system_cas { builder.tls_certs_only([]) } else { builder });
    };
    let bundle = Certificate::from_pem_bundle(&read_file(path)?)
        .map_err(|error| HttpError::InvalidCaFile { path: path.into(), error })?;
    if bundle.is_empty() {
        return Err(HttpError::NoCertificate(path.into()));
    }
    Ok(builder.tls_certs_only(bundle))
}

/// Reads a response body, and fails if it exceeds `limit` bytes.
pub async fn read_size_limited_body(
    mut response: Response,
    limit: usize,
) -> Result<Vec<u8>, HttpError> {
    let mut body = Vec::new();
    while let Some(bytes) = response.chunk().await.map_err(HttpError::Request)? {
        body.extend_from_slice(&bytes);
        if body.len() > limit {
            return Err(HttpError::ResponseTooLarge);
        }
    }
    Ok(body)
}

/// Reads a small file. The error includes the file's path.
pub fn read_file(path: &Path) -> Result<Vec<u8>, HttpError> {
    fs::read(path).map_err(|source| HttpError::Read { path: path.into(), source })
}

/// Reads a bearer token from a file. If the file has several, returns the last, which is the newest
/// during a token rotation.
pub fn read_newest_bearer_token(path: &Path) -> Result<String, HttpError> {
    let text = String::from_utf8(read_file(path)?).unwrap_or_default();
    let token = text.trim().lines().last().unwrap_or_default().trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(HttpError::NoToken(path.into()));
    }
    Ok(token.to_owned())
}

/// Describes a failed request by its innermost cause, with hints for common TLS mistakes.
pub fn describe_request_error(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "the request timed out".to_owned();
    }
    let mut innermost: &dyn std::error::Error = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    let message = innermost.to_string();
    if message.contains("InvalidContentType") {
        return "the server does not speak TLS: should the URL begin with http://?".to_owned();
    }
    if innermost.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse) {
        return "the server's response is not HTTP: should the URL begin with https://?".to_owned();
    }
    match message.strip_prefix("invalid peer certificate: ") {
        Some(why) => format!("the server's certificate is not accepted: {why}"),
        None => error_as_sentence_fragment(innermost),
    }
}

/// Formats an error in lower case and without the `(os error N)` suffix, for use inside a message.
pub fn error_as_sentence_fragment(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    text.split(" (os error ").next().unwrap_or_default().to_lowercase()
}
