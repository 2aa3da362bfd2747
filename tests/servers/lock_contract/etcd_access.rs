//! Tests TLS and user authentication with etcd, and the errors reported for wrong credentials.

use std::{fs, path::PathBuf, time::Duration};

use lockkeeper_core::{health::Evidence, lock::change::SemaphoreAdminOp};
use lockkeeper_lock::{
    LockStore, LockStoreError,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use support::{etcd::Cluster, wait::within};
use tokio::{io::AsyncReadExt as _, net::TcpListener};

use super::bench::{LockClient, claim, etcd_store_with, spawn_acquire};
use crate::tls_etcd::{
    AuthOptions, CertificateAuthority, EXPIRED_YEAR, ROOT_PASSWORD, TlsEtcd, VALID_YEAR,
    with_certificates, with_user,
};

const REQUIRE_CERTIFICATE: AuthOptions =
    AuthOptions { certificate: true, user: false, short_tokens: false };
const REQUIRE_USER: AuthOptions =
    AuthOptions { certificate: false, user: true, short_tokens: false };
const REQUIRE_BOTH: AuthOptions =
    AuthOptions { certificate: true, user: true, short_tokens: false };

/// Asserts that a node can acquire, release and view a slot with `access`.
async fn assert_access_granted(access: &EtcdConnectionSettings) {
    let store = etcd_store_with(access);
    within("a slot", store.acquire(&claim("a"), |_| {})).await.unwrap();
    store.release("a", "nonce-a", Duration::ZERO).await.unwrap();
    assert_eq!(store.view().await.unwrap().slots.holders, []);
}

/// Asserts that both `view` and `acquire` fail permanently, with an error that contains `expected`.
async fn assert_access_denied(access: &EtcdConnectionSettings, expected: &str) {
    let view_error = within("view returns", etcd_store_with(access).view()).await.unwrap_err();
    let acquire_error = spawn_acquire(etcd_store_with(access), claim("a")).wait_for_error().await;
    for error in [view_error, acquire_error] {
        assert!(
            matches!(error, LockStoreError::Unusable { .. }),
            "expected {expected}, got {error:?}"
        );
        assert!(error.to_string().contains(expected), "expected {expected}, got {error}");
    }
}

#[tokio::test]
async fn the_ca_suffices_when_etcd_requires_no_authentication() {
    let etcd = TlsEtcd::start(1, AuthOptions::default()).await;
    assert_access_granted(&etcd.access()).await;
}

#[tokio::test]
async fn a_client_certificate_suffices_when_etcd_has_no_users() {
    let etcd = TlsEtcd::start(1, REQUIRE_CERTIFICATE).await;
    assert_access_granted(&etcd.access()).await;
}

#[tokio::test]
async fn a_certificates_common_name_is_used_as_the_user() {
    let etcd = TlsEtcd::start(1, REQUIRE_BOTH).await;
    let bare = EtcdConnectionSettings { user: None, password_file: None, ..etcd.access() };
    assert_access_granted(&with_certificates(
        bare.clone(),
        &etcd.ca.issue("agent", &[], VALID_YEAR),
    ))
    .await;
    assert_access_denied(&bare, "permission denied (this user lacks a role").await;
}

#[tokio::test]
async fn an_invalid_server_certificate_is_reported() {
    let ca = CertificateAuthority::new();
    let old = ca.issue("127.0.0.1", &["127.0.0.1"], EXPIRED_YEAR);
    let etcd = TlsEtcd::with_server_certificate(ca, &old).await;
    assert_access_denied(&etcd.access(), "its certificate has expired").await;

    let ca = CertificateAuthority::new();
    let other = ca.issue("other", &["etcd-9.example.com"], VALID_YEAR);
    let etcd = TlsEtcd::with_server_certificate(ca, &other).await;
    let expected = "its certificate is for etcd-9.example.com, not for the name";
    assert_access_denied(&etcd.access(), expected).await;

    let etcd = TlsEtcd::start(1, AuthOptions::default()).await;
    let other_ca = CertificateAuthority::new();
    let access = EtcdConnectionSettings { ca_file: Some(other_ca.cert_file()), ..etcd.access() };
    assert_access_denied(&access, "its certificate is not signed by the CA given").await;
}

#[tokio::test]
async fn an_invalid_client_certificate_is_reported() {
    let etcd = TlsEtcd::start(1, REQUIRE_CERTIFICATE).await;
    let good = etcd.access();
    let none = EtcdConnectionSettings { cert_file: None, key_file: None, ..good.clone() };
    assert_access_denied(&none, "client certificate").await;
    let old = with_certificates(good.clone(), &etcd.ca.issue("old", &[], EXPIRED_YEAR));
    assert_access_denied(&old, "client certificate").await;
    let untrusted =
        with_certificates(good, &CertificateAuthority::new().issue("strange", &[], VALID_YEAR));
    assert_access_denied(&untrusted, "client certificate").await;
}

#[tokio::test]
async fn a_missing_user_wrong_password_or_missing_role_is_reported() {
    let etcd = TlsEtcd::start(1, REQUIRE_USER).await;
    let good = etcd.access();
    assert_access_granted(&good).await;
    let anonymous = EtcdConnectionSettings { user: None, password_file: None, ..good.clone() };
    assert_access_denied(&anonymous, "user name is empty (etcd wants a user").await;
    let wrong = etcd.ca.path("wrong");
    fs::write(&wrong, "not-the-password\n").unwrap();
    for user in ["agent", "unknown"] {
        let access = with_user(good.clone(), user, &wrong);
        assert_access_denied(&access, "etcd knows no such user with this password").await;
    }
    let mut client = etcd.cluster.client().await;
    client.user_add("idle", "not-the-password", None).await.unwrap();
    let idle = with_user(good, "idle", &wrong);
    assert_access_denied(&idle, "permission denied (this user lacks a role").await;
}

#[tokio::test]
async fn each_role_has_only_the_permissions_it_needs() {
    let etcd = TlsEtcd::start(1, REQUIRE_USER).await;
    for kind in ["admin", "viewer"] {
        let file = etcd.password_file(kind);
        let arguments = [kind, kind, "--password-file", file.to_str().unwrap()];
        let output = etcd.run_etcd_role(&arguments, ROOT_PASSWORD);
        assert!(output.status.success(), "{output:?}");
    }
    let user = |name: &str| with_user(etcd.access(), name, &etcd.password_file(name));
    assert_access_granted(&user("admin")).await;
    let viewer = etcd_store_with(&user("viewer"));
    assert_eq!(viewer.view().await.unwrap().slots.holders, []);
    let lock = viewer.apply_admin_op(&SemaphoreAdminOp::Lock(claim("a"))).await.unwrap_err();
    assert!(lock.to_string().contains("permission denied"), "{lock}");

    // No role grants access to keys that merely start with the same characters as the prefix.
    for name in ["agent", "admin", "viewer"] {
        let elsewhere =
            LockClient::new(LockStore::Etcd(EtcdStore::new(&user(name), "/lockkeeper/v10")));
        let error = elsewhere.view().await.unwrap_err();
        assert!(error.to_string().contains("permission denied"), "{name}: {error}");
    }
}

#[tokio::test]
async fn invalid_credential_files_and_settings_are_reported() {
    let ca = CertificateAuthority::new();
    let certificates = ca.issue("agent", &[], VALID_YEAR);
    let other = ca.issue("other", &[], VALID_YEAR);
    let text = ca.path("text");
    let text = |content: &str| {
        fs::write(&text, content).unwrap();
        Some(text.clone())
    };
    let gone = Some(PathBuf::from("/nonexistent/file"));
    let good = EtcdConnectionSettings {
        ca_file: Some(ca.cert_file()),
        ..EtcdConnectionSettings::insecure(
            &["https://127.0.0.1:1".to_owned()],
            Duration::from_secs(5),
        )
    };
    let good = with_certificates(good, &certificates);
    let view_error = async |access: EtcdConnectionSettings| {
        let error = etcd_store_with(&access).view().await.unwrap_err();
        assert!(matches!(error, LockStoreError::Unusable { .. }), "{error:?}");
        error.to_string().replace(ca.path("").to_str().unwrap(), "/")
    };
    let cases = [
        (
            EtcdConnectionSettings { ca_file: gone.clone(), ..good.clone() },
            "CA file /nonexistent/file: no such file",
        ),
        (
            EtcdConnectionSettings { key_file: gone.clone(), ..good.clone() },
            "key file /nonexistent/file: no such file",
        ),
        (
            EtcdConnectionSettings { cert_file: Some(certificates.key.clone()), ..good.clone() },
            "client certificate /agent-4096.key: no certificate in it (PEM)",
        ),
        (
            EtcdConnectionSettings { key_file: Some(certificates.cert.clone()), ..good.clone() },
            "key file /agent-4096.crt: no private key in it (PEM, not encrypted)",
        ),
        (
            EtcdConnectionSettings { key_file: Some(other.key.clone()), ..good.clone() },
            "client certificate /agent-4096.crt and key /other-4096.key do not go together",
        ),
        (
            EtcdConnectionSettings { ca_file: Some(PathBuf::from("/")), ..good.clone() },
            "CA file /: cannot be read (Is a directory",
        ),
        (
            EtcdConnectionSettings { ca_file: None, ..good.clone() },
            "https://127.0.0.1:1: https needs the certificate of the CA",
        ),
        (
            EtcdConnectionSettings { key_file: None, ..good.clone() },
            "a client certificate and its key go together",
        ),
        (
            EtcdConnectionSettings { user: Some("agent".into()), ..good.clone() },
            "a user and a password file go together",
        ),
        (
            EtcdConnectionSettings { endpoints: vec!["http://127.0.0.1:1".into()], ..good.clone() },
            "certificates are of no use with http endpoints",
        ),
        (
            EtcdConnectionSettings {
                endpoints: vec!["https://127.0.0.1:1".into(), "http://127.0.0.1:1".into()],
                ..good.clone()
            },
            "the etcd endpoints mix http and https",
        ),
    ];
    for (access, expected) in cases {
        let message = view_error(access).await;
        assert!(message.starts_with(expected), "expected {expected}, got {message}");
    }
    for (content, expected) in [
        ("hello", "CA file /text: no certificate in it (PEM)"),
        ("-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n", "CA file /text: not PEM"),
        (
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
            "CA file /text: a certificate in it is bad",
        ),
    ] {
        let message =
            view_error(EtcdConnectionSettings { ca_file: text(content), ..good.clone() }).await;
        assert!(message.starts_with(expected), "expected {expected}, got {message}");
    }
    for content in ["", "\n", "two\nlines\n"] {
        let access = with_user(good.clone(), "agent", &text(content).unwrap());
        let expected = "password file /text: it must hold the password, on one line";
        assert_eq!(view_error(access).await, expected);
    }
}

/// A server without TLS may close the connection with or without reading the start of the
/// handshake. The client sees a different error in each case.
#[tokio::test]
async fn an_aborted_tls_handshake_is_reported_for_both_eof_and_reset() {
    let etcd = TlsEtcd::start(1, AuthOptions::default()).await;
    for reads in [false, true] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.peek(&mut [0]).await;
                if reads {
                    let _ = stream.read(&mut vec![0; 1 << 16]).await;
                }
            }
        });
        let access = EtcdConnectionSettings { endpoints: vec![endpoint.clone()], ..etcd.access() };
        let error = within("view returns", etcd_store_with(&access).view()).await.unwrap_err();
        assert!(matches!(error, LockStoreError::Unreachable { .. }), "{error:?}");
        let cause = if reads { "tls handshake eof" } else { "connection reset by peer" };
        assert_eq!(error.to_string(), format!("{endpoint}: {cause} (does it speak TLS?)"));
    }
}

