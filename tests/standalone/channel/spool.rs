//! Tests the spool through which the agent passes channel files to the executor: which files are
//! requested, which are kept, and that the executor verifies them itself.

use std::{collections::BTreeSet, fs, path::PathBuf};

use lockkeeper_channel::{
    ChannelError, ChannelErrorKind,
    check::{ChannelCheckResult, fetch_channel_and_choose_release},
    client::ChannelClient,
    directory::DirectoryTransport,
};
use lockkeeper_download::{remote::MirrorTransport, spool::SpoolingTransport};
use lockkeeper_host::clock;
use lockkeeper_releases::choose::ChannelNodeFacts;
use semver::Version;
use support::server::{FileServer, HttpFault};
use tough::Transport;

use super::lab::{ChannelFixture, DOWNLOAD_OPTIONS};

fn node_running(current: &str) -> ChannelNodeFacts {
    ChannelNodeFacts {
        id: "0123".to_owned(),
        current: Version::parse(current).ok(),
        partial: None,
        agent_version: Version::new(1, 0, 0),
        within: None,
        denied: BTreeSet::new(),
        pacing: None,
        system: None,
        without_set: BTreeSet::new(),
    }
}

fn spool_dir(lab: &ChannelFixture) -> PathBuf {
    lab.dir.path().join("spool")
}

async fn check_with_store<T>(
    lab: &ChannelFixture,
    transport: T,
    store: &str,
) -> Result<ChannelCheckResult, ChannelError>
where
    T: Transport + Send + Sync + 'static,
{
    let client = ChannelClient::new(&lab.dir.path().join("root.json"), &lab.dir.path().join(store));
    fetch_channel_and_choose_release(
        &client,
        transport,
        "stable",
        &node_running("0.9.0"),
        clock::wall_clock_now(),
    )
    .await
}

/// Checks the channel as the agent does: over the network, with its own metadata store, saving the
/// files to the spool.
async fn check_as_agent(
    lab: &ChannelFixture,
    remote: MirrorTransport,
) -> Result<ChannelCheckResult, ChannelError> {
    let spool = SpoolingTransport::new(&spool_dir(lab), remote);
    let check = check_with_store(lab, spool.clone(), "of-the-agent").await?;
    spool.save_and_prune().unwrap();
    Ok(check)
}

/// Checks the channel as the executor does: from the spool, with its own metadata store.
async fn check_as_executor(lab: &ChannelFixture) -> Result<ChannelCheckResult, ChannelError> {
    check_with_store(lab, DirectoryTransport::new(&spool_dir(lab)), "of-the-executor").await
}

fn target_version(check: &ChannelCheckResult) -> String {
    check.report.target.as_ref().map_or_default(ToString::to_string)
}

#[tokio::test]
async fn executor_verifies_the_spool_independently_of_the_agent() {
    let lab = ChannelFixture::new().await;
    assert_eq!(
        check_as_executor(&lab).await.unwrap_err().kind,
        ChannelErrorKind::Unreachable,
        "the spool is empty"
    );
    assert_eq!(target_version(&check_as_agent(&lab, lab.remote()).await.unwrap()), "1.0.0");
    let check = check_as_executor(&lab).await.unwrap();
    assert_eq!(target_version(&check), "1.0.0");
    assert_eq!(check.release.unwrap().version, Version::new(1, 0, 0));
    // A compromised agent can put old or forged files into the spool. The executor must reject
    // both.
    let old = fs::read(spool_dir(&lab).join("metadata/timestamp.json")).unwrap();
    lab.publish("1.1.0").await;
    check_as_agent(&lab, lab.remote()).await.unwrap();
    assert_eq!(target_version(&check_as_executor(&lab).await.unwrap()), "1.1.0");
    fs::write(spool_dir(&lab).join("metadata/timestamp.json"), old).unwrap();
    assert_eq!(check_as_executor(&lab).await.unwrap_err().kind, ChannelErrorKind::Rollback);
    check_as_agent(&lab, lab.remote()).await.unwrap();
    for file in fs::read_dir(spool_dir(&lab).join("targets")).unwrap() {
        let path = file.unwrap().path();
        let text = fs::read_to_string(&path).unwrap().replace("1.1.0", "1.2.0");
        fs::write(&path, text).unwrap();
    }
    assert_eq!(check_as_executor(&lab).await.unwrap_err().kind, ChannelErrorKind::DigestMismatch);
}

#[tokio::test]
async fn checking_an_unchanged_channel_takes_two_requests() {
    let lab = ChannelFixture::new().await;
    check_as_agent(&lab, lab.remote()).await.unwrap();
    let before = lab.server.requests().len();
    assert_eq!(target_version(&check_as_agent(&lab, lab.remote()).await.unwrap()), "1.0.0");
    let requests = lab.server.requests().split_off(before);
    assert_eq!(requests.len(), 2, "{requests:?}");
    assert!(
        requests[0].ends_with("/2.root.json") && requests[1].ends_with("/timestamp.json uncached")
    );
    // Files that the metadata no longer refers to are removed from the spool.
    lab.publish("1.1.0").await;
    check_as_agent(&lab, lab.remote()).await.unwrap();
    let files = fs::read_dir(spool_dir(&lab).join("targets")).unwrap().count();
    assert_eq!(files, 2, "expected only the listing and the offered release");
    let documents = fs::read_dir(spool_dir(&lab).join("metadata")).unwrap().count();
    assert_eq!(documents, 3, "snapshot, targets, timestamp");
}

#[tokio::test]
async fn failed_check_leaves_the_spool_unchanged() {
    let lab = ChannelFixture::new().await;
    check_as_agent(&lab, lab.remote()).await.unwrap();
    lab.publish("1.1.0").await;
    lab.server.inject_fault("release-1.1.0.json", HttpFault::Status(500));
    assert_eq!(
        check_as_agent(&lab, lab.remote()).await.unwrap_err().kind,
        ChannelErrorKind::Unreachable
    );
    assert_eq!(target_version(&check_as_executor(&lab).await.unwrap()), "1.0.0");
    lab.server.clear_faults();
    check_as_agent(&lab, lab.remote()).await.unwrap();
    assert_eq!(target_version(&check_as_executor(&lab).await.unwrap()), "1.1.0");
}

#[tokio::test]
async fn mirror_completes_a_download_that_the_first_server_cut_off() {
    let lab = ChannelFixture::new().await;
    let mirror = FileServer::serve(&lab.channel_dir().join("public")).await;
    let both = [lab.server.url.clone(), mirror.url.clone()];
    let remote = MirrorTransport::new(&both, None, DOWNLOAD_OPTIONS).unwrap();
    lab.server.inject_fault("release-1.0.0.json", HttpFault::CutOnce(300));
    assert_eq!(target_version(&check_as_agent(&lab, remote).await.unwrap()), "1.0.0");
    assert!(mirror.requests().iter().any(|path| path.contains("release-1.0.0.json")));
    assert_eq!(target_version(&check_as_executor(&lab).await.unwrap()), "1.0.0");
}
