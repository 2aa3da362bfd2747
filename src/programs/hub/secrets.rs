//! The hub's TLS certificates, and the tokens and CAs that authenticate its clients. They are read
//! from files at startup and on reload.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use hmac::{Hmac, KeyInit as _, Mac as _};
use lockkeeper_config::hub::{HubSettings, HubTlsSettings};
use lockkeeper_lock::fleetlock::join::{MIN_TOKEN_LEN, machine_token, node_id_in_machine_token};
use rustls::{
    RootCertStore, ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::WebPkiClientVerifier,
};
use sha2::Sha256;
use tokio_rustls::TlsAcceptor;

use super::rights::ClientRole;

/// A token, key or certificate file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    #[error("cannot read {path}")]
    Unreadable { path: PathBuf, source: io::Error },
    /// The file was read, but its content is invalid.
    #[error("{path} {what}")]
    InvalidContent {
        path: PathBuf,
        /// The problem with the file, phrased to follow its path in a sentence.
        what: String,
    },
    /// The certificate, key and CA do not form a valid TLS configuration.
    #[error("the certificate in {path} cannot be used")]
    Tls {
        /// Path of the certificate file.
        path: PathBuf,
        source: rustls::Error,
    },
}

/// The bearer tokens and TLS configuration of one of the hub's listeners.
#[derive(Default)]
pub struct ListenerSecrets {
    /// The bearer tokens that clients or viewers share. Without these and `join_tokens`, no token is
    /// required.
    tokens: Option<Vec<String>>,
    /// The secrets from which machine tokens are derived. They are no bearer tokens themselves.
    join_tokens: Option<Vec<String>>,
    admin_tokens: Option<Vec<String>>,
    /// The TLS acceptor, or `None` for plain HTTP.
    pub(super) tls: Option<TlsAcceptor>,
    /// The CAs of which one must have signed a client's certificate; empty if clients need no
    /// certificate.
    client_cas: Vec<CertificateDer<'static>>,
}

impl std::fmt::Debug for ListenerSecrets {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let tokens = self.tokens.as_ref().map(Vec::len);
        out.debug_struct("Secrets")
            .field("tokens", &tokens)
            .field("tls", &self.tls.is_some())
            .finish_non_exhaustive()
    }
}

impl ListenerSecrets {
    /// Loads the secrets of the FleetLock listener from the files that the configuration names.
    pub fn load_for_fleetlock(hub: &HubSettings) -> Result<Self, SecretsError> {
        let tokens = hub.token_file.as_deref().map(read_tokens).transpose()?;
        let mut secrets = Self { tokens, ..Self::default() };
        // These two files may be empty, so that deleting the last line revokes it.
        if let Some(path) = &hub.join_token_file {
            secrets.join_tokens = Some(secrets.require_distinct(path, read_token_lines(path)?)?);
        }
        if let Some(path) = &hub.admin_token_file {
            secrets.admin_tokens = Some(secrets.require_distinct(path, read_token_lines(path)?)?);
        }
        let tls = hub.tls.as_ref().map(load_tls_acceptor).transpose()?;
        let ca_file = hub.tls.as_ref().and_then(|tls| tls.client_ca_file.as_deref());
        let client_cas = ca_file.map(read_certificates).transpose()?.unwrap_or_default();
        Ok(Self { tls, client_cas, ..secrets })
    }

    /// Returns the `tokens` of the file at `path`, unless one of them already has another role.
    fn require_distinct(
        &self,
        path: &Path,
        tokens: Vec<String>,
    ) -> Result<Vec<String>, SecretsError> {
        for (key, known) in [
            ("auth.token_file", &self.tokens),
            ("auth.join_token_file", &self.join_tokens),
            ("auth.admin_token_file", &self.admin_tokens),
        ] {
            if known.iter().flatten().any(|token| tokens.contains(token)) {
                let what = format!("shares a token with {key}: give each file its own");
                return Err(SecretsError::InvalidContent { path: path.to_owned(), what });
            }
        }
        Ok(tokens)
    }

    /// Loads the secrets of the web page's listener. A viewer's credentials must not allow taking a
    /// slot, so the tokens must differ from those in `lock`, and no client certificate is
    /// requested.
    pub fn load_for_web_page(hub: &HubSettings, lock: &Self) -> Result<Self, SecretsError> {
        let Some(view) = &hub.view else {
            // No page is configured, so reject every request.
            return Ok(Self { tokens: Some(Vec::new()), ..Self::default() });
        };
        let read_own_tokens = |path: &Path| lock.require_distinct(path, read_tokens(path)?);
        let tokens = view.token_file.as_deref().map(read_own_tokens).transpose()?;
        let tls = hub
            .tls
            .clone()
            .map(|files| load_tls_acceptor(&HubTlsSettings { client_ca_file: None, ..files }))
            .transpose()?;
        Ok(Self { tokens, tls, ..Self::default() })
    }