#[tokio::test]
async fn confusing_http_and_https_is_reported() {
    let plain = Cluster::start(1).await;
    let etcd = TlsEtcd::start(1, AuthOptions::default()).await;
    let https = |urls: Vec<String>| urls[0].replace("http://", "https://");
    let access =
        EtcdConnectionSettings { endpoints: vec![https(plain.endpoints())], ..etcd.access() };
    let error = within("view returns", etcd_store_with(&access).view()).await.unwrap_err();
    assert!(error.to_string().contains("does it speak TLS?"), "{error}");
    let http = etcd.cluster.endpoints()[0].replace("https://", "http://");
    let access = EtcdConnectionSettings::insecure(&[http], Duration::from_secs(5));
    assert_access_denied(&access, "it speaks TLS: write https://").await;
}

/// Waits until the store responds again. It may be unreachable for a moment, but any other error
/// fails the test.
async fn wait_until_reachable(store: &LockClient) {
    let retry_view = async {
        loop {
            match store.view().await {
                Ok(_) => return,
                Err(LockStoreError::Unreachable { .. }) => tokio::task::yield_now().await,
                Err(error) => panic!("{error:?}"),
            }
        }
    };
    within("the store is reachable again", retry_view).await;
}

#[tokio::test]
async fn auth_tokens_lost_in_a_member_restart_are_renewed_transparently() {
    let mut etcd = TlsEtcd::start(1, REQUIRE_BOTH).await;
    let (store, other) = (etcd_store_with(&etcd.access()), etcd_store_with(&etcd.access()));
    store.acquire(&claim("a"), |_| {}).await.unwrap();
    let mut waiter = spawn_acquire(other, claim("b"));
    waiter
        .wait_for_update("b waits", |update| {
            update.as_ref().ok().filter(|v| v.queue.len() == 1).map(drop)
        })
        .await;
    etcd.cluster.kill(0);
    etcd.cluster.restart(0);
    etcd.cluster.wait_until_ready().await;
    wait_until_reachable(&store).await;
    store.release("a", "nonce-a", Duration::ZERO).await.unwrap();
    waiter.wait_for_token().await;
}

