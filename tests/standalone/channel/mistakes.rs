//! Tests that the error for a misconfigured server or cache names the file, its address and the likely cause.

use lockkeeper_download::fetch::fetch_channel;
use support::server::HttpFault;

use super::{
    cli::run_ok,
    lab::{ChannelFixture, DOWNLOAD_OPTIONS, new_node},
};

#[tokio::test]
async fn errors_name_the_address_and_the_likely_cause() {
    let lab = ChannelFixture::new().await;
    run_ok(&lab.channel_dir(), &["renew-root", "--replace", "online"]).await;
    let page = || HttpFault::Text(b"<!doctype html>".to_vec());
    for (file, fault, path, cause) in [
        (
            "2.root.json",
            HttpFault::Status(404),
            "metadata/timestamp.json",
            "a cache may still answer 404 for metadata/2.root.json",
        ),
        (
            "3.root.json",
            page(),
            "metadata/3.root.json",
            "a web page for a missing file; it must answer 404",
        ),
        (
            "timestamp.json",
            HttpFault::Status(404),
            "metadata/timestamp.json",
            "the address may be wrong",
        ),
        ("release-1.0.0.json", page(), "targets/", "may be damaged"),
    ] {
        lab.server.clear_faults();
        lab.server.inject_fault(file, fault);
        let (state, settings) = (tempfile::tempdir().unwrap(), lab.settings(&[&lab.server]));
        let error = fetch_channel(state.path(), &settings, &DOWNLOAD_OPTIONS, &new_node())
            .await
            .unwrap_err();
        let (message, address) = (error.to_string(), format!("{}{path}", lab.server.url));
        assert!(
            message.contains(&address) && message.contains(cause) && !message.contains(".invalid"),
            "{message}"
        );
    }
}
