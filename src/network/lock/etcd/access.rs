//! Connection settings for etcd: endpoints, trusted CA and client credentials.
//!
//! The certificate, key and password files are read again for every connection, so renewing them
//! needs no restart.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use etcd_client::ConnectOptions;
use lockkeeper_config::settings::EtcdSettings;

use super::{
    access_error::{CredentialFileProblem, EtcdConnectionSetupError},
    certificates::{EtcdTlsCertificates, credential_file_error, read_credential_file},
    failure::{EtcdFailure, EtcdFailureKind},
    tls::{self, TlsProblem},
};

/// Keep-alive interval and timeout for connections with calls in flight; a dead peer is detected
/// within 13 s. etcd closes connections that ping more often than every 5 s.
const KEEP_ALIVE_INTERVAL_AND_TIMEOUT: (Duration, Duration) =
    (Duration::from_secs(10), Duration::from_secs(3));
/// An etcd member that does not accept the connection within this time is skipped.
const ETCD_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether an etcd member that has no leader should refuse our requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EtcdLeaderRequirement {
    Yes,
    No,
}

/// The endpoints of etcd and the credentials for connecting to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdConnectionSettings {
    /// URLs such as `http://192.0.2.10:2379`. All must use the same scheme, `http` or `https`.
    pub endpoints: Vec<String>,
    /// The timeout for each attempt at one endpoint.
    pub timeout: Duration,
    /// PEM file with the CA that signed etcd's certificate; required for `https`. The system's CAs
    /// are not trusted: etcd uses a private CA, and no public CA should be able to impersonate it.
    pub ca_file: Option<PathBuf>,
    /// PEM file with the client certificate and its intermediates, if etcd requires one.
    pub cert_file: Option<PathBuf>,
    /// PEM file with the client certificate's unencrypted private key.
    pub key_file: Option<PathBuf>,
    /// The etcd user name. Without it, etcd may use the common name of the client certificate.
    pub user: Option<String>,
    /// File with the password of `user`. A trailing newline is ignored.
    pub password_file: Option<PathBuf>,
}

impl From<&EtcdSettings> for EtcdConnectionSettings {
    fn from(etcd: &EtcdSettings) -> Self {
        Self {
            endpoints: etcd.endpoints.clone(),
            timeout: etcd.timeout,
            ca_file: etcd.ca_file.clone(),
            cert_file: etcd.cert_file.clone(),
            key_file: etcd.key_file.clone(),
            user: etcd.user.clone(),
            password_file: etcd.password_file.clone(),
        }
    }
}

impl EtcdConnectionSettings {
    /// Returns connection settings without TLS and without authentication.
    #[must_use]
    pub fn insecure(endpoints: &[String], timeout: Duration) -> Self {
        Self { endpoints: endpoints.to_vec(), timeout, ..Self::default() }
    }

    /// Returns a copy of the settings without user and password.
    pub(super) fn anonymous(&self) -> Self {
        Self { user: None, password_file: None, ..self.clone() }
    }

    /// Builds the options for a connection to `url`, reading the credential files again.
    pub(super) fn connect_options(
        &self,
        url: &str,
        leader: EtcdLeaderRequirement,
    ) -> Result<ConnectOptions, EtcdFailure> {
        self.validate()?;
        let connect_timeout = ETCD_CONNECT_TIMEOUT.min(self.timeout / 2);
        let options = ConnectOptions::new()
            // A partitioned member must return an error instead of serving a stale watch.
            .with_require_leader(leader == EtcdLeaderRequirement::Yes)
            // Time out before the call's deadline, so that a request that was never sent is not
            // mistaken for one with an unknown outcome.
            .with_connect_timeout(connect_timeout)
            .with_keep_alive(KEEP_ALIVE_INTERVAL_AND_TIMEOUT.0, KEEP_ALIVE_INTERVAL_AND_TIMEOUT.1)
            .with_keep_alive_while_idle(false);
        let options = match endpoint_url_scheme(url) {
            Some(EndpointUrlScheme::Http) => options,
            Some(EndpointUrlScheme::Https) => options
                .with_tls(self.load_certificates(url)?.tls_options().timeout(connect_timeout)),
            None => {
                let form = "an endpoint looks like http://192.0.2.10:2379 or https://…";
                return Err(EtcdFailure::new(EtcdFailureKind::NotEtcd, url, form));
            }
        };
        // Never send the password in plain text to a member that advertises an http URL although
        // our endpoints use https.
        let in_clear =
            self.ca_file.is_some() && endpoint_url_scheme(url) == Some(EndpointUrlScheme::Http);
        match (&self.user, &self.password_file) {
            (Some(user), Some(file)) if !in_clear => {
                Ok(options.with_user(user, read_etcd_password_file(file)?))
            }
            _ => Ok(options),
        }
    }

