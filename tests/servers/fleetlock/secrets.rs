//! Tests bearer tokens and TLS certificates, in both the hub and the FleetLock client.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config::hub::{HubSettings, HubTlsSettings};
use lockkeeper_hub::{ListenerSecrets, ServerLimits};
use lockkeeper_lock::{
    LockStore, LockStoreError,
    fleetlock::{FleetLockServer, FleetLockStore},
};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use support::{
    hub::{NO_DELAY_POLICY, client_settings, serve_with_config},
    wait::eventually,
};
use tempfile::TempDir;

use super::{
    program,
    wire::{PROTOCOL_HEADER, body, lock, request, send_once},
};

const TOKEN: &str = "correct-horse-battery-staple";

/// A temporary directory for tokens, certificates and keys.
struct SecretsDir(TempDir);

impl SecretsDir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Creates a CA, and issues one server certificate and one client certificate.
    fn create_authority(&self, name: &str) -> CertificateAuthority {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_file = self.write(&format!("{name}.ca"), &params.self_signed(&key).unwrap().pem());
        let issuer = Issuer::new(params, key);
        let signed = |role: &str, names: &[&str]| {
            let key = KeyPair::generate().unwrap();
            let names: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
            let cert = CertificateParams::new(names).unwrap().signed_by(&key, &issuer).unwrap();
            let cert = self.write(&format!("{name}-{role}.crt"), &cert.pem());
            (cert, self.write(&format!("{name}-{role}.key"), &key.serialize_pem()))
        };
        let (server, client) = (signed("server", &["127.0.0.1"]), signed("client", &["web-1"]));
        CertificateAuthority { ca_file, server, client }
    }

    async fn start_hub(&self, hub: HubSettings) -> String {
        let path = self.0.path().join("s.redb");
        let store = LockStore::Local(
            lockkeeper_hub::database::open_embedded_lock_store(&path, NO_DELAY_POLICY.ticket_ttl)
                .unwrap(),
        );
        serve_with_config(store, NO_DELAY_POLICY, &hub, ServerLimits::default()).await
    }
}

struct CertificateAuthority {
    ca_file: PathBuf,
    server: (PathBuf, PathBuf),
    client: (PathBuf, PathBuf),
}

impl CertificateAuthority {
    fn tls(&self, clients: Option<&CertificateAuthority>) -> HubTlsSettings {
        let (cert_file, key_file) = self.server.clone();
        HubTlsSettings { cert_file, key_file, client_ca_file: clients.map(|ca| ca.ca_file.clone()) }
    }
}

async fn release(server: &FleetLockServer) -> Result<(), LockStoreError> {
    let store = LockStore::FleetLock(FleetLockStore::new(server));
    store.release_slots(&["g".to_owned()], "a", "n", Duration::ZERO).await
}

#[tokio::test]
async fn with_tokens_configured_only_clients_with_a_valid_token_are_served() {
    let secrets = SecretsDir::new();
    let token_file = secrets.write("tokens", &format!("{TOKEN}\nanother-one-for-rotation\n"));
    let url = secrets
        .start_hub(HubSettings { token_file: Some(token_file), ..HubSettings::default() })
        .await;
    let refused = lock(&url, "a", "g").await;
    assert_eq!((refused.status, refused.kind().as_str()), (401, "unauthorized"));
    assert_eq!(refused.header("www-authenticate"), Some("Bearer"));
    for (token, status) in [
        (TOKEN, 200),
        ("another-one-for-rotation", 200),
        ("correct-horse-battery-stapl", 401),
        ("", 401),
    ] {
        let head = format!("{PROTOCOL_HEADER}Authorization: Bearer {token}\r\n");
        let text = request("POST", "/v1/steady-state", &head, &body("a", "g"));
        assert_eq!(send_once(&url, &text).await.status, status, "{token}");
    }
    // The health endpoint reveals nothing, so it needs no token.
    assert_eq!(send_once(&url, "GET /healthz HTTP/1.1\r\nHost: lock\r\n\r\n").await.status, 200);

    let client_token_file = secrets.write("own", &format!("{TOKEN}\n"));
    let server =
        FleetLockServer { token_file: Some(client_token_file.clone()), ..client_settings(&url) };
    release(&server).await.unwrap();
    // During token rotation the client may be given a copy of the hub's file, in which the newest
    // token comes last.
    std::fs::write(&client_token_file, format!("an-old-one-that-is-void\n{TOKEN}\n")).unwrap();
    release(&server).await.unwrap();
    std::fs::write(&client_token_file, "an-old-one-that-is-void").unwrap();
    let error = release(&server).await.unwrap_err();
    assert!(matches!(error, LockStoreError::Unusable { .. }));
    assert!(
        error.to_string().contains("401 unauthorized: this server requires a token"),
        "{error}"
    );
    let missing_file = FleetLockServer {
        token_file: Some(secrets.0.path().join("lost")),
        ..client_settings(&url)
    };
    assert!(release(&missing_file).await.unwrap_err().to_string().contains("cannot read "));
}

