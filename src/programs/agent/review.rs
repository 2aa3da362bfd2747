//! Asks the executor how the installed updates have turned out: with each check, after each cycle, and
//! when a service fails while the last update can still be rolled back.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use lockkeeper_api::executor::{ExecutorProxy, InstalledReview};
use lockkeeper_core::{
    cycle::{
        event::Event,
        verdict::{Verdict, VerdictCode},
    },
    error::format_error_chain,
    quarantine::{QuarantineChange, QuarantineEntry},
};
use lockkeeper_host::clock;
use lockkeeper_systemd::Systemd;
use tokio::sync::{mpsc::UnboundedSender, watch};
use tracing::debug;

use super::{
    executor_calls::{
        ExecutorCallError, QUICK_EXECUTOR_CALL_TIMEOUT, call_with_timeout, parse_executor_response,
    },
    input::DriverInput,
    snapshot::AgentSnapshot,
};

const POLL_INTERVAL: Duration = Duration::from_secs(20);
/// Counting restarts takes a request for each service, so it is done less often.
const POLLS_BETWEEN_RESTART_COUNTS: u32 = 6;

/// Sends a new review to the driver. After a failure, it is unknown which old code runs.
pub(super) async fn send_review(bus: &zbus::Connection, inputs: &UnboundedSender<DriverInput>) {
    let review = async {
        let executor = ExecutorProxy::new(bus).await?;
        parse_executor_response(
            &call_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.review_installed()).await?,
        )
    };
    let review: Result<InstalledReview, ExecutorCallError> = review.await;
    let _ = inputs.send(match review {
        Ok(review) => DriverInput::Reviewed(Box::new(review)),
        Err(error) => {
            debug!("cannot review the installed updates: {}", format_error_chain(&error));
            DriverInput::Event(Event::OldCode(None))
        }
    });
}

/// Requests a review whenever systemd's failures change. The executor is not started otherwise.
pub(super) async fn watch_services(
    bus: zbus::Connection,
    snapshots: watch::Receiver<AgentSnapshot>,
    inputs: UnboundedSender<DriverInput>,
) {
    let systemd = Systemd::new(bus.clone());
    let (mut failing, mut restarts) = (Vec::new(), BTreeMap::new());
    for poll in (0..POLLS_BETWEEN_RESTART_COUNTS).cycle() {
        let (is_watching, has_failed) = {
            let AgentSnapshot { state, explanation, keep_rollback, .. } = &*snapshots.borrow();
            let age =
                state.last.as_ref().map(|last| clock::wall_clock_now().duration_since(last.at));
            let is_kept = age.is_some_and(|age| age.unsigned_abs() < *keep_rollback);
            (
                is_kept && state.phase.job_holding_slot().is_none(),
                explanation.find(VerdictCode::FailedLater).is_some(),
            )
        };
        if is_watching {
            let before = (failing, restarts.clone());
            failing = systemd
                .list_unit_names(&["failed", "auto-restart"], &["*.service"])
                .await
                .unwrap_or_default();
            failing.sort();
            if poll == 0 {
                restarts = systemd.auto_restart_counts().await.unwrap_or_default();
            }
            // A loop ends without any change.
            if (&failing, &restarts) != (&before.0, &before.1) || (has_failed && poll == 0) {
                send_review(&bus, &inputs).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the verdict about a late `failure`, and quarantines its versions in the background.
pub(super) fn report_late_failure(
    failure: QuarantineEntry,
    snapshot: &AgentSnapshot,
    inputs: &UnboundedSender<DriverInput>,
) -> Verdict {
    let text = format!(
        "since the last update, {}; `rebootctl rollback` returns to the previous versions",
        failure.reason
    );
    let since = snapshot.explanation.find(VerdictCode::FailedLater).and_then(|known| known.since);
    let since = since.unwrap_or_else(clock::wall_clock_now);
    quarantine_in_background(failure, Some(since), snapshot, inputs);
    Verdict::new(VerdictCode::FailedLater, text).with_start_time(since)
}

/// Adds this machine's entry for a `failure` to the quarantine, unless that has it.
pub(super) fn quarantine_in_background(
    failure: QuarantineEntry,
    since: Option<Timestamp>,
    snapshot: &AgentSnapshot,
    inputs: &UnboundedSender<DriverInput>,
) {
    if snapshot.state.quarantine.fleet.entries.iter().all(|known| known.id != failure.id) {
        let entry = QuarantineEntry {
            by: snapshot.name.clone(),
            node: Some(snapshot.node.clone()),
            since: since.unwrap_or_else(clock::wall_clock_now),
            ..failure
        };
        let (store, inputs) = (Arc::clone(&snapshot.store), inputs.clone());
        tokio::spawn(Box::pin(async move {
            match store.change_quarantine(&QuarantineChange::Add(entry)).await {
                Ok(Some(stored)) => {
                    drop(inputs.send(DriverInput::Event(Event::QuarantineRead(stored))));
                }
                Ok(None) => {}
                Err(error) => debug!(
                    "cannot quarantine the failed versions yet: {}",
                    format_error_chain(&error)
                ),
            }
        }));
    }
}
