//! The `ApplyAtBoot` and `FinishApplyAtBoot` methods: install a plan in a dedicated boot, before any service
//! runs. See systemd.offline-updates(7).
//!
//! The link `/system-update` ([`update_link`]) triggers the offline update, and a state file names
//! the plan. The executor may not write to the root directory, so a transient unit creates and
//! removes the link. The update boot removes the link before installing anything, so that a failure
//! cannot cause a boot loop.

use std::{path::PathBuf, time::Duration};

use lockkeeper_api::executor::{InstallReport, RebootReport, Refusal};
use lockkeeper_core::{
    disturbance::{Disturbance, DisturbanceKind},
    error::format_error_chain,
    packages::plan::PlanId,
};
use lockkeeper_host::{
    command::{CommandError, HostCommand},
    layout::SystemPathLayout,
    state_file::{self, StateFileError},
};
use lockkeeper_packages::{
    PackageError,
    plans::{self, TransactionDirection, TransactionOutcome},
};
use lockkeeper_systemd::{
    login::LogindRebootResponse,
    transient::{self, TransientUnitError, TransientUnitState},
    update_link::{self, SystemUpdateLinkOwner},
};
use serde::{Deserialize, Serialize};

use super::{
    apply,
    transaction::{self, PackageTransactionUnit, TransactionRunError},
};
use crate::{
    context::ExecutorContext,
    error::WorkloadError,
    package_manager,
    reboot::{
        kernel_trial::{self, helper::HelperVerb},
        request,
    },
};

const SCHEDULED_UPDATE_SCHEMA_VERSION: u32 = 1;
/// The unit that creates or removes `/system-update`. Its fixed name prevents concurrent runs.
const SYSTEM_UPDATE_LINK_UNIT: &str = "lockkeeper-update-link.service";
/// How often to poll for the change to `/system-update` before giving up (30 seconds in total).
const MAX_LINK_POLLS: u32 = 300;
const SYSTEM_UPDATE_LINK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A failure to schedule or run an offline update.
#[derive(Debug, thiserror::Error)]
pub enum OfflineUpdateError {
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
    Unit(#[from] TransientUnitError),
    #[error("cannot {action} the link /system-update")]
    Link {
        /// The operation that failed: `read`, `create` or `remove`.
        action: &'static str,
        source: std::io::Error,
    },
    /// The transient unit did not create or remove `/system-update` in time.
    #[error("{SYSTEM_UPDATE_LINK_UNIT} did not {action} the link /system-update: see its journal")]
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
struct ScheduledOfflineUpdate {
    schema: u32,
    plan: PlanId,
}

fn offline_update_schedule_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("at-boot.json")
}

fn load_scheduled_plan(layout: &SystemPathLayout) -> Result<Option<PlanId>, StateFileError> {
    let order: Option<ScheduledOfflineUpdate> = state_file::read_state_file(
        &offline_update_schedule_path(layout),
        SCHEDULED_UPDATE_SCHEMA_VERSION,
    )?;
    Ok(order.map(|order| order.plan))
}

fn system_update_link_error(
    action: &'static str,
) -> impl FnOnce(std::io::Error) -> OfflineUpdateError {
    move |source| OfflineUpdateError::Link { action, source }
}

fn update_link_owner(
    layout: &SystemPathLayout,
) -> Result<SystemUpdateLinkOwner, OfflineUpdateError> {
    update_link::find_system_update_link_owner(layout.root(), layout.state_dir())
        .map_err(system_update_link_error("read"))
}

/// Schedules an offline update of the plan and requests a reboot from logind, if `boot_id` is still
/// the current boot. If the reboot is refused, the offline update is unscheduled again.
///
/// # Errors
/// After an error, the reboot may nevertheless be in progress.
pub async fn reboot_into_offline_update(
    context: &ExecutorContext,
    transaction: &PackageTransactionUnit<'_>,
    boot_id: &str,
) -> Result<RebootReport, OfflineUpdateError> {
    if context.systemd.current_boot_id().await.map_err(WorkloadError::from)?.0 != boot_id {
        return Ok(RebootReport::AlreadyHappened);
    }
    if let Some(reason) = why_plan_is_not_installable(transaction.layout, transaction.id).await {
        return Ok(RebootReport::NotReady { reason });
    }
    if let SystemUpdateLinkOwner::OtherProgram { target } = update_link_owner(transaction.layout)? {
        let reason =
            format!("another program has scheduled an offline update for the next boot ({target})");
        return Ok(RebootReport::Refused(Refusal::other(&reason)));
    }
    if let Some(refused) = request::refuse_if_packages_unfinished(context).await? {
        return Ok(refused);
    }
    kernel_trial::prepare_offline_update(context).await.map_err(WorkloadError::from)?;
    let order = ScheduledOfflineUpdate {
        schema: SCHEDULED_UPDATE_SCHEMA_VERSION,
        plan: transaction.id.clone(),
    };
    state_file::write_state_file(&offline_update_schedule_path(transaction.layout), &order)?;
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
            state_file::remove_state_file(&offline_update_schedule_path(transaction.layout))?;
            Ok(RebootReport::Refused(Refusal::other(&reason)))
        }
    }
}

