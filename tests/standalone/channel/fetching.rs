//! Tests channel downloads from servers that are slow, broken or misleading.

use std::{fs, path::Path, sync::Arc, time::Duration};

use lockkeeper_channel::{ChannelErrorKind, client::ChannelClient};
use lockkeeper_download::{
    DownloadError,
    fetch::{fetch_first_root, verify_listing},
    remote::MirrorTransport,
};
use lockkeeper_host::digest::sha256_hex_of_reader;
use rustls::pki_types::PrivatePkcs8KeyDer;
use support::server::{FileServer, HttpFault};
use tokio_rustls::TlsAcceptor;

use super::lab::{ChannelFixture, DOWNLOAD_OPTIONS};

#[tokio::test]
async fn download_from_a_slow_server_times_out() {
    let mut lab = ChannelFixture::new().await;
    lab.download_options.idle_timeout = Duration::from_millis(400);
    for fault in [HttpFault::Drip, HttpFault::Silent] {
        lab.server.inject_fault("timestamp.json", fault);
        lab.assert_rejected(ChannelErrorKind::TooSlow).await;
    }
    lab.server.clear_faults();
    lab.server.inject_fault("channel-stable.json", HttpFault::Drip);
    lab.assert_rejected(ChannelErrorKind::TooSlow).await;
}

#[tokio::test]
async fn file_shorter_than_its_signed_length_is_rejected() {
    let lab = ChannelFixture::new().await;
    lab.server.inject_fault("channel-stable.json", HttpFault::Truncated(20));
    lab.assert_rejected(ChannelErrorKind::TooShort).await;
    lab.server.inject_fault("channel-stable.json", HttpFault::Truncated(0));
    lab.assert_rejected(ChannelErrorKind::TooShort).await;
}

#[tokio::test]
async fn failed_download_leaves_no_file_behind() {
    let lab = ChannelFixture::new().await;
    let channel = lab.open().await.unwrap();
    let path = lab.dir.path().join("release");
    let name = "release-1.0.0.json";
    channel.save_target_file(name, &path).await.unwrap();
    let original = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    let mut flipped = original.clone();
    flipped[original.len() / 2] ^= 1;
    for (fault, reason) in [
        (HttpFault::Text(flipped), ChannelErrorKind::DigestMismatch),
        (HttpFault::Truncated(original.len() - 1), ChannelErrorKind::TooShort),
        (HttpFault::Padded(1), ChannelErrorKind::TooLarge),
        (HttpFault::Endless, ChannelErrorKind::TooLarge),
        (HttpFault::Compressed, ChannelErrorKind::Unreachable),
        (HttpFault::Status(500), ChannelErrorKind::Unreachable),
        (HttpFault::Status(404), ChannelErrorKind::Unreachable),
        (HttpFault::Redirect("ftp://example.com/x".to_owned()), ChannelErrorKind::BadRedirect),
        (
            HttpFault::Redirect(lab.server.url.join("x").unwrap().to_string()),
            ChannelErrorKind::Unreachable,
        ),
    ] {
        lab.server.clear_faults();
        lab.server.inject_fault(name, fault);
        let refused = channel.save_target_file(name, &path).await.unwrap_err();
        assert_eq!(refused.kind, reason, "{refused}");
        assert!(!path.exists());
    }
    lab.server.clear_faults();
    channel.save_target_file(name, &path).await.unwrap();
    assert_eq!(fs::read(&path).unwrap(), original);
}

#[tokio::test]
async fn redirect_loop_is_rejected() {
    let lab = ChannelFixture::new().await;
    let itself = lab.server.url.join("metadata/timestamp.json").unwrap().to_string();
    lab.server.inject_fault("timestamp.json", HttpFault::Redirect(itself));
    lab.assert_rejected(ChannelErrorKind::BadRedirect).await;
}

#[tokio::test]
async fn interrupted_download_resumes_at_its_offset_on_the_next_mirror() {
    let lab = ChannelFixture::new().await;
    let mirror = FileServer::serve(&lab.channel_dir().join("public")).await;
    let name = "release-1.0.0.json";
    for (fault, resumes) in
        [(None, true), (Some(HttpFault::IgnoreRange), true), (Some(HttpFault::WrongRange), true)]
    {
        let remote = MirrorTransport::new(
            &[lab.server.url.clone(), mirror.url.clone()],
            None,
            DOWNLOAD_OPTIONS,
        )
        .unwrap();
        let store = tempfile::tempdir().unwrap();
        let client = ChannelClient::new(&lab.dir.path().join("root.json"), store.path());
        let channel = client.fetch_and_verify_metadata(remote).await.unwrap();
        lab.server.inject_fault(name, HttpFault::CutOnce(100));
        mirror.clear_faults();
        let wrong = matches!(fault, Some(HttpFault::WrongRange));
        if let Some(fault) = fault {
            mirror.inject_fault(name, fault);
        }
        let path = store.path().join("release");
        let saved = channel.save_target_file(name, &path).await;
        let last_request = mirror.requests().pop().unwrap_or_default();
        assert_eq!(last_request.ends_with("from 100"), resumes, "{last_request}");
        if wrong {
            assert_eq!(saved.unwrap_err().kind, ChannelErrorKind::Unreachable);
            assert!(!path.exists());
        } else {
            saved.unwrap();
            let signed = fs::read_dir(lab.channel_dir().join("public/targets")).unwrap();
            let mut signed = signed.map(|file| file.unwrap().path());
            let signed = signed.find(|path| path.to_str().unwrap().ends_with(name));
            assert_eq!(fs::read(&path).unwrap(), fs::read(signed.unwrap()).unwrap());
        }
    }
}

