//! Downloads the release channel's signed metadata into the spool directory, where the executor
//! verifies it.

use std::time::Duration;

use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_channel::check::ChannelCheck;
use lockkeeper_config::{
    rate::Rate,
    settings::{ChannelSettings, PacingServer},
};
use lockkeeper_core::{
    channel::{
        choose::ChannelNode,
        index::ChunkIndex,
        pacing::PacerResponse,
        release_state::{ChannelReport, NodeReleaseState},
    },
    cycle::event::RecheckHint,
    error::chain,
    packages::plan::SystemImage,
};
use lockkeeper_download::{
    DownloadError, PacerError, fetch,
    graph::{self, GraphQuery},
    omaha::UpdateDemand,
    remote::{DownloadOptions, MirrorTransport},
};
use tracing::warn;

use super::{context::EffectContext, error::EffectError};
use crate::{
    executor_calls::{QUICK_CALL_TIMEOUT, call_with_timeout, parse_response},
    input::DriverInput,
};

/// Downloads this node's channel metadata into the spool directory, if the node follows a channel.
/// A failed download leaves the spool unchanged. If a pacing server (Omaha or Cincinnati) is
/// configured, queries it and returns its response for the executor.
pub(super) async fn fetch_channel(
    context: &EffectContext,
    executor: &ExecutorProxy<'_>,
) -> Result<Option<PacerResponse>, EffectError> {
    let Some(channel) = &context.channel else { return Ok(None) };
    let release_state: NodeReleaseState =
        parse_response(&call_with_timeout(QUICK_CALL_TIMEOUT, executor.releases()).await?)?;
    let node = ChannelNode::from_state(
        &release_state,
        context.node.clone(),
        channel.within.clone(),
        None,
    )?;
    let fetched = fetch_metadata(context, channel, &node).await?;
    let Some(pacer) = &channel.pacer else { return Ok(None) };
    // The pacing server may count the nodes that it allows to update, so request an update only if
    // it would be installed, and never for a rollback. The channel's metadata is already fetched,
    // even if the server does not respond.
    let unpaced_target = fetched.report.target.filter(|_| !fetched.is_rollback);
    let update =
        if unpaced_target.is_some() { UpdateDemand::Wanted } else { UpdateDemand::NotWanted };
    let next = query_pacer(context, channel, pacer, &node, update).await?;
    if unpaced_target.is_some_and(|target| !next.versions.contains(&target)) {
        fetch_metadata(context, channel, &ChannelNode { pacing: Some(next.clone()), ..node })
            .await?;
    }
    Ok(Some(next))
}

/// Asks the pacing server which releases this node may install next.
async fn query_pacer(
    context: &EffectContext,
    channel: &ChannelSettings,
    pacer: &PacingServer,
    node: &ChannelNode,
    update: UpdateDemand,
) -> Result<PacerResponse, PacerError> {
    let current = node.current.as_ref();
    match pacer {
        PacingServer::Graph(url) if update == UpdateDemand::Wanted => {
            let (name, arch) = (&channel.name, std::env::consts::ARCH);
            let query = GraphQuery { channel: name, node: &context.node, arch, current };
            graph::query_graph(url, channel.ca_file.as_deref(), query).await
        }
        PacingServer::Omaha { .. } => {
            context.omaha.query_next_release(channel, current, update).await
        }
        PacingServer::Graph(url) => {
            Ok(PacerResponse { server: url.to_string(), ..PacerResponse::default() })
        }
    }
}

pub(super) fn mirror_transport(
    context: &EffectContext,
    channel: &ChannelSettings,
) -> Result<MirrorTransport, DownloadError> {
    MirrorTransport::new(&channel.urls, channel.ca_file.as_deref(), download_options(context))
}

/// Downloads an image's chunk index into the spool directory. Returns the index, and the path of
/// the chunk data on the server.
pub(super) async fn fetch_index(
    context: &EffectContext,
    channel: &ChannelSettings,
    image: &SystemImage,
) -> Result<(ChunkIndex, String), DownloadError> {
    let dir = context.state_dir.join("channel");
    fetch::fetch_image_index(&dir, channel, &download_options(context), image).await
}

fn download_options(context: &EffectContext) -> DownloadOptions {
    let rate_limit = context.download.limit.map_or(0, Rate::bytes_per_second);
    DownloadOptions { max_rate: rate_limit, ..DownloadOptions::default() }
}

/// Downloads the metadata of the releases that `node` may install into the spool directory.
async fn fetch_metadata(
    context: &EffectContext,
    channel: &ChannelSettings,
    node: &ChannelNode,
) -> Result<ChannelCheck, DownloadError> {
    fetch::fetch_channel(
        &context.state_dir.join("channel"),
        channel,
        &download_options(context),
        node,
    )
    .await
}

/// Sends the executor's channel report to the driver for display, adding `fetch_error` if the
/// download failed. Returns a hint for when to check again.
pub(super) fn publish_report(
    context: &EffectContext,
    executor_report: Option<ChannelReport>,
    fetch_error: Option<&EffectError>,
) -> RecheckHint {
    let mut report = executor_report.unwrap_or_default();
    let fetch_failed = fetch_error.is_some();
    if let Some(error) = fetch_error {
        let why = chain(error);
        warn!("cannot fetch the release channel: {why}");
        report.problem.get_or_insert(why);
    }
    let next_query_at =
        context.channel.as_ref().and_then(|channel| context.omaha.next_query_at(channel));
    let again = RecheckHint {
        wait: report.wait.map(Duration::from_secs),
        at: report.next_change.into_iter().chain(next_query_at).min(),
        fetch_failed,
    };
    let _ = context.inputs.send(DriverInput::ChannelStatus(report));
    again
}
