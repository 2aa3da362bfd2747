//! Tests pacing by a Cincinnati server, whose update graph selects the node's next release.

use std::{collections::BTreeSet, fs, path::Path};

use lockkeeper_channel::{check::fetch_channel_and_choose_release, client::ChannelClient};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_download::graph::{CincinnatiGraphQuery, query_cincinnati_graph};
use lockkeeper_host::clock;
use lockkeeper_releases::{choose::ChannelNodeFacts, pacing::PacerResponse};
use semver::Version;
use support::server::{FileServer, HttpFault};

use super::lab::ChannelFixture;

const GRAPH: &str = r#"{
    "nodes": [{"version": "1.0.0", "payload": ""}, {"version": "1.1.0", "payload": ""},
              {"version": "9.0.0", "payload": ""}],
    "edges": [[0, 1], [0, 2]]
}"#;

async fn query_pacer(server: &FileServer, current: &Version) -> Result<PacerResponse, String> {
    let query = CincinnatiGraphQuery {
        channel: "stable",
        node: "0123",
        arch: "x86_64",
        current: Some(current),
    };
    query_cincinnati_graph(&server.url.join("v1/graph").unwrap(), None, query)
        .await
        .map_err(|error| format_error_chain(&error))
}

/// Checks the channel for a node that runs `current`, limited by a pacer's response. Returns the
/// target version and the reasons why other releases are held back.
pub async fn paced_target(
    lab: &ChannelFixture,
    current: &Version,
    paced: PacerResponse,
) -> (Option<String>, Vec<String>) {
    let node = ChannelNodeFacts {
        system: None,
        without_set: BTreeSet::new(),
        id: "0123".to_owned(),
        current: Some(current.clone()),
        partial: None,
        agent_version: Version::new(1, 0, 0),
        within: None,
        denied: BTreeSet::new(),
        pacing: Some(paced),
    };
    let client =
        ChannelClient::new(&lab.dir.path().join("root.json"), &lab.dir.path().join("paced"));
    let check = fetch_channel_and_choose_release(
        &client,
        lab.remote(),
        "stable",
        &node,
        clock::wall_clock_now(),
    )
    .await
    .unwrap();
    (check.report.target.map(|version| version.to_string()), check.report.held)
}

#[tokio::test]
async fn node_takes_only_a_channel_release_that_the_graph_leads_to() {
    let lab = ChannelFixture::new().await;
    lab.publish("1.1.0").await;
    lab.publish("1.2.0").await;
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("v1")).unwrap();
    fs::write(dir.path().join("v1/graph"), GRAPH).unwrap();
    let server = FileServer::serve(dir.path()).await;
    let current = Version::new(1, 0, 0);
    let server_url = server.url.join("v1/graph").unwrap();
    let (found, held) =
        paced_target(&lab, &current, query_pacer(&server, &current).await.unwrap()).await;
    assert_eq!(found.as_deref(), Some("1.1.0"), "9.0.0 is not in the channel");
    assert_eq!(held, [format!("1.2.0 is not currently allowed for this machine by {server_url}")]);
    let request = server.requests().remove(0);
    for pair in [
        "channel=stable",
        "stream=stable",
        "arch=amd64",
        "basearch=x86_64",
        "id=0123",
        "node_uuid=0123",
        "version=1.0.0",
        "os_version=1.0.0",
    ] {
        assert!(request.contains(pair), "{request} has no {pair}");
    }
    let (found, _) = paced_target(&lab, &Version::new(1, 1, 0), {
        query_pacer(&server, &Version::new(1, 1, 0)).await.unwrap()
    })
    .await;
    assert_eq!(found, None, "the graph has no edge from 1.1.0");
}

#[tokio::test]
async fn invalid_graph_response_does_not_permit_an_update() {
    let server = FileServer::serve(Path::new("/nonexistent")).await;
    let current = Version::new(1, 0, 0);
    for (fault, expected) in [
        (HttpFault::Status(500), "500"),
        (HttpFault::Text(b"<html>".to_vec()), "cannot be parsed"),
        (
            HttpFault::Text(br#"{"nodes": [], "edges": [[0, 1]]}"#.to_vec()),
            "has an edge from 0 to 1",
        ),
        (HttpFault::Endless, "too large"),
    ] {
        server.inject_fault("os_version=1.0.0", fault);
        let message = query_pacer(&server, &current).await.unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}