    /// Returns the role of a lock client that sends this `Authorization` header, or why it has none.
    pub(super) fn authenticate_client(
        &self,
        authorization: Option<&[u8]>,
    ) -> Result<ClientRole, &'static str> {
        let presented = bearer_token(authorization).unwrap_or_default();
        let admin_tokens = self.admin_tokens.as_deref().unwrap_or_default();
        if is_listed(admin_tokens, presented) {
            return Ok(ClientRole::Administrator);
        }
        if self.tokens.as_deref().is_some_and(|tokens| is_listed(tokens, presented)) {
            return Ok(ClientRole::Shared);
        }
        if (self.join_tokens.is_some() || self.admin_tokens.is_some())
            && let Some(node) = str::from_utf8(presented).ok().and_then(node_id_in_machine_token)
        {
            let is_derived_from = |secrets: &[String]| {
                let derived: Vec<_> = secrets.iter().map(|key| machine_token(key, node)).collect();
                is_listed(&derived, presented)
            };
            return if is_derived_from(admin_tokens) {
                Ok(ClientRole::Administrator)
            } else if is_derived_from(self.join_tokens.as_deref().unwrap_or_default()) {
                Ok(ClientRole::Machine(node.to_owned()))
            } else {
                Err(
                    "the join string of this machine is wrong or was revoked: run `rebootctl join` with the \
                    string that `lockkeeper-hub init` prints on the hub",
                )
            };
        }
        // Adding `auth.admin_token_file` to a hub must not lock its clients out, nor may adding
        // `auth.join_token_file` lock out those that a certificate authenticates.
        match (&self.tokens, &self.join_tokens) {
            (None, _) if !self.client_cas.is_empty() => Ok(ClientRole::Shared),
            (None, None) => Ok(ClientRole::Anonymous),
            _ => Err("this server requires a token: Authorization: Bearer …"),
        }
    }

    /// Returns whether a connection that was accepted under the `earlier` secrets would still pass
    /// the TLS handshake.
    pub(super) fn trusts_handshake_of(&self, earlier: &Self) -> bool {
        let same_cas = !earlier.client_cas.is_empty()
            && earlier.client_cas.iter().all(|ca| self.client_cas.contains(ca));
        self.tls.is_some() == earlier.tls.is_some() && (self.client_cas.is_empty() || same_cas)
    }

    /// Like [`Self::is_authorized`], but also accepts the token as an HTTP Basic password, which is
    /// all that a browser can send.
    pub(super) fn is_browser_authorized(&self, authorization: Option<&[u8]>) -> bool {
        let as_bearer = || {
            let (scheme, encoded) = authorization?.split_at_checked(6)?;
            let pair =
                STANDARD.decode(encoded).ok().filter(|_| scheme.eq_ignore_ascii_case(b"basic "))?;
            Some([b"Bearer ", pair.splitn(2, |byte| *byte == b':').nth(1)?].concat())
        };
        self.is_authorized(as_bearer().as_deref().or(authorization))
    }

    /// Returns whether a viewer's request with this `Authorization` header may be served.
    fn is_authorized(&self, authorization: Option<&[u8]>) -> bool {
        let Some(tokens) = &self.tokens else { return true };
        bearer_token(authorization).is_some_and(|presented| is_listed(tokens, presented))
    }
}

fn bearer_token(authorization: Option<&[u8]>) -> Option<&[u8]> {
    let (scheme, token) = authorization?.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then_some(token)
}

fn is_listed(tokens: &[String], presented: &[u8]) -> bool {
    // Compare against every token, so that the timing does not reveal which one matches.
    let match_count =
        tokens.iter().filter(|token| constant_time_eq(token.as_bytes(), presented)).count();
    match_count > 0
}

/// Compares two tokens in a time that does not depend on where they differ.
fn constant_time_eq(token: &[u8], presented: &[u8]) -> bool {
    let tag = |text: &[u8]| {
        let mut mac = Hmac::<Sha256>::new_from_slice(token).ok()?;
        mac.update(text);
        Some(mac)
    };
    let (Some(own), Some(theirs)) = (tag(token), tag(presented)) else { return false };
    theirs.verify(&own.finalize().into_bytes()).is_ok()
}

/// Like [`read_token_lines`], but requires at least one token.
pub(super) fn read_tokens(path: &Path) -> Result<Vec<String>, SecretsError> {
    let tokens = read_token_lines(path)?;
    if tokens.is_empty() {
        let what = "has no token".to_owned();
        return Err(SecretsError::InvalidContent { path: path.to_owned(), what });
    }
    Ok(tokens)
}

