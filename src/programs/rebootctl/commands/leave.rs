//! `rebootctl leave`: removes this machine from its fleet.
//!
//! The agent must be stopped first, or it would publish its record again or take a slot meanwhile.
//! During a shutdown the agent has already exited, and the system bus may be gone too.
//!
//! This command runs as root, so it takes the lock's address and credentials only from the
//! administrator's configuration. The agent's own record of its lock is only compared with that. An
//! address that the hub has announced gets only the agent's own token.

use std::{path::Path, time::Duration};

use lockkeeper_api::AGENT_BUS_NAME;
use lockkeeper_config::{
    self as config,
    settings::{ReportTarget, Settings},
};
use lockkeeper_core::{
    cycle::{adopt::determine_state_file_origin, identity::StateFileOrigin, state::State},
    error::format_error_chain,
    time::BootId,
};
use lockkeeper_fleet::missing::may_leave_fleet;
use lockkeeper_host::{boot::boot_id, command::HostCommand, foreground::TerminationSignals, node};
use lockkeeper_lock::configured;
use lockkeeper_systemd::{Systemd, jobs::UnitJobOutcome};
use zbus::{fdo::DBusProxy, names::BusName};

use super::{admin_store::AGENT_STATE_DIR, connection::agent_control_proxy};
use crate::{
    error::CliError,
    setup::{
        agent::{AGENT_UNIT, read_agent_state, read_used_lock},
        left::{has_left_fleet, stay_away},
    },
};

/// Time limit for the agent to stop or start.
const AGENT_START_STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Removes this machine from the configured lock. Returns whether that has changed anything, and
/// what to tell the administrator.
pub async fn run_leave_command() -> Result<(bool, &'static str), CliError> {
    let root = Path::new("/");
    let settings = config::load_config(root)?.settings;
    if has_left_fleet(root) {
        return Ok((false, "this machine has left its fleet already\n"));
    }
    if read_used_lock()?.is_some_and(|used| !used.is_same_lock(&settings.lock_selection())) {
        return Err(CliError::failed(
            "this machine still uses a different lock than the configured one: check what it is waiting for \
                with `rebootctl status`, then run `rebootctl leave` again",
        ));
    }
    if !settings.is_in_fleet() && settings.report_target() == ReportTarget::None {
        return Ok((false, "this machine does not share a lock with other machines\n"));
    }
    let id = node::read_own_node_id().map_err(CliError::from_error)?;
    // Do not stop an agent that has a cycle to finish. The phase can change until the agent has
    // exited, so it is checked again below.
    let state = load_agent_state_unless_busy(&id)?;
    let bus = match zbus::Connection::system().await {
        Ok(bus) if is_agent_running(&bus).await => bus,
        Ok(_) | Err(_) => return leave_stopped(&settings, &id).await,
    };
    let mut signals = TerminationSignals::catch().map_err(CliError::from_error)?;
    let stop_and_leave = Box::pin(async {
        // An agent that is started again must not continue a cycle whose slot was released here.
        if holds_slot_for_cancellable_cycle(state) {
            agent_control_proxy().await?.cancel_requested_cycle().await?;
        }
        stop_agent(&bus).await?;
        if holds_slot_for_cancellable_cycle(load_agent_state_unless_busy(&id)?) {
            return Err(CliError::failed("a cycle has just begun: run `rebootctl leave` again"));
        }
        leave_stopped(&settings, &id).await
    });
    let left = tokio::select! {
        left = stop_and_leave => left,
        _ = signals.recv() => Err(CliError::failed("interrupted")),
    };
    // Leaving failed, so restart the agent: without it the machine would get no updates, and might
    // keep a slot.
    if left.is_err() {
        match start_agent(&bus).await {
            Ok(()) => {
                eprintln!("rebootctl: this machine has not left; {AGENT_UNIT} is running again");
            }
            Err(why) => eprintln!(
                "rebootctl: this machine has not left, and its agent is stopped ({why}): run `systemctl start {AGENT_UNIT}`"
            ),
        }
    }
    left
}

