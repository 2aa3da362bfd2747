//! Gives a new kernel one trial boot, as [`lockkeeper_core::reboot::kernel_trial`] decides. These
//! are the hooks for the executor's methods. They read the state inside the sandbox, and start the
//! [`helper`] only if there is a new kernel or a pin.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_apt::{kernel, kernel_history::KernelHistory};
use lockkeeper_boot::trial_timer;
use lockkeeper_core::{
    cycle::{
        failure_reason::shorten_failure_reason,
        verdict::{Verdict, VerdictCode},
    },
    error::format_error_chain,
    packages::plan::{Plan, PlanId},
    quarantine::QuarantineEntry,
    reboot::kernel_trial::{KernelTrial, KernelTrialStatus, TrialObstacle, TrialStage},
};
use lockkeeper_host::{
    boot::{self, running_kernel_release},
    layout::SystemPathLayout,
};
use lockkeeper_packages::{going_back::GoingBack, plans};
use lockkeeper_systemd::own_unit::ExecutorUnit;
use tracing::{info, warn};

use self::helper::HelperVerb;
use crate::{context::ExecutorContext, error::KernelTrialError, packages::earlier, quarantine};

mod check;
pub mod helper;
pub(crate) mod intended;
mod store;
mod unattended;

const HELPER_UNIT: &str = "lockkeeper-kernel.service";
const HELPER_TIMEOUT: Duration = Duration::from_secs(600);

async fn run_helper(context: &ExecutorContext, verb: HelperVerb) -> Result<(), KernelTrialError> {
    let _guard = context.kernel_helper_lock.lock().await;
    let unit = ExecutorUnit {
        unit: HELPER_UNIT,
        description: "Manage the trial of a new kernel",
        arguments: &[helper::KERNEL_SUBCOMMAND, verb.word()],
        limit: HELPER_TIMEOUT,
    };
    let result = unit.run(context.systemd.bus(), None).await?;
    if let Some(failure) = result.failure() {
        return Err(KernelTrialError::Helper(failure));
    }
    for line in result.output.lines().map(str::trim_start) {
        if let Some(message) = line.strip_prefix("INFO ") {
            info!("{message}");
        } else {
            warn!("{}", line.strip_prefix("WARN ").unwrap_or(line));
        }
    }
    Ok(())
}

/// Runs the helper if there is a trial or a kernel to check. Returns the reason against a reboot
/// that its check has found.
async fn run_helper_if_needed(
    context: &ExecutorContext,
    verb: HelperVerb,
) -> Result<Option<String>, KernelTrialError> {
    let layout = &context.layout;
    if !store::has_own_kernel(layout) {
        return Ok(None);
    }
    let has_pin = is_pinned(layout) || store::read_facts(layout)?.0.pinned.is_some();
    if !has_pin && check::find_unproven_kernel(layout)?.is_none() {
        return Ok(None);
    }
    run_helper(context, verb).await?;
    check::load_refusal(layout)
}

/// Returns whether a trial is stored, so that the boot loader does not behave as stock.
pub(crate) fn is_pinned(layout: &SystemPathLayout) -> bool {
    store::has_own_kernel(layout) && store::trial_path(layout).exists()
}

fn load_own_trial(layout: &SystemPathLayout) -> Result<Option<KernelTrial>, KernelTrialError> {
    Ok(if store::has_own_kernel(layout) { store::load_trial(layout)? } else { None })
}

/// Advances the trial during an update check, and returns what administrators should know.
pub(crate) async fn advance_and_describe(context: &ExecutorContext) -> Vec<Verdict> {
    let described = async {
        let refusal = run_helper_if_needed(context, HelperVerb::Check).await?;
        let obstacle =
            find_obstacle(&context.layout).filter(|found| *found != TrialObstacle::SwitchedOff);
        let verdicts = [
            refusal.map(|text| Verdict::new(VerdictCode::KernelNotReady, text)),
            pin_verdict(&context.layout)?,
            obstacle.as_ref().map(TrialObstacle::verdict),
        ];
        Ok::<_, KernelTrialError>(verdicts.into_iter().flatten().collect())
    };
    described.await.unwrap_or_else(|error| {
        let text = format!("cannot manage the boot loader's pin: {}", format_error_chain(&error));
        vec![Verdict::new(VerdictCode::KernelNotReady, text)]
    })
}

