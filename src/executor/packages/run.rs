//! Runs the package transaction that installs or rolls back a plan, in a transient unit that
//! outlives the executor. Contains both the executor's side and the unit's main process.

use std::{path::Path, time::Duration};

use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{
    PackageError, package_manager,
    plans::{self, Outcome, Way},
};
use lockkeeper_systemd::transient::{self, Started, TransientError, UnitState};
use tokio::signal::unix::{Signal, SignalKind, signal};
use zbus::Connection;

use super::unfinished;

/// How often a package transaction may be started before it counts as failed.
const ATTEMPTS: u32 = 2;
const PAUSE: Duration = Duration::from_millis(500);
/// How many consecutive queries to systemd may fail. systemd may be re-executing after its own
/// upgrade.
const LOST: u32 = 120;
/// How many polls to wait for the leftover processes of an interrupted transaction (30 minutes in
/// total).
const LEFT_OVER: u32 = 3600;

/// A failure to start or monitor a package transaction.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Packages(#[from] PackageError),
    #[error(transparent)]
    Unit(#[from] TransientError),
    /// The transaction was interrupted, and processes that it started have not exited.
    #[error("processes of an interrupted transaction are still running in {unit}")]
    LeftOver {
        unit: String,
    },
    #[error("cannot install signal handlers")]
    Signals(#[source] std::io::Error),
}

/// Returns the name of a transaction's unit. The name is deterministic, so that a second start
/// finds the running unit.
#[must_use]
pub(crate) fn unit_name(id: &PlanId, way: Way) -> String {
    let word = match way {
        Way::There => "apply",
        Way::Back => "undo",
    };
    format!("lockkeeper-{word}-{}.service", id.short())
}

/// The executor's handle on the installation or rollback of one plan.
#[derive(Debug)]
pub struct Run<'a> {
    pub layout: &'a Layout,
    pub bus: &'a Connection,
    /// The path of the executor binary, which the transient unit runs.
    pub program: &'a Path,
    pub id: &'a PlanId,
    pub way: Way,
}