#[tokio::test]
async fn expired_auth_tokens_are_renewed_transparently() {
    let etcd = TlsEtcd::start(1, AuthOptions { short_tokens: true, ..REQUIRE_BOTH }).await;
    let (store, other) = (etcd_store_with(&etcd.access()), etcd_store_with(&etcd.access()));
    store.acquire(&claim("a"), |_| {}).await.unwrap();
    let mut waiter = spawn_acquire(other, claim("b"));
    waiter
        .wait_for_update("b waits", |update| {
            update.as_ref().ok().filter(|v| v.queue.len() == 1).map(drop)
        })
        .await;
    // Use a lease to measure time on etcd's own clock: once it expires, so have all auth tokens
    // that were unused meanwhile.
    let mut client = etcd.cluster.client().await;
    let lease = client.lease_grant(4, None).await.unwrap().id();
    support::wait::eventually("the four-second lease expires", || {
        let mut client = client.clone();
        async move {
            client.lease_time_to_live(lease, None).await.unwrap().ttl().is_negative().then_some(())
        }
    })
    .await;
    let login_metric = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Authenticate\"";
    let before = etcd.cluster.metric(0, login_metric).await;
    store.view().await.unwrap();
    let after = etcd.cluster.metric(0, login_metric).await;
    assert!(after > before, "the client did not log in again: {before} {after}");
    store.release("a", "nonce-a", Duration::ZERO).await.unwrap();
    waiter.wait_for_token().await;
}