/// Says that the boot loader is pinned, and why, if it is.
pub(crate) fn pin_verdict(layout: &SystemPathLayout) -> Result<Option<Verdict>, KernelTrialError> {
    let is_ending = |trial: &KernelTrial| {
        KernelHistory::load(layout)
            .ok()
            .flatten()
            .is_some_and(|history| history.is_about_to_remove(&trial.new))
    };
    Ok(load_own_trial(layout)?.filter(|trial| !is_ending(trial)).as_ref().map(KernelTrial::verdict))
}

fn find_obstacle(layout: &SystemPathLayout) -> Option<TrialObstacle> {
    store::has_own_kernel(layout).then(|| store::read_facts(layout).ok()?.0.obstacle).flatten()
}

/// Says for `rebootctl plan` whether the kernel of a staged plan gets a trial.
pub(crate) fn describe_plan(layout: &SystemPathLayout, plan: &Plan) -> Option<String> {
    let running = store::has_own_kernel(layout).then(running_kernel_release)?;
    let going_back = GoingBack::load(&layout.plan_dir(&plan.id)).ok().flatten().unwrap_or_default();
    if !going_back.kernel_packages.is_empty() && can_pin(layout) {
        return Some(format!(
            "kernel {running} was recalled: the machine boots the previous one, and then removes it"
        ));
    }
    let Some(new) = kernel::added_kernel_releases(plan).next() else {
        return same_name_verdict(layout, plan).map(|verdict| verdict.text.into());
    };
    Some(match find_obstacle(layout) {
        Some(obstacle) => obstacle.verdict().text.into(),
        None => format!(
            "kernel {new} gets one trial boot: if it fails, the machine returns to {running}"
        ),
    })
}

/// Reports a plan that replaces the running kernel under the same name, and adds no other.
pub(crate) fn same_name_verdict(layout: &SystemPathLayout, plan: &Plan) -> Option<Verdict> {
    let running = store::has_own_kernel(layout).then(running_kernel_release)?;
    let replaces_running = plan
        .packages
        .iter()
        .any(|package| kernel::kernel_release_from_package_name(&package.name) == Some(&running));
    (replaces_running && kernel::added_kernel_releases(plan).next().is_none())
        .then(|| TrialObstacle::SameName.verdict())
}

/// Returns whether a rollback of `plan` would return from the running kernel to the previous one.
pub(crate) fn can_leave_running_kernel(layout: &SystemPathLayout, plan: &Plan) -> bool {
    store::has_installed_running_kernel(layout, plan) && can_pin(layout)
}

/// Returns whether the boot loader can be made to start another kernel than its default.
pub(crate) fn can_pin(layout: &SystemPathLayout) -> bool {
    find_obstacle(layout).is_none_or(|obstacle| obstacle.allows_pin())
}

/// Returns a note if the rollback of a plan has left the machine on that plan's kernel.
pub(crate) fn describe_kernel_that_stays(layout: &SystemPathLayout, id: &PlanId) -> Option<String> {
    let (plan, running) = (plans::load_stored_plan(layout, id).ok()?, running_kernel_release());
    let stays = store::has_installed_running_kernel(layout, &plan) && !is_pinned(layout);
    stays.then(|| format!("kernel {running} stays installed, and the next boot may start it again"))
}

/// Returns why the trial needs a reboot.
pub(crate) fn reboot_reason(layout: &SystemPathLayout) -> Result<Option<String>, KernelTrialError> {
    let Some(trial) = load_own_trial(layout)? else { return Ok(None) };
    Ok(trial.reboot_reason(&store::read_facts(layout)?.0))
}

/// Returns why the machine must not reboot into its next kernel.
pub(crate) async fn find_boot_refusal(
    context: &ExecutorContext,
) -> Result<Option<String>, KernelTrialError> {
    run_helper_if_needed(context, HelperVerb::Inspect).await
}

/// Prepares the boot loader for a reboot, or returns why the machine must not reboot.
pub(crate) async fn prepare_reboot(
    context: &ExecutorContext,
) -> Result<Option<String>, KernelTrialError> {
    run_helper_if_needed(context, HelperVerb::Reboot).await
}

/// Keeps the running kernel for the boot that installs an offline update.
pub(crate) async fn prepare_offline_update(
    context: &ExecutorContext,
) -> Result<(), KernelTrialError> {
    run_helper_if_needed(context, HelperVerb::Pin).await.map(drop)
}

