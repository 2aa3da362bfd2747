//! The Cincinnati client, which asks a pacing server which releases a node may update to next.

use std::{path::Path, time::Duration};

use lockkeeper_http::{self as http, HttpError};
use lockkeeper_releases::{graph::UpdateGraph, pacing::PacerResponse};
use reqwest::header;
use semver::Version;
use url::Url;

use crate::error::{PacingRequestError, PacingServerError};

const UPDATE_GRAPH_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum response size in bytes. The update graph of a large distribution takes a few hundred
/// kilobytes.
const MAX_UPDATE_GRAPH_BYTES: usize = 16 * 1024 * 1024;

/// The details about a node that are sent in a Cincinnati request.
#[derive(Clone, Copy, Debug)]
pub struct CincinnatiGraphQuery<'a> {
    pub channel: &'a str,
    /// The node's id.
    pub node: &'a str,
    /// The node's architecture under its Rust name: `x86_64`.
    pub arch: &'a str,
    /// The release that the node runs.
    pub current: Option<&'a Version>,
}

/// Fetches the update graph from `url`, the full endpoint such as
/// `https://updates.example.com/v1/graph`, and returns the releases allowed next. Sends the
/// parameters of both protocol dialects, since servers ignore unknown ones.
pub async fn query_cincinnati_graph(
    url: &Url,
    ca_file: Option<&Path>,
    query: CincinnatiGraphQuery<'_>,
) -> Result<PacerResponse, PacingServerError> {
    let failed = |error| PacingServerError::request_failed(url, HttpError::Request(error));
    let client = http::base_http_client_builder(ca_file)?
        .timeout(UPDATE_GRAPH_REQUEST_TIMEOUT)
        .build()
        .map_err(failed)?;
    let mut address = url.clone();
    {
        let mut pairs = address.query_pairs_mut();
        pairs.append_pair("channel", query.channel).append_pair("stream", query.channel);
        pairs.append_pair("arch", debian_arch(query.arch)).append_pair("basearch", query.arch);
        pairs.append_pair("id", query.node).append_pair("node_uuid", query.node);
        if let Some(current) = query.current {
            let current = current.to_string();
            pairs.append_pair("version", &current).append_pair("os_version", &current);
        }
    }
    let request = client.get(address).header(header::ACCEPT, "application/json");
    let response = request.send().await.map_err(failed)?;
    if !response.status().is_success() {
        return Err(PacingServerError::request_failed(
            url,
            PacingRequestError::Status(response.status()),
        ));
    }
    let text = http::read_size_limited_body(response, MAX_UPDATE_GRAPH_BYTES)
        .await
        .map_err(|error| PacingServerError::request_failed(url, error))?;
    let graph =
        UpdateGraph::parse(&text).map_err(|error| PacingServerError::request_failed(url, error))?;
    Ok(PacerResponse {
        server: url.to_string(),
        versions: graph.next_releases(query.current),
        ..PacerResponse::default()
    })
}

/// Converts a Rust architecture name to the name that Debian and Go use.
fn debian_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
