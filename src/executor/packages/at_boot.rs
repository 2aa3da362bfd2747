//! The `ApplyAtBoot` and `FinishApplyAtBoot` methods: install a plan in a dedicated boot, before any service
//! runs. See systemd.offline-updates(7).
//!
//! The link `/system-update` ([`update_link`]) triggers the offline update, and a state file names
//! the plan. The executor may not write to the root directory, so a transient unit creates and
//! removes the link. The update boot removes the link before installing anything, so that a failure
//! cannot cause a boot loop.

use std::{path::PathBuf, time::Duration};

use lockkeeper_api::executor::{ApplyReport, RebootReport};
use lockkeeper_core::{error::chain, packages::plan::PlanId};
use lockkeeper_host::{
    command::{CommandError, HostCommand},
    layout::Layout,
    state_file::{self, StateFileError},
};
use lockkeeper_packages::{
    PackageError, package_manager,
    plans::{self, Direction, TransactionOutcome},
};
use lockkeeper_systemd::{
    login::LogindRebootResponse,
    transient::{self, TransientError, UnitState},
    update_link::{self, UpdateLinkOwner},
};
use serde::{Deserialize, Serialize};

use super::{
    apply,
    transaction::{self, TransactionRunError, TransactionUnit},
};
use crate::{context::ExecutorContext, error::WorkloadError, reboot::request};

