//! The `Verify` method: combines the health of the workloads, of the plan's packages or image, and
//! of a kernel on trial into one report.

use std::collections::BTreeSet;

use lockkeeper_api::error::Error;
use lockkeeper_core::{
    health::HealthReport, packages::plan::PlanId, reboot::kernel_trial::KernelTrialStatus,
};
use lockkeeper_packages::ExpectedPlanState;

use crate::{
    changes,
    changes::updater::HealthPoll,
    container_images::journal::failures_of_older_version,
    conversions::{or_dbus_failed_error, or_dbus_package_error},
    disturbances,
    object::SharedExecutorState,
    packages::earlier,
    quarantine,
    reboot::{heartbeat, kernel_trial},
    workloads::{after_rollback, late_failures, verify},
};

pub(crate) async fn check_health(
    executor: &SharedExecutorState,
    plan: Option<&PlanId>,
    expected: ExpectedPlanState,
) -> Result<HealthReport, Error> {
    let kernel = or_dbus_failed_error(kernel_trial::status(&executor.context).await)?;
    let mut report = match check_workloads_and_changes(executor, plan, expected).await {
        // The kernel may be what breaks the check, and the agent has to know that it can leave it.
        Err(Error::Failed(why)) if kernel.is_some() => HealthReport::unchecked(&why),
        report => report?,
    };
    heartbeat::note_starting_workloads(&executor.context, &report.awaited);
    let layout = &executor.context.layout;
    let has_fallen_back = matches!(kernel, Some(KernelTrialStatus::FellBack { .. }));
    let has_kernel_failed = has_fallen_back || (kernel.is_some() && !report.is_healthy());
    let failed_kernel =
        if has_kernel_failed { kernel_trial::unconfirmed_release(layout) } else { None };
    if let Some(release) = &failed_kernel {
        if has_fallen_back {
            // Workloads may still be starting, so they say nothing yet about their packages.
            report.suspects.clear();
            report.missing.clear();
        }
        let earlier =
            or_dbus_package_error(earlier::find_plan_of_kernel(layout, release)).ok().flatten();
        let suspects = quarantine::kernel_suspects(
            layout,
            release,
            earlier.as_ref().map(|plan| &plan.id).or(plan),
        )
        .await;
        report.suspects.extend(or_dbus_package_error(suspects).unwrap_or_default());
    }
    if expected == ExpectedPlanState::Installed && (has_fallen_back || !report.is_healthy()) {
        let blamed = earlier::blame_earlier_updates(
            &executor.context,
            &mut report,
            failed_kernel.as_deref(),
        )
        .await;
        let _ = or_dbus_failed_error(blamed);
    }
    if !report.failing.is_empty() {
        report.details.restarted =
            verify::find_restarted_services(&executor.context).await.unwrap_or_default();
        let failing: BTreeSet<_> = report.missing.iter().chain(&report.details.workloads).collect();
        let found = disturbances::find_in_job(&executor.context, &Vec::from_iter(failing)).await;
        report.details.disturbances.extend(found);
    }
    Ok(HealthReport { kernel, ..report })
}

async fn check_workloads_and_changes(
    executor: &SharedExecutorState,
    id: Option<&PlanId>,
    expected: ExpectedPlanState,
) -> Result<HealthReport, Error> {
    let context = &executor.context;
    let plan = changes::load_plan(context, id)?;
    let plan_id = plan.as_ref().map(|plan| &plan.id);
    let (report, violations) = verify::verify_workloads_and_health_checks(context, plan_id).await?;
    after_rollback::note_unhealthy(context, &report, &violations);
    let mut poll = HealthPoll { report, violations, expected };
    if !poll.has_failed_before() {
        poll.report.failing.extend(failures_of_older_version(context)?.into_iter().map(Into::into));
    }
    let begun = changes::begun(context)?;
    for change in begun.iter().chain(&plan) {
        changes::updater(change.kind).judge(executor, change, &mut poll).await?;
    }
    if let Some(change) = begun.first().filter(|_| !poll.report.missing.is_empty()) {
        late_failures::find_owner(context, change, poll.has_failed_before(), &mut poll.report)
            .await?;
    }
    Ok(poll.report)
}
