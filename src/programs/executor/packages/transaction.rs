//! Runs the package transaction that installs or rolls back a plan, in a transient unit that
//! outlives the executor. Contains both the executor's side and the unit's main process.

use std::{path::Path, time::Duration};

use lockkeeper_core::{error::format_error_chain, packages::plan::PlanId, reason::Reason};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError, PackageManager,
    data_steps::{self, Approvals},
    plans::{self, TransactionDirection, TransactionOutcome},
};
use lockkeeper_systemd::transient::{
    self, TransientUnitError, TransientUnitStartOutcome, TransientUnitState,
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use zbus::Connection;

use super::unfinished;
use crate::{
    error::KernelTrialError, package_manager, reboot::kernel_trial::helper as kernel_trial,
};

/// How often a package transaction may be started before it counts as failed.
const MAX_PACKAGE_TRANSACTION_ATTEMPTS: u32 = 2;
const TRANSACTION_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many consecutive queries to systemd may fail. systemd may be re-executing after its own
/// upgrade.
const MAX_FAILED_SYSTEMD_POLLS: u32 = 120;
/// How many polls to wait for the leftover processes of an interrupted transaction (30 minutes in
/// total).
const MAX_LEFTOVER_POLLS: u32 = 3600;

/// A failure to start or monitor a package transaction.
#[derive(Debug, thiserror::Error)]
pub enum TransactionRunError {
    #[error(transparent)]
    Packages(#[from] PackageError),
    #[error(transparent)]
    Unit(#[from] TransientUnitError),
    /// The transaction was interrupted, and processes that it started have not exited.
    #[error("processes of an interrupted transaction are still running in {unit}")]
    LeftoverProcesses { unit: String },
    #[error("cannot install signal handlers")]
    Signals(#[source] std::io::Error),
}

/// Returns the name of a transaction's unit. The name is deterministic, so that a second start
/// finds the running unit.
#[must_use]
pub(crate) fn transaction_unit_name(id: &PlanId, direction: TransactionDirection) -> String {
    let operation = match direction {
        TransactionDirection::Apply => "apply",
        TransactionDirection::Rollback => "undo",
    };
    format!("lockkeeper-{operation}-{}.service", id.short())
}

/// The executor's handle on the installation or rollback of one plan.
#[derive(Debug)]
pub struct PackageTransactionUnit<'a> {
    pub layout: &'a SystemPathLayout,
    pub bus: &'a Connection,
    /// The path of the executor binary, which the transient unit runs.
    pub program: &'a Path,
    pub id: &'a PlanId,
    pub direction: TransactionDirection,
}

impl PackageTransactionUnit<'_> {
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
        let unit = transaction_unit_name(id, self.direction);
        let attached = transient::query_transient_unit_state(self.bus, &unit).await?
            == TransientUnitState::Running;
        let before = plans::load_transaction_outcome(layout, id, self.direction)?;
        if !attached && matches!(before, Some(TransactionOutcome::Refused { .. })) {
            plans::clear_transaction_outcome(layout, id, self.direction)?;
        }
        loop {
            if let Some(outcome) = self.wait_for_outcome(&unit).await? {
                return Ok(outcome);
            }
            if let Some(outcome) = begin_transaction_attempt(layout, id, self.direction)? {
                return Ok(outcome);
            }
            let action = match self.direction {
                TransactionDirection::Apply => "Install lockkeeper plan",
                TransactionDirection::Rollback => "Roll back lockkeeper plan",
            };
            let description = format!("{action} {}", id.short());
            let arguments = [self.direction.executor_subcommand(), id.as_str()];
            match transient::start_transient_service(
                self.bus,
                &unit,
                &description,
                self.program,
                &arguments,
            )
            .await
            {
                Ok(TransientUnitStartOutcome::New) => tracing::info!(%unit, "transaction started"),
                Ok(TransientUnitStartOutcome::AlreadyExists) => {
                    uncount_transaction_attempt(layout, id, self.direction)?;
                }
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
        let result = || plans::load_transaction_outcome(self.layout, self.id, self.direction);
        let (mut failed_polls, mut leftover_polls) = (0, 0);
        loop {
            match transient::query_transient_unit_state(self.bus, unit).await {
                Ok(TransientUnitState::Gone) => return Ok(result()?),
                Ok(TransientUnitState::Running) => failed_polls = 0,
                // A maintainer script may leave a process running forever, so a stored result is
                // enough.
                Ok(TransientUnitState::Ended) => match result()? {
                    Some(outcome) => return Ok(Some(outcome)),
                    None if leftover_polls >= MAX_LEFTOVER_POLLS => {
                        return Err(TransactionRunError::LeftoverProcesses {
                            unit: unit.to_owned(),
                        });
                    }
                    None => leftover_polls += 1,
                },
                Err(error) if failed_polls >= MAX_FAILED_SYSTEMD_POLLS => return Err(error.into()),
                Err(error) => {
                    failed_polls += 1;
                    tracing::debug!(
                        error = format_error_chain(&error),
                        "systemd is not responding"
                    );
                }
            }
            tokio::time::sleep(TRANSACTION_POLL_INTERVAL).await;
        }
    }

    /// Waits until the transaction is no longer running, whatever its outcome.
    pub async fn wait_until_stopped(&self) -> Result<(), TransactionRunError> {
        self.wait_for_outcome(&transaction_unit_name(self.id, self.direction)).await.map(|_| ())
    }
}

/// Counts a new attempt at a transaction. If the limit has been reached, stores and returns a
/// failed outcome instead.
pub(crate) fn begin_transaction_attempt(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
) -> Result<Option<TransactionOutcome>, PackageError> {
    let started = plans::load_transaction_attempts(layout, id, direction)?;
    if started < MAX_PACKAGE_TRANSACTION_ATTEMPTS {
        plans::store_transaction_attempts(layout, id, direction, started + 1)?;
        return Ok(None);
    }
    let reason = format!("the transaction was interrupted {started} times");
    let failed = TransactionOutcome::Failed { reason };
    plans::store_transaction_outcome(layout, id, direction, &failed)?;
    Ok(Some(failed))
}

fn uncount_transaction_attempt(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
) -> Result<(), PackageError> {
    let started = plans::load_transaction_attempts(layout, id, direction)?.saturating_sub(1);
    plans::store_transaction_attempts(layout, id, direction, started)
}

/// The entry point of the transaction unit. Ignores termination signals, so that systemd and a
/// shutdown wait for the transaction. Waits up to `lock_timeout` for other package managers.
pub async fn main(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
    lock_timeout: Duration,
) -> Result<TransactionOutcome, TransactionRunError> {
    let signal_guard = ignore_termination_signals()?;
    let outcome = run_and_record_package_transaction(layout, id, direction, lock_timeout).await?;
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
pub async fn run_and_record_package_transaction(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
    lock_timeout: Duration,
) -> Result<TransactionOutcome, PackageError> {
    if let Some(outcome) = plans::load_transaction_outcome(layout, id, direction)? {
        return Ok(outcome);
    }
    if direction == TransactionDirection::Rollback {
        fail_interrupted_install(layout, id)?;
    }
    let first = plans::load_transaction_attempts(layout, id, direction)? <= 1;
    unfinished::forget_own_package_change(layout);
    let outcome = match attempt_transaction(layout, id, direction, lock_timeout).await {
        // An earlier attempt may have changed the system, so a refusal now counts as a failure.
        TransactionOutcome::Refused { reason } if !first => TransactionOutcome::Failed { reason },
        outcome => outcome,
    };
    let outcome = match (outcome, plans::transaction_log_glob(layout, id, direction)) {
        (TransactionOutcome::Failed { reason }, Some(log)) => {
            TransactionOutcome::Failed { reason: Reason::from(reason).with_log(log).into() }
        }
        (outcome, _) => outcome,
    };
    let operation = if direction == TransactionDirection::Rollback { "rollback" } else { "apply" };
    tracing::info!(plan = id.short(), direction = operation, %outcome, "transaction ended");
    unfinished::record_own_package_change(layout).await;
    plans::store_transaction_outcome(layout, id, direction, &outcome)?;
    if !matches!(outcome, TransactionOutcome::Refused { .. })
        && let Ok(plan) = plans::load_stored_plan(layout, id)
    {
        Approvals::update(layout, |approvals| approvals.use_up(&plan))?;
    }
    Ok(outcome)
}

/// Marks an interrupted installation as failed before its rollback, so that the installation is not
/// resumed.
fn fail_interrupted_install(layout: &SystemPathLayout, id: &PlanId) -> Result<(), PackageError> {
    let begun = plans::load_transaction_attempts(layout, id, TransactionDirection::Apply)? > 0;
    if begun && plans::load_transaction_outcome(layout, id, TransactionDirection::Apply)?.is_none()
    {
        let reason = "the transaction was interrupted and not retried".to_owned();
        plans::store_transaction_outcome(
            layout,
            id,
            TransactionDirection::Apply,
            &TransactionOutcome::Failed { reason },
        )?;
    }
    Ok(())
}

async fn attempt_transaction(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
    lock_timeout: Duration,
) -> TransactionOutcome {
    let refused = |reason| TransactionOutcome::Refused { reason };
    let refusal = match direction {
        TransactionDirection::Apply => find_install_refusal(layout, id),
        // The rollback transaction reports problems with the rollback data itself.
        TransactionDirection::Rollback => Ok(None),
    };
    match (refusal, package_manager::detect_package_manager(layout)) {
        (Ok(None), Ok(manager)) => {
            attempt_with_kernel_pin(layout, manager.as_ref(), id, direction, lock_timeout).await
        }
        (Ok(Some(why)), _) => refused(why),
        (Err(error), _) | (_, Err(error)) => refused(format_error_chain(&error)),
    }
}

/// Pins the working kernel before an installation, and returns to it after a rollback or a recall.
async fn attempt_with_kernel_pin(
    layout: &SystemPathLayout,
    manager: &dyn PackageManager,
    id: &PlanId,
    direction: TransactionDirection,
    lock_timeout: Duration,
) -> TransactionOutcome {
    let reason = |error: KernelTrialError| format_error_chain(&error);
    // The transaction itself reports an unreadable plan.
    let plan = plans::load_stored_plan(layout, id).ok();
    if let (TransactionDirection::Apply, Some(plan)) = (direction, &plan)
        && let Err(error) = kernel_trial::pin_before_install(layout, plan).await
    {
        return TransactionOutcome::Refused { reason: reason(error) };
    }
    let outcome = manager.attempt_transaction(id, direction, lock_timeout).await;
    let (TransactionOutcome::Complete, Some(plan)) = (&outcome, &plan) else { return outcome };
    let left = match direction {
        TransactionDirection::Apply => kernel_trial::leave_recalled_kernel(layout, id).await,
        TransactionDirection::Rollback => {
            kernel_trial::leave_kernel_after_rollback(layout, plan).await
        }
    };
    left.map_or_else(|error| TransactionOutcome::Failed { reason: reason(error) }, |()| outcome)
}

/// Returns why a plan must not be installed, whatever the package manager thinks of it.
fn find_install_refusal(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<String>, PackageError> {
    let plan = plans::load_stored_plan(layout, id)?;
    // The plan id covers only the target versions, so the same plan can be resolved again from other
    // installed versions.
    if plans::load_rollback_plan(layout, id)?.is_some_and(|back| !back.matches_plan(&plan)) {
        let why =
            "its rollback would restore other versions than the plan replaces: stage it again";
        return Ok(Some(why.to_owned()));
    }
    if plans::load_transaction_attempts(layout, id, TransactionDirection::Apply)? > 1 {
        return Ok(None);
    }
    data_steps::find_install_refusal(layout, &plan)
}

#[cfg(test)]
pub(super) mod tests {
    use super::{
        TransactionDirection::{Apply, Rollback},
        *,
    };

    pub fn layout_with_plan_dir() -> (tempfile::TempDir, SystemPathLayout, PlanId) {
        let dir = tempfile::tempdir().unwrap();
        let layout = SystemPathLayout::for_running_system(dir.path());
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        std::fs::create_dir_all(layout.plan_dir(&id)).unwrap();
        (dir, layout, id)
    }

    #[test]
    fn transaction_fails_permanently_after_two_attempts() {
        let (_dir, layout, id) = layout_with_plan_dir();
        let begin = || begin_transaction_attempt(&layout, &id, Apply).unwrap();
        for started in 1..=2 {
            assert_eq!(begin(), None);
            assert_eq!(plans::load_transaction_attempts(&layout, &id, Apply).unwrap(), started);
        }
        let reason = "the transaction was interrupted 2 times".to_owned();
        let failed = Some(TransactionOutcome::Failed { reason });
        assert_eq!(begin(), failed);
        assert_eq!(plans::load_transaction_outcome(&layout, &id, Apply).unwrap(), failed);
    }

    #[test]
    fn attaching_to_a_running_unit_does_not_count_as_an_attempt() {
        let (_dir, layout, id) = layout_with_plan_dir();
        begin_transaction_attempt(&layout, &id, Apply).unwrap();
        begin_transaction_attempt(&layout, &id, Apply).unwrap();
        uncount_transaction_attempt(&layout, &id, Apply).unwrap();
        assert_eq!(begin_transaction_attempt(&layout, &id, Apply).unwrap(), None);
    }

    #[test]
    fn plan_has_one_unit_name_per_direction() {
        let (_dir, _, id) = layout_with_plan_dir();
        assert_eq!(transaction_unit_name(&id, Apply), "lockkeeper-apply-abababababab.service");
        assert_eq!(transaction_unit_name(&id, Rollback), "lockkeeper-undo-abababababab.service");
    }
}
