//! Runs the package transaction that installs or rolls back a plan, in a transient unit that
//! outlives the executor. Contains both the executor's side and the unit's main process.

use std::{path::Path, time::Duration};

use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{
    PackageError, package_manager,
    plans::{self, Direction, TransactionOutcome},
};
use lockkeeper_systemd::transient::{self, TransientError, TransientStart, UnitState};
use tokio::signal::unix::{Signal, SignalKind, signal};
use zbus::Connection;

use super::unfinished;

/// How often a package transaction may be started before it counts as failed.
const MAX_ATTEMPTS: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many consecutive queries to systemd may fail. systemd may be re-executing after its own
/// upgrade.
const MAX_FAILED_POLLS: u32 = 120;
/// How many polls to wait for the leftover processes of an interrupted transaction (30 minutes in
/// total).
const MAX_LEFTOVER_POLLS: u32 = 3600;

/// A failure to start or monitor a package transaction.
#[derive(Debug, thiserror::Error)]
pub enum TransactionRunError {
    #[error(transparent)]
    Packages(#[from] PackageError),
    #[error(transparent)]
    Unit(#[from] TransientError),
    /// The transaction was interrupted, and processes that it started have not exited.
    #[error("processes of an interrupted transaction are still running in {unit}")]
    LeftoverProcesses { unit: String },
    #[error("cannot install signal handlers")]
    Signals(#[source] std::io::Error),
}

/// Returns the name of a transaction's unit. The name is deterministic, so that a second start
/// finds the running unit.
#[must_use]
pub(crate) fn unit_name(id: &PlanId, direction: Direction) -> String {
    let operation = match direction {
        Direction::Apply => "apply",
        Direction::Rollback => "undo",
    };
    format!("lockkeeper-{operation}-{}.service", id.short())
}

/// The executor's handle on the installation or rollback of one plan.
#[derive(Debug)]
pub struct TransactionUnit<'a> {
    pub layout: &'a Layout,
    pub bus: &'a Connection,
    /// The path of the executor binary, which the transient unit runs.
    pub program: &'a Path,
    pub id: &'a PlanId,
    pub direction: Direction,
}

impl TransactionUnit<'_> {
    /// Runs the transaction in its unit and waits without a timeout. Attaches to the unit if it is
    /// already running, and returns the stored outcome if it has finished. A refused transaction
    /// changed nothing, so it is tried again.
    ///
    /// # Errors
    /// After an error, the transaction may nevertheless be running.
    pub(crate) async fn run_to_completion(
        &self,
    ) -> Result<TransactionOutcome, TransactionRunError> {
        let (layout, id) = (self.layout, self.id);
        let unit = unit_name(id, self.direction);
        let attached = transient::state(self.bus, &unit).await? == UnitState::Running;
        let before = plans::result(layout, id, self.direction)?;
        if !attached && matches!(before, Some(TransactionOutcome::Refused { .. })) {
            plans::clear_result(layout, id, self.direction)?;
        }
        loop {
            if let Some(outcome) = self.wait_for_outcome(&unit).await? {
                return Ok(outcome);
            }
            if let Some(outcome) = begin_attempt(layout, id, self.direction)? {
                return Ok(outcome);
            }
            let action = match self.direction {
                Direction::Apply => "Install lockkeeper plan",
                Direction::Rollback => "Roll back lockkeeper plan",
            };
            let description = format!("{action} {}", id.short());
            let arguments = [self.direction.subcommand(), id.as_str()];
            match transient::start(self.bus, &unit, &description, self.program, &arguments).await {
                Ok(TransientStart::New) => tracing::info!(%unit, "transaction started"),
                Ok(TransientStart::AlreadyExists) => uncount_attempt(layout, id, self.direction)?,
                // The unit may be running even though the reply was lost, so the attempt stays
                // counted.
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits for the unit's main process, and for any processes that an interrupted attempt left
    /// behind. Returns the outcome, or `None` if another attempt can start.
    async fn wait_for_outcome(
        &self,
        unit: &str,
    ) -> Result<Option<TransactionOutcome>, TransactionRunError> {
        let result = || plans::result(self.layout, self.id, self.direction);
        let (mut failed_polls, mut leftover_polls) = (0, 0);
        loop {
            match transient::state(self.bus, unit).await {
                Ok(UnitState::Gone) => return Ok(result()?),
                Ok(UnitState::Running) => failed_polls = 0,
                // A maintainer script may leave a process running forever, so a stored result is
                // enough.
                Ok(UnitState::Ended) => match result()? {
                    Some(outcome) => return Ok(Some(outcome)),
                    None if leftover_polls >= MAX_LEFTOVER_POLLS => {
                        return Err(TransactionRunError::LeftoverProcesses {
                            unit: unit.to_owned(),
                        });
                    }
                    None => leftover_polls += 1,
                },
                Err(error) if failed_polls >= MAX_FAILED_POLLS => return Err(error.into()),
                Err(error) => {
                    failed_polls += 1;
                    tracing::debug!(error = chain(&error), "systemd is not responding");
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the transaction is no longer running, whatever its outcome.
    pub async fn wait_until_stopped(&self) -> Result<(), TransactionRunError> {
        self.wait_for_outcome(&unit_name(self.id, self.direction)).await.map(|_| ())
    }
}

/// Counts a new attempt at a transaction. If the limit has been reached, stores and returns a
/// failed outcome instead.
pub(crate) fn begin_attempt(
    layout: &Layout,
    id: &PlanId,
    direction: Direction,
) -> Result<Option<TransactionOutcome>, PackageError> {
    let started = plans::attempts(layout, id, direction)?;
    if started < MAX_ATTEMPTS {
        plans::set_attempts(layout, id, direction, started + 1)?;
        return Ok(None);
    }
    let reason = format!("the transaction was interrupted {started} times");
    let failed = TransactionOutcome::Failed { reason };
    plans::set_result(layout, id, direction, &failed)?;
    Ok(Some(failed))
}

fn uncount_attempt(layout: &Layout, id: &PlanId, direction: Direction) -> Result<(), PackageError> {
    let started = plans::attempts(layout, id, direction)?.saturating_sub(1);
    plans::set_attempts(layout, id, direction, started)
}

/// The entry point of the transaction unit. Ignores termination signals, so that systemd and a
/// shutdown wait for the transaction. Waits up to `lock_timeout` for other package managers.
pub async fn main(
    layout: &Layout,
    id: &PlanId,
    direction: Direction,
    lock_timeout: Duration,
) -> Result<TransactionOutcome, TransactionRunError> {
    let signal_guard = ignore_termination_signals()?;
    let outcome = run_transaction(layout, id, direction, lock_timeout).await?;
    drop(signal_guard);
    Ok(outcome)
}

/// Ignores SIGTERM, SIGINT and SIGHUP while the returned guard lives.
pub(crate) fn ignore_termination_signals() -> Result<Vec<Signal>, TransactionRunError> {
    let kinds = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
    kinds.into_iter().map(|kind| signal(kind).map_err(TransactionRunError::Signals)).collect()
}

/// Makes one attempt at a transaction and stores its outcome. Waits up to `lock_timeout` for other
/// package managers.
pub async fn run_transaction(
    layout: &Layout,
    id: &PlanId,
    direction: Direction,
    lock_timeout: Duration,
) -> Result<TransactionOutcome, PackageError> {
    if let Some(outcome) = plans::result(layout, id, direction)? {
        return Ok(outcome);
    }
    if direction == Direction::Rollback {
        fail_interrupted_install(layout, id)?;
    }
    let first = plans::attempts(layout, id, direction)? <= 1;
    let outcome = match attempt_transaction(layout, id, direction, lock_timeout).await {
        // An earlier attempt may have changed the system, so a refusal now counts as a failure.
        TransactionOutcome::Refused { reason } if !first => TransactionOutcome::Failed { reason },
        outcome => outcome,
    };
    let outcome = match (outcome, plans::log_pattern(layout, id, direction)) {
        (TransactionOutcome::Failed { reason }, Some(log)) => {
            TransactionOutcome::Failed { reason: format!("{reason}; log: {log}") }
        }
        (outcome, _) => outcome,
    };
    let operation = if direction == Direction::Rollback { "rollback" } else { "apply" };
    tracing::info!(plan = id.short(), direction = operation, %outcome, "transaction ended");
    unfinished::record_own_change(layout).await;
    plans::set_result(layout, id, direction, &outcome)?;
    Ok(outcome)
}

/// Marks an interrupted installation as failed before its rollback, so that the installation is not
/// resumed.
fn fail_interrupted_install(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    let begun = plans::attempts(layout, id, Direction::Apply)? > 0;
    if begun && plans::result(layout, id, Direction::Apply)?.is_none() {
        let reason = "the transaction was interrupted and not retried".to_owned();
        plans::set_result(layout, id, Direction::Apply, &TransactionOutcome::Failed { reason })?;
    }
    Ok(())
}

async fn attempt_transaction(
    layout: &Layout,
    id: &PlanId,
    direction: Direction,
    lock_timeout: Duration,
) -> TransactionOutcome {
    let refused = |reason| TransactionOutcome::Refused { reason };
    let may_begin = match direction {
        Direction::Apply => rollback_matches_plan(layout, id),
        // The rollback transaction reports problems with the rollback data itself.
        Direction::Rollback => Ok(true),
    };
    match (may_begin, package_manager::detect(layout)) {
        (Ok(true), Ok(manager)) => manager.attempt_transaction(id, direction, lock_timeout).await,
        (Ok(false), _) => refused(
            "its rollback would restore other versions than the plan replaces: stage it again"
                .to_owned(),
        ),
        (Err(error), _) | (_, Err(error)) => refused(chain(&error)),
    }
}

/// Returns whether the staged rollback, if any, restores the versions that the plan replaces. The
/// plan id covers only the target versions, so the same plan can be resolved again from other
/// installed versions.
fn rollback_matches_plan(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    let plan = plans::load(layout, id)?;
    Ok(plans::load_rollback_plan(layout, id)?.is_none_or(|back| back.matches_plan(&plan)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn layout_with_plan_dir() -> (tempfile::TempDir, Layout, PlanId) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::system(dir.path());
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        std::fs::create_dir_all(layout.plan_dir(&id)).unwrap();
        (dir, layout, id)
    }

    #[test]
    fn transaction_fails_permanently_after_two_attempts() {
        let (_dir, layout, id) = layout_with_plan_dir();
        for started in 1..=2 {
            assert_eq!(begin_attempt(&layout, &id, Direction::Apply).unwrap(), None);
            assert_eq!(plans::attempts(&layout, &id, Direction::Apply).unwrap(), started);
        }
        let reason = "the transaction was interrupted 2 times".to_owned();
        let failed = Some(TransactionOutcome::Failed { reason });
        assert_eq!(begin_attempt(&layout, &id, Direction::Apply).unwrap(), failed);
        assert_eq!(plans::result(&layout, &id, Direction::Apply).unwrap(), failed);
    }

    #[test]
    fn attaching_to_a_running_unit_does_not_count_as_an_attempt() {
        let (_dir, layout, id) = layout_with_plan_dir();
        begin_attempt(&layout, &id, Direction::Apply).unwrap();
        begin_attempt(&layout, &id, Direction::Apply).unwrap();
        uncount_attempt(&layout, &id, Direction::Apply).unwrap();
        assert_eq!(begin_attempt(&layout, &id, Direction::Apply).unwrap(), None);
    }

    #[test]
    fn plan_has_one_unit_name_per_direction() {
        let (_dir, _, id) = layout_with_plan_dir();
        assert_eq!(unit_name(&id, Direction::Apply), "lockkeeper-apply-abababababab.service");
        assert_eq!(unit_name(&id, Direction::Rollback), "lockkeeper-undo-abababababab.service");
    }
}
