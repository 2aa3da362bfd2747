//! Tests the Omaha client against a mock server, which selects the node's next release and receives
//! its progress events.

use std::{fs, path::Path};

use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::cycle::state::FailureCause;
use lockkeeper_download::omaha::{NodeUpdateDemand, OmahaClient, OmahaServer};
use lockkeeper_releases::{
    omaha::{
        progress::OmahaUpdateProgress,
        response::{OmahaOffer, OmahaResponse},
        timing::OmahaCheckTiming,
    },
    pacing::PacerResponse,
};
use semver::Version;
use tempfile::TempDir;

use super::{
    cincinnati::paced_target,
    lab::ChannelFixture,
    omaha_server::{APP_ID, MockOmahaServer, TRACK, UpdateStatus, response_xml},
};

const NODE_ID: &str = "00112233445566778899aabbccddeeff";

/// A node's Omaha client and the mock server that it talks to.
struct OmahaFixture {
    dir: TempDir,
    omaha: MockOmahaServer,
    client: OmahaClient,
    server: OmahaServer,
}

impl OmahaFixture {
    async fn new() -> Self {
        let (dir, omaha) = (tempfile::tempdir().unwrap(), MockOmahaServer::start().await);
        let client = new_client(&dir, NODE_ID);
        let server = server_settings(&omaha, APP_ID);
        Self { dir, omaha, client, server }
    }

    async fn check_for_update(&self, current: &str) -> Result<PacerResponse, String> {
        self.client
            .check_for_update(
                &self.server,
                Some(&version(current)),
                NodeUpdateDemand::Wanted,
                OmahaCheckTiming::Now,
            )
            .await
            .map_err(|error| error.to_string())
    }

    /// Runs an update check. Returns the versions that the server allows, and its reason if it
    /// holds the node back.
    async fn allowed_versions(&self, current: &str) -> (Vec<String>, String) {
        let paced = self.check_for_update(current).await.unwrap();
        (paced.versions.iter().map(ToString::to_string).collect(), paced.why.unwrap_or_default())
    }

    async fn report_progress(&self, news: &[OmahaUpdateProgress]) {
        for news in news {
            self.client.report_progress(&self.server, *news).await.unwrap();
        }
    }

    fn node_status(&self) -> UpdateStatus {
        self.omaha.with_state(|fleet| fleet.nodes[NODE_ID].status)
    }
}

fn new_client(dir: &TempDir, node: &str) -> OmahaClient {
    OmahaClient::new(node.to_owned(), "web-1".to_owned(), dir.path().join(node).join("omaha.json"))
}

fn server_settings(omaha: &MockOmahaServer, app: &str) -> OmahaServer {
    let channel = ChannelSettings {
        name: TRACK.to_owned(),
        omaha_url: omaha.url.to_string(),
        omaha_app: app.to_owned(),
        ..ChannelSettings::default()
    };
    OmahaServer::from_settings(&channel).unwrap()
}

fn version(text: &str) -> Version {
    Version::parse(text).unwrap()
}

#[tokio::test]
async fn node_takes_only_the_channel_release_that_the_server_offers() {
    let lab = ChannelFixture::new().await;
    lab.publish("1.1.0").await;
    lab.publish("1.2.0").await;
    let fixture = OmahaFixture::new().await;
    let current = version("1.0.0");
    fixture.omaha.offer("1.1.0");
    fixture.omaha.with_state(|fleet| fleet.poll_seconds = Some(900));
    let paced = fixture.check_for_update("1.0.0").await.unwrap();
    assert_eq!(paced.wait, Some(900));
    let server_url = fixture.omaha.url.clone();
    let (found, held) = paced_target(&lab, &current, paced).await;
    assert_eq!(found.as_deref(), Some("1.1.0"));
    assert_eq!(
        held,
        [format!(
            "1.2.0 is not currently allowed for this machine by {server_url}: the server offers 1.1.0"
        )]
    );
    // The server cannot make the node take an unsigned release or an older one.
    for other in ["9.0.0", "0.9.0"] {
        let paced = PacerResponse { versions: [version(other)].into(), ..PacerResponse::default() };
        assert_eq!(paced_target(&lab, &current, paced).await.0, None);
    }
    fixture.omaha.assert_no_violations();
    assert_eq!(fixture.omaha.with_state(|fleet| fleet.pings), 1);
}

