//! The hub's TLS certificates, and the tokens and CAs that authenticate its clients. They are read
//! from files at startup and on reload.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use lockkeeper_config::hub::{HubSettings, HubTlsSettings};
use lockkeeper_fleet::certificates::CertificateDates;
use lockkeeper_lock::{
    expiry::{dates_of_ca_file, dates_of_file},
    fleetlock::{
        access::{AnnouncedAddress, HubAddress},
        join::{machine_token, node_id_in_machine_token},
    },
};
use rustls::{
    RootCertStore, ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::WebPkiClientVerifier,
};
use tokio_rustls::TlsAcceptor;

use super::{
    rights::{Caller, ClientRole},
    secrets_error::{SecretsError, invalid_content, read_secret_file},
    signatures::Signed,
    tokens::{TokenLine, find_line, read_token_lines, read_tokens},
};

/// Lists the machines that the hub refuses: a node id at the start of each line.
pub(super) const REVOKED_FILE: &str = "revoked-machines";
/// Has the [`HubAddress`] that the hub announces, as JSON.
pub(super) const NEXT_ADDRESS_FILE: &str = "next-address.json";

/// Returns the path of one of the two files above, which are kept with the join tokens.
pub(super) fn beside_join_tokens(hub: &HubSettings, name: &str) -> Option<PathBuf> {
    Some(hub.join_token_file.as_ref()?.with_file_name(name))
}