const SCHEMA: u32 = 1;
/// The unit that creates or removes `/system-update`. Its fixed name prevents concurrent runs.
const LINK_UNIT: &str = "lockkeeper-update-link.service";
/// How often to poll for the change to `/system-update` before giving up (30 seconds in total).
const MAX_LINK_POLLS: u32 = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A failure to schedule or run an offline update.
#[derive(Debug, thiserror::Error)]
pub enum AtBootError {
    #[error(transparent)]
    Packages(#[from] PackageError),
    /// The file that names the scheduled plan could not be read or written.
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    /// The boot id could not be read, or the reboot request to logind failed.
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    /// The unit that changes `/system-update` could not be started or queried.
    #[error(transparent)]
    Unit(#[from] TransientError),
    #[error("cannot {action} the link /system-update")]
    Link {
        /// The operation that failed: `read`, `create` or `remove`.
        action: &'static str,
        source: std::io::Error,
    },
    /// The transient unit did not create or remove `/system-update` in time.
    #[error("{LINK_UNIT} did not {action} the link /system-update: see its journal")]
    LinkUnit {
        /// The operation that failed: `create` or `remove`.
        action: &'static str,
    },
    #[error(transparent)]
    Transaction(#[from] TransactionRunError),
    /// The reboot at the end of the offline update could not be requested.
    #[error(transparent)]
    Reboot(#[from] CommandError),
    /// The machine booted for an offline update, but no plan was scheduled.
    #[error("booted for an offline update, but no plan is scheduled")]
    NoScheduledPlan,
}

/// The state file that names the plan for the next offline update to install.
#[derive(Serialize, Deserialize)]
struct ScheduledUpdate {
    schema: u32,
    plan: PlanId,
}

fn schedule_file(layout: &Layout) -> PathBuf {
    layout.state_dir().join("at-boot.json")
}

fn load_scheduled_plan(layout: &Layout) -> Result<Option<PlanId>, StateFileError> {
    let order: Option<ScheduledUpdate> = state_file::read(&schedule_file(layout), SCHEMA)?;
    Ok(order.map(|order| order.plan))
}

fn link_error(action: &'static str) -> impl FnOnce(std::io::Error) -> AtBootError {
    move |source| AtBootError::Link { action, source }
}

fn update_link_owner(layout: &Layout) -> Result<UpdateLinkOwner, AtBootError> {
    update_link::find_owner(layout.root(), layout.state_dir()).map_err(link_error("read"))
}

/// Schedules an offline update of the plan and requests a reboot from logind, if `boot_id` is still
/// the current boot. If the reboot is refused, the offline update is unscheduled again.
///
/// # Errors
/// After an error, the reboot may nevertheless be in progress.
pub async fn reboot_into_update(
    context: &ExecutorContext,
    transaction: &TransactionUnit<'_>,
    boot_id: &str,
) -> Result<RebootReport, AtBootError> {
    if context.systemd.current_boot_id().await.map_err(WorkloadError::from)?.0 != boot_id {
        return Ok(RebootReport::AlreadyHappened);
    }
    if let Some(reason) = not_ready_reason(transaction.layout, transaction.id).await {
        return Ok(RebootReport::NotReady { reason });
    }
    if let UpdateLinkOwner::OtherProgram { target } = update_link_owner(transaction.layout)? {
        let reason =
            format!("another program has scheduled an offline update for the next boot ({target})");
        return Ok(RebootReport::Refused { reason });
    }
    if let Some(refused) = request::refuse_if_packages_unfinished(context).await? {
        return Ok(refused);
    }
    let order = ScheduledUpdate { schema: SCHEMA, plan: transaction.id.clone() };
    state_file::write(&schedule_file(transaction.layout), &order)?;
    set_update_link(transaction, true).await?;
    match context.systemd.reboot().await.map_err(WorkloadError::from)? {
        LogindRebootResponse::Accepted => {
            tracing::info!(
                plan = transaction.id.short(),
                "logind accepted the reboot for the offline update"
            );
            Ok(RebootReport::Accepted)
        }
        LogindRebootResponse::Refused(reason) => {
            tracing::warn!("the reboot for the offline update was refused: {reason}");
            set_update_link(transaction, false).await?;
            state_file::remove(&schedule_file(transaction.layout))?;
            Ok(RebootReport::Refused { reason })
        }
    }
}

/// Returns why the plan cannot be installed from its current stage, if there is a reason.
async fn not_ready_reason(layout: &Layout, id: &PlanId) -> Option<String> {
    match check_readiness(layout, id).await {
        Ok(Ok(())) => None,
        Ok(Err(why)) => Some(why),
        Err(error) => Some(chain(&error)),
    }
}

async fn check_readiness(layout: &Layout, id: &PlanId) -> Result<Result<(), String>, PackageError> {
    let plan = plans::load(layout, id)?;
    let short = id.short();
    if has_transaction_ended(layout, id)? {
        return Ok(Err(format!(
            "plan {short} was installed already; to try again, stage it again"
        )));
    }
    if !plans::is_staged(layout, id) {
        return Ok(Err(format!("plan {short} is not staged")));
    }
    if !package_manager::detect(layout)?.is_stage_intact(&plan).await {
        return Ok(Err(format!("the staged files of plan {short} are damaged or have changed")));
    }
    Ok(Ok(()))
}

/// Returns whether the plan's transaction has finished with any outcome, or has been rolled back.
fn has_transaction_ended(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    Ok(plans::result(layout, id, Direction::Apply)?.is_some()
        || plans::has_rollback_started(layout, id)?)
}

/// Creates or removes `/system-update` through a transient unit, and waits until the change is
/// visible.
async fn set_update_link(
    transaction: &TransactionUnit<'_>,
    wanted: bool,
) -> Result<(), AtBootError> {
    let (action, verb) =
        if wanted { ("create", "link-update") } else { ("remove", "unlink-update") };
    let is_done = || {
        Ok::<_, AtBootError>(
            (update_link_owner(transaction.layout)? == UpdateLinkOwner::Lockkeeper) == wanted,
        )
    };
    let description = format!("{action} the link of lockkeeper's offline update");
    for poll in 0..MAX_LINK_POLLS {
        if is_done()? {
            return Ok(());
        }
        let state = transient::state(transaction.bus, LINK_UNIT).await?;
        if poll == 0 && state != UnitState::Running {
            transient::start(
                transaction.bus,
                LINK_UNIT,
                &description,
                transaction.program,
                &[verb],
            )
            .await?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(AtBootError::LinkUnit { action })
}

/// Creates `/system-update`. Runs as the main process of the transient link unit.
pub fn create_update_link(layout: &Layout) -> Result<(), AtBootError> {
    update_link::create(layout.root(), layout.state_dir()).map_err(link_error("create"))
}

/// Removes `/system-update`. Runs as the main process of the transient link unit.
pub fn remove_update_link(layout: &Layout) -> Result<(), AtBootError> {
    update_link::remove(layout.root(), layout.state_dir()).map_err(link_error("remove"))
}

/// The entry point of the offline update boot: installs the scheduled plan and reboots. Does
/// nothing if another program scheduled the offline update.
///
/// # Errors
/// Fails if the plan's files cannot be read or written. systemd then reboots the machine.
pub async fn main(layout: &Layout, lock_timeout: Duration) -> Result<(), AtBootError> {
    if update_link_owner(layout)? != UpdateLinkOwner::Lockkeeper {
        tracing::info!("this offline update was not scheduled by lockkeeper");
        return Ok(());
    }
    install_scheduled_plan(&layout.clone().without_services(), lock_timeout).await?;
    HostCommand::new("systemctl").args(["--no-block", "reboot"]).output().await?;
    Ok(())
}

/// Installs the scheduled plan. The attempt is counted before `/system-update` is removed, so that
/// a boot interrupted between the two steps counts too.
async fn install_scheduled_plan(
    layout: &Layout,
    lock_timeout: Duration,
) -> Result<(), AtBootError> {
    let begun = begin_scheduled_attempt(layout);
    remove_update_link(layout)?;
    let Some(id) = begun? else { return Ok(()) };
    transaction::run_transaction(layout, &id, Direction::Apply, lock_timeout).await?;
    Ok(())
}

/// Counts an attempt and returns the scheduled plan, or `None` if its transaction has already
/// ended.
fn begin_scheduled_attempt(layout: &Layout) -> Result<Option<PlanId>, AtBootError> {
    let id = load_scheduled_plan(layout)?.ok_or(AtBootError::NoScheduledPlan)?;
    if has_transaction_ended(layout, &id)? {
        return Ok(None);
    }
    let failed = transaction::begin_attempt(layout, &id, Direction::Apply)?;
    Ok(failed.is_none().then_some(id))
}

/// Returns the result of an offline update. An interrupted transaction is finished now. One that
/// never started is not started now, because the plan was meant to be installed offline.
pub async fn finish_offline_update(
    transaction: &TransactionUnit<'_>,
) -> Result<ApplyReport, AtBootError> {
    let (layout, id) = (transaction.layout, transaction.id);
    if let Err(error) = plans::load(layout, id) {
        return Ok(apply::unreadable_plan_report(layout, id, &error));
    }
    // A failure to read the schedule matters only if the transaction has no result of its own.
    let scheduled = load_scheduled_plan(layout);
    if update_link_owner(layout)? == UpdateLinkOwner::Lockkeeper {
        set_update_link(transaction, false).await?;
    }
    let result = plans::result(layout, id, Direction::Apply)?;
    let begun = plans::attempts(layout, id, Direction::Apply)? > 0;
    Ok(match result {
        None if begun => report_refusal_as_failure(transaction.run_to_completion().await?),
        None => never_started_report(scheduled?.as_ref() == Some(id)),
        Some(outcome) => report_refusal_as_failure(outcome),
    })
}

/// Reports a refused offline update as failed, because each retry would cost another reboot.
fn report_refusal_as_failure(outcome: TransactionOutcome) -> ApplyReport {
    match super::apply::apply_report(outcome) {
        ApplyReport::Refused { reason } => {
            ApplyReport::Failed { reason, confined_to_packages: false }
        }
        other => other,
    }
}

fn never_started_report(was_scheduled: bool) -> ApplyReport {
    if was_scheduled {
        let reason = "the machine was rebooted to install the update, and did not: is \
                      lockkeeper-system-update.service or system-update.target masked?";
        return ApplyReport::Failed { reason: reason.to_owned(), confined_to_packages: false };
    }
    // The cycle was interrupted before the offline update was scheduled, so a retry is safe.
    let reason = "the machine was rebooted before the offline update was scheduled";
    ApplyReport::Refused { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use lockkeeper_core::packages::plan::testing::plan;

    use super::*;

    /// Creates a system in a temporary directory, with a plan that is stored but not staged.
    fn system_with_unstaged_plan() -> (tempfile::TempDir, Layout, PlanId) {
        let dir = tempfile::tempdir().unwrap();
        let layout =
            Layout::rooted(&dir.path().join("state"), dir.path(), Path::new("/nowhere/apt.conf"));
        let plan = plan(&["web"]);
        fs::create_dir_all(layout.plans_dir()).unwrap();
        fs::create_dir_all(layout.system_path("var/lib/dpkg")).unwrap();
        fs::write(layout.system_path("var/lib/dpkg/status"), "").unwrap();
        plans::store_plan(&layout, &plan, "", None).unwrap();
        (dir, layout, plan.id)
    }

    fn schedule_update(layout: &Layout, plan: &PlanId) {
        let order = ScheduledUpdate { schema: SCHEMA, plan: plan.clone() };
        state_file::write(&schedule_file(layout), &order).unwrap();
        create_update_link(layout).unwrap();
    }

    fn attempts(layout: &Layout, id: &PlanId) -> u32 {
        plans::attempts(layout, id, Direction::Apply).unwrap()
    }

    #[tokio::test]
    async fn offline_update_counts_its_attempt_and_removes_the_link() {
        let (_dir, layout, id) = system_with_unstaged_plan();
        schedule_update(&layout, &id);
        install_scheduled_plan(&layout, Duration::ZERO).await.unwrap();
        assert_eq!(update_link_owner(&layout).unwrap(), UpdateLinkOwner::Absent);
        assert_eq!(attempts(&layout, &id), 1);
        // The transaction is refused because the plan was never staged.
        let result = plans::result(&layout, &id, Direction::Apply).unwrap().unwrap();
        assert!(
            matches!(&result, TransactionOutcome::Refused { reason } if reason.contains("not staged"))
        );
        // A second offline update of the same plan does nothing.
        schedule_update(&layout, &id);
        install_scheduled_plan(&layout, Duration::ZERO).await.unwrap();
        assert_eq!(
            (update_link_owner(&layout).unwrap(), attempts(&layout, &id)),
            (UpdateLinkOwner::Absent, 1)
        );
    }

    #[tokio::test]
    async fn update_link_is_removed_after_every_kind_of_failure() {
        let (_dir, layout, id) = system_with_unstaged_plan();
        create_update_link(&layout).unwrap();
        let error = install_scheduled_plan(&layout, Duration::ZERO).await.unwrap_err();
        assert!(matches!(error, AtBootError::NoScheduledPlan), "{error}");
        assert_eq!(update_link_owner(&layout).unwrap(), UpdateLinkOwner::Absent);
        schedule_update(&layout, &id);
        fs::write(schedule_file(&layout), "{").unwrap();
        install_scheduled_plan(&layout, Duration::ZERO).await.unwrap_err();
        assert_eq!(update_link_owner(&layout).unwrap(), UpdateLinkOwner::Absent);
        // Simulate two earlier attempts that were interrupted.
        schedule_update(&layout, &id);
        plans::set_attempts(&layout, &id, Direction::Apply, 2).unwrap();
        install_scheduled_plan(&layout, Duration::ZERO).await.unwrap();
        assert_eq!(update_link_owner(&layout).unwrap(), UpdateLinkOwner::Absent);
        let result = plans::result(&layout, &id, Direction::Apply).unwrap();
        assert!(matches!(result, Some(TransactionOutcome::Failed { .. })), "{result:?}");
    }

    #[tokio::test]
    async fn offline_update_of_another_program_is_left_alone() {
        let (dir, layout, _) = system_with_unstaged_plan();
        let link = dir.path().join("system-update");
        std::os::unix::fs::symlink("/var/lib/PackageKit", &link).unwrap();
        main(&layout, Duration::ZERO).await.unwrap();
        assert!(link.is_symlink());
    }

    #[tokio::test]
    async fn unstaged_finished_and_unknown_plans_are_not_ready() {
        let (_dir, layout, id) = system_with_unstaged_plan();
        assert!(not_ready_reason(&layout, &id).await.unwrap().contains("not staged"));
        let failed = TransactionOutcome::Failed { reason: "x".to_owned() };
        plans::set_result(&layout, &id, Direction::Apply, &failed).unwrap();
        assert!(not_ready_reason(&layout, &id).await.unwrap().contains("installed already"));
        let unknown = PlanId::parse(&"ab".repeat(32)).unwrap();
        assert!(not_ready_reason(&layout, &unknown).await.is_some());
    }

    #[test]
    fn refused_or_skipped_offline_update_is_reported_as_failed() {
        let refused = TransactionOutcome::Refused { reason: "x".to_owned() };
        assert!(matches!(report_refusal_as_failure(refused), ApplyReport::Failed { .. }));
        assert!(matches!(
            report_refusal_as_failure(TransactionOutcome::Complete),
            ApplyReport::Applied
        ));
        assert!(matches!(never_started_report(true), ApplyReport::Failed { .. }));
        assert!(matches!(never_started_report(false), ApplyReport::Refused { .. }));
    }
}