#[tokio::test]
async fn renewed_credential_files_apply_without_a_restart() {
    let etcd = TlsEtcd::start(1, REQUIRE_BOTH).await;
    let old = etcd.ca.issue("some-machine", &[], EXPIRED_YEAR);
    let store = etcd_store_with(&with_certificates(etcd.access(), &old));
    let error = store.view().await.unwrap_err();
    assert!(error.to_string().contains("client certificate"), "{error}");
    let new = etcd.ca.issue("some-machine", &[], VALID_YEAR);
    fs::copy(&new.cert, &old.cert).unwrap();
    fs::copy(&new.key, &old.key).unwrap();
    store.view().await.unwrap();
    // Changing the password keeps the client's connection open but invalidates its auth token.
    let mut client = etcd.cluster.client().await;
    client.user_change_password("agent", "changed").await.unwrap();
    let error = store.view().await.unwrap_err();
    assert!(error.to_string().contains("etcd knows no such user with this password"), "{error}");
    fs::write(etcd.password_file("agent"), "changed\n").unwrap();
    store.view().await.unwrap();
}

#[tokio::test]
async fn authentication_can_be_enabled_while_a_client_is_connected() {
    let mut etcd = TlsEtcd::start(1, REQUIRE_CERTIFICATE).await;
    etcd.create_user("agent", "agent");
    let access = with_user(etcd.access(), "agent", &etcd.password_file("agent"));
    let store = etcd_store_with(&access);
    store.acquire(&claim("a"), |_| {}).await.unwrap();
    etcd.enable_auth().await;
    store.release("a", "nonce-a", Duration::ZERO).await.unwrap();
    assert_eq!(store.view().await.unwrap().slots.holders, []);
}

