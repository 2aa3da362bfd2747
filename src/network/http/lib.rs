//! Sets up HTTP clients: TLS, client certificates, bearer tokens and timeouts. Also reads responses up to a
//! limit, and describes a failed request by its cause.

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::error::format_error_chain;
use reqwest::{
    Certificate, Client, ClientBuilder, Identity, NoProxy, Proxy, Response, Url, redirect,
    tls::TlsInfo,
};

mod tls;

/// A server that does not accept a connection within this time counts as unreachable.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_SITE_REDIRECTS: usize = 3;
const USER_AGENT: &str = concat!("lockkeeper/", env!("CARGO_PKG_VERSION"));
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
    #[error("{}: {source}", path.display())]
    Tls { path: PathBuf, source: rustls::Error },
    #[error("{}", format_error_chain(.0))]
    Build(reqwest::Error),
    /// An HTTP request failed. The message comes from [`describe_request_error`].
    #[error("{}", describe_request_error(.0))]
    Request(reqwest::Error),
    #[error("the response is too large")]
    ResponseTooLarge,
    #[error("the server sends the source of a PHP script instead of its output")]
    ScriptSource,
    #[error("the server has sent no certificate")]
    NoServerCertificate,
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

/// How a client reaches its server.
#[derive(Clone, Copy, Debug)]
pub enum HttpProxy<'a> {
    Direct,
    /// As `https_proxy`, `http_proxy`, `all_proxy` and `no_proxy` say.
    FromEnvironment,
    /// Through this proxy, unless `no_proxy` names the server.
    Url(&'a str),
}

/// Builds an HTTP client for one nearby server, such as a lock server. It uses no proxy.
pub fn build_single_server_client(options: &HttpClientOptions<'_>) -> Result<Client, HttpError> {
    build_client_with_proxy(options, HttpProxy::Direct)
}

/// Builds an HTTP client for one server. It does not follow redirects, because a redirected POST
/// becomes a GET.
pub fn build_client_with_proxy(
    options: &HttpClientOptions<'_>,
    proxy: HttpProxy<'_>,
) -> Result<Client, HttpError> {
    single_server_builder(options, proxy)?.build().map_err(HttpError::Build)
}

/// Like [`build_client_with_proxy`], but trusts the certificates in the PEM text `trusted`, or else
/// the system's. `options.ca_file` is ignored.
pub fn build_client_trusting(
    trusted: Option<&str>,
    options: &HttpClientOptions<'_>,
    proxy: HttpProxy<'_>,
) -> Result<Client, HttpError> {
    let mut builder =
        single_server_builder(&HttpClientOptions { ca_file: None, ..*options }, proxy)?;
    if let Some(pem) = trusted {
        let name = Path::new("the announced certificate");
        builder = trust_only(builder, (name, pem.as_bytes()), options.identity)?;
    }
    builder.build().map_err(HttpError::Build)
}

/// Returns the certificate of the server at `url` as DER, without verifying it or sending a secret.
/// The caller must compare it with a fingerprint. `options.ca_file` is ignored.
pub async fn fetch_unverified_certificate(
    url: &str,
    options: &HttpClientOptions<'_>,
    proxy: HttpProxy<'_>,
) -> Result<Vec<u8>, HttpError> {
    let client = single_server_builder(&HttpClientOptions { ca_file: None, ..*options }, proxy)?
        .tls_danger_accept_invalid_certs(true)
        .tls_info(true)
        .build()
        .map_err(HttpError::Build)?;
    let response = client.get(url).send().await.map_err(HttpError::Request)?;
    let certificate = response.extensions().get::<TlsInfo>().and_then(TlsInfo::peer_certificate);
    certificate.map(<[u8]>::to_vec).ok_or(HttpError::NoServerCertificate)
}

/// Returns the status with which the server at `address` answers `GET url`, whatever the name in `url`
/// resolves to. The certificate is not verified, because nothing secret is sent.
pub async fn fetch_status_at(
    url: &str,
    address: SocketAddr,
    timeout: Duration,
) -> Result<u16, HttpError> {
    install_crypto_provider();
    // An application often lives below `/`, and the web server alone answers with the redirect to it.
    let within_site = redirect::Policy::custom(|attempt| {
        let is_same =
            attempt.previous().iter().all(|before| before.origin() == attempt.url().origin());
        if is_same && attempt.previous().len() <= MAX_SITE_REDIRECTS {
            attempt.follow()
        } else {
            attempt.stop()
        }
    });
    let builder = Client::builder().user_agent(USER_AGENT).redirect(within_site).no_proxy();
    let host =
        Url::parse(url).ok().and_then(|url| url.host_str().map(str::to_owned)).unwrap_or_default();
    let builder =
        builder.timeout(timeout).tls_danger_accept_invalid_certs(true).resolve(&host, address);
    let response = builder.build().map_err(HttpError::Build)?.get(url).send().await;
    let mut response = response.map_err(HttpError::Request)?;
    let status = response.status().as_u16();
    // A server that has lost its module for PHP answers with 200, and gives the passwords away.
    match response.chunk().await {
        Ok(Some(start)) if start.trim_ascii_start().starts_with(b"<?php") => {
            Err(HttpError::ScriptSource)
        }
        _ => Ok(status),
    }
}