#[tokio::test]
async fn first_root_comes_only_from_a_mirror_that_matches_the_fingerprint() {
    let (lab, other) = (ChannelFixture::new().await, ChannelFixture::new().await);
    let root = fs::read(lab.metadata_path("1.root.json")).unwrap();
    let fingerprint = sha256_hex_of_reader(&mut &root[..], |_| Ok(())).unwrap();
    let (both, wrong) =
        (lab.settings(&[&other.server, &lab.server]), lab.settings(&[&other.server]));
    assert_eq!(fetch_first_root(&both, &fingerprint).await.unwrap(), root);
    let refusal = verify_listing(&lab.dir.path().join("check"), &wrong).await.unwrap_err();
    assert!(
        matches!(&refusal, DownloadError::Channel(error) if error.kind == ChannelErrorKind::Signature),
        "{refusal}"
    );
    for (fault, expected) in [
        (None, "does not match the fingerprint"),
        (Some(HttpFault::Endless), "does not match the fingerprint"),
        (Some(HttpFault::Status(404)), "cannot fetch the channel's root"),
    ] {
        if let Some(fault) = fault {
            other.server.inject_fault("1.root.json", fault);
        }
        let refusal = fetch_first_root(&wrong, &fingerprint).await.unwrap_err().to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[tokio::test]
async fn unavailable_mirror_is_skipped() {
    let lab = ChannelFixture::new().await;
    let mirror = FileServer::serve(&lab.channel_dir().join("public")).await;
    lab.server.inject_fault("", HttpFault::Status(503));
    let remote =
        MirrorTransport::new(&[lab.server.url.clone(), mirror.url.clone()], None, DOWNLOAD_OPTIONS)
            .unwrap();
    let client =
        ChannelClient::new(&lab.dir.path().join("root.json"), &lab.dir.path().join("store"));
    let channel = client.fetch_and_verify_metadata(remote).await.unwrap();
    assert_eq!(channel.fetch_listing("stable").await.unwrap().releases.len(), 1);
    let request_count = lab.server.requests().len();
    channel.fetch_release(&"1.0.0".parse().unwrap()).await.unwrap();
    assert_eq!(
        lab.server.requests().len(),
        request_count,
        "a mirror that has failed must be tried last"
    );
}

#[tokio::test]
async fn redirect_from_https_to_http_is_rejected() {
    let lab = ChannelFixture::new().await;
    let (acceptor, ca) = self_signed_acceptor(lab.dir.path());
    let secure = FileServer::with_tls(&lab.channel_dir().join("public"), acceptor).await;
    let client =
        ChannelClient::new(&lab.dir.path().join("root.json"), &lab.dir.path().join("store"));
    let open = || {
        let remote = MirrorTransport::new(
            std::slice::from_ref(&secure.url),
            Some(ca.as_path()),
            DOWNLOAD_OPTIONS,
        )
        .unwrap();
        client.fetch_and_verify_metadata(remote)
    };
    open().await.unwrap();
    let plain = lab.server.url.join("metadata/timestamp.json").unwrap();
    secure.inject_fault("timestamp.json", HttpFault::Redirect(plain.to_string()));
    let refused = open().await.unwrap_err();
    assert_eq!(refused.kind, ChannelErrorKind::BadRedirect, "{refused}");
    assert!(refused.to_string().contains("which is not encrypted"), "{refused}");
    // Without the CA file, the server's self-signed certificate is not trusted.
    let remote =
        MirrorTransport::new(std::slice::from_ref(&secure.url), None, DOWNLOAD_OPTIONS).unwrap();
    let refused = client.fetch_and_verify_metadata(remote).await.unwrap_err();
    assert_eq!(refused.kind, ChannelErrorKind::Unreachable, "{refused}");
}

/// Returns a TLS acceptor with a self-signed certificate, and the path of that certificate in
/// `dir`.
fn self_signed_acceptor(dir: &Path) -> (TlsAcceptor, std::path::PathBuf) {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let certified = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let ca = dir.join("ca.pem");
    fs::write(&ca, certified.cert.pem()).unwrap();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key.into())
        .unwrap();
    (TlsAcceptor::from(Arc::new(config)), ca)
}