impl Run<'_> {
    /// Runs the transaction in its unit and waits without a timeout. Attaches to the unit if it is
    /// already running, and returns the stored outcome if it has finished. A refused transaction
    /// changed nothing, so it is tried again.
    ///
    /// # Errors
    /// After an error, the transaction may nevertheless be running.
    pub(crate) async fn to_its_end(&self) -> Result<Outcome, RunError> {
        let (layout, id) = (self.layout, self.id);
        let unit = unit_name(id, self.way);
        let attached = transient::state(self.bus, &unit).await? == UnitState::Running;
        let before = plans::result(layout, id, self.way)?;
        if !attached && matches!(before, Some(Outcome::Refused { .. })) {
            plans::forget_result(layout, id, self.way)?;
        }
        loop {
            if let Some(outcome) = self.follow(&unit).await? {
                return Ok(outcome);
            }
            if let Some(outcome) = begin(layout, id, self.way)? {
                return Ok(outcome);
            }
            let what = match self.way {
                Way::There => "Install lockkeeper plan",
                Way::Back => "Roll back lockkeeper plan",
            };
            let description = format!("{what} {}", id.short());
            let arguments = [self.way.verb(), id.as_str()];
            match transient::start(self.bus, &unit, &description, self.program, &arguments).await {
                Ok(Started::New) => tracing::info!(%unit, "transaction started"),
                Ok(Started::AlreadyThere) => uncount(layout, id, self.way)?,
                // The unit may be running even though the reply was lost, so the attempt stays
                // counted.
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits for the unit's main process, and for any processes that an interrupted attempt left
    /// behind. Returns the outcome, or `None` if another attempt can start.
    async fn follow(&self, unit: &str) -> Result<Option<Outcome>, RunError> {
        let result = || plans::result(self.layout, self.id, self.way);
        let (mut lost, mut left_over) = (0, 0);
        loop {
            match transient::state(self.bus, unit).await {
                Ok(UnitState::Gone) => return Ok(result()?),
                Ok(UnitState::Running) => lost = 0,
                // A maintainer script may leave a process running forever, so a stored result is
                // enough.
                Ok(UnitState::Ended) => match result()? {
                    Some(outcome) => return Ok(Some(outcome)),
                    None if left_over >= LEFT_OVER => {
                        return Err(RunError::LeftOver { unit: unit.to_owned() });
                    }
                    None => left_over += 1,
                },
                Err(error) if lost >= LOST => return Err(error.into()),
                Err(error) => {
                    lost += 1;
                    tracing::debug!(error = chain(&error), "systemd is not responding");
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until the transaction is no longer running, whatever its outcome.
    pub async fn rests(&self) -> Result<(), RunError> {
        self.follow(&unit_name(self.id, self.way)).await.map(|_| ())
    }
}

/// Counts a new attempt at a transaction. If the limit has been reached, stores and returns a
/// failed outcome instead.
pub(crate) fn begin(
    layout: &Layout,
    id: &PlanId,
    way: Way,
) -> Result<Option<Outcome>, PackageError> {
    let started = plans::attempts(layout, id, way)?;
    if started < ATTEMPTS {
        plans::count_attempts(layout, id, way, started + 1)?;
        return Ok(None);
    }
    let reason = format!("the transaction was interrupted {started} times");
    let failed = Outcome::Failed { reason };
    plans::set_result(layout, id, way, &failed)?;
    Ok(Some(failed))
}

fn uncount(layout: &Layout, id: &PlanId, way: Way) -> Result<(), PackageError> {
    let started = plans::attempts(layout, id, way)?.saturating_sub(1);
    plans::count_attempts(layout, id, way, started)
}

/// The entry point of the transaction unit. Ignores termination signals, so that systemd and a
/// shutdown wait for the transaction. Waits up to `lock_timeout` for other package managers.
pub async fn main(
    layout: &Layout,
    id: &PlanId,
    way: Way,
    lock_limit: Duration,
) -> Result<Outcome, RunError> {
    let held = hold_off_signals()?;
    let outcome = transact(layout, id, way, lock_limit).await?;
    drop(held);
    Ok(outcome)
}

/// Ignores SIGTERM, SIGINT and SIGHUP while the returned guard lives.
pub(crate) fn hold_off_signals() -> Result<Vec<Signal>, RunError> {
    let kinds = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
    kinds.into_iter().map(|kind| signal(kind).map_err(RunError::Signals)).collect()
}

/// Makes one attempt at a transaction and stores its outcome. Waits up to `lock_timeout` for other
/// package managers.
pub async fn transact(
    layout: &Layout,
    id: &PlanId,
    way: Way,
    lock_limit: Duration,
) -> Result<Outcome, PackageError> {
    if let Some(outcome) = plans::result(layout, id, way)? {
        return Ok(outcome);
    }
    if way == Way::Back {
        give_up(layout, id)?;
    }
    let first = plans::attempts(layout, id, way)? <= 1;
    let outcome = match attempt(layout, id, way, lock_limit).await {
        // An earlier attempt may have changed the system, so a refusal now counts as a failure.
        Outcome::Refused { reason } if !first => Outcome::Failed { reason },
        outcome => outcome,
    };
    let outcome = match (outcome, plans::log_pattern(layout, id, way)) {
        (Outcome::Failed { reason }, Some(log)) => {
            Outcome::Failed { reason: format!("{reason}; log: {log}") }
        }
        (outcome, _) => outcome,
    };
    let operation = if way == Way::Back { "rollback" } else { "apply" };
    tracing::info!(plan = id.short(), way = operation, %outcome, "transaction ended");
    unfinished::note_own(layout).await;
    plans::set_result(layout, id, way, &outcome)?;
    Ok(outcome)
}

/// Marks an interrupted installation as failed before its rollback, so that the installation is not
/// resumed.
fn give_up(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    let begun = plans::attempts(layout, id, Way::There)? > 0;
    if begun && plans::result(layout, id, Way::There)?.is_none() {
        let reason = "the transaction was interrupted and not retried".to_owned();
        plans::set_result(layout, id, Way::There, &Outcome::Failed { reason })?;
    }
    Ok(())
}

async fn attempt(layout: &Layout, id: &PlanId, way: Way, lock_limit: Duration) -> Outcome {
    let refused = |reason| Outcome::Refused { reason };
    let may_begin = match way {
        Way::There => may_go_back(layout, id),
        // The rollback transaction reports problems with the rollback data itself.
        Way::Back => Ok(true),
    };
    match (may_begin, package_manager::of(layout)) {
        (Ok(true), Ok(manager)) => manager.attempt(id, way, lock_limit).await,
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
fn may_go_back(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    let plan = plans::load(layout, id)?;
    Ok(plans::way_back(layout, id)?.is_none_or(|back| back.is_of(&plan)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn layout() -> (tempfile::TempDir, Layout, PlanId) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::system(dir.path());
        let id = PlanId::parse(&"ab".repeat(32)).unwrap();
        std::fs::create_dir_all(layout.plan(&id)).unwrap();
        (dir, layout, id)
    }

    #[test]
    fn a_transaction_is_started_twice_at_most_and_then_has_failed_for_good() {
        let (_dir, layout, id) = layout();
        for started in 1..=2 {
            assert_eq!(begin(&layout, &id, Way::There).unwrap(), None);
            assert_eq!(plans::attempts(&layout, &id, Way::There).unwrap(), started);
        }
        let reason = "the transaction was interrupted 2 times".to_owned();
        let failed = Some(Outcome::Failed { reason });
        assert_eq!(begin(&layout, &id, Way::There).unwrap(), failed);
        assert_eq!(plans::result(&layout, &id, Way::There).unwrap(), failed);
    }

    #[test]
    fn meeting_a_unit_that_runs_already_is_no_attempt() {
        let (_dir, layout, id) = layout();
        begin(&layout, &id, Way::There).unwrap();
        begin(&layout, &id, Way::There).unwrap();
        uncount(&layout, &id, Way::There).unwrap();
        assert_eq!(begin(&layout, &id, Way::There).unwrap(), None);
    }

    #[test]
    fn a_plan_has_one_unit_name_for_each_way() {
        let (_dir, _, id) = layout();
        assert_eq!(unit_name(&id, Way::There), "lockkeeper-apply-abababababab.service");
        assert_eq!(unit_name(&id, Way::Back), "lockkeeper-undo-abababababab.service");
    }
}