#[tokio::test]
async fn update_completes_despite_repeated_checks_on_the_way() {
    let fixture = OmahaFixture::new().await;
    fixture.omaha.offer("1.1.0");
    assert_eq!(fixture.allowed_versions("1.0.0").await.0, ["1.1.0"]);
    assert_eq!(
        fixture.allowed_versions("1.0.0").await.0,
        ["1.1.0"],
        "a granted update must be offered again"
    );
    fixture
        .report_progress(&[OmahaUpdateProgress::DownloadStarted, OmahaUpdateProgress::Downloaded])
        .await;
    assert_eq!(fixture.node_status(), UpdateStatus::Downloaded);
    // The node checks again while it waits for its window. A new client simulates a restart of the
    // agent.
    let restarted_client = OmahaClient::new(
        NODE_ID.to_owned(),
        "web-1".to_owned(),
        fixture.dir.path().join(NODE_ID).join("omaha.json"),
    );
    let paced = restarted_client
        .check_for_update(
            &fixture.server,
            Some(&version("1.0.0")),
            NodeUpdateDemand::Wanted,
            OmahaCheckTiming::Now,
        )
        .await
        .unwrap();
    assert_eq!(paced.versions, [version("1.1.0")].into());
    fixture.report_progress(&[OmahaUpdateProgress::Installed]).await;
    fixture.client.report_update_success(&fixture.server, Some(&version("1.0.0"))).await.unwrap();
    assert_eq!(
        fixture.node_status(),
        UpdateStatus::Installed,
        "the release is not completely installed yet"
    );
    fixture.client.report_update_success(&fixture.server, Some(&version("1.1.0"))).await.unwrap();
    assert_eq!(fixture.node_status(), UpdateStatus::Complete);
    assert_eq!(fixture.omaha.take_events(), ["13/1/0", "14/1/0", "800/1/0", "3/2/0"]);
    assert_eq!(fixture.allowed_versions("1.1.0").await, (vec![], String::new()));
    assert_eq!(
        fixture.omaha.take_events(),
        Vec::<String>::new(),
        "a finished update must send no more events"
    );
    fixture.omaha.assert_no_violations();
}

#[tokio::test]
async fn lost_completion_event_is_resent_with_the_next_check() {
    let fixture = OmahaFixture::new().await;
    fixture.omaha.offer("1.1.0");
    fixture.allowed_versions("1.0.0").await;
    fixture.report_progress(&[OmahaUpdateProgress::DownloadStarted]).await;
    fixture.omaha.with_state(|fleet| {
        fleet.response_override = Some(("503 Later", "X: y".to_owned(), vec![]));
    });
    let current = Some(version("1.1.0"));
    let message = fixture
        .client
        .report_update_success(&fixture.server, current.as_ref())
        .await
        .unwrap_err()
        .to_string();
    assert!(message.contains("503"), "{message}");
    fixture.omaha.with_state(|fleet| {
        fleet.response_override = None;
        fleet.received_events.clear();
        // The mock processed the event before it returned 503. Reset the status as if the event had
        // been lost.
        fleet.nodes.get_mut(NODE_ID).unwrap().status = UpdateStatus::Downloading;
    });
    assert_eq!(fixture.allowed_versions("1.1.0").await.0, Vec::<String>::new());
    assert_eq!(fixture.omaha.take_events(), ["3/2/0"]);
    assert_eq!(fixture.node_status(), UpdateStatus::Complete);
    fixture.omaha.assert_no_violations();
}

#[tokio::test]
async fn held_back_node_reports_the_reason_and_proceeds_after_another_finishes() {
    let fixture = OmahaFixture::new().await;
    let other = new_client(&fixture.dir, "ffeeddccbbaa99887766554433221100");
    fixture.omaha.offer("1.1.0");
    fixture.omaha.with_state(|fleet| fleet.max_concurrent_updates = 1);
    let current = version("1.0.0");
    assert_eq!(fixture.allowed_versions("1.0.0").await.0, ["1.1.0"]);
    let held = other
        .check_for_update(
            &fixture.server,
            Some(&current),
            NodeUpdateDemand::Wanted,
            OmahaCheckTiming::Now,
        )
        .await
        .unwrap();
    assert_eq!(
        (held.versions.len(), held.why.as_deref()),
        (0, Some("the limit of concurrent updates is reached"))
    );
    fixture
        .report_progress(&[
            OmahaUpdateProgress::DownloadStarted,
            OmahaUpdateProgress::Failed(FailureCause::Health),
            OmahaUpdateProgress::RolledBack,
        ])
        .await;
    assert_eq!(fixture.omaha.take_events(), ["13/1/0", "3/0/1", "3/0/44"]);
    let granted = other
        .check_for_update(
            &fixture.server,
            Some(&current),
            NodeUpdateDemand::Wanted,
            OmahaCheckTiming::Now,
        )
        .await
        .unwrap();
    assert_eq!(granted.versions, [version("1.1.0")].into());
    fixture.omaha.with_state(|fleet| fleet.enabled = false);
    let (versions, why) = fixture.allowed_versions("1.0.0").await;
    assert_eq!((versions.len(), why.as_str()), (0, "updates are currently disabled on the server"));
    fixture.omaha.assert_no_violations();
}