#[tokio::test]
async fn requests_fail_over_to_other_members() {
    let mut etcd = TlsEtcd::start(3, REQUIRE_BOTH).await;
    let access = EtcdConnectionSettings { timeout: Duration::from_secs(10), ..etcd.access() };
    let first = etcd.cluster.leader().await;
    let mut reordered = access.clone();
    reordered.endpoints.swap(0, first);
    let store = etcd_store_with(&reordered);
    store.view().await.unwrap();
    etcd.cluster.kill(first);
    etcd.cluster.leader().await;
    wait_until_reachable(&store).await;
    store.apply_admin_op(&SemaphoreAdminOp::SetMax(2)).await.unwrap();

    // A member that accepts the connection but never responds has not received the request, so even
    // a write can fail over.
    etcd.cluster.restart(first);
    etcd.cluster.wait_until_ready().await;
    let leader = etcd.cluster.leader().await;
    let frozen = (leader + 1) % 3;
    etcd.cluster.freeze(frozen);
    let mut reordered = access;
    reordered.endpoints.swap(0, frozen);
    let view =
        etcd_store_with(&reordered).apply_admin_op(&SemaphoreAdminOp::SetMax(3)).await.unwrap();
    assert_eq!(view.slots.max, 3);
}

#[tokio::test]
async fn a_member_with_an_invalid_certificate_is_skipped() {
    let etcd = TlsEtcd::start(1, AuthOptions::default()).await;
    let bad = TlsEtcd::start(1, AuthOptions::default()).await;
    let mut access = etcd.access();
    access.endpoints.insert(0, bad.cluster.endpoints()[0].clone());
    assert_access_granted(&access).await;
}

#[tokio::test]
async fn quorum_checks_use_the_same_credentials() {
    let mut etcd = TlsEtcd::start(3, REQUIRE_BOTH).await;
    let store = etcd_store_with(&etcd.access());
    let own = [etcd.cluster.address(0)];
    assert_eq!(store.store.quorum_risk(&own).await, Evidence::No);
    etcd.cluster.kill(1);
    etcd.cluster.leader().await;
    let Evidence::Yes { reasons } = store.store.quorum_risk(&own).await else { panic!() };
    assert!(reasons[0].starts_with("etcd member m1 is unhealthy"), "{reasons:?}");
}
