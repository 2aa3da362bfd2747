//! The `channel` subcommands that create keys and renew signatures.

use std::{
    fs,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_core::text::shell_quote;
use lockkeeper_publish::{ChannelPublisher, SignatureLifetimes, SigningKeyRole};
use lockkeeper_releases::routine_report::{ROUTINE_SETTINGS_FILE, timer_of_directory};
use lockkeeper_routine::state::RoutineState;

use super::{
    args::{KeyRoleArg, LifetimeArgs, RoutineArgs},
    routine_state::write_state,
    show::{format_expiry_warnings, root_fingerprint},
};
use crate::{error::CliError, output::print_text};

pub(super) async fn init(
    dir: &Path,
    channels: &[String],
    root_keys: (usize, u64),
    (changes, routine): (&LifetimeArgs, &RoutineArgs),
    now: Timestamp,
) -> Result<u8, CliError> {
    let mut lifetimes = SignatureLifetimes::default();
    for (role, lifetime) in &changes.valid_for {
        *lifetimes.of_role(*role) = *lifetime;
    }
    let is_new = !dir.join("public").exists() && !dir.join("keys").exists();
    if let Some(target) = routine.publish.as_deref().filter(|_| is_new) {
        super::routine::write_settings(dir, target, channels, routine)?;
    }
    if let Err(error) = ChannelPublisher::create(dir, channels, root_keys, lifetimes, now).await {
        if is_new && routine.publish.is_some() {
            let _ = fs::remove_file(dir.join(ROUTINE_SETTINGS_FILE));
        }
        return Err(error.into());
    }
    let fingerprint = root_fingerprint(dir)?;
    let created = format!("created {} with the channels {}", dir.display(), channels.join(", "));
    let Some(target) = &routine.publish else {
        return print_text(&format!(
            "{created}\n\
             directory to publish: public/\n\
             trusted root to install on the machines: public/metadata/1.root.json\n\
             its fingerprint: {fingerprint}\n\
             directory to back up: keys/\n\
             keys to move offline: keys/root-*.pem\n"
        ));
    };
    let mut state = RoutineState::default();
    state.report.ran = now;
    state.report.waits.push("the timer has not run yet".to_owned());
    write_state(dir, &state)?;
    let dir = dir.canonicalize()?;
    let (keys, last) = (dir.join("keys"), channels.last().map_or("", String::as_str));
    let timer = shell_quote(&timer_of_directory(&dir.to_string_lossy()));
    print_text(&format!(
        "{created}\n\
         1. Back up {keys}, and move its root-*.pem offline.\n\
         2. Start the timer:\n     systemctl enable --now {timer}\n\
         3. On each machine, add this to `rebootctl init` or `join`, with its channel and the address of {target}:\n     \
         --channel {last} --channel-url URL --channel-root {fingerprint}\n",
        keys = keys.display()
    ))?;
    let published = super::source::publish_channel(&dir, target, now).await;
    published.map_err(|error| {
        error.with_note("the channels are created, and the timer tries to publish them again")
    })
}

pub(super) async fn refresh(
    dir: &Path,
    renumber: bool,
    changes: &LifetimeArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    if changes.valid_for.iter().any(|(role, _)| *role == SigningKeyRole::Root) {
        return Err(CliError::failed("only `rebootctl channel renew-root` signs the root"));
    }
    let mut publisher = open_with_lifetimes(dir, changes)?;
    let done = if renumber {
        publisher.renumber(now).await?;
        "the numbers continue above all earlier ones; repeat any recall that the backup lacks"
    } else {
        publisher.refresh_signatures(now).await?;
        "the signatures are renewed"
    };
    print_signed(&publisher, done, now)
}

pub(super) async fn renew_root(
    dir: &Path,
    replace: &[KeyRoleArg],
    keys: &[PathBuf],
    changes: &LifetimeArgs,
    now: Timestamp,
) -> Result<u8, CliError> {
    let replace: Vec<_> = replace.iter().copied().map(Into::into).collect();
    let mut publisher = open_with_lifetimes(dir, changes)?;
    let version = publisher.renew_root_metadata(&replace, keys, now).await?;
    print_signed(&publisher, &format!("root {version} is signed"), now)
}

fn open_with_lifetimes(dir: &Path, changes: &LifetimeArgs) -> Result<ChannelPublisher, CliError> {
    let mut publisher = ChannelPublisher::open(dir)?;
    for (role, lifetime) in &changes.valid_for {
        publisher.set_lifetime(*role, *lifetime);
    }
    Ok(publisher)
}

fn print_signed(publisher: &ChannelPublisher, done: &str, now: Timestamp) -> Result<u8, CliError> {
    print_text(&format!(
        "{done}; publish the channel\n{}",
        format_expiry_warnings(&publisher.signatures()?, now)
    ))
}
