//! Fixture: a real etcd cluster behind TLS that can require client certificates and user
//! authentication, and a CA that issues the certificates.

use std::{
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

use lockkeeper_lock::etcd::EtcdConnectionSettings;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use support::etcd::{AccessOptions, Cluster};
use tempfile::TempDir;

/// The shipped `etcd-role` script, which creates etcd users and roles.
const ETCD_ROLE_SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/units/usr/share/lockkeeper/etcd-role");
pub const ROOT_PASSWORD: &str = "root-of-the-test";

/// A certificate authority that writes its certificates to a temporary directory.
pub struct CertificateAuthority {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

/// The paths of a certificate and its private key.
#[derive(Clone)]
pub struct Certificates {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// Expiry year of a valid certificate.
pub const VALID_YEAR: i32 = 4096;
/// Expiry year of an expired certificate.
pub const EXPIRED_YEAR: i32 = 2020;

impl CertificateAuthority {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut params = certificate_params("CA of the test", VALID_YEAR);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        let ca_cert = params.self_signed(&key).unwrap();
        std::fs::write(dir.path().join("ca.pem"), ca_cert.pem()).unwrap();
        Self { dir, issuer: Issuer::new(params, key) }
    }

    /// Returns the path of the CA certificate.
    pub fn cert_file(&self) -> PathBuf {
        self.path("ca.pem")
    }

    /// Returns the path of `name` in the CA's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Issues a certificate with the common name `name` that expires in `expiry_year`. It is valid
    /// for client authentication, and for servers at `hosts`.
    pub fn issue(&self, name: &str, hosts: &[&str], expiry_year: i32) -> Certificates {
        let mut params = certificate_params(name, expiry_year);
        params.subject_alt_names =
            CertificateParams::new(hosts.iter().map(|h| (*h).to_owned()).collect::<Vec<_>>())
                .unwrap()
                .subject_alt_names;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let path = |extension: &str| self.path(&format!("{name}-{expiry_year}.{extension}"));
        let certificates = Certificates { cert: path("crt"), key: path("key") };
        std::fs::write(&certificates.cert, cert.pem()).unwrap();
        std::fs::write(&certificates.key, key.serialize_pem()).unwrap();
        certificates
    }
}

fn certificate_params(name: &str, expiry_year: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) =
        (date_time_ymd(2000, 1, 1), date_time_ymd(expiry_year, 1, 1));
    params
}

/// The authentication that a test cluster requires of its clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct AuthOptions {
    /// Require a client certificate signed by the CA.
    pub certificate: bool,
    /// Require a user with a role.
    pub user: bool,
    /// Auth tokens expire after one second instead of five minutes.
    pub short_tokens: bool,
}

/// An etcd cluster that serves clients over TLS.
pub struct TlsEtcd {
    pub cluster: Cluster,
    pub ca: CertificateAuthority,
    auth: AuthOptions,
}

impl TlsEtcd {
    pub async fn start(size: u8, auth: AuthOptions) -> Self {
        let ca = CertificateAuthority::new();
        let cluster = Cluster::start_restricted(size, |address| {
            member_options(&ca.issue(address, &[address], VALID_YEAR), &ca, auth)
        });
        let mut etcd = Self { cluster: cluster.await, ca, auth };
        // Root comes first. If it is added within a moment of another user, etcd 3.5 can later find
        // the record without the role in its read buffer, and deny root's requests.
        let mut client = etcd.cluster.client().await;
        client.user_add("root", ROOT_PASSWORD, None).await.unwrap();
        client.user_grant_role("root", "root").await.unwrap();
        if auth.user {
            etcd.create_user("agent", "agent");
            etcd.enable_auth().await;
        }
        etcd
    }

    /// Starts a single member that presents `certificates` as its server certificate.
    pub async fn with_server_certificate(
        ca: CertificateAuthority,
        certificates: &Certificates,
    ) -> Self {
        let auth = AuthOptions::default();
        let cluster =
            Cluster::start_restricted(1, |_| member_options(certificates, &ca, auth)).await;
        Self { cluster, ca, auth }
    }

    /// Returns connection settings with all the credentials that the cluster requires.
    pub fn access(&self) -> EtcdConnectionSettings {
        let mut access = EtcdConnectionSettings {
            ca_file: Some(self.ca.cert_file()),
            ..EtcdConnectionSettings::insecure(&self.cluster.endpoints(), Duration::from_secs(5))
        };
        if self.auth.certificate {
            // The common name is not an etcd user, so only the password can authenticate the
            // client.
            access = with_certificates(access, &self.ca.issue("some-machine", &[], VALID_YEAR));
        }
        if self.auth.user {
            access = with_user(access, "agent", &self.password_file("agent"));
        }
        access
    }

    /// Returns the path of the password file that `create_user` uses for `user`.
    pub fn password_file(&self, user: &str) -> PathBuf {
        self.ca.path(&format!("{user}.password"))
    }

    /// Creates a user with a password by running the shipped `etcd-role` script.
    pub fn create_user(&self, kind: &str, user: &str) {
        let file = self.password_file(user);
        let file = file.to_str().unwrap();
        let output = self.run_etcd_role(&[kind, user, "--password-file", file], "");
        assert!(output.status.success(), "{output:?}");
    }

    /// Runs `etcd-role` as etcd's root user, or without logging in if `root_password` is empty.
    #[expect(clippy::disallowed_methods, reason = "the test runs the shipped script")]
    pub fn run_etcd_role(&self, args: &[&str], root_password: &str) -> Output {
        let mut role = Command::new(ETCD_ROLE_SCRIPT);
        role.args(args)
            .env("ETCDCTL_ENDPOINTS", self.cluster.admin_urls().join(","))
            .env_remove("ETCDCTL_USER");
        if !root_password.is_empty() {
            role.env("ETCDCTL_USER", format!("root:{root_password}"));
        }
        role.output().unwrap()
    }

    pub async fn enable_auth(&mut self) {
        self.cluster.client().await.auth_enable().await.unwrap();
        self.cluster.set_admin_credentials("root", ROOT_PASSWORD);
    }
}

/// Returns `access` with its client certificate replaced.
pub fn with_certificates(
    access: EtcdConnectionSettings,
    certificates: &Certificates,
) -> EtcdConnectionSettings {
    EtcdConnectionSettings {
        cert_file: Some(certificates.cert.clone()),
        key_file: Some(certificates.key.clone()),
        ..access
    }
}

/// Returns `access` with its user and password file replaced.
pub fn with_user(
    access: EtcdConnectionSettings,
    user: &str,
    password_file: &Path,
) -> EtcdConnectionSettings {
    EtcdConnectionSettings {
        user: Some(user.to_owned()),
        password_file: Some(password_file.to_owned()),
        ..access
    }
}

fn member_options(
    server: &Certificates,
    ca: &CertificateAuthority,
    auth: AuthOptions,
) -> AccessOptions {
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    let mut args = vec!["--cert-file".to_owned(), path(&server.cert)];
    args.extend(["--key-file".to_owned(), path(&server.key)]);
    args.extend(["--bcrypt-cost".to_owned(), "4".to_owned()]);
    if auth.certificate {
        args.extend(["--client-cert-auth".to_owned(), "--trusted-ca-file".to_owned()]);
        args.push(path(&ca.cert_file()));
    }
    if auth.short_tokens {
        args.extend(["--auth-token-ttl".to_owned(), "1".to_owned()]);
    }
    AccessOptions { args, tls: true, behind_proxy: false }
}
