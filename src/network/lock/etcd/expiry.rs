//! Finds the certificates that etcd's members show, and ours.

use std::{net::IpAddr, sync::Arc};

use futures_util::future::join_all;
use lockkeeper_fleet::certificates::CertificateDates;
use lockkeeper_host::clock;
use tokio::time::timeout;
use tokio_rustls::rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use super::{EtcdConnectionSettings, EtcdStore, location::MEMBER_QUERY_TIMEOUT, tls};
use crate::expiry::{dates_of_chain, dates_of_file};

impl EtcdStore {
    /// Looks at the peer port only of a member on this machine, because firewalls keep clients from the others.
    pub(crate) async fn certificates(&self, own: &[IpAddr]) -> Vec<CertificateDates> {
        let access = self.pool.access();
        if access.ca_file.is_none() {
            return Vec::new();
        }
        let members = self.inspect_cluster(own).await.map_or_default(|cluster| cluster.members);
        let is_member_url =
            |url: &&String| members.iter().any(|member| member.client_urls.contains(url));
        let local = members.iter().filter(|member| member.is_local());
        let urls = (access.endpoints.iter().filter(|url| !is_member_url(url)))
            .chain(members.iter().filter_map(|member| member.client_urls.first()))
            .chain(local.filter_map(|member| member.peer_urls.first()));
        let served = join_all(urls.map(|url| access.served_certificates(url))).await;
        served.into_iter().flatten().flatten().chain(access.own_certificates()).collect()
    }
}

impl EtcdConnectionSettings {
    fn own_certificates(&self) -> Vec<CertificateDates> {
        let dates = |file| dates_of_file("the client certificate", file, self.ca_file.as_deref());
        self.cert_file.as_deref().map_or_default(dates)
    }

    /// Says which of our certificates has expired. etcd's refusal does not.
    pub(super) fn describe_expired_certificate(&self) -> Option<String> {
        let now = clock::wall_clock_now();
        let expired = self.own_certificates().into_iter().find(|dates| dates.has_expired(now))?;
        Some(format!("{}: renew it", expired.warning(now)?))
    }

    async fn served_certificates(&self, url: &str) -> Option<Vec<CertificateDates>> {
        url.starts_with("https://").then_some(())?;
        let mut config = self.load_certificates(url).ok()?.rustls_config().ok()?;
        config.dangerous().set_certificate_verifier(Arc::new(AnyCertificate));
        let stream =
            timeout(MEMBER_QUERY_TIMEOUT, tls::shake_hands(url, config)).await.ok()??.ok()?;
        let chain = stream.get_ref().1.peer_certificates()?;
        Some(dates_of_chain(
            &format!("the certificate of etcd at {url}"),
            chain,
            self.ca_file.as_deref(),
        ))
    }
}

/// Accepts an expired certificate, or one of the peers' own CA, so that its dates can be read. Nothing is sent on
/// such a connection.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}
