//! The callers of `rebootctl run`: who they are, what they are told, and whether they are still there.

use std::time::Duration;

use lockkeeper_api::agent::TurnDoc;
use lockkeeper_core::cycle::{
    command::{Caller, News, Turn},
    event::Event,
    verdict::Word,
};
use tokio::sync::{mpsc::UnboundedSender, watch};
use zbus::{
    Connection, fdo,
    names::{BusName, UniqueName},
};

use super::{input::Input, snapshot::Snapshot};

/// Between two looks for the caller, while there is one.
const LOOK: Duration = Duration::from_secs(1);
/// The most characters of a reason. It is stored in the lock.
const LONGEST: usize = 200;

/// The sender of a call. A restarted bus gives out the same names again, so its id is included.
pub(super) fn caller(bus: &Connection, sender: Option<&UniqueName<'_>>) -> fdo::Result<Caller> {
    let name = sender.ok_or_else(|| fdo::Error::Failed("the call has no sender".into()))?;
    Ok(Caller(format!("{}{name}", bus.server_guid())))
}

/// What the fleet is told about a command of `user`.
pub(super) fn reason(given: &str, user: &str) -> fdo::Result<String> {
    if !(1..=LONGEST).contains(&given.chars().count()) || given.contains(char::is_control) {
        let rule = format!("give a --reason of one line, with 1 to {LONGEST} characters");
        return Err(fdo::Error::InvalidArgs(rule));
    }
    Ok(format!("{given}, by {user}"))
}

/// How far `caller`'s turn has come.
pub(super) fn turn(snapshot: &Snapshot, caller: &Caller) -> TurnDoc {
    let (state, explanation) = (&snapshot.state, &snapshot.explanation);
    let full = explanation.also.iter().find(|also| also.word() == Some(Word::DiskFull));
    let (turn, why) = match (state.turn(caller), full, &state.hold_off) {
        // After a crash, the agent would not know that the command is running.
        (Turn::Waiting | Turn::Go, Some(full), _) => (Turn::Waiting, full),
        (Turn::Over, _, Some(hold_off)) => (Turn::Over, &hold_off.why),
        (turn, ..) => (turn, &explanation.verdict),
    };
    TurnDoc { turn, why: why.clone() }
}

/// Tells the driver when a caller has gone; ends with the agent.
pub(super) async fn watch(
    bus: Connection,
    mut snapshots: watch::Receiver<Snapshot>,
    inputs: UnboundedSender<Input>,
) {
    while snapshots.wait_for(|snapshot| snapshot.state.command.is_some()).await.is_ok() {
        let command = snapshots.borrow().state.command.clone();
        if let Some(command) = command
            && is_there(&bus, &command.caller).await == Some(false)
        {
            let _ = inputs.send(Input::Event(Event::Command(News::Gone(command.caller))));
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn is_there(bus: &Connection, caller: &Caller) -> Option<bool> {
    let Some(name) = caller.0.strip_prefix(&bus.server_guid().to_string()) else {
        return Some(false);
    };
    fdo::DBusProxy::new(bus).await.ok()?.name_has_owner(BusName::try_from(name).ok()?).await.ok()
}