    /// Checks that the settings are consistent and, if `url` uses `https`, that the certificate
    /// files are usable. Does not connect.
    pub fn validate_for_url(&self, url: &str) -> Result<(), EtcdConnectionSetupError> {
        self.validate()?;
        if endpoint_url_scheme(url) == Some(EndpointUrlScheme::Https) {
            self.load_certificates(url)?;
        }
        Ok(())
    }

    /// Returns the user name and the password from the password file, if a user is configured.
    pub fn credentials(&self) -> Result<Option<(String, String)>, EtcdConnectionSetupError> {
        let both = self.user.as_ref().zip(self.password_file.as_ref());
        both.map(|(user, file)| Ok((user.clone(), read_etcd_password_file(file)?))).transpose()
    }

    /// Rejects settings that contradict each other, such as a certificate without a key.
    fn validate(&self) -> Result<(), EtcdConnectionSetupError> {
        let schemes: Vec<_> =
            self.endpoints.iter().filter_map(|url| endpoint_url_scheme(url)).collect();
        if schemes.windows(2).any(|pair| pair[0] != pair[1]) {
            return Err(EtcdConnectionSetupError::MixedSchemes);
        }
        if self.cert_file.is_some() != self.key_file.is_some() {
            return Err(EtcdConnectionSetupError::IncompleteClientCertificate);
        }
        if self.user.is_some() != self.password_file.is_some() {
            return Err(EtcdConnectionSetupError::IncompleteCredentials);
        }
        let files = self.ca_file.is_some() || self.cert_file.is_some();
        if files && schemes.first() == Some(&EndpointUrlScheme::Http) {
            return Err(EtcdConnectionSetupError::CertificatesWithHttp);
        }
        Ok(())
    }

    /// Reads the CA and client certificate files for a TLS connection to `url`.
    pub(super) fn load_certificates(
        &self,
        url: &str,
    ) -> Result<EtcdTlsCertificates, EtcdConnectionSetupError> {
        let Some(ca) = &self.ca_file else {
            return Err(EtcdConnectionSetupError::NoCa { url: url.to_owned() });
        };
        EtcdTlsCertificates::read(ca, self.cert_file.as_deref().zip(self.key_file.as_deref()))
    }

    /// Checks whether a TLS problem explains why `url` accepted a connection and then closed it.
    pub(super) async fn diagnose_tls(&self, url: &str) -> Option<TlsProblem> {
        match endpoint_url_scheme(url)? {
            EndpointUrlScheme::Https => {
                tls::diagnose_tls_problem(
                    url,
                    self.load_certificates(url).ok()?.rustls_config().ok()?,
                )
                .await
            }
            EndpointUrlScheme::Http => {
                tls::server_uses_tls(url).await.then_some(TlsProblem::ServerRequiresTls)
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointUrlScheme {
    Http,
    Https,
}

fn endpoint_url_scheme(url: &str) -> Option<EndpointUrlScheme> {
    if url.starts_with("http://") {
        return Some(EndpointUrlScheme::Http);
    }
    url.starts_with("https://").then_some(EndpointUrlScheme::Https)
}

fn read_etcd_password_file(path: &Path) -> Result<String, EtcdConnectionSetupError> {
    let role = "password file";
    let text = String::from_utf8(read_credential_file(role, path)?)
        .map_err(|_| credential_file_error(role, path, CredentialFileProblem::NotUtf8))?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    let line = line.strip_suffix('\r').unwrap_or(line);
    if line.is_empty() || line.contains('\n') {
        return Err(credential_file_error(role, path, CredentialFileProblem::NotOneLine));
    }
    Ok(line.to_owned())
}
