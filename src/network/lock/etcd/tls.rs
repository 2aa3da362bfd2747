//! Diagnoses failed TLS handshakes with etcd, and describes them so that an administrator can fix
//! them.

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, Error, PeerIncompatible, RootCertStore,
};

use super::certificates;

/// How long a diagnostic TLS connection waits for the server to report an error.
const TLS_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a TLS handshake with etcd failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsProblem {
    #[error("it speaks TLS: write https://")]
    ServerRequiresTls,
    #[error("the server does not speak TLS: should the URL begin with http://?")]
    ServerLacksTls,
    #[error("the server is not etcd (no HTTP/2)")]
    NoHttp2,
    #[error("the server's TLS settings are incompatible with ours ({0:?})")]
    Incompatible(PeerIncompatible),
    #[error("{}", describe_server_certificate_error(.0))]
    Certificate(CertificateError),
    #[error("{meaning} (TLS alert {alert:?})")]
    Alert { alert: AlertDescription, meaning: &'static str },
}

/// Reconnects to `url` to find out whether a certificate or TLS problem made the server close a
/// connection.
///
/// In TLS 1.3, the server checks the client certificate after the client considers the handshake
/// complete, and the HTTP/2 layer below `etcd_client` discards the resulting alert. This connection
/// therefore sends nothing and only reads.
pub(super) async fn diagnose_tls_problem(url: &str, config: ClientConfig) -> Option<TlsProblem> {
    let error = timeout(TLS_PROBE_TIMEOUT, probe_handshake(url, config)).await.ok()??;
    classify_tls_error(&error)
}

/// Tries a TLS handshake with the server at `url`, whatever the URL's scheme, and returns whether
/// it answers in TLS.
pub(super) async fn server_uses_tls(url: &str) -> bool {
    let Ok(builder) = certificates::rustls_config_builder() else { return false };
    let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let Ok(Some(error)) = timeout(TLS_PROBE_TIMEOUT, probe_handshake(url, config)).await else {
        return false;
    };
    matches!(as_rustls_error(&error), Some(Error::InvalidCertificate(_) | Error::AlertReceived(_)))
}

/// Makes a TLS handshake, then reads without sending. Returns the error that ends the connection,
/// if any.
async fn probe_handshake(url: &str, config: ClientConfig) -> Option<io::Error> {
    match shake_hands(url, config).await? {
        Ok(mut stream) => stream.read(&mut [0; 1]).await.err(),
        Err(error) => Some(error),
    }
}

/// Returns `None` if nothing accepts a connection at `url`.
pub(super) async fn shake_hands(
    url: &str,
    mut config: ClientConfig,
) -> Option<io::Result<TlsStream<TcpStream>>> {
    config.alpn_protocols = vec![b"h2".to_vec()];
    let authority = url.split("://").nth(1)?.split('/').next()?;
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).ok()?;
    let stream = TcpStream::connect(authority).await.ok()?;
    Some(TlsConnector::from(Arc::new(config)).connect(name, stream).await)
}

/// Returns the certificate or protocol problem that `error` describes, if any. After such an error
/// the request has had no effect, because the server never read it.
pub(super) fn classify_tls_error(error: &(dyn StdError + 'static)) -> Option<TlsProblem> {
    match as_rustls_error(error)? {
        Error::InvalidCertificate(why) => Some(TlsProblem::Certificate(why.clone())),
        Error::AlertReceived(alert) => classify_alert(*alert),
        Error::InvalidMessage(_) | Error::InappropriateMessage { .. } => {
            Some(TlsProblem::ServerLacksTls)
        }
        Error::PeerIncompatible(why) => Some(TlsProblem::Incompatible(why.clone())),
        Error::NoApplicationProtocol => Some(TlsProblem::NoHttp2),
        _ => None,
    }
}

/// Extracts the rustls error from `error`. An I/O error can wrap one without exposing it as its
/// `source`.
fn as_rustls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    error.downcast_ref().or_else(|| inner?.downcast_ref())
}

fn describe_server_certificate_error(why: &CertificateError) -> String {
    match why {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired: renew it there (or is this machine's clock wrong?)".into()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate is not valid yet: is a clock wrong?".into()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is not signed by the CA given".into()
        }
        CertificateError::NotValidForNameContext { presented, .. } => format!(
            "its certificate is for {}, not for the name in this endpoint",
            if presented.is_empty() {
                "no host".to_owned()
            } else {
                presented.join(", ").replace("DnsName(\"", "").replace("\")", "")
            }
        ),
        CertificateError::NotValidForName => {
            "its certificate is not for the name in this endpoint".into()
        }
        other => format!("its certificate is not valid ({other})"),
    }
}

/// Interprets a TLS alert from the server. An alert about certificates can only arrive before the
/// server has read our request.
fn classify_alert(alert: AlertDescription) -> Option<TlsProblem> {
    let why = match alert {
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
            "it wants a client certificate"
        }
        AlertDescription::CertificateExpired => "our client certificate has expired",
        AlertDescription::UnknownCA => "our client certificate is not signed by its CA",
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => {
            "it does not accept our client certificate (expired? another CA? none given?)"
        }
        AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion => {
            "the server's TLS settings are incompatible with ours"
        }
        _ => return None,
    };
    Some(TlsProblem::Alert { alert, meaning: why })
}
