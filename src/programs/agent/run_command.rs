//! Supports `rebootctl run`: identifies the D-Bus caller, reports the state of its turn, and
//! notices when it disconnects.

use std::time::Duration;

use lockkeeper_api::agent::CommandTurnDoc;
use lockkeeper_core::cycle::{
    command::{RunCommandCallerId, RunCommandEvent, RunCommandProgress},
    event::Event,
    verdict::VerdictCode,
};
use tokio::sync::{mpsc::UnboundedSender, watch};
use zbus::{
    Connection, fdo,
    names::{BusName, UniqueName},
};

use super::{input::DriverInput, snapshot::AgentSnapshot};

/// How often to check that the `rebootctl run` process is still connected.
const COMMAND_CALLER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Length limit for `--reason`, which is stored in the lock.
const MAX_RUN_COMMAND_REASON_CHARS: usize = 200;

/// Identifies the sender of a D-Bus call. A restarted bus reuses unique names, so the bus id is
/// included.
pub(super) fn identify_dbus_caller(
    bus: &Connection,
    sender: Option<&UniqueName<'_>>,
) -> fdo::Result<RunCommandCallerId> {
    let name = sender.ok_or_else(|| fdo::Error::Failed("the call has no sender".into()))?;
    Ok(RunCommandCallerId(format!("{}{name}", bus.server_guid())))
}

/// Validates the `--reason` of a command, and appends the user's name for display to the fleet.
pub(super) fn format_command_reason(given: &str, user: &str) -> fdo::Result<String> {
    if !(1..=MAX_RUN_COMMAND_REASON_CHARS).contains(&given.chars().count())
        || given.contains(char::is_control)
    {
        let rule = format!(
            "give a --reason of one line, with 1 to {MAX_RUN_COMMAND_REASON_CHARS} characters"
        );
        return Err(fdo::Error::InvalidArgs(rule));
    }
    Ok(format!("{given}, by {user}"))
}

/// Returns whether `caller` must wait, may run its command, or has finished, with a verdict that
/// says why.
pub(super) fn command_turn_status(
    snapshot: &AgentSnapshot,
    caller: &RunCommandCallerId,
) -> CommandTurnDoc {
    let (state, explanation) = (&snapshot.state, &snapshot.explanation);
    let disk_full =
        explanation.also.iter().find(|also| also.known_code() == Some(VerdictCode::DiskFull));
    let (turn, why) = match (state.run_command_progress(caller), disk_full, &state.hold_off) {
        // The state cannot be saved, so after a crash the agent would not know that the command is
        // running.
        (RunCommandProgress::Waiting | RunCommandProgress::Go, Some(full), _) => {
            (RunCommandProgress::Waiting, full)
        }
        (RunCommandProgress::Over, _, Some(hold_off)) => (RunCommandProgress::Over, &hold_off.why),
        (turn, ..) => (turn, &explanation.verdict),
    };
    CommandTurnDoc { turn, why: why.clone() }
}

/// Notifies the driver when the `rebootctl run` process disconnects. Runs until the agent exits.
pub(super) async fn watch_for_caller_disconnect(
    bus: Connection,
    mut snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
) {
    while snapshots.wait_for(|snapshot| snapshot.state.command.is_some()).await.is_ok() {
        let command = snapshots.borrow().state.command.clone();
        if let Some(command) = command
            && is_caller_connected(&bus, &command.caller).await == Some(false)
        {
            let _ = inputs.send(DriverInput::Event(Event::Command(RunCommandEvent::Disconnected(
                command.caller,
            ))));
        }
        tokio::time::sleep(COMMAND_CALLER_POLL_INTERVAL).await;
    }
}

async fn is_caller_connected(bus: &Connection, caller: &RunCommandCallerId) -> Option<bool> {
    let Some(name) = caller.0.strip_prefix(&bus.server_guid().to_string()) else {
        return Some(false);
    };
    fdo::DBusProxy::new(bus).await.ok()?.name_has_owner(BusName::try_from(name).ok()?).await.ok()
}