/// Returns whether the machine holds a slot for a cycle that can still be cancelled.
fn holds_slot_for_cancellable_cycle(state: Option<State>) -> bool {
    state.is_some_and(|state| state.phase.is_cancellable())
}

/// Removes this machine's queue ticket, slot and node record from the lock store, and keeps it away. The
/// agent must not be running.
async fn leave_stopped(settings: &Settings, id: &str) -> Result<(bool, &'static str), CliError> {
    let state = load_agent_state_unless_busy(id)?;
    if let Some(state) = &state {
        remove_node_from_lock_store(settings, id, state).await?;
    }
    // `lockkeeper-leave.service` runs this at every power-off, and the machine may be started again.
    let system = HostCommand::new("systemctl").arg("is-system-running").run_unchecked().await;
    if system.is_ok_and(|system| system.stdout.trim() == "stopping") {
        return Ok((
            state.is_some(),
            "this machine has left the fleet; it joins again at its next start\n",
        ));
    }
    stay_away()?;
    Ok((true, "this machine has left the fleet, and installs no updates until `rebootctl join`\n"))
}

async fn remove_node_from_lock_store(
    settings: &Settings,
    id: &str,
    state: &State,
) -> Result<(), CliError> {
    let (dir, groups) = (Path::new(AGENT_STATE_DIR), settings.lock_groups());
    let store = configured::lock_store_from_settings(settings, dir);
    store.leave_queues(&groups, id, &state.nonce).await?;
    store.release_slots(&groups, id, &state.nonce, settings.lock.settle).await?;
    let records = configured::report_store_from_settings(settings, dir).unwrap_or(store);
    Ok(records.deregister_node(id).await?)
}

/// Loads the agent's state, if there is one. Fails if an update or reboot is unfinished, because
/// the machine must then keep its slot.
fn load_agent_state_unless_busy(id: &str) -> Result<Option<State>, CliError> {
    let state = read_agent_state()?;
    let fingerprint = node::machine_fingerprint().map_err(CliError::from_error)?;
    let boot = BootId(boot_id().map_err(CliError::from_error)?);
    // On a cloned machine whose agent has never started, the ticket and slot in the state file
    // belong to the original machine.
    let state = state.filter(|state| {
        determine_state_file_origin(state, &fingerprint, &boot)
            != Some(StateFileOrigin::AnotherMachine)
    });
    match &state {
        Some(State { phase, .. }) if !may_leave_fleet(phase) => Err(CliError::Failed(format!(
            "this machine keeps its slot, because an update or reboot is unfinished ({}). If the machine is \
                going away permanently, release the slot from another machine: rebootctl unlock {id}",
            phase.name()
        ))),
        _ => Ok(state),
    }
}

async fn stop_agent(bus: &zbus::Connection) -> Result<(), CliError> {
    Systemd::new(bus.clone()).request_unit_stop(AGENT_UNIT).await.map_err(CliError::from_error)?;
    let ended = async {
        while is_agent_running(bus).await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let timed_out = |_| {
        CliError::Failed(format!(
            "{AGENT_UNIT} did not stop in time: stop it, then run `rebootctl leave` again"
        ))
    };
    tokio::time::timeout(AGENT_START_STOP_TIMEOUT, ended).await.map_err(timed_out)
}

async fn start_agent(bus: &zbus::Connection) -> Result<(), String> {
    let jobs = Systemd::new(bus.clone())
        .start_units(&[AGENT_UNIT.to_owned()], AGENT_START_STOP_TIMEOUT)
        .await;
    let mut results = jobs.map_err(|error| format_error_chain(&error))?.into_values();
    results
        .find(|result| *result != UnitJobOutcome::Done)
        .map_or(Ok(()), |result| Err(result.to_string()))
}

async fn is_agent_running(bus: &zbus::Connection) -> bool {
    let Ok(daemon) = DBusProxy::new(bus).await else { return false };
    let Ok(name) = BusName::try_from(AGENT_BUS_NAME) else { return false };
    daemon.name_has_owner(name).await.unwrap_or(false)
}