/// Only the first call has an effect. Later calls fail harmlessly, since all choose the same provider.
fn install_crypto_provider() {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}

fn single_server_builder(
    options: &HttpClientOptions<'_>,
    proxy: HttpProxy<'_>,
) -> Result<ClientBuilder, HttpError> {
    let builder = client_builder(options.ca_file, options.identity)?
        .redirect(redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT.min(options.timeout))
        .timeout(options.timeout);
    Ok(match proxy {
        HttpProxy::Direct => builder.no_proxy(),
        HttpProxy::FromEnvironment => builder,
        HttpProxy::Url(url) => {
            builder.proxy(Proxy::all(url).map_err(HttpError::Build)?.no_proxy(NoProxy::from_env()))
        }
    })
}

fn read_identity_pem(cert: &Path, key: &Path) -> Result<Vec<u8>, HttpError> {
    Ok([read_file(cert)?, b"\n".to_vec(), read_file(key)?].concat())
}

/// Loads a client certificate and its private key from PEM files.
pub fn load_tls_client_identity(cert: &Path, key: &Path) -> Result<Identity, HttpError> {
    Identity::from_pem(&read_identity_pem(cert, key)?).map_err(|error| {
        HttpError::InvalidClientCertificate { cert: cert.into(), key: key.into(), error }
    })
}

/// Returns a builder with the settings that all of lockkeeper's HTTP clients share. `ca_file` is a
/// PEM file with the certificate authorities to trust instead of the system's.
pub fn base_http_client_builder(ca_file: Option<&Path>) -> Result<ClientBuilder, HttpError> {
    client_builder(ca_file, None)
}

fn client_builder(
    ca_file: Option<&Path>,
    identity: Option<(&Path, &Path)>,
) -> Result<ClientBuilder, HttpError> {
    install_crypto_provider();
    let mut builder = Client::builder()
        // Stay below servers' keep-alive timeouts, so that no connection is closed just as it is
        // reused.
        .pool_idle_timeout(POOL_IDLE_TIMEOUT)
        .user_agent(USER_AGENT);
    if let Some((cert, key)) = identity {
        builder = builder.identity(load_tls_client_identity(cert, key)?);
    }
    let Some(path) = ca_file else {
        // A minimal system may have no CA certificates, but must still be able to use plain HTTP.
        let has_no_system_cas = rustls_native_certs::load_native_certs().certs.is_empty();
        return Ok(if has_no_system_cas { builder.tls_certs_only([]) } else { builder });
    };
    trust_only(builder, (path, &read_file(path)?), identity)
}

/// `path` names the certificates in `pem` in errors.
fn trust_only(
    builder: ClientBuilder,
    (path, pem): (&Path, &[u8]),
    identity: Option<(&Path, &Path)>,
) -> Result<ClientBuilder, HttpError> {
    let bundle = Certificate::from_pem_bundle(pem)
        .map_err(|error| HttpError::InvalidCaFile { path: path.into(), error })?;
    if bundle.is_empty() {
        return Err(HttpError::NoCertificate(path.into()));
    }
    let identity = identity.map(|(cert, key)| read_identity_pem(cert, key)).transpose()?;
    let config = tls::client_config(pem, identity.as_deref())
        .map_err(|source| HttpError::Tls { path: path.into(), source })?;
    Ok(builder.tls_backend_preconfigured(config))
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
        Some(why) if why.contains("CaUsedAsEndEntity") => {
            "the server's certificate is not accepted: it is self-signed; name it as the CA file"
                .to_owned()
        }
        Some(why) => format!("the server's certificate is not accepted: {why}"),
        None => error_as_sentence_fragment(innermost),
    }
}

/// Formats an error in lower case and without the `(os error N)` suffix, for use inside a message.
pub fn error_as_sentence_fragment(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    text.split(" (os error ").next().unwrap_or_default().to_lowercase()
}