#[tokio::test]
async fn offer_that_the_node_does_not_take_is_reported_as_failed() {
    let fixture = OmahaFixture::new().await;
    let current = version("1.0.0");
    fixture.omaha.offer("1.1.0");
    fixture.allowed_versions("1.0.0").await;
    // The node has no target: the channel lacks the offered release, or the node's configuration
    // excludes it.
    for _ in 0..2 {
        fixture
            .client
            .report_offer_if_abandoned(&fixture.server, Some(&current), None)
            .await
            .unwrap();
    }
    assert_eq!(fixture.omaha.take_events(), ["3/0/1"], "the failure must be reported only once");
    assert_eq!(
        fixture.node_status(),
        UpdateStatus::Error,
        "the server must be free to update another node"
    );
    assert_eq!(fixture.allowed_versions("1.0.0").await.0, ["1.1.0"]);
    fixture.report_progress(&[OmahaUpdateProgress::DownloadStarted]).await;
    // The release is recalled after its download has started.
    fixture.client.report_offer_if_abandoned(&fixture.server, Some(&current), None).await.unwrap();
    assert_eq!(fixture.omaha.take_events(), ["13/1/0", "3/0/1"]);
    assert_eq!(
        fixture.allowed_versions("1.0.0").await.0,
        ["1.1.0"],
        "the server must not wait for the abandoned update"
    );
    // If the server waits for an update that the node has no record of, the node reports that
    // update as failed.
    fixture.omaha.with_state(|fleet| {
        fleet.nodes.get_mut(NODE_ID).unwrap().status = UpdateStatus::Downloading;
    });
    fs::remove_file(fixture.dir.path().join(NODE_ID).join("omaha.json")).unwrap();
    let (versions, why) = fixture.allowed_versions("1.0.0").await;
    assert!(versions.is_empty() && why.contains("was notified that none is"), "{why}");
    assert_eq!(fixture.omaha.take_events(), ["3/0/1"]);
    assert_eq!(fixture.allowed_versions("1.0.0").await.0, ["1.1.0"]);
    fixture.omaha.assert_no_violations();
}

#[tokio::test]
async fn invalid_server_response_does_not_permit_an_update() {
    let fixture = OmahaFixture::new().await;
    fixture.omaha.offer("1.1.0");
    let ok = |inner: &str| {
        let update = format!("<updatecheck status=\"ok\">{inner}</updatecheck>");
        response_xml(APP_ID, "ok", &update).into_bytes()
    };
    let elsewhere = format!("Location: {}", fixture.omaha.url);
    let bomb = format!(
        "<!DOCTYPE r [<!ENTITY a \"{}\"><!ENTITY b \"{}\">]>&b;",
        "a".repeat(1000),
        "&a;".repeat(1000)
    );
    let plain = || "X: y".to_owned();
    for (status, header, body, expected) in [
        ("500 No", plain(), vec![], "500"),
        ("204 Empty", plain(), vec![], "204"),
        ("302 Found", elsewhere.clone(), vec![], "302"),
        ("307 There", elsewhere, vec![], "307"),
        ("200 OK", plain(), vec![b' '; 2 * 1024 * 1024], "too large"),
        ("200 OK", plain(), b"<html>".to_vec(), "not an Omaha response"),
        ("200 OK", plain(), vec![0xff, 0xfe], "not valid UTF-8"),
        ("200 OK", plain(), bomb.into_bytes(), "document type"),
        ("200 OK", plain(), response_xml("other", "ok", "").into_bytes(), "application, \"other\""),
        ("200 OK", plain(), ok(""), "an update without a version"),
        ("200 OK", plain(), ok("<manifest version=\"1\"/>"), "invalid version"),
        ("200 OK", plain(), response_xml(APP_ID, "error-odd", "").into_bytes(), "\"error-odd\""),
    ] {
        fixture.omaha.with_state(|fleet| fleet.response_override = Some((status, header, body)));
        let message = fixture.check_for_update("1.0.0").await.unwrap_err();
        assert!(
            message.contains(expected) && message.contains(fixture.omaha.url.as_str()),
            "{message}"
        );
        assert!(!fixture.dir.path().join(NODE_ID).exists(), "no offer must be stored: {message}");
    }
    fixture.omaha.with_state(|fleet| fleet.response_override = None);
    let unknown_app = server_settings(&fixture.omaha, "{00000000-0000-0000-0000-000000000000}");
    let message = fixture
        .client
        .check_for_update(&unknown_app, None, NodeUpdateDemand::Wanted, OmahaCheckTiming::Now)
        .await
        .unwrap_err()
        .to_string();
    assert!(message.contains("does not know the application or its track"), "{message}");
    fixture.omaha.assert_no_violations();
}

