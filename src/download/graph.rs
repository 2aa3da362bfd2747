//! The Cincinnati client, which asks a pacing server which releases a node may update to next.

use std::{path::Path, time::Duration};

use lockkeeper_core::channel::{graph::Graph, paced::Paced};
use lockkeeper_http::{self as http, HttpError};
use reqwest::header;
use semver::Version;
use url::Url;

use crate::error::{PacerError, ServerProblem};

const PATIENCE: Duration = Duration::from_secs(30);
/// The maximum response size in bytes. The update graph of a large distribution takes a few hundred
/// kilobytes.
const LONGEST: usize = 16 * 1024 * 1024;

/// The details about a node that are sent in a Cincinnati request.
#[derive(Clone, Copy, Debug)]
pub struct Asking<'a> {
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
pub async fn ask(url: &Url, ca_file: Option<&Path>, who: Asking<'_>) -> Result<Paced, PacerError> {
    let failed = |error| PacerError::server(url, HttpError::Request(error));
    let client = http::builder(ca_file)?.timeout(PATIENCE).build().map_err(failed)?;
    let mut address = url.clone();
    {
        let mut pairs = address.query_pairs_mut();
        pairs.append_pair("channel", who.channel).append_pair("stream", who.channel);
        pairs.append_pair("arch", debian(who.arch)).append_pair("basearch", who.arch);
        pairs.append_pair("id", who.node).append_pair("node_uuid", who.node);
        if let Some(current) = who.current {
            let current = current.to_string();
            pairs.append_pair("version", &current).append_pair("os_version", &current);
        }
    }
    let request = client.get(address).header(header::ACCEPT, "application/json");
    let answer = request.send().await.map_err(failed)?;
    if !answer.status().is_success() {
        return Err(PacerError::server(url, ServerProblem::Status(answer.status())));
    }
    let text = http::body(answer, LONGEST).await.map_err(|error| PacerError::server(url, error))?;
    let graph = Graph::parse(&text).map_err(|error| PacerError::server(url, error))?;
    Ok(Paced { by: url.to_string(), versions: graph.next(who.current), ..Paced::default() })
}

/// Converts a Rust architecture name to the name that Debian and Go use.
fn debian(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
