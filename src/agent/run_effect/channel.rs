//! Downloads the release channel's signed metadata into the spool directory, where the executor
//! verifies it.

use std::time::Duration;

use lockkeeper_api::executor::ExecutorProxy;
use lockkeeper_channel::look::Look;
use lockkeeper_config::{
    rate::Rate,
    settings::{Channel, Pacer},
};
use lockkeeper_core::{
    channel::{
        choose::Node,
        followed::{Memory, Report},
        index::Index,
        paced::Paced,
    },
    cycle::event::Again,
    error::chain,
    packages::plan::SystemImage,
};
use lockkeeper_download::{
    DownloadError, PacerError, bring,
    graph::{self, Asking},
    omaha::Update,
    remote::{Manners, Remote},
};
use tracing::warn;

use super::{context::Context, error::EffectError};
use crate::{
    calls::{QUICK, parse, within},
    input::Input,
};

/// Downloads this node's channel metadata into the spool directory, if the node follows a channel.
/// A failed download leaves the spool unchanged. If a pacing server (Omaha or Cincinnati) is
/// configured, queries it and returns its response for the executor.
pub(super) async fn fetch(
    context: &Context,
    executor: &ExecutorProxy<'_>,
) -> Result<Option<Paced>, EffectError> {
    let Some(channel) = &context.channel else { return Ok(None) };
    let memory: Memory = parse(&within(QUICK, executor.releases()).await?)?;
    let node = Node::of(&memory, context.node.clone(), channel.within.clone(), None)?;
    let seen = bring(context, channel, &node).await?;
    let Some(pacer) = &channel.pacer else { return Ok(None) };
    // The pacing server may count the nodes that it allows to update, so request an update only if
    // it would be installed, and never for a rollback. The channel's metadata is already fetched,
    // even if the server does not respond.
    let free = seen.report.target.filter(|_| !seen.back);
    let update = if free.is_some() { Update::Wanted } else { Update::NotWanted };
    let next = ask(context, channel, pacer, &node, update).await?;
    if free.is_some_and(|target| !next.versions.contains(&target)) {
        bring(context, channel, &Node { paced: Some(next.clone()), ..node }).await?;
    }
    Ok(Some(next))
}

/// Asks the pacing server which releases this node may install next.
async fn ask(
    context: &Context,
    channel: &Channel,
    pacer: &Pacer,
    node: &Node,
    update: Update,
) -> Result<Paced, PacerError> {
    let current = node.current.as_ref();
    match pacer {
        Pacer::Graph(url) if update == Update::Wanted => {
            let (name, arch) = (&channel.name, std::env::consts::ARCH);
            let who = Asking { channel: name, node: &context.node, arch, current };
            graph::ask(url, channel.ca_file.as_deref(), who).await
        }
        Pacer::Omaha { .. } => context.omaha.ask(channel, current, update).await,
        Pacer::Graph(url) => Ok(Paced { by: url.to_string(), ..Paced::default() }),
    }
}

pub(super) fn remote(context: &Context, channel: &Channel) -> Result<Remote, DownloadError> {
    Remote::new(&channel.urls, channel.ca_file.as_deref(), manners(context))
}

/// Downloads an image's chunk index into the spool directory. Returns the index, and the path of
/// the chunk data on the server.
pub(super) async fn bring_index(
    context: &Context,
    channel: &Channel,
    image: &SystemImage,
) -> Result<(Index, String), DownloadError> {
    let folder = context.state_dir.join("channel");
    bring::bring_index(&folder, channel, &manners(context), image).await
}

fn manners(context: &Context) -> Manners {
    let fastest = context.download.limit.map_or(0, Rate::bytes);
    Manners { fastest, ..Manners::default() }
}

/// Downloads the metadata of the releases that `node` may install into the spool directory.
async fn bring(context: &Context, channel: &Channel, node: &Node) -> Result<Look, DownloadError> {
    bring::bring(&context.state_dir.join("channel"), channel, &manners(context), node).await
}

/// Sends the executor's channel report to the driver for display, adding `fetch_error` if the
/// download failed. Returns a hint for when to check again.
pub(super) fn show(
    context: &Context,
    found: Option<Report>,
    unseen: Option<&EffectError>,
) -> Again {
    let mut report = found.unwrap_or_default();
    let is_unseen = unseen.is_some();
    if let Some(error) = unseen {
        let why = chain(error);
        warn!("cannot fetch the release channel: {why}");
        report.problem.get_or_insert(why);
    }
    let asks_at = context.channel.as_ref().and_then(|channel| context.omaha.asks_at(channel));
    let again = Again {
        wait: report.wait.map(Duration::from_secs),
        at: report.again.into_iter().chain(asks_at).min(),
        unseen: is_unseen,
    };
    let _ = context.inputs.send(Input::Release(report));
    again
}
