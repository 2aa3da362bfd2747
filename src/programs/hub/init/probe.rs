//! Tests whether the hub on this machine runs with the certificate and the tokens that `init` prints.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use lockkeeper_lock::fleetlock::{join::machine_token, wire::HUB_GROUP_URL_PATH};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{self, WebPkiSupportedAlgorithms, aws_lc_rs},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{certificate::Certificate, files::PreparedHub};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks that the hub's listeners present its certificate and accept its newest tokens. Connects
/// only to this machine, which may be unable to reach itself at the address in the join string.
pub async fn probe_running_hub(hub: &PreparedHub) -> Result<(), String> {
    let lock = [&hub.join, &hub.admin_join].map(|join| {
        (hub.settings.listen, hub.settings.tls.clone(), machine_token(&join.token, "init"))
    });
    let page = hub.settings.view.as_ref().map(|view| view.listen);
    let page = page.map(|listen| {
        (listen, hub.settings.page_tls(), hub.viewer_token.clone().unwrap_or_default())
    });
    for (listen, tls, token) in lock.into_iter().chain(page) {
        let certificate = tls
            .map(|tls| Certificate::read(&tls.cert_file))
            .transpose()
            .map_err(|error| error.to_string())?;
        let why = match timeout(PROBE_TIMEOUT, is_accepted(listen, certificate, &token)).await {
            Ok(Ok(true)) => continue,
            Ok(Ok(false)) => "the token is refused".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the request timed out".to_owned(),
        };
        return Err(format!("port {}: {why}", listen.port()));
    }
    Ok(())
}

/// Sends an incomplete request, which has no effect. Both listeners check the token first.
async fn is_accepted(
    listen: SocketAddr,
    certificate: Option<Certificate>,
    token: &str,
) -> io::Result<bool> {
    let addresses = if listen.ip().is_unspecified() {
        let port = listen.port();
        vec![SocketAddr::from((Ipv4Addr::LOCALHOST, port)), (Ipv6Addr::LOCALHOST, port).into()]
    } else {
        vec![listen]
    };
    let stream = TcpStream::connect(addresses.as_slice()).await?;
    let Some(Certificate(certificate)) = certificate else {
        return send_token(stream, token).await;
    };
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = PinnedCertificateVerifier {
        certificate,
        algorithms: provider.signature_verification_algorithms,
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    let name = ServerName::from(stream.peer_addr()?.ip());
    send_token(TlsConnector::from(Arc::new(config)).connect(name, stream).await?, token).await
}

async fn send_token(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    token: &str,
) -> io::Result<bool> {
    let request = format!(
        "POST {HUB_GROUP_URL_PATH} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\
            Content-Length: 0\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut status_line = [0_u8; 12];
    stream.read_exact(&mut status_line).await?;
    Ok(!status_line.ends_with(b" 401"))
}

/// Accepts only one certificate, so that another program on the hub's port gets no token.
#[derive(Debug)]
struct PinnedCertificateVerifier {
    certificate: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCertificateVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if *certificate == self.certificate {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
