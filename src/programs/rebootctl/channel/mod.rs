//! `rebootctl channel`: the commands with which an administrator creates, edits, signs and
//! publishes release channels.

mod add;
pub(crate) mod args;
mod edit;
mod followers;
mod packages;
mod recall;
mod recall_warnings;
mod routine;
mod routine_state;
mod set_file;
mod show;
mod signing;
mod source;
mod warnings;

use std::io::{self, Write};

use lockkeeper_channel::ChannelError;
use lockkeeper_host::clock;
use lockkeeper_publish::{ChannelDirLock, PublishError};
use rustix::{fs::Mode, process::umask};

use self::{
    args::{ChannelArgs, ChannelCommand},
    set_file::SetFile,
};
use super::error::{CliError, EXIT_USAGE};
use crate::output::{OutputFormat, capture_output, print_json};

/// Runs a `rebootctl channel` subcommand.
pub async fn run_channel_command(args: ChannelArgs) -> Result<u8, CliError> {
    let changed_dir = match &args.command {
        _ if !args.json => return run_subcommand(args).await,
        ChannelCommand::Set | ChannelCommand::Show { .. } => return run_subcommand(args).await,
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
    OutputFormat { json: true }
        .print_change(before.is_none() || read_timestamp() != before, &text)
        .map(|_| code)
}

async fn run_subcommand(args: ChannelArgs) -> Result<u8, CliError> {
    // A web server and the agent read what is written here. The keys get a mode of their own.
    umask(umask(Mode::empty()) & (Mode::WGRP | Mode::WOTH));
    let dir = args.folder.as_path();
    let locked_dir = match &args.command {
        // These see either the old channel or the new one.
        ChannelCommand::Set | ChannelCommand::Show { .. } | ChannelCommand::Verify { .. } => None,
        ChannelCommand::Mirror { target, .. } => Some(target.as_path()),
        _ => Some(dir),
    };
    let _dir_lock = locked_dir.map(|dir| {
        ChannelDirLock::acquire(dir, || {
            let _ = writeln!(
                io::stderr(),
                "waiting for another command that changes {}",
                dir.display()
            );
        })
    });
    let now = clock::wall_clock_now();
    match args.command {
        ChannelCommand::Init { channels, root_keys, threshold, lifetimes, routine } => {
            signing::init(dir, &channels, (root_keys, threshold), (&lifetimes, &routine), now).await
        }
        ChannelCommand::Run { fleet } => routine::run_routine(dir, &fleet).await,
        ChannelCommand::Create { channel, poll } => {
            edit::create_channel(dir, &channel, poll, now).await
        }
        ChannelCommand::Rename { old, new } => edit::rename_channel(dir, &old, &new, now).await,
        ChannelCommand::End { channel, reason } => {
            edit::end_channel(dir, &channel, &reason, now).await
        }
        ChannelCommand::Set => print_json(&SetFile::of_this_machine().await?.to_json()?),
        ChannelCommand::Add(args) => add::add_release_to_channel(dir, *args, now).await,
        ChannelCommand::Promote { release, from, to, pace } => {
            edit::promote_release(dir, &release, (&from, &to), pace, now).await
        }
        ChannelCommand::Rollout { change } => edit::change_rollout(dir, change, now).await,
        ChannelCommand::Recall(args) => recall::recall_release(dir, &args, now).await,
        ChannelCommand::LiftBarrier { release, channel } => {
            edit::lift_release_barrier(dir, &release, channel.as_deref(), now).await
        }
        ChannelCommand::Remove { release, channel } => {
            edit::remove_release(dir, &release, channel.as_deref(), now).await
        }
        ChannelCommand::Prune { keep } => edit::prune_releases(dir, keep, now).await,
        ChannelCommand::Show { fleet } => {
            show::show_channels(dir, &fleet, OutputFormat { json: args.json }, now).await
        }
        ChannelCommand::Refresh { renumber, lifetimes } => {
            signing::refresh(dir, renumber, &lifetimes, now).await
        }
        ChannelCommand::RenewRoot { replace, key, lifetimes } => {
            signing::renew_root(dir, &replace, &key, &lifetimes, now).await
        }
        ChannelCommand::Pull { source, root } => {
            source::pull_channel(dir, &source, root.as_deref(), now).await
        }
        ChannelCommand::Verify { source, root } => {
            source::verify_channel(&source, &root, now).await
        }
        ChannelCommand::Publish { target } => {
            let Some(target) =
                target.map_or_else(|| routine::publish_target(dir), |one| Ok(Some(one)))?
            else {
                let _ = writeln!(io::stderr(), "error: give a TARGET, or set up a timer");
                return Ok(EXIT_USAGE);
            };
            source::publish_channel(dir, &target, now).await
        }
        ChannelCommand::Mirror { source, target, root } => {
            source::mirror_channel_to_dir(&source, &target, &root, now).await
        }
    }
}

impl From<PublishError> for CliError {
    fn from(error: PublishError) -> Self {
        Self::from_error(error)
    }
}

impl From<ChannelError> for CliError {
    fn from(error: ChannelError) -> Self {
        Self::from_error(error)
    }
}