/// Reads the tokens in a file, one per line. Several are allowed so that a new token can be
/// distributed before the old one is removed.
fn read_token_lines(path: &Path) -> Result<Vec<String>, SecretsError> {
    let invalid =
        |what: &str| SecretsError::InvalidContent { path: path.to_owned(), what: what.to_owned() };
    let text = String::from_utf8(read_secret_file(path)?).map_err(|_| invalid("is not text"))?;
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let tokens: Vec<String> = lines.map(str::to_owned).collect();
    if tokens.iter().any(|token| token.len() < MIN_TOKEN_LEN) {
        return Err(invalid(&format!("has a token of less than {MIN_TOKEN_LEN} characters")));
    }
    if !tokens.iter().all(|token| token.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err(invalid("has a token with characters other than printable ASCII"));
    }
    Ok(tokens)
}

fn load_tls_acceptor(files: &HubTlsSettings) -> Result<TlsAcceptor, SecretsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let tls_error = |source| SecretsError::Tls { path: files.cert_file.clone(), source };
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(tls_error)?;
    let builder = match &files.client_ca_file {
        Some(path) => {
            let invalid = |what| SecretsError::InvalidContent { path: path.clone(), what };
            let mut roots = RootCertStore::empty();
            for cert in read_certificates(path)? {
                roots
                    .add(cert)
                    .map_err(|error| invalid(format!("has a bad certificate: {error}")))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
                .build()
                .map_err(|error| invalid(error.to_string()))?;
            builder.with_client_cert_verifier(verifier)
        }
        None => builder.with_no_client_auth(),
    };
    let key =
        PrivateKeyDer::from_pem_slice(&read_secret_file(&files.key_file)?).map_err(|error| {
            let what = format!("has no private key in PEM form ({error})");
            SecretsError::InvalidContent { path: files.key_file.clone(), what }
        })?;
    let mut config =
        builder.with_single_cert(read_certificates(&files.cert_file)?, key).map_err(tls_error)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

pub(super) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, SecretsError> {
    let invalid = |what: String| SecretsError::InvalidContent { path: path.to_owned(), what };
    let text = read_secret_file(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found =
        found.map_err(|error| invalid(format!("has a certificate that is not PEM ({error})")))?;
    if found.is_empty() {
        return Err(invalid("has no certificate in PEM form".to_owned()));
    }
    Ok(found)
}

fn read_secret_file(path: &Path) -> Result<Vec<u8>, SecretsError> {
    fs::read(path).map_err(|source| SecretsError::Unreadable { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_secrets_with_tokens(tokens: &[&str]) -> ListenerSecrets {
        ListenerSecrets {
            tokens: Some(tokens.iter().map(|t| (*t).to_owned()).collect()),
            ..ListenerSecrets::default()
        }
    }

    #[test]
    fn only_listed_tokens_are_authorized() {
        let secrets = sample_secrets_with_tokens(&["0123456789abcdef", "fedcba9876543210"]);
        for good in ["Bearer 0123456789abcdef", "bearer fedcba9876543210"] {
            assert!(secrets.is_authorized(Some(good.as_bytes())), "{good}");
        }
        for bad in [
            "Bearer 0123456789abcdee",
            "Bearer 0123456789abcde",
            "Bearer 0123456789abcdef0",
            "Bearer ",
            "Basic 0123456789abcdef",
            "0123456789abcdef",
            "",
        ] {
            assert!(!secrets.is_authorized(Some(bad.as_bytes())), "{bad}");
        }
        assert!(!secrets.is_authorized(None));
        assert!(ListenerSecrets::default().is_authorized(None));
    }

    #[test]
    fn a_certificate_suffices_unless_shared_tokens_are_required_too() {
        let mut secrets = ListenerSecrets {
            join_tokens: Some(vec!["0123456789abcdef".to_owned()]),
            client_cas: vec![CertificateDer::from(vec![0_u8])],
            ..ListenerSecrets::default()
        };
        assert_eq!(secrets.authenticate_client(None), Ok(ClientRole::Shared));
        secrets.tokens = Some(vec!["fedcba9876543210".to_owned()]);
        assert!(secrets.authenticate_client(None).is_err());
    }

    #[test]
    fn a_file_with_a_weak_token_or_none_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        for text in ["", "\n\n", "short\n", "0123456789abcdef 0\n", "0123456789abcdef\nshort"] {
            fs::write(&path, text).unwrap();
            assert!(read_tokens(&path).is_err(), "{text:?}");
        }
        fs::write(&path, "\n0123456789abcdef\nfedcba9876543210\n").unwrap();
        assert_eq!(read_tokens(&path).unwrap().len(), 2);
        assert!(matches!(
            read_tokens(&dir.path().join("no")),
            Err(SecretsError::Unreadable { .. })
        ));
    }
}
