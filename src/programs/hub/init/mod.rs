//! `lockkeeper-hub init`: sets up a hub with TLS and tokens, starts it, and prints its join string.
//!
//! Each step does only what is still missing, so the next run completes an interrupted one. Nothing
//! here is logged, because the log may go to the journal.

pub(crate) mod address;
pub(crate) mod certificate;
pub(crate) mod error;
pub(crate) mod files;
pub(crate) mod host;
mod messages;
mod probe;
pub(crate) mod report;
pub(crate) mod service;
pub(crate) mod writer;

use std::path::Path;

use lockkeeper_config::hub::HUB_CONFIG_PATH;
use lockkeeper_host::accounts::UnixCredentials;
use lockkeeper_named_files::{HUB_SERVICE, find_hub_file_problems};

pub use self::{
    error::InitError,
    files::{PreparedHub, prepare_hub_files},
    host::HubHost,
    messages::{MessageOptions, add_message_settings},
    probe::probe_running_hub,
    report::InitReport,
};

/// The command-line options that affect what is set up and reported.
#[derive(Clone, Debug, Default)]
pub struct InitOptions<'a> {
    /// The host name or IP address at which machines reach the hub.
    pub address: Option<&'a str>,
    /// Report the administrator's join string instead of the ordinary one.
    pub admin: bool,
    /// Also join this machine, as an administrator.
    pub join: bool,
    /// The lock group that it joins.
    pub group: Option<&'a str>,
    pub messages: MessageOptions,
}

/// Returns the user under which the hub runs.
pub fn hub_user() -> Result<UnixCredentials, InitError> {
    UnixCredentials::from_account(HUB_SERVICE.user).ok_or(InitError::NotInstalled)
}

/// Sets up and starts the hub on this machine, and says on standard error what it changes. Needs root.
pub async fn initialize_hub(options: InitOptions<'_>) -> Result<InitReport, InitError> {
    let config = Path::new(HUB_CONFIG_PATH);
    let user = hub_user()?;
    let mut hub = prepare_hub_files(config, &HubHost::detect(user.gid).await?, options.address)?;
    add_message_settings(config, &mut hub, &options.messages, user.gid)?;
    for path in &hub.written {
        eprintln!("Wrote {}.", path.display());
    }
    // A restart would stop a running hub that cannot read its files any more.
    let problems = find_hub_file_problems(config, &hub.settings, &user).unwrap_or_default();
    if !problems.is_empty() {
        return Err(InitError::UnreadableForHub(problems));
    }
    let mut changed = !hub.written.is_empty();
    changed |= service::enable_and_start_hub(&hub).await?;
    if options.join {
        changed |= service::join_this_machine(&hub.admin_join, options.group).await?;
    }
    if !changed {
        eprintln!("The hub was already set up; nothing has changed.");
    }
    Ok(InitReport::new(hub, options.admin, changed))
}
