//! Fixture: a real etcd cluster behind TLS that can require client certificates and user
//! authentication, and a CA that issues the certificates.

use std::{
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

use lockkeeper_lock::etcd::Access;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use support::etcd::{Cluster, Fence};
use tempfile::TempDir;

/// The shipped `etcd-role` script, which creates etcd users and roles.
const ROLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/units/usr/share/lockkeeper/etcd-role");
pub const ROOT: &str = "root-of-the-test";

/// A certificate authority that writes its certificates to a temporary directory.
pub struct Authority {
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
pub const VALID: i32 = 4096;
/// Expiry year of an expired certificate.
pub const EXPIRED: i32 = 2020;

impl Authority {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut params = named("CA of the test", VALID);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().unwrap();
        let own = params.self_signed(&key).unwrap();
        std::fs::write(dir.path().join("ca.pem"), own.pem()).unwrap();
        Self { dir, issuer: Issuer::new(params, key) }
    }

    /// Returns the path of the CA certificate.
    pub fn file(&self) -> PathBuf {
        self.path("ca.pem")
    }

    /// Returns the path of `name` in the CA's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Issues a certificate with the common name `name` that expires in `expiry_year`. It is valid
    /// for client authentication, and for servers at `hosts`.
    pub fn issue(&self, name: &str, hosts: &[&str], until: i32) -> Certificates {
        let mut params = named(name, until);
        params.subject_alt_names =
            CertificateParams::new(hosts.iter().map(|h| (*h).to_owned()).collect::<Vec<_>>())
                .unwrap()
                .subject_alt_names;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let path = |ending: &str| self.path(&format!("{name}-{until}.{ending}"));
        let certificates = Certificates { cert: path("crt"), key: path("key") };
        std::fs::write(&certificates.cert, cert.pem()).unwrap();
        std::fs::write(&certificates.key, key.serialize_pem()).unwrap();
        certificates
    }
}

fn named(name: &str, until: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (date_time_ymd(2000, 1, 1), date_time_ymd(until, 1, 1));
    params
}

/// The authentication that a test cluster requires of its clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct Asks {
    /// Require a client certificate signed by the CA.
    pub certificate: bool,
    /// Require a user with a role.
    pub user: bool,
    /// Auth tokens expire after one second instead of five minutes.
    pub short_tokens: bool,
}

/// An etcd cluster that serves clients over TLS.
pub struct Fenced {
    pub cluster: Cluster,
    pub ca: Authority,
    asks: Asks,
}

impl Fenced {
    pub async fn start(size: u8, asks: Asks) -> Self {
        let ca = Authority::new();
        let cluster = Cluster::fenced(size, |address| {
            fence(&ca.issue(address, &[address], VALID), &ca, asks)
        });
        let mut fenced = Self { cluster: cluster.await, ca, asks };
        if asks.user {
            fenced.make_user("agent", "agent");
            fenced.ask_for_users().await;
        }
        fenced
    }

    /// Starts a single member that presents `certificates` as its server certificate.
    pub async fn showing(ca: Authority, certificates: &Certificates) -> Self {
        let asks = Asks::default();
        let cluster = Cluster::fenced(1, |_| fence(certificates, &ca, asks)).await;
        Self { cluster, ca, asks }
    }

    /// Returns connection settings with all the credentials that the cluster requires.
    pub fn access(&self) -> Access {
        let mut access = Access {
            ca_file: Some(self.ca.file()),
            ..Access::open(&self.cluster.endpoints(), Duration::from_secs(5))
        };
        if self.asks.certificate {
            // The common name is not an etcd user, so only the password can authenticate the
            // client.
            access = with_certificates(access, &self.ca.issue("some-machine", &[], VALID));
        }
        if self.asks.user {
            access = with_user(access, "agent", &self.password_file("agent"));
        }
        access
    }

    /// Returns the path of the password file that `create_user` uses for `user`.
    pub fn password_file(&self, user: &str) -> PathBuf {
        self.ca.path(&format!("{user}.password"))
    }

    /// Creates a user with a password by running the shipped `etcd-role` script.
    pub fn make_user(&self, kind: &str, user: &str) {
        let file = self.password_file(user);
        let file = file.to_str().unwrap();
        let made = self.role(&[kind, user, "--password-file", file], "");
        assert!(made.status.success(), "{made:?}");
    }

    /// Runs `etcd-role` as etcd's root user, or without logging in if `root_password` is empty.
    pub fn role(&self, args: &[&str], root: &str) -> Output {
        let first = self.role_once(args, root);
        // Under load, etcd 3.5 has been seen to deny one of root's requests between two that
        // succeeded. The script is safe to run again, so retry once.
        let denied =
            String::from_utf8_lossy(&first.stderr).contains("etcdserver: permission denied");
        if denied { self.role_once(args, root) } else { first }
    }

    #[expect(clippy::disallowed_methods, reason = "the test runs the shipped script")]
    fn role_once(&self, args: &[&str], root: &str) -> Output {
        let mut role = Command::new(ROLE);
        role.args(args)
            .env("ETCDCTL_ENDPOINTS", self.cluster.side_doors().join(","))
            .env_remove("ETCDCTL_USER");
        if !root.is_empty() {
            role.env("ETCDCTL_USER", format!("root:{root}"));
        }
        role.output().unwrap()
    }

    pub async fn ask_for_users(&mut self) {
        let mut client = self.cluster.client().await;
        client.user_add("root", ROOT, None).await.unwrap();
        client.user_grant_role("root", "root").await.unwrap();
        client.auth_enable().await.unwrap();
        self.cluster.look_in_as("root", ROOT);
    }
}

/// Returns `access` with its client certificate replaced.
pub fn with_certificates(access: Access, certificates: &Certificates) -> Access {
    Access {
        cert_file: Some(certificates.cert.clone()),
        key_file: Some(certificates.key.clone()),
        ..access
    }
}

/// Returns `access` with its user and password file replaced.
pub fn with_user(access: Access, user: &str, password_file: &Path) -> Access {
    Access { user: Some(user.to_owned()), password_file: Some(password_file.to_owned()), ..access }
}

fn fence(server: &Certificates, ca: &Authority, asks: Asks) -> Fence {
    let path = |path: &Path| path.to_str().unwrap().to_owned();
    let mut args = vec!["--cert-file".to_owned(), path(&server.cert)];
    args.extend(["--key-file".to_owned(), path(&server.key)]);
    args.extend(["--bcrypt-cost".to_owned(), "4".to_owned()]);
    if asks.certificate {
        args.extend(["--client-cert-auth".to_owned(), "--trusted-ca-file".to_owned()]);
        args.push(path(&ca.file()));
    }
    if asks.short_tokens {
        args.extend(["--auth-token-ttl".to_owned(), "1".to_owned()]);
    }
    Fence { args, tls: true, door: false }
}
