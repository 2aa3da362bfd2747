//! `rebootctl channel`: the commands with which an administrator creates, edits, signs and
//! publishes release channels.

pub(crate) mod args;
mod common;
mod edit;
mod publish;
mod source;

use std::{
    io::{self, Write},
    time::Duration,
};

use lockkeeper_channel::ChannelError;
use lockkeeper_host::clock;
use lockkeeper_publish::{ChannelDirLock, ChannelPublisher, PublishError, SignatureLifetimes};

use self::{
    args::{ChannelArgs, ChannelCommand},
    common::{installed_packages_as_release_set, open_channel_publisher},
};
use super::error::CliError;
use crate::output::{OutputFormat, capture_output, print_json, print_text};

/// `channel refresh` warns when the signatures of the releases expire within this time.
const SIGNATURE_EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(45 * 24 * 60 * 60);

/// Runs a `rebootctl channel` subcommand.
pub async fn run_channel_command(args: ChannelArgs) -> Result<u8, CliError> {
    let changed_dir = match &args.command {
        _ if !args.json => return run_subcommand(args).await,
        ChannelCommand::Set | ChannelCommand::Show => return run_subcommand(args).await,
        ChannelCommand::Mirror { target, .. } => Some(target.clone()),
        ChannelCommand::Publish { .. } => None,
        _ => Some(args.folder.join("public")),
    };
    // Every change to a channel ends with a new timestamp.
    let read_timestamp =
        || changed_dir.as_ref().map(|dir| std::fs::read(dir.join("metadata/timestamp.json")).ok());
    let before = read_timestamp();
    let (code, text) = capture_output(Box::pin(run_subcommand(args))).await;
    let code = code?;
    OutputFormat::Json
        .print_change(before.is_none() || read_timestamp() != before, &text)
        .map(|_| code)
}

async fn run_subcommand(args: ChannelArgs) -> Result<u8, CliError> {
    let dir = args.folder.as_path();
    // Read-only commands need no directory lock: they see either the old channel or the new one.
    let is_read_only = matches!(
        args.command,
        ChannelCommand::Set
            | ChannelCommand::Show
            | ChannelCommand::Verify { .. }
            | ChannelCommand::Mirror { .. }
    );
    let _dir_lock = (!is_read_only).then(|| {
        ChannelDirLock::acquire(dir, || {
            let dir = dir.display();
            let _ = writeln!(io::stderr(), "waiting for another command that changes {dir}");
        })
    });
    let now = clock::wall_clock_now();
    match args.command {
        ChannelCommand::Init { channels, root_keys, threshold } => {
            let keys = (root_keys, threshold);
            ChannelPublisher::create(dir, &channels, keys, SignatureLifetimes::default(), now)
                .await?;
            print_text(&format!(
                "created {} with the channels {}\n\
                 directory to publish: public/\n\
                 trusted root to install on the nodes: public/metadata/1.root.json\n\
                 keys to move offline: keys/root-*.pem\n",
                dir.display(),
                channels.join(", ")
            ))
        }
        ChannelCommand::Set => {
            let set = installed_packages_as_release_set().await?;
            print_json(&set)
        }
        ChannelCommand::Add(args) => edit::add_release_to_channel(dir, *args, now).await,
        ChannelCommand::Promote { release, from, to, pace } => {
            edit::promote_release(dir, &release, (&from, &to), pace, now).await
        }
        ChannelCommand::Rollout { change } => edit::change_rollout(dir, change, now).await,
        ChannelCommand::Recall { release, reason, back_to, channel } => {
            edit::recall_release(dir, &release, &reason, back_to.as_ref(), channel.as_deref(), now)
                .await
        }
        ChannelCommand::LiftBarrier { release, channel } => {
            edit::lift_release_barrier(dir, &release, channel.as_deref(), now).await
        }
        ChannelCommand::Show => {
            edit::show_channels(dir, OutputFormat::from_json_flag(args.json), now)
        }
        ChannelCommand::Refresh => {
            let mut publisher = open_channel_publisher(dir)?;
            let until = publisher.refresh_signatures(now).await?;
            let expires_soon = until < now + SIGNATURE_EXPIRY_WARNING_PERIOD;
            let warning = format!(
                "warning: the releases' signatures expire at {until}: run this command once on the machine \
                    that has keys/release.pem\n"
            );
            print_text(&format!(
                "the signatures are renewed; publish the channel\n{}",
                if expires_soon { &warning } else { "" }
            ))
        }
        ChannelCommand::RenewRoot { replace, key } => {
            let replace: Vec<_> = replace.into_iter().map(Into::into).collect();
            let version =
                open_channel_publisher(dir)?.renew_root_metadata(&replace, &key, now).await?;
            print_text(&format!("root {version} is signed; publish the channel\n"))
        }
        ChannelCommand::Verify { source, root } => source::verify_channel(&source, &root).await,
        ChannelCommand::Publish { target } => publish::publish_channel(dir, &target).await,
        ChannelCommand::Mirror { source, target, root } => {
            source::mirror_channel_to_dir(&source, &target, &root).await
        }
    }
}

impl From<PublishError> for CliError {
    fn from(error: PublishError) -> Self {
        Self::from_error(&error)
    }
}

impl From<ChannelError> for CliError {
    fn from(error: ChannelError) -> Self {
        Self::from_error(&error)
    }
}