/// The bearer tokens and TLS configuration of one of the hub's listeners.
#[derive(Default)]
pub struct ListenerSecrets {
    /// The bearer tokens that clients or viewers share. Without these and `join_tokens`, no token is
    /// required.
    tokens: Option<Vec<TokenLine>>,
    /// The secrets from which machine tokens are derived. They are no bearer tokens themselves.
    join_tokens: Option<Vec<TokenLine>>,
    admin_tokens: Option<Vec<TokenLine>>,
    revoked_machines: BTreeSet<String>,
    /// The setting `auth.strict`.
    is_strict: bool,
    pub(super) next_address: Option<HubAddress>,
    /// The TLS acceptor, or `None` for plain HTTP.
    pub(super) tls: Option<TlsAcceptor>,
    /// The CAs of which one must have signed a client's certificate; empty if clients need no
    /// certificate.
    client_cas: Vec<CertificateDer<'static>>,
    /// The dates of both listeners' certificates, as they were loaded. Only the lock's listener has them.
    pub(super) certificates: Vec<CertificateDates>,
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
        let read_if_present = |name| {
            let path = beside_join_tokens(hub, name).filter(|path| path.exists());
            path.map(|path| Ok((read_secret_file(&path)?, path))).transpose()
        };
        if let Some((text, _)) = read_if_present(REVOKED_FILE)? {
            let text = String::from_utf8_lossy(&text);
            let ids = text.lines().filter_map(|line| line.split_whitespace().next());
            secrets.revoked_machines = ids.map(str::to_owned).collect();
        }
        if let Some((text, path)) = read_if_present(NEXT_ADDRESS_FILE)? {
            let damaged = |error| invalid_content(&path, format!("is damaged ({error})"));
            secrets.next_address = Some(serde_json::from_slice(&text).map_err(damaged)?);
        }
        for files in hub.tls.iter().chain(&hub.page_tls()) {
            secrets.certificates.extend(dates_of_file("the certificate", &files.cert_file, None));
        }
        secrets.certificates.extend(ca_file.into_iter().flat_map(dates_of_ca_file));
        Ok(Self { tls, client_cas, is_strict: hub.strict, ..secrets })
    }

    /// Returns each token file's key and lines.
    pub(super) fn token_files(&self) -> [(&'static str, &[TokenLine]); 3] {
        [
            ("auth.token_file", &self.tokens),
            ("auth.join_token_file", &self.join_tokens),
            ("auth.admin_token_file", &self.admin_tokens),
        ]
        .map(|(key, lines)| (key, lines.as_deref().unwrap_or_default()))
    }

    /// Returns the token that the machine `node` would get from the newest join string.
    pub(super) fn ordinary_token_of(&self, node: &str) -> Option<String> {
        Some(machine_token(&self.join_tokens.as_ref()?.last()?.token, node))
    }

    /// Returns the next address, with proofs for the administrators' tokens of the machine `node`.
    pub(super) fn announcement_for(&self, node: Option<&str>) -> Option<AnnouncedAddress> {
        let address = self.next_address.clone()?;
        let proof = |line: &TokenLine| Some(address.proof(&machine_token(&line.token, node?)));
        let proofs = self.admin_tokens.iter().flatten().filter_map(proof).collect();
        Some(AnnouncedAddress { address, proofs })
    }

    /// Signs with the token that a backup most likely has, too.
    pub(super) fn sign(&self, content: Signed<'_>) -> Option<String> {
        let line = self.admin_tokens.iter().flatten().find(|line| line.name.is_none())?;
        Some(content.signature(&line.token))
    }

    pub(super) fn has_signed(&self, content: Signed<'_>, signature: Option<&str>) -> bool {
        let sign = |token: &str| content.signature(token);
        signature.is_some_and(|signature| {
            find_line(self.admin_tokens.as_deref(), signature.as_bytes(), sign).is_some()
        })
    }

    /// Returns the `tokens` of the file at `path`, unless one of them already has another role.
    fn require_distinct(
        &self,
        path: &Path,
        tokens: Vec<TokenLine>,
    ) -> Result<Vec<TokenLine>, SecretsError> {
        for (key, known) in self.token_files() {
            if known.iter().any(|known| tokens.iter().any(|new| new.token == known.token)) {
                let what = format!("shares a token with {key}: give each file its own");
                return Err(invalid_content(path, what));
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
        let tls = hub.page_tls().as_ref().map(load_tls_acceptor).transpose()?;
        // Where the lock asks for a certificate, an administrator's token alone must not be enough.
        let admin_tokens = lock.admin_tokens.clone().filter(|_| lock.client_cas.is_empty());
        Ok(Self { tokens, admin_tokens, tls, is_strict: hub.strict, ..Self::default() })
    }

    /// Returns the lock client that sends this `Authorization` header, or why it is refused.
    pub(super) fn authenticate_client(
        &self,
        authorization: Option<&[u8]>,
    ) -> Result<Caller, &'static str> {
        let presented = bearer_token(authorization).unwrap_or_default();
        let caller = |role, line: Option<&TokenLine>, node: Option<&str>| Caller {
            role,
            name: line.and_then(|line| line.name.clone()),
            node: node.map(str::to_owned),
            token: line.map(|line| line.digest.clone()),
            is_strict: self.is_strict,
        };
        for (role, lines) in
            [(ClientRole::Administrator, &self.admin_tokens), (ClientRole::Shared, &self.tokens)]
        {
            if let line @ Some(_) = find_line(lines.as_deref(), presented, str::to_owned) {
                return Ok(caller(role, line, None));
            }
        }
        if (self.join_tokens.is_some() || self.admin_tokens.is_some())
            && let Some(node) = str::from_utf8(presented).ok().and_then(node_id_in_machine_token)
        {
            if self.revoked_machines.contains(node) {
                return Err(
                    "this machine was revoked: it is listed in the hub's file revoked-machines",
                );
            }
            let machine = ClientRole::Machine(node.to_owned());
            for (role, lines) in
                [(ClientRole::Administrator, &self.admin_tokens), (machine, &self.join_tokens)]
            {
                if let line @ Some(_) =
                    find_line(lines.as_deref(), presented, |key| machine_token(key, node))
                {
                    return Ok(caller(role, line, Some(node)));
                }
            }
            return Err(
                "the join string of this machine is wrong or was revoked: run `rebootctl join` with the \
                string that `lockkeeper-hub init` prints on the hub",
            );
        }
        // Adding `auth.admin_token_file` to a hub must not lock its clients out, nor may adding
        // `auth.join_token_file` lock out those that a certificate authenticates.
        match (&self.tokens, &self.join_tokens) {
            (None, _) if !self.client_cas.is_empty() => Ok(caller(ClientRole::Shared, None, None)),
            (None, None) => Ok(caller(ClientRole::Anonymous, None, None)),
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

    /// Returns whether a request with this `Authorization` header may read the page. It has the token as
    /// a bearer token, or as the password of HTTP Basic.
    pub(super) fn is_browser_authorized(&self, authorization: Option<&[u8]>) -> bool {
        let basic_password = || {
            let (scheme, encoded) = authorization?.split_at_checked(6)?;
            let pair =
                STANDARD.decode(encoded).ok().filter(|_| scheme.eq_ignore_ascii_case(b"basic "))?;
            Some(pair.splitn(2, |byte| *byte == b':').nth(1)?.to_vec())
        };
        let presented = basic_password().or_else(|| Some(bearer_token(authorization)?.to_vec()));
        self.tokens.is_none() || presented.is_some_and(|token| self.page_user(&token).is_some())
    }

    /// Returns the administrator or the viewer who has this password for the page.
    pub(super) fn page_user(&self, password: &[u8]) -> Option<Caller> {
        let find = |lines: &Option<Vec<TokenLine>>| {
            Some(find_line(lines.as_deref(), password, str::to_owned)?.digest.clone())
        };
        self.page_user_with_digest(&find(&self.admin_tokens).or_else(|| find(&self.tokens))?)
    }

    pub(super) fn page_user_with_digest(&self, digest: &str) -> Option<Caller> {
        // A viewer has no rights at the lock.
        let roles = [
            (ClientRole::Anonymous, &self.tokens),
            (ClientRole::Administrator, &self.admin_tokens),
        ];
        roles.into_iter().find_map(|(role, lines)| {
            let name = lines.iter().flatten().find(|line| line.digest == digest)?.name.clone();
            Some(Caller {
                role,
                name,
                node: None,
                token: Some(digest.to_owned()),
                is_strict: self.is_strict,
            })
        })
    }

    pub(super) fn has_administrators(&self) -> bool {
        self.admin_tokens.as_ref().is_some_and(|lines| !lines.is_empty())
    }
}

/// Returns the node id that a refused token claims, for the log.
pub(super) fn claimed_machine(authorization: Option<&[u8]>) -> Option<&str> {
    node_id_in_machine_token(str::from_utf8(bearer_token(authorization)?).ok()?)
}

fn bearer_token(authorization: Option<&[u8]>) -> Option<&[u8]> {
    let (scheme, token) = authorization?.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then_some(token)
}

pub(super) fn load_tls_acceptor(files: &HubTlsSettings) -> Result<TlsAcceptor, SecretsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let tls_error = |source| SecretsError::Tls { path: files.cert_file.clone(), source };
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(tls_error)?;
    let builder = match &files.client_ca_file {
        Some(path) => {
            let invalid = |what: String| invalid_content(path, what);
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
            invalid_content(&files.key_file, format!("has no private key in PEM form ({error})"))
        })?;
    let mut config =
        builder.with_single_cert(read_certificates(&files.cert_file)?, key).map_err(tls_error)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

pub(super) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, SecretsError> {
    let invalid = |what: String| invalid_content(path, what);
    let text = read_secret_file(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found =
        found.map_err(|error| invalid(format!("has a certificate that is not PEM ({error})")))?;
    if found.is_empty() {
        return Err(invalid("has no certificate in PEM form".to_owned()));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn lines(tokens: &[&str]) -> Vec<TokenLine> {
        let line = |token: &&str| TokenLine {
            token: (*token).to_owned(),
            name: None,
            line: 1,
            digest: String::new(),
        };
        tokens.iter().map(line).collect()
    }

    fn sample_secrets_with_tokens(tokens: &[&str]) -> ListenerSecrets {
        ListenerSecrets { tokens: Some(lines(tokens)), ..ListenerSecrets::default() }
    }

    #[test]
    fn only_listed_tokens_are_authorized() {
        let secrets = sample_secrets_with_tokens(&["0123456789abcdef", "fedcba9876543210"]);
        for good in ["Bearer 0123456789abcdef", "bearer fedcba9876543210"] {
            assert!(secrets.is_browser_authorized(Some(good.as_bytes())), "{good}");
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
            assert!(!secrets.is_browser_authorized(Some(bad.as_bytes())), "{bad}");
        }
        assert!(!secrets.is_browser_authorized(None));
        assert!(ListenerSecrets::default().is_browser_authorized(None));
    }

    #[test]
    fn a_certificate_suffices_unless_shared_tokens_are_required_too() {
        let mut secrets = ListenerSecrets {
            join_tokens: Some(lines(&["0123456789abcdef"])),
            client_cas: vec![CertificateDer::from(vec![0_u8])],
            ..ListenerSecrets::default()
        };
        assert_eq!(secrets.authenticate_client(None).unwrap().role, ClientRole::Shared);
        secrets.tokens = Some(lines(&["fedcba9876543210"]));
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
