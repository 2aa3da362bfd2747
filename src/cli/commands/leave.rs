//! `leave`: this machine says goodbye to its fleet.
//!
//! Its agent must not run: it would tell the fleet of itself again, or take a slot meanwhile. At a shutdown it
//! has ended by then, and the bus may be gone, too.
//!
//! Root runs this. So only the admin's configuration says where the lock is, and with which secrets it is
//! reached; what the agent has noted of that is just compared.

use std::{path::Path, time::Duration};

use zbus::{fdo::DBusProxy, names::BusName};

use crate::{
    adapters::{lock::configured, node, state_file, systemd::Systemd},
    cli::{error::CliError, output::print},
    config::{
        self,
        settings::{LOCK_FILE, LOCK_SCHEMA, LockChoice, Strategy},
    },
    core::{
        cycle::state::{FILE, SCHEMA, State},
        fleet::missed::may_leave,
    },
    dbus::AGENT_NAME,
    observe::logging::chain,
};

const AGENT: &str = "lockkeeperd.service";
/// The agent ends within this.
const ENDS: Duration = Duration::from_secs(20);

/// Leaves the lock that is configured below `root`.
pub async fn leave(root: &Path) -> Result<u8, CliError> {
    let settings = config::load(root).map_err(|errors| CliError::Config(chain(&errors)))?.settings;
    let dir = root.join("var/lib/lockkeeper");
    let used = state_file::read::<LockChoice>(&dir.join(LOCK_FILE), LOCK_SCHEMA);
    let used = used.map_err(|error| failed(&error))?;
    if used.is_some_and(|used| !used.is_same_lock(&settings.lock_choice())) {
        return Err(CliError::Failed(
            "this machine has a part in another lock than the one that is configured: see what it waits for \
             with `rebootctl status`, then leave again"
                .to_owned(),
        ));
    }
    if !matches!(settings.strategy, Strategy::EtcdLock | Strategy::FleetLock) {
        return print("this machine takes turns with nobody\n");
    }
    let id = node::id().map_err(|error| failed(&error))?;
    // An agent that has something to finish goes on with it; the phase may change until it has ended.
    let state = state_to_leave_in(&dir, &id)?;
    stop_agent().await?;
    let Some(state) = state.and(state_to_leave_in(&dir, &id)?) else {
        return print("this machine has never had a part in the lock\n");
    };
    let (store, groups) = (configured::store(&settings, &dir), settings.lock_groups());
    store.leave(&groups, &id, &state.nonce).await?;
    store.release(&groups, &id, &state.nonce, settings.lock.settle).await?;
    store.say_goodbye(&id).await?;
    Ok(0)
}

/// The state of the agent, if it has one; an error if something is half done there.
fn state_to_leave_in(dir: &Path, id: &str) -> Result<Option<State>, CliError> {
    let state = state_file::read::<State>(&dir.join(FILE), SCHEMA);
    let state = state.map_err(|error| failed(&error))?;
    match &state {
        Some(State { phase, .. }) if !may_leave(phase) => Err(CliError::Failed(format!(
            "this machine keeps its slot: an update or a reboot is half done here ({}). If it is gone for \
             good, free the slot from another machine: rebootctl unlock {id}",
            phase.word()
        ))),
        _ => Ok(state),
    }
}

fn failed(error: &(dyn std::error::Error + 'static)) -> CliError {
    CliError::Failed(chain(error))
}

async fn stop_agent() -> Result<(), CliError> {
    let Ok(bus) = zbus::Connection::system().await else { return Ok(()) };
    if !runs(&bus).await {
        return Ok(());
    }
    let systemd = Systemd::new(bus.clone());
    systemd.stop(AGENT).await.map_err(|error| failed(&error))?;
    let ended = async {
        while runs(&bus).await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let late = |_| CliError::Failed(format!("{AGENT} does not end: stop it, then leave again"));
    tokio::time::timeout(ENDS, ended).await.map_err(late)
}

async fn runs(bus: &zbus::Connection) -> bool {
    let Ok(daemon) = DBusProxy::new(bus).await else { return false };
    let Ok(name) = BusName::try_from(AGENT_NAME) else { return false };
    daemon.name_has_owner(name).await.unwrap_or(false)
}
