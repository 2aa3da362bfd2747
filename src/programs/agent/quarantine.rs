//! The agent's work on the quarantine outside a cycle: listing and changing it for administrators,
//! and ending the entries that every machine has left behind, or whose versions work after all.

use std::{sync::Arc, time::Duration};

use lockkeeper_api::{Json, agent::QuarantineDoc, executor::ExecutorProxy};
use lockkeeper_core::{
    cycle::{event::Event, state::State, verdict::VerdictCode},
    error::format_error_chain,
    quarantine::{Quarantine, QuarantineChange},
};
use lockkeeper_lock::{LockStore, LockStoreError};
use lockkeeper_selection::denied::DeniedUpdates;
use tokio::sync::mpsc::UnboundedSender;
use tracing::debug;

use super::{
    executor_calls::{
        ExecutorCallError, QUICK_EXECUTOR_CALL_TIMEOUT, call_with_timeout, quick_query,
    },
    input::DriverInput,
    publisher::NodeRecordPublisher,
    snapshot::AgentSnapshot,
};

/// How long work that can do without the lock store waits for it.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(3);
/// A machine that waits for others to leave an entry behind looks again after this many checks,
/// because the last of them may have been removed from the fleet.
const CHECKS_BETWEEN_SWEEPS: u64 = 24;

/// Describes the quarantine that the store has, or `None` if it keeps none, with this machine's own.
pub(super) fn describe(snapshot: &AgentSnapshot, stored: Option<Quarantine>) -> QuarantineDoc {
    let mut memory = snapshot.state.quarantine.clone();
    let Some(stored) = stored else {
        return QuarantineDoc { local: memory.all().entries, ..QuarantineDoc::default() };
    };
    memory.observe_store(stored.clone(), &snapshot.node);
    QuarantineDoc { local: memory.local.entries, ..QuarantineDoc::from(stored) }
}

/// Applies an administrator's change to the store, and returns the events that tell the state machine.
pub(super) async fn apply_change(
    store: &LockStore,
    change: QuarantineChange,
) -> Result<Vec<Event>, LockStoreError> {
    let read = store.change_quarantine(&change).await?.map(Event::QuarantineRead);
    match change {
        QuarantineChange::Lift(lift) => {
            Ok([Event::QuarantineLifted(lift)].into_iter().chain(read).collect())
        }
        QuarantineChange::Add(_) => read.map(|read| vec![read]).ok_or_else(|| {
            let message = "the lock's server cannot keep a quarantine, and nothing was changed: \
                           that needs etcd, or lockkeeper-hub 0.3 or later. `packages.deny` keeps \
                           a package back on one machine";
            LockStoreError::Unusable { message: message.to_owned() }
        }),
    }
}

/// Allows another trial of a failed kernel that is still installed, if an administrator's `change` has lifted
/// it. `before` is from before that change, and has no `kernel-failed` while a cycle changes the machine.
pub(super) async fn allow_lifted_kernel(
    bus: &zbus::Connection,
    before: &AgentSnapshot,
    change: &QuarantineChange,
) -> Result<(), ExecutorCallError> {
    if let QuarantineChange::Lift(lift) = change
        && before.explanation.find(VerdictCode::KernelFailed).is_some()
    {
        let executor = ExecutorProxy::new(bus).await?;
        let denials: DeniedUpdates = quick_query(executor.list_denied_updates()).await?;
        let lifted = before.state.quarantine.all().selected_by(&lift.name);
        let kernels = denials.find_lifted_kernels(&lifted);
        // The executor refuses this call during a download.
        if !kernels.packages.is_empty() {
            let kernels = Json::new(&kernels).map_err(ExecutorCallError::Argument)?;
            call_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.allow_denied_updates(kernels))
                .await?;
        }
    }
    Ok(())
}

/// Lifts the entries whose versions work here after all, if a check has ended between the states `old` and `new`.
pub(super) fn lift_proven_entries_after_check(
    (old, new): (&State, &State),
    name: &str,
    store: &Arc<LockStore>,
    inputs: &UnboundedSender<DriverInput>,
) {
    let Some(at) = new.preparation.last_ok.filter(|at| Some(*at) != old.preparation.last_ok) else {
        return;
    };
    for lift in new.quarantine.retries.iter().filter_map(|retry| retry.lift(name, at)) {
        let (store, inputs) = (Arc::clone(store), inputs.clone());
        tokio::spawn(Box::pin(async move {
            // After an error, the next check tries again.
            for event in
                apply_change(&store, QuarantineChange::Lift(lift)).await.unwrap_or_default()
            {
                let _ = inputs.send(DriverInput::Event(event));
            }
        }));
    }
}

/// Ends the entries that all machines have left behind, if the check between the states `old` and
/// `new` may have made this machine the last one. Runs in the background.
pub(super) fn end_passed_entries_after_check(
    (old, new): (&State, &State),
    store: &Arc<LockStore>,
    publisher: &NodeRecordPublisher,
    inputs: &UnboundedSender<DriverInput>,
) {
    if new.quarantine.fleet.is_empty() {
        return;
    }
    let (before, passed) = (old.quarantine_status().passed, new.quarantine_status().passed);
    let is_due = old.preparation.last_ok != new.preparation.last_ok
        && new.preparation.checks.is_multiple_of(CHECKS_BETWEEN_SWEEPS);
    if passed.is_empty() || (passed.is_subset(&before) && !is_due) {
        return;
    }
    let (store, publisher, inputs) = (Arc::clone(store), publisher.clone(), inputs.clone());
    tokio::spawn(Box::pin(async move {
        // Of two machines that pass an entry at once, one then sees the record of the other.
        let _ =
            tokio::time::timeout(Duration::from_secs(60), publisher.wait_until_published()).await;
        match store.end_passed_quarantine_entries().await {
            Ok(Some(left)) => drop(inputs.send(DriverInput::Event(Event::QuarantineRead(left)))),
            Ok(None) => {}
            Err(error) => debug!("cannot sweep the quarantine: {}", format_error_chain(&error)),
        }
    }));
}
