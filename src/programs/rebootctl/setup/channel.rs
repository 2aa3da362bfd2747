//! Turns the options that name a release channel into settings and a trusted root, after testing them
//! against the channel. Changes nothing.
//!
//! Only the command line chooses the root. Nothing here comes from a join string or a fleet's lock.

use std::{fs, path::Path};

use lockkeeper_channel::ChannelErrorKind;
use lockkeeper_config::settings::{ChannelSettings, Settings};
use lockkeeper_download::{DownloadError, fetch};

use super::{
    agent::AGENT_UNIT,
    args::SetupOptions,
    drop_in::Setting,
    files::{PlannedFile, Readers, private_temp_dir},
};
use crate::{commands::admin_store::AGENT_STATE_DIR, error::CliError};

const EXECUTOR_CHANNEL_DIR: &str = "/var/lib/lockkeeper-executor/channel";
/// The newest root that the executor has verified, below its directory. It overrides `channel.root`.
const VERIFIED_ROOT: &str = "seen/current/root.json";

impl SetupOptions {
    const fn names_channel(&self) -> bool {
        self.channel.is_some() || !self.channel_url.is_empty() || self.channel_root.is_some()
    }
}

pub(super) fn channel_settings(
    options: &SetupOptions,
    current: &Settings,
) -> Result<Vec<Setting>, CliError> {
    let SetupOptions { channel: name, channel_url: urls, .. } = options;
    if options.names_channel() && current.channel.is_none() && (name.is_none() || urls.is_empty()) {
        let why =
            "this machine follows no channel yet: give --channel, --channel-url and --channel-root";
        return Err(CliError::failed(why));
    }
    let name = name.as_deref().map(|name| Setting::new("channel.name", name));
    let urls = (!urls.is_empty()).then(|| Setting::new("channel.urls", urls.clone()));
    Ok(name.into_iter().chain(urls).collect())
}

/// Reads the channel as the machine will, and returns the root to install, if `options` name one.
pub(super) async fn plan_channel_root(
    options: &SetupOptions,
    planned: &Settings,
) -> Result<Option<PlannedFile>, CliError> {
    let channel = planned.channel.as_ref();
    let Some(channel) = channel.filter(|_| options.names_channel()) else { return Ok(None) };
    let Some(fingerprint) = &options.channel_root else {
        if !channel.root.exists() {
            let why = "this machine trusts no channel yet: give --channel-root, with the fingerprint \
                from the channel's publisher";
            return Err(CliError::failed(why));
        }
        read_channel(channel, &channel.root).await?.map_err(CliError::from_error)?;
        return Ok(None);
    };
    let content =
        fetch::fetch_first_root(channel, fingerprint).await.map_err(CliError::from_error)?;
    let dir = private_temp_dir()?;
    let given = dir.path().join("root.json");
    fs::write(&given, &content)?;
    read_channel(channel, &given).await?.map_err(CliError::from_error)?;
    is_root_of(channel, &Path::new(EXECUTOR_CHANNEL_DIR).join(VERIFIED_ROOT)).await?;
    // A later root of the same channel stays, because it may have revoked keys of the first.
    let installed = fs::read(&channel.root).ok().filter(|installed| *installed != content);
    let content = match installed {
        Some(later) if is_root_of(channel, &channel.root).await? => later,
        _ => content,
    };
    Ok(Some(PlannedFile { path: channel.root.clone(), content, readers: Readers::All }))
}

/// Returns `false` if `root` is missing or damaged. Fails if it belongs to other keys: what the machine
/// remembers of their releases would be wrong for this channel.
async fn is_root_of(channel: &ChannelSettings, root: &Path) -> Result<bool, CliError> {
    let text = fs::read(root).unwrap_or_default();
    if serde_json::from_slice::<serde_json::Value>(&text).is_err() {
        return Ok(false);
    }
    match read_channel(channel, root).await? {
        Ok(()) => Ok(true),
        Err(DownloadError::Channel(error)) if error.kind == ChannelErrorKind::Signature => {
            Err(CliError::Failed(format!(
                "this machine trusts a channel with other keys. To give that one up, run this while no \
                    update is under way, and repeat the command: systemctl stop {AGENT_UNIT} && rm -rf \
                    {} {AGENT_STATE_DIR}/channel {EXECUTOR_CHANNEL_DIR}",
                channel.root.display()
            )))
        }
        Err(error) => Err(CliError::from_error(error)),
    }
}

/// Verifies the channel's listing against `root` alone.
async fn read_channel(
    channel: &ChannelSettings,
    root: &Path,
) -> Result<Result<(), DownloadError>, CliError> {
    let channel = ChannelSettings { root: root.to_owned(), ..channel.clone() };
    Ok(Box::pin(fetch::verify_listing(private_temp_dir()?.path(), &channel)).await)
}
