//! Errors in the settings and credential files for connecting to etcd.

use std::{io, path::PathBuf};

use tokio_rustls::rustls::{self, pki_types::pem};

/// Why no connection to etcd can be set up. `Display` includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum EtcdConnectionSetupError {
    #[error("the etcd endpoints mix http and https: use the same scheme for all of them")]
    MixedSchemes,
    #[error("a client certificate and its key go together: give both or none")]
    IncompleteClientCertificate,
    #[error("a user and a password file go together: give both or none")]
    IncompleteCredentials,
    #[error("certificates are of no use with http endpoints: write https://")]
    CertificatesWithHttp,
    #[error(
        "{url}: https needs the certificate of the CA that signed etcd's: set etcd.ca_file, or give --cacert"
    )]
    NoCa { url: String },
    #[error("{role} {}: {problem}", path.display())]
    File { role: &'static str, path: PathBuf, problem: CredentialFileProblem },
    #[error("client certificate {} and key {} do not go together ({cause})", cert.display(), key.display())]
    KeyMismatch { cert: PathBuf, key: PathBuf, cause: Box<rustls::Error> },
}

/// Why a certificate, key or password file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialFileProblem {
    #[error("no such file")]
    Missing,
    #[error(
        "permission denied: for the agent, `chown root:lockkeeper` and `chmod 640` it; for the hub, the \
         group is lockkeeper-hub"
    )]
    Denied,
    #[error("cannot be read ({0})")]
    Unreadable(io::Error),
    #[error("not PEM ({0})")]
    NotPem(pem::Error),
    #[error("no certificate in it (PEM)")]
    NoCertificate,
    #[error("a certificate in it is bad ({0})")]
    BadCertificate(rustls::Error),
    #[error("no private key in it (PEM, not encrypted)")]
    NoKey,
    #[error("not UTF-8")]
    NotUtf8,
    #[error("it must hold the password, on one line")]
    NotOneLine,
}
