//! The agent's part in a setup: whether it may change its lock now, and loading the new settings.

use std::{path::Path, time::Duration};

use lockkeeper_config::settings::{
    LOCK_SELECTION_FILE, LOCK_SELECTION_SCHEMA, LockSelection, Settings,
};
use lockkeeper_core::cycle::state::{
    AGENT_STATE_FILE_NAME, AGENT_STATE_SCHEMA_VERSION, Phase, PhaseEffectStatus, State,
};
use lockkeeper_host::{command::HostCommand, state_file::read_state_file};

use crate::{
    commands::{admin_store::AGENT_STATE_DIR, connection::fetch_local_agent_status},
    error::CliError,
};

pub(crate) const AGENT_UNIT: &str = "lockkeeperd.service";
const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_RELOAD_POLLS: u32 = 15;

/// Reads which lock the agent uses.
pub(crate) fn read_used_lock() -> Result<Option<LockSelection>, CliError> {
    read_state_file(&Path::new(AGENT_STATE_DIR).join(LOCK_SELECTION_FILE), LOCK_SELECTION_SCHEMA)
        .map_err(CliError::from_error)
}

pub(crate) fn read_agent_state() -> Result<Option<State>, CliError> {
    read_state_file(
        &Path::new(AGENT_STATE_DIR).join(AGENT_STATE_FILE_NAME),
        AGENT_STATE_SCHEMA_VERSION,
    )
    .map_err(CliError::from_error)
}

/// Fails if the machine holds a slot in another lock than that of `new`: it needs the old
/// credentials, which a join overwrites, to release the slot. Reads the agent's files, because a
/// stopped agent holds its slot, too.
pub(super) fn refuse_lock_change_in_cycle(
    new: &Settings,
    is_other_hub: bool,
) -> Result<(), CliError> {
    let used = read_used_lock()?;
    if used.is_none_or(|used| !is_other_hub && used.is_same_lock(&new.lock_selection())) {
        return Ok(());
    }
    let Some(State { phase, task, .. }) = read_agent_state()? else { return Ok(()) };
    // If the old lock is gone, the cycle ends only once another is configured.
    let cannot_release = matches!(
        (&phase, task),
        (
            Phase::Releasing { .. },
            PhaseEffectStatus::Later { .. } | PhaseEffectStatus::Running { tries: 1.., .. }
        )
    );
    if phase.job_holding_slot().is_none() || cannot_release {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "this machine holds a slot in another lock or group (phase {}): join when its cycle has ended",
        phase.name()
    )))
}

/// Enables the agent. Returns whether it was disabled.
pub(super) async fn enable_agent() -> Result<bool, CliError> {
    let is_disabled = systemctl("is-enabled").await.is_err();
    if is_disabled {
        systemctl("enable").await?;
    }
    Ok(is_disabled)
}

/// Makes the agent load its configuration. Returns whether it had to be started.
pub(super) async fn reload_or_start_agent() -> Result<bool, CliError> {
    let is_stopped = systemctl("is-active").await.is_err();
    systemctl("reload-or-restart").await?;
    // A reload only sends a signal. Until the agent has acted on it, its status reports a problem.
    for _ in 0..MAX_RELOAD_POLLS {
        if fetch_local_agent_status().await?.config_problem.is_none() {
            break;
        }
        tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
    }
    Ok(is_stopped)
}

async fn systemctl(verb: &str) -> Result<(), CliError> {
    let done = HostCommand::new("systemctl").args([verb, AGENT_UNIT]).output().await;
    done.map(drop).map_err(CliError::from_error)
}