#[test]
fn recorded_responses_are_parsed() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/standalone/channel/exchanges");
    let read = |name: &str| {
        let text = fs::read(dir.join(name).with_extension("xml")).unwrap();
        OmahaResponse::parse(&text, APP_ID).unwrap()
    };
    assert_eq!(read("offer").offer(), Ok(OmahaOffer::Release(version("1.1.0"))));
    assert_eq!(read("noupdate").offer(), Ok(OmahaOffer::NoUpdate(None)));
    let held = "the limit of updates per period is reached";
    assert_eq!(read("held").offer(), Ok(OmahaOffer::NoUpdate(Some(held))));
    assert_eq!(
        (read("underway").offer(), read("underway").acknowledged_events),
        (Ok(OmahaOffer::InProgress), 1)
    );
    assert_eq!(read("polled").offer(), Ok(OmahaOffer::Release(version("2026.9.0"))));
    assert_eq!(read("polled").check.unwrap().poll_seconds, Some(7200));
    let unknown = read("unknown").offer().unwrap_err().to_string();
    assert!(unknown.ends_with("(error-unknownApplicationOrGroup)"), "{unknown}");
}

#[tokio::test]
async fn update_check_waits_for_the_window_and_an_accepted_offer_outlasts_it() {
    let fixture = OmahaFixture::new().await;
    fixture.omaha.offer("1.1.0");
    let current = version("1.0.0");
    let check = async |when| {
        fixture
            .client
            .check_for_update(&fixture.server, Some(&current), NodeUpdateDemand::Wanted, when)
            .await
            .unwrap()
    };
    let paced = check(OmahaCheckTiming::Later(None)).await;
    assert_eq!(
        paced.why.as_deref(),
        Some("the server is queried only when this machine may start an update")
    );
    assert!(paced.versions.is_empty());
    assert_eq!(
        fixture.node_status(),
        UpdateStatus::Unknown,
        "the server must not grant an update hours before the window"
    );
    assert_eq!(check(OmahaCheckTiming::Now).await.versions, [version("1.1.0")].into());
    fixture
        .report_progress(&[OmahaUpdateProgress::DownloadStarted, OmahaUpdateProgress::Downloaded])
        .await;
    // The window closes before the node gets a slot. The offer must remain valid.
    assert_eq!(check(OmahaCheckTiming::Later(None)).await.versions, [version("1.1.0")].into());
    fixture.omaha.assert_no_violations();
}

#[tokio::test]
async fn node_that_wants_no_update_only_sends_a_ping() {
    let fixture = OmahaFixture::new().await;
    fixture.omaha.offer("1.1.0");
    let paced = fixture
        .client
        .check_for_update(
            &fixture.server,
            Some(&version("1.0.0")),
            NodeUpdateDemand::NotWanted,
            OmahaCheckTiming::Now,
        )
        .await
        .unwrap();
    assert!(paced.versions.is_empty());
    assert_eq!(
        fixture.node_status(),
        UpdateStatus::Unknown,
        "the node must not count towards the limit of concurrent updates"
    );
    assert_eq!(fixture.omaha.with_state(|fleet| fleet.pings), 1);
    fixture.omaha.assert_no_violations();
}