/// Returns why the plan cannot be installed now: it was already installed, or its downloaded
/// packages are missing or damaged.
async fn why_plan_is_not_installable(layout: &SystemPathLayout, id: &PlanId) -> Option<String> {
    match check_plan_is_installable(layout, id).await {
        Ok(Ok(())) => None,
        Ok(Err(why)) => Some(why),
        Err(error) => Some(format_error_chain(&error)),
    }
}

async fn check_plan_is_installable(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Result<(), String>, PackageError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let short = id.short();
    if has_transaction_ended(layout, id)? {
        return Ok(Err(format!(
            "plan {short} was installed already; to try again, stage it again"
        )));
    }
    if !plans::is_staged(layout, id) {
        return Ok(Err(format!("plan {short} is not staged")));
    }
    if !package_manager::detect_package_manager(layout)?.is_stage_intact(&plan).await {
        return Ok(Err(format!("the staged files of plan {short} are damaged or have changed")));
    }
    Ok(Ok(()))
}

/// Returns whether the plan's transaction has finished with any outcome, or has been rolled back.
fn has_transaction_ended(layout: &SystemPathLayout, id: &PlanId) -> Result<bool, PackageError> {
    Ok(plans::load_transaction_outcome(layout, id, TransactionDirection::Apply)?.is_some()
        || plans::has_rollback_started(layout, id)?)
}

/// Creates or removes `/system-update` through a transient unit, and waits until the change is
/// visible.
async fn set_update_link(
    transaction: &PackageTransactionUnit<'_>,
    wanted: bool,
) -> Result<(), OfflineUpdateError> {
    let (action, verb) =
        if wanted { ("create", "link-update") } else { ("remove", "unlink-update") };
    let is_done = || {
        Ok::<_, OfflineUpdateError>(
            (update_link_owner(transaction.layout)? == SystemUpdateLinkOwner::Lockkeeper) == wanted,
        )
    };
    let description = format!("{action} the link of lockkeeper's offline update");
    for poll in 0..MAX_LINK_POLLS {
        if is_done()? {
            return Ok(());
        }
        let state =
            transient::query_transient_unit_state(transaction.bus, SYSTEM_UPDATE_LINK_UNIT).await?;
        if poll == 0 && state != TransientUnitState::Running {
            transient::start_transient_service(
                transaction.bus,
                SYSTEM_UPDATE_LINK_UNIT,
                &description,
                transaction.program,
                &[verb],
            )
            .await?;
        }
        tokio::time::sleep(SYSTEM_UPDATE_LINK_POLL_INTERVAL).await;
    }
    Err(OfflineUpdateError::LinkUnit { action })
}

/// Creates `/system-update`. Runs as the main process of the transient link unit.
pub fn create_update_link(layout: &SystemPathLayout) -> Result<(), OfflineUpdateError> {
    update_link::create_system_update_link(layout.root(), layout.state_dir())
        .map_err(system_update_link_error("create"))
}

/// Removes `/system-update`. Runs as the main process of the transient link unit.
pub fn remove_update_link(layout: &SystemPathLayout) -> Result<(), OfflineUpdateError> {
    update_link::remove_system_update_link(layout.root(), layout.state_dir())
        .map_err(system_update_link_error("remove"))
}