#[tokio::test]
async fn the_client_trusts_only_a_server_certificate_from_its_ca() {
    let secrets = SecretsDir::new();
    let (ours, other) = (secrets.create_authority("ours"), secrets.create_authority("other"));
    let url = secrets
        .start_hub(HubSettings { tls: Some(ours.tls(None)), ..HubSettings::default() })
        .await;
    let with_ca =
        |ca: &Path| FleetLockServer { ca_file: Some(ca.to_owned()), ..client_settings(&url) };
    release(&with_ca(&ours.ca_file)).await.unwrap();
    let error = release(&with_ca(&other.ca_file)).await.unwrap_err();
    assert!(error.to_string().contains("the server's certificate is not accepted"), "{error}");
    let error = release(&client_settings(&url)).await.unwrap_err();
    assert!(error.to_string().contains("the server's certificate is not accepted"), "{error}");
    let plain = FleetLockServer { url: url.replace("https", "http"), ..with_ca(&ours.ca_file) };
    assert!(release(&plain).await.is_err(), "plain HTTP must fail");
    let empty = secrets.write("empty", "");
    let error = release(&with_ca(&empty)).await.unwrap_err();
    assert!(error.to_string().ends_with(&format!("{} has no certificate", empty.display())));
}

#[tokio::test]
async fn with_a_client_ca_only_its_certificates_are_accepted() {
    let secrets = SecretsDir::new();
    let (ours, other) = (secrets.create_authority("ours"), secrets.create_authority("other"));
    let url = secrets
        .start_hub(HubSettings { tls: Some(ours.tls(Some(&ours))), ..HubSettings::default() })
        .await;
    let with_identity = |identity: Option<(PathBuf, PathBuf)>| FleetLockServer {
        ca_file: Some(ours.ca_file.clone()),
        identity,
        ..client_settings(&url)
    };
    release(&with_identity(Some(ours.client.clone()))).await.unwrap();
    for untrusted in [None, Some(other.client.clone())] {
        let error = release(&with_identity(untrusted)).await.unwrap_err();
        assert!(matches!(error, LockStoreError::Unreachable { .. }), "{error}");
    }
    let mixed = Some((ours.client.0.clone(), other.client.1.clone()));
    assert!(
        release(&with_identity(mixed)).await.is_err(),
        "the key does not match the certificate"
    );
}

#[tokio::test]
async fn removing_a_client_ca_closes_its_open_connections() {
    let secrets = SecretsDir::new();
    let (ours, other) = (secrets.create_authority("ours"), secrets.create_authority("other"));
    let clients = secrets.write("clients", &std::fs::read_to_string(&ours.ca_file).unwrap());
    let [cert, key, ca] = [&ours.server.0, &ours.server.1, &clients].map(|path| path.display());
    let tls =
        format!("[tls]\ncert_file = \"{cert}\"\nkey_file = \"{key}\"\nclient_ca_file = \"{ca}\"");
    let hub = program::start_hub(&program::write_config(secrets.0.path(), &tls));
    let client_of = |authority: &CertificateAuthority| FleetLockServer {
        ca_file: Some(ours.ca_file.clone()),
        identity: Some(authority.client.clone()),
        ..client_settings(&hub.1.replace("http", "https"))
    };
    let connected = LockStore::FleetLock(FleetLockStore::new(&client_of(&ours)));
    let groups = ["g".to_owned()];
    connected.view_groups(&groups).await.unwrap();
    std::fs::copy(&other.ca_file, &clients).unwrap();
    hub.reload();
    eventually("the hub has reloaded", || async { release(&client_of(&other)).await.ok() }).await;
    connected.view_groups(&groups).await.unwrap_err();
}

#[tokio::test]
async fn the_client_rereads_renewed_files_after_a_failure() {
    let secrets = SecretsDir::new();
    let (ours, other) = (secrets.create_authority("ours"), secrets.create_authority("other"));
    let url = secrets
        .start_hub(HubSettings { tls: Some(ours.tls(None)), ..HubSettings::default() })
        .await;
    let ca_file = secrets.write("ca", &std::fs::read_to_string(&other.ca_file).unwrap());
    let server = FleetLockServer { ca_file: Some(ca_file.clone()), ..client_settings(&url) };
    let store = LockStore::FleetLock(FleetLockStore::new(&server));
    let release = async || store.release_slots(&["g".to_owned()], "a", "n", Duration::ZERO).await;
    release().await.unwrap_err();
    std::fs::copy(&ours.ca_file, &ca_file).unwrap();
    release().await.unwrap();
}

#[test]
fn errors_about_unusable_secrets_name_the_file() {
    let secrets = SecretsDir::new();
    let ours = secrets.create_authority("ours");
    let junk = secrets.write("junk", "-----BEGIN NOTHING-----\n");
    let (cert_file, key_file) = ours.server.clone();
    let missing = secrets.0.path().join("lost");
    let tls = |cert: &Path, key: &Path, clients: Option<&Path>| HubTlsSettings {
        cert_file: cert.to_owned(),
        key_file: key.to_owned(),
        client_ca_file: clients.map(Path::to_owned),
    };
    for (tls, file) in [
        (tls(&missing, &key_file, None), &missing),
        (tls(&junk, &key_file, None), &junk),
        (tls(&cert_file, &junk, None), &junk),
        (tls(&cert_file, &ours.client.1, None), &cert_file),
        (tls(&cert_file, &key_file, Some(&junk)), &junk),
    ] {
        let error = ListenerSecrets::load_for_fleetlock(&HubSettings {
            tls: Some(tls),
            ..HubSettings::default()
        })
        .unwrap_err();
        assert!(error.to_string().contains(&file.display().to_string()), "{error}");
    }
}
