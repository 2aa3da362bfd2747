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

use super::access_error::{AccessError, FileProblem};

/// The trusted CAs and the client certificate for a TLS connection. The PEM text is kept because
/// `etcd_client` accepts no other form.
pub(super) struct Certificates {
    ca: Vec<u8>,
    roots: RootCertStore,
    own: Option<Own>,
}

/// A client certificate and its private key, both as PEM text and parsed.
struct Own {
    cert: Vec<u8>,
    key: Vec<u8>,
    chain: Vec<CertificateDer<'static>>,
    secret: PrivateKeyDer<'static>,
}

impl Certificates {
    /// Reads the CA file and, if given, the client certificate and its key. Errors name the faulty
    /// file.
    pub(super) fn read(ca: &Path, own: Option<(&Path, &Path)>) -> Result<Self, AccessError> {
        let what = "CA file";
        let text = read(what, ca)?;
        let mut roots = RootCertStore::empty();
        for authority in certificates(what, ca, &text)? {
            let bad = |cause| of(what, ca, FileProblem::BadCertificate(cause));
            roots.add(authority).map_err(bad)?;
        }
        let certificates = Self { ca: text, roots, own: None };
        let Some((cert, key)) = own else { return Ok(certificates) };
        let certificates = Self { own: Some(Own::read(cert, key)?), ..certificates };
        certificates.config().map(|_| certificates).map_err(|cause| AccessError::KeyMismatch {
            cert: cert.into(),
            key: key.into(),
            cause: Box::new(cause),
        })
    }

    /// Returns the TLS options for `etcd_client`.
    pub(super) fn options(&self) -> TlsOptions {
        let tls = TlsOptions::new().ca_certificate(Certificate::from_pem(&self.ca));
        match &self.own {
            Some(own) => tls.identity(Identity::from_pem(&own.cert, &own.key)),
            None => tls,
        }
    }

    /// Returns a rustls configuration for direct connections, which diagnose TLS problems.
    pub(super) fn config(&self) -> Result<ClientConfig, Error> {
        let config = builder()?.with_root_certificates(self.roots.clone());
        match &self.own {
            Some(own) => config.with_client_auth_cert(own.chain.clone(), own.secret.clone_key()),
            None => Ok(config.with_no_client_auth()),
        }
    }
}

impl Own {
    fn read(cert: &Path, key: &Path) -> Result<Self, AccessError> {
        let (text, secret_text) = (read("client certificate", cert)?, read("key file", key)?);
        let chain = certificates("client certificate", cert, &text)?;
        let secret = PrivateKeyDer::from_pem_slice(&secret_text)
            .map_err(|_| of("key file", key, FileProblem::NoKey))?;
        Ok(Self { cert: text, key: secret_text, chain, secret })
    }
}

/// Starts a rustls client configuration with the aws-lc-rs crypto provider.
pub(super) fn builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
}

/// Parses the certificates in `pem`, and fails if there are none.
fn certificates(
    what: &'static str,
    path: &Path,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, AccessError> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|cause| of(what, path, FileProblem::NotPem(cause)))?;
    if found.is_empty() {
        return Err(of(what, path, FileProblem::NoCertificate));
    }
    Ok(found)
}

/// Reads a credential file. `role` describes the file in errors, for example "CA file".
pub(super) fn read(what: &'static str, path: &Path) -> Result<Vec<u8>, AccessError> {
    fs::read(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => of(what, path, FileProblem::Missing),
        ErrorKind::PermissionDenied => of(what, path, FileProblem::Denied),
        _ => of(what, path, FileProblem::Unreadable(error)),
    })
}

pub(super) fn of(role: &'static str, path: &Path, problem: FileProblem) -> AccessError {
    AccessError::File { role, path: path.into(), problem }
}