/// The entry point of the offline update boot: installs the scheduled plan and reboots. Does
/// nothing if another program scheduled the offline update.
///
/// # Errors
/// Fails if the plan's files cannot be read or written. systemd then reboots the machine.
pub async fn main(
    layout: &SystemPathLayout,
    lock_timeout: Duration,
) -> Result<(), OfflineUpdateError> {
    if update_link_owner(layout)? != SystemUpdateLinkOwner::Lockkeeper {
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
    layout: &SystemPathLayout,
    lock_timeout: Duration,
) -> Result<(), OfflineUpdateError> {
    let begun = begin_offline_update_attempt(layout);
    remove_update_link(layout)?;
    let Some(id) = begun? else { return Ok(()) };
    let outcome = transaction::run_and_record_package_transaction(
        layout,
        &id,
        TransactionDirection::Apply,
        lock_timeout,
    )
    .await?;
    // The reboot that ends the offline update is also the trial boot of a new kernel.
    if outcome == TransactionOutcome::Complete {
        kernel_trial::helper::main(layout, HelperVerb::Reboot)
            .await
            .map_err(WorkloadError::from)?;
    }
    Ok(())
}

/// Counts an attempt and returns the scheduled plan, or `None` if its transaction has already
/// ended.
fn begin_offline_update_attempt(
    layout: &SystemPathLayout,
) -> Result<Option<PlanId>, OfflineUpdateError> {
    let id = load_scheduled_plan(layout)?.ok_or(OfflineUpdateError::NoScheduledPlan)?;
    if has_transaction_ended(layout, &id)? {
        return Ok(None);
    }
    let failed = transaction::begin_transaction_attempt(layout, &id, TransactionDirection::Apply)?;
    Ok(failed.is_none().then_some(id))
}

/// Returns the result of an offline update. An interrupted transaction is finished now. One that
/// never started is not started now, because the plan was meant to be installed offline.
pub async fn finish_offline_update(
    transaction: &PackageTransactionUnit<'_>,
) -> Result<InstallReport, OfflineUpdateError> {
    let (layout, id) = (transaction.layout, transaction.id);
    if let Err(error) = plans::load_stored_plan(layout, id) {
        return Ok(apply::unreadable_plan_report(layout, id, &error));
    }
    // A failure to read the schedule matters only if the transaction has no result of its own.
    let scheduled = load_scheduled_plan(layout);
    if update_link_owner(layout)? == SystemUpdateLinkOwner::Lockkeeper {
        set_update_link(transaction, false).await?;
    }
    let result = plans::load_transaction_outcome(layout, id, TransactionDirection::Apply)?;
    let begun = plans::load_transaction_attempts(layout, id, TransactionDirection::Apply)? > 0;
    let report = match result {
        None if begun => report_refusal_as_failure(transaction.run_to_completion().await?),
        None => update_never_started_report(scheduled?.as_ref() == Some(id)),
        Some(outcome) => report_refusal_as_failure(outcome),
    };
    Ok(apply::with_suspects(layout, id, report))
}

/// Reports a refused offline update as failed, because each retry would cost another reboot.
fn report_refusal_as_failure(outcome: TransactionOutcome) -> InstallReport {
    match super::apply::install_outcome_to_report(outcome) {
        InstallReport::Refused { reason } => failure_before_start(reason),
        other => other,
    }
}

fn failure_before_start(reason: String) -> InstallReport {
    let disturbances = vec![Disturbance::new(DisturbanceKind::NotStarted, "the update")];
    InstallReport::Failed { reason, suspects: None, disturbances }
}

fn update_never_started_report(was_scheduled: bool) -> InstallReport {
    if was_scheduled {
        let reason = "the machine was rebooted to install the update, and did not: is \
                      lockkeeper-system-update.service or system-update.target masked?";
        return failure_before_start(reason.to_owned());
    }
    // The cycle was interrupted before the offline update was scheduled, so a retry is safe.
    let reason = "the machine was rebooted before the offline update was scheduled";
    InstallReport::Refused { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use lockkeeper_core::packages::plan::testing::sample_update_plan;

    use super::*;

    /// Creates a system in a temporary directory, with a plan that is stored but not staged.
    fn system_with_unstaged_plan() -> (tempfile::TempDir, SystemPathLayout, PlanId) {
        let dir = tempfile::tempdir().unwrap();
        let layout = SystemPathLayout::for_root_dir(
            &dir.path().join("state"),
            dir.path(),
            Path::new("/nowhere/apt.conf"),
        );
        let plan = sample_update_plan(&["web"]);
        fs::create_dir_all(layout.package_plans_dir()).unwrap();
        fs::create_dir_all(layout.path_under_root("var/lib/dpkg")).unwrap();
        fs::write(layout.path_under_root("var/lib/dpkg/status"), "").unwrap();
        plans::store_plan(&layout, &plan, "", None, None).unwrap();
        (dir, layout, plan.id)
    }

    fn schedule_update(layout: &SystemPathLayout, plan: &PlanId) {
        let order =
            ScheduledOfflineUpdate { schema: SCHEDULED_UPDATE_SCHEMA_VERSION, plan: plan.clone() };
        state_file::write_state_file(&offline_update_schedule_path(layout), &order).unwrap();
        create_update_link(layout).unwrap();
    }

    fn install_attempt_count(layout: &SystemPathLayout, id: &PlanId) -> u32 {
        plans::load_transaction_attempts(layout, id, TransactionDirection::Apply).unwrap()
    }

    #[tokio::test]
    async fn offline_update_counts_its_attempt_and_removes_the_link() {
        let (_dir, layout, id) = system_with_unstaged_plan();
        schedule_update(&layout, &id);
        install_scheduled_plan(&layout, Duration::ZERO).await.unwrap();
        assert_eq!(update_link_owner(&layout).unwrap(), SystemUpdateLinkOwner::Absent);
        assert_eq!(install_attempt_count(&layout, &id), 1);
        // The transaction is refused because the plan was never staged.
        let result = plans::load_transaction_outcome(&layout, &id, TransactionDirection::Apply)
            .unwrap()
            .unwrap();
        assert!(
            matches!(&result, TransactionOutcome::Refused { reason } if reason.contains("not staged"))
        );
        // A second offline update of the same plan does nothing.
        schedule_update(&layout, &id);
        install_scheduled_plan(&layout, Duration::ZERO).await.unwrap();
        assert_eq!(
            (update_link_owner(&layout).unwrap(), install_attempt_count(&layout, &id)),
            (SystemUpdateLinkOwner::Absent, 1)
        );
    }

    #[tokio::test]
    async fn update_link_is_removed_after_every_kind_of_failure() {
        let (_dir, layout, id) = system_with_unstaged_plan();
        create_update_link(&layout).unwrap();
        let error = install_scheduled_plan(&layout, Duration::ZERO).await.unwrap_err();
        assert!(matches!(error, OfflineUpdateError::NoScheduledPlan), "{error}");
        assert_eq!(update_link_owner(&layout).unwrap(), SystemUpdateLinkOwner::Absent);
        schedule_update(&layout, &id);
        fs::write(offline_update_schedule_path(&layout), "{").unwrap();
        install_scheduled_plan(&layout, Duration::ZERO).await.unwrap_err();
        assert_eq!(update_link_owner(&layout).unwrap(), SystemUpdateLinkOwner::Absent);
        // Simulate two earlier attempts that were interrupted.
        schedule_update(&layout, &id);
        plans::store_transaction_attempts(&layout, &id, TransactionDirection::Apply, 2).unwrap();
        install_scheduled_plan(&layout, Duration::ZERO).await.unwrap();
        assert_eq!(update_link_owner(&layout).unwrap(), SystemUpdateLinkOwner::Absent);
        let result =
            plans::load_transaction_outcome(&layout, &id, TransactionDirection::Apply).unwrap();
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
        assert!(why_plan_is_not_installable(&layout, &id).await.unwrap().contains("not staged"));
        let failed = TransactionOutcome::Failed { reason: "x".to_owned() };
        plans::store_transaction_outcome(&layout, &id, TransactionDirection::Apply, &failed)
            .unwrap();
        assert!(
            why_plan_is_not_installable(&layout, &id).await.unwrap().contains("installed already")
        );
        let unknown = PlanId::parse(&"ab".repeat(32)).unwrap();
        assert!(why_plan_is_not_installable(&layout, &unknown).await.is_some());
    }

    #[test]
    fn refused_or_skipped_offline_update_is_reported_as_failed() {
        let refused = TransactionOutcome::Refused { reason: "x".to_owned() };
        assert!(matches!(report_refusal_as_failure(refused), InstallReport::Failed { .. }));
        assert!(matches!(
            report_refusal_as_failure(TransactionOutcome::Complete),
            InstallReport::Applied
        ));
        assert!(matches!(update_never_started_report(true), InstallReport::Failed { .. }));
        assert!(matches!(update_never_started_report(false), InstallReport::Refused { .. }));
    }
}
