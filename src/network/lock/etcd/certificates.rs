//! Reads and validates the certificates and keys for etcd, and builds TLS configurations from them.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use etcd_client::{Certificate, Identity, TlsOptions};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ConfigBuilder, Error, RootCertStore, WantsVerifier};

use super::access_error::{CredentialFileProblem, EtcdConnectionSetupError};

/// The trusted CAs and the client certificate for a TLS connection. The PEM text is kept because
/// `etcd_client` accepts no other form.
pub(super) struct EtcdTlsCertificates {
    ca: Vec<u8>,
    roots: RootCertStore,
    identity: Option<ClientCertificate>,
}

/// A client certificate and its private key, both as PEM text and parsed.
struct ClientCertificate {
    cert: Vec<u8>,
    key: Vec<u8>,
    chain: Vec<CertificateDer<'static>>,
    private_key: PrivateKeyDer<'static>,
}

impl EtcdTlsCertificates {
    /// Reads the CA file and, if given, the client certificate and its key. Errors name the faulty
    /// file.
    pub(super) fn read(
        ca: &Path,
        identity: Option<(&Path, &Path)>,
    ) -> Result<Self, EtcdConnectionSetupError> {
        let role = "CA file";
        let text = read_credential_file(role, ca)?;
        let mut roots = RootCertStore::empty();
        for authority in parse_certificates(role, ca, &text)? {
            let bad = |cause| {
                credential_file_error(role, ca, CredentialFileProblem::BadCertificate(cause))
            };
            roots.add(authority).map_err(bad)?;
        }
        let certificates = Self { ca: text, roots, identity: None };
        let Some((cert, key)) = identity else { return Ok(certificates) };
        let certificates =
            Self { identity: Some(ClientCertificate::read(cert, key)?), ..certificates };
        certificates.rustls_config().map(|_| certificates).map_err(|cause| {
            EtcdConnectionSetupError::KeyMismatch {
                cert: cert.into(),
                key: key.into(),
                cause: Box::new(cause),
            }
        })
    }

    /// Returns the TLS options for `etcd_client`.
    pub(super) fn tls_options(&self) -> TlsOptions {
        let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(&self.ca));
        match &self.identity {
            Some(own) => tls.identity(Identity::from_pem(&own.cert, &own.key)),
            None => tls,
        }
    }

    /// Returns a rustls configuration for direct connections, which diagnose TLS problems.
    pub(super) fn rustls_config(&self) -> Result<ClientConfig, Error> {
        let config = rustls_config_builder()?.with_root_certificates(self.roots.clone());
        match &self.identity {
            Some(own) => {
                config.with_client_auth_cert(own.chain.clone(), own.private_key.clone_key())
            }
            None => Ok(config.with_no_client_auth()),
        }
    }
}

impl ClientCertificate {
    fn read(cert: &Path, key: &Path) -> Result<Self, EtcdConnectionSetupError> {
        let (text, secret_text) = (
            read_credential_file("client certificate", cert)?,
            read_credential_file("key file", key)?,
        );
        let chain = parse_certificates("client certificate", cert, &text)?;
        let secret = PrivateKeyDer::from_pem_slice(&secret_text)
            .map_err(|_| credential_file_error("key file", key, CredentialFileProblem::NoKey))?;
        Ok(Self { cert: text, key: secret_text, chain, private_key: secret })
    }
}

/// Starts a rustls client configuration with the aws-lc-rs crypto provider.
pub(super) fn rustls_config_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
}

/// Parses the certificates in `pem`, and fails if there are none.
fn parse_certificates(
    role: &'static str,
    path: &Path,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, EtcdConnectionSetupError> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let found = found
        .map_err(|cause| credential_file_error(role, path, CredentialFileProblem::NotPem(cause)))?;
    if found.is_empty() {
        return Err(credential_file_error(role, path, CredentialFileProblem::NoCertificate));
    }
    Ok(found)
}

/// Reads a credential file. `role` describes the file in errors, for example "CA file".
pub(super) fn read_credential_file(
    role: &'static str,
    path: &Path,
) -> Result<Vec<u8>, EtcdConnectionSetupError> {
    fs::read(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => credential_file_error(role, path, CredentialFileProblem::Missing),
        ErrorKind::PermissionDenied => {
            credential_file_error(role, path, CredentialFileProblem::Denied)
        }
        _ => credential_file_error(role, path, CredentialFileProblem::Unreadable(error)),
    })
}

pub(super) fn credential_file_error(
    role: &'static str,
    path: &Path,
    problem: CredentialFileProblem,
) -> EtcdConnectionSetupError {
    EtcdConnectionSetupError::File { role, path: path.into(), problem }
}