/// Returns the arguments to add if the menu's default kernel is started by kexec, or `None` if the
/// pin requires another kernel.
pub(crate) fn kexec_arguments(layout: &SystemPathLayout) -> Option<String> {
    match load_own_trial(layout).ok()? {
        Some(trial) if trial.is_running_or_failed() => None,
        Some(trial) if trial.one_shot_kernel().is_some() => {
            Some(trial_timer::kernel_trial_arguments(
                store::load_settings(layout).reboot.kernel_deadline,
            ))
        }
        _ => Some(String::new()),
    }
}

/// Records how a trial boot went, or withdraws a trial whose reboot has not happened.
pub(crate) async fn observe(context: &ExecutorContext) {
    if (is_pinned(&context.layout) || trial_timer::is_timer_running(&context.layout))
        && let Err(error) = run_helper(context, HelperVerb::Observe).await
    {
        warn!("cannot record the state of the kernel trial: {}", format_error_chain(&error));
    }
}

/// Withdraws a trial that was armed for whatever boot comes next.
pub(crate) async fn disarm(context: &ExecutorContext) {
    if is_pinned(&context.layout)
        && let Err(error) = run_helper(context, HelperVerb::Pin).await
    {
        warn!("cannot withdraw the kernel trial: {}", format_error_chain(&error));
    }
}

/// Returns the state of the trial for a health report.
pub(crate) async fn status(
    context: &ExecutorContext,
) -> Result<Option<KernelTrialStatus>, KernelTrialError> {
    let (boot, running) = (boot::boot_id()?, running_kernel_release());
    let Some(trial) = load_own_trial(&context.layout)? else {
        return Ok(intended::find_missed_kernel(&context.layout)?.map(|intended| {
            let reason = format!(
                "kernel {intended} did not start: the machine runs {running} after its reboot"
            );
            KernelTrialStatus::FellBack { reason }
        }));
    };
    if trial.has_unobserved_boot(&boot, &running) {
        run_helper(context, HelperVerb::Observe).await?;
    }
    Ok(load_own_trial(&context.layout)?.and_then(|trial| trial.status(&boot, &running)))
}

/// Confirms the kernel on trial, and lifts a pin that has no purpose any more.
pub(crate) async fn confirm(context: &ExecutorContext) -> Result<(), KernelTrialError> {
    let layout = &context.layout;
    // The machine goes back into service whatever fails below, and even on a failed kernel.
    trial_timer::stop_timer(layout).map_err(KernelTrialError::io("stop the trial boot's timer"))?;
    intended::forget(layout)?;
    if !is_pinned(layout) {
        return Ok(());
    }
    store::mark_confirmed(layout)?;
    run_helper(context, HelperVerb::Check).await
}

/// Returns the release of a new kernel that has been started, and not been confirmed.
pub(crate) fn unconfirmed_release(layout: &SystemPathLayout) -> Option<String> {
    let on_trial = load_own_trial(layout).ok()?.filter(KernelTrial::is_running_or_failed);
    on_trial.map(|trial| trial.new).or_else(|| intended::find_missed_kernel(layout).ok()?)
}

/// Returns the quarantine entry for a kernel that has failed outside a cycle. Its id is the same for
/// each call, so that it is quarantined only once.
pub(crate) async fn find_unattended_failure(
    layout: &SystemPathLayout,
) -> Result<Option<QuarantineEntry>, KernelTrialError> {
    let Some(KernelTrial {
        new,
        stage: TrialStage::Failed { boot, reason, .. },
        is_unattended: true,
        ..
    }) = load_own_trial(layout)?
    else {
        return Ok(None);
    };
    let plan = earlier::find_plan_of_kernel(layout, &new)?;
    let versions =
        quarantine::kernel_suspects(layout, &new, plan.as_ref().map(|plan| &plan.id)).await?;
    let reason = shorten_failure_reason(&format!("kernel {new} failed its trial: {reason}").into());
    Ok((!versions.is_empty()).then(|| {
        QuarantineEntry::new(versions, plan.as_ref(), (&boot, &reason), Timestamp::UNIX_EPOCH)
    }))
}

/// Returns the name under which `rebootctl allow` knows a failed kernel that is still installed.
pub(crate) fn failed_kernel_package(layout: &SystemPathLayout) -> Option<String> {
    let trial = load_own_trial(layout).ok()??;
    matches!(trial.stage, TrialStage::Failed { .. }).then(|| format!("linux-image-{}", trial.new))
}

pub(crate) async fn allow_failed_kernel(context: &ExecutorContext) -> Result<(), KernelTrialError> {
    run_helper(context, HelperVerb::Allow).await
}
