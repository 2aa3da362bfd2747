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
use lockkeeper_publish::{Lifetimes, PublishError, Publisher, Turn};

use self::{
    args::{ChannelArgs, ChannelCommand},
    common::{open, say, this_machine},
};
use super::error::CliError;
use crate::output::Output;

/// `channel refresh` warns when the signatures of the releases expire within this time.
const SOON: Duration = Duration::from_secs(45 * 24 * 60 * 60);

/// Runs a `rebootctl channel` subcommand.
pub async fn run(args: ChannelArgs) -> Result<u8, CliError> {
    let folder = args.folder.as_path();
    // Read-only commands need no directory lock: they see either the old channel or the new one.
    let reads = matches!(
        args.command,
        ChannelCommand::Set
            | ChannelCommand::Show { .. }
            | ChannelCommand::Verify { .. }
            | ChannelCommand::Mirror { .. }
    );
    let _turn = (!reads).then(|| {
        Turn::take(folder, || {
            let folder = folder.display();
            let _ = writeln!(io::stderr(), "waiting for another command that changes {folder}");
        })
    });
    let now = clock::wall();
    match args.command {
        ChannelCommand::Init { channels, root_keys, threshold } => {
            let keys = (root_keys, threshold);
            Publisher::create(folder, &channels, keys, Lifetimes::default(), now).await?;
            say(&format!(
                "created {} with the channels {}\n\
                 directory to publish: public/\n\
                 trusted root to install on the nodes: public/metadata/1.root.json\n\
                 keys to move offline: keys/root-*.pem\n",
                folder.display(),
                channels.join(", ")
            ))
        }
        ChannelCommand::Set => {
            let set = this_machine().await?;
            say(&(serde_json::to_string_pretty(&set).map_err(io::Error::from)? + "\n"))
        }
        ChannelCommand::Add(args) => edit::add(folder, *args, now).await,
        ChannelCommand::Promote { release, from, to, pace } => {
            edit::promote(folder, &release, (&from, &to), pace, now).await
        }
        ChannelCommand::Rollout { change } => edit::rollout(folder, change, now).await,
        ChannelCommand::Recall { release, reason, back_to, channel } => {
            edit::recall(folder, &release, &reason, back_to.as_ref(), channel.as_deref(), now).await
        }
        ChannelCommand::LiftBarrier { release, channel } => {
            edit::lift_barrier(folder, &release, channel.as_deref(), now).await
        }
        ChannelCommand::Show { json } => edit::show(folder, Output::from_flag(json), now),
        ChannelCommand::Refresh => {
            let mut publisher = open(folder)?;
            let until = publisher.refresh(now).await?;
            let soon = until < now + SOON;
            let warning = format!(
                "warning: the releases' signatures expire at {until}: run this command once on the machine \
                    that has keys/release.pem\n"
            );
            say(&format!("the signatures are renewed; publish the channel\n{}", if soon { &warning } else { "" }))
        }
        ChannelCommand::RenewRoot { replace, key } => {
            let replace: Vec<_> = replace.into_iter().map(Into::into).collect();
            let version = open(folder)?.renew_root(&replace, &key, now).await?;
            say(&format!("root {version} is signed; publish the channel\n"))
        }
        ChannelCommand::Verify { source, root } => source::verify(&source, &root).await,
        ChannelCommand::Publish { target } => publish::publish(folder, &target).await,
        ChannelCommand::Mirror { source, target, root } => {
            source::mirror_to(&source, &target, &root).await
        }
    }
}

impl From<PublishError> for CliError {
    fn from(error: PublishError) -> Self {
        Self::failed(&error)
    }
}

impl From<ChannelError> for CliError {
    fn from(error: ChannelError) -> Self {
        Self::failed(&error)
    }
}
