//! Carries out the steps of a kernel trial. They write the boot loader's files, so they run outside
//! the executor's sandbox: as `lockkeeper-executor kernel VERB`, or within a package transaction.

use std::fs;

use lockkeeper_apt::{kernel, kernel_history::KernelHistory};
use lockkeeper_boot::{
    boot_loader::pin::{self, KernelPin},
    crash_log, trial_timer,
};
use lockkeeper_core::{
    packages::plan::{Plan, PlanId},
    reboot::kernel_trial::{
        BootFacts, DefaultKernel, KernelTrial, KernelTrialStatus, TrialStage, TrialStep,
        kernel_log, next_trial,
    },
};
use lockkeeper_host::{boot::running_kernel_release, layout::SystemPathLayout};
use lockkeeper_packages::going_back::GoingBack;
use tracing::{info, warn};

use super::{check, store, unattended};
use crate::error::KernelTrialError;

/// The `lockkeeper-executor` subcommand that takes a [`HelperVerb`].
pub const KERNEL_SUBCOMMAND: &str = "kernel";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HelperVerb {
    Observe,
    /// Advances the trial outside a cycle, and checks the next kernel.
    Check,
    /// Checks the next kernel before a cycle, and keeps the running one if it fails.
    Inspect,
    /// Checks the next kernel, and prepares the boot loader for a reboot if it passes.
    Reboot,
    /// Keeps the running kernel for the next boot, which installs an offline update or follows a power cut.
    Pin,
    /// Judges a trial that a reboot outside a cycle has started.
    Supervise,
    Allow,
    Unpin,
}

impl HelperVerb {
    const ALL: [Self; 8] = [
        Self::Supervise,
        Self::Observe,
        Self::Check,
        Self::Inspect,
        Self::Reboot,
        Self::Pin,
        Self::Allow,
        Self::Unpin,
    ];

    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.word() == word)
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Observe => "observe",
            Self::Check => "check",
            Self::Inspect => "inspect",
            Self::Reboot => "reboot",
            Self::Pin => "pin",
            Self::Supervise => "supervise",
            Self::Allow => "allow",
            Self::Unpin => "unpin",
        }
    }
}

/// The entry point of `lockkeeper-executor kernel VERB`.
pub async fn main(layout: &SystemPathLayout, verb: HelperVerb) -> Result<(), KernelTrialError> {
    let check = async || check::check_next_kernel(layout).await;
    match verb {
        HelperVerb::Observe => take_step(layout, &TrialStep::Observe).await,
        HelperVerb::Check => {
            if store::load_trial(layout).is_err() || store::has_unobserved_boot(layout)? {
                take_step(layout, &TrialStep::Check).await?;
            }
            let refusal = check().await;
            let may_arm = matches!(refusal, Ok(None)) && unattended::prepare(layout).await?;
            take_step(layout, if may_arm { &TrialStep::Standby } else { &TrialStep::Check })
                .await?;
            refusal.map(drop)
        }
        HelperVerb::Supervise => supervise(layout).await,
        HelperVerb::Inspect | HelperVerb::Reboot => match check().await? {
            // A power cut must not start that kernel either.
            Some(_) => pin_running_kernel(layout).await,
            None if verb == HelperVerb::Reboot => take_step(layout, &TrialStep::Reboot).await,
            None => Ok(()),
        },
        HelperVerb::Pin => pin_running_kernel(layout).await,
        HelperVerb::Allow => take_step(layout, &TrialStep::Allow).await,
        HelperVerb::Unpin => take_step(layout, &TrialStep::Unpin).await,
    }
}

/// Runs at boot. Confirms the kernel of an unattended trial, or returns to the previous one.
async fn supervise(layout: &SystemPathLayout) -> Result<(), KernelTrialError> {
    if !store::load_trial(layout)?.is_some_and(|trial| trial.is_unattended) {
        return Ok(());
    }
    take_step(layout, &TrialStep::Observe).await?;
    let systemd = unattended::connect().await?;
    let problem = unattended::wait_for_verdict(layout, &systemd).await?;
    if !unattended::is_under_way(layout)? {
        return Ok(());
    }
    let Some(problem) = problem else {
        store::mark_confirmed(layout)?;
        return take_step(layout, &TrialStep::Check).await;
    };
    take_step(layout, &TrialStep::Abandon(problem)).await?;
    // Without the timer, a person has stopped it, or has to be there for a boot.
    if trial_timer::is_timer_running(layout) {
        systemd.reboot().await?;
    }
    Ok(())
}

async fn pin_running_kernel(layout: &SystemPathLayout) -> Result<(), KernelTrialError> {
    match store::read_facts(layout)?.0.other_default() {
        Some(new) => take_step(layout, &TrialStep::Install(new.to_owned())).await,
        None => Ok(()),
    }
}

/// Pins the running kernel before a plan's new kernel is unpacked.
pub(crate) async fn pin_before_install(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<(), KernelTrialError> {
    match kernel::added_kernel_releases(plan).next() {
        Some(new) => take_step(layout, &TrialStep::Install(new.to_owned())).await,
        None => Ok(()),
    }
}

/// Arranges to leave the running kernel if the rolled-back `plan` had installed it. The rollback
/// cannot remove that kernel, so it is removed once another one runs.
pub(crate) async fn leave_kernel_after_rollback(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<(), KernelTrialError> {
    if !store::has_installed_running_kernel(layout, plan) {
        return Ok(());
    }
    let running = running_kernel_release();
    let history = KernelHistory::load(layout)?.unwrap_or_else(|| KernelHistory::new(&running));
    let menu = pin::read_kernel_menu(layout, &running);
    let previous = history
        .known_good
        .iter()
        .find(|release| **release != running && menu.entry(release).is_some());
    take_step(layout, &TrialStep::RollBack { previous: previous.cloned() }).await?;
    Ok(history.with_rolled_back(plan, &running).store(layout)?)
}

/// Arranges to leave the running kernel if it came with the recalled release that the plan `id` has undone.
pub(crate) async fn leave_recalled_kernel(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<(), KernelTrialError> {
    let packages = GoingBack::load(&layout.plan_dir(id))?.unwrap_or_default().kernel_packages;
    if packages.is_empty() || !store::has_own_kernel(layout) {
        return Ok(());
    }
    let running = running_kernel_release();
    let history = KernelHistory::load(layout)?.unwrap_or_else(|| KernelHistory::new(&running));
    // After a power cut, the previous kernel may run already.
    if packages.iter().any(|name| kernel::is_needed_by_kernel(name, &running)) {
        let menu = pin::read_kernel_menu(layout, &running);
        // The kernels that have worked may all be gone, and the plan has then installed an older one.
        let listed = menu.entries.iter().map(|entry| &entry.release);
        let previous = (history.known_good.iter().chain(listed))
            .find(|release| **release != running && menu.entry(release).is_some());
        take_step(layout, &TrialStep::RollBack { previous: previous.cloned() }).await?;
    }
    // Otherwise the cycle would take the return for a failed trial.
    take_step(layout, &TrialStep::Check).await?;
    Ok(history.with_unwanted(packages).store(layout)?)
}

/// Advances the trial, and makes the boot loader and the timer match it.
async fn take_step(layout: &SystemPathLayout, step: &TrialStep) -> Result<(), KernelTrialError> {
    if !store::has_own_kernel(layout) {
        return Ok(());
    }
    let _lock = store::lock_trial(layout)?;
    let before = match store::load_trial(layout) {
        // The pin itself names the kept kernel, so a damaged file must not keep it in place forever.
        Err(error) if matches!(step, TrialStep::Unpin | TrialStep::Check) => {
            warn!("the stored kernel trial is discarded: {error}");
            store::store_trial(layout, None)?;
            None
        }
        loaded => loaded?,
    };
    let (mut facts, _) = store::read_facts(layout)?;
    if let Some(trial) = before.as_ref().filter(|trial| {
        trial.new != facts.running && trial.has_unobserved_boot(&facts.boot, &facts.running)
    }) {
        facts.boot_failure = read_boot_failure(layout, &trial.new).await;
    }
    let mut after = next_trial(before.clone(), step, &facts);
    if before.is_none() && after.is_none() && facts.pinned.is_none() {
        return update_timer(layout, None, None, &facts);
    }
    if let Some(trial @ KernelTrial { stage: TrialStage::Armed { .. }, .. }) = &mut after {
        trial.panic_delay = trial_timer::read_panic_delay(layout);
    }
    // The boot loader comes first: a pin without a record is adopted, but a recorded trial that was
    // never armed would count as failed.
    let arguments =
        trial_timer::kernel_trial_arguments(store::load_settings(layout).reboot.kernel_deadline);
    let pin = after.as_ref().and_then(|trial| {
        let one_shot = trial.one_shot_kernel().map(|new| (new, arguments.as_str()));
        Some(KernelPin { kept: trial.pinned_kernel()?, one_shot })
    });
    pin::write_pin(layout, pin.as_ref())
        .map_err(KernelTrialError::io("change the boot loader's default"))?;
    update_timer(layout, before.as_ref(), after.as_ref(), &facts)?;
    if after != before {
        store::store_trial(layout, after.as_ref())?;
        log_change(before.as_ref(), after.as_ref(), &facts.default);
    }
    Ok(())
}

/// Keeps the timer and the reboot after a panic for exactly as long as the running kernel is on trial.
fn update_timer(
    layout: &SystemPathLayout,
    before: Option<&KernelTrial>,
    after: Option<&KernelTrial>,
    facts: &BootFacts,
) -> Result<(), KernelTrialError> {
    let status = after.and_then(|trial| trial.status(&facts.boot, &facts.running));
    let was_on_trial =
        before.filter(|trial| trial.new == facts.running && trial.stage != TrialStage::Waiting);
    let updated = match (status, was_on_trial.and_then(|trial| trial.panic_delay)) {
        (Some(KernelTrialStatus::Running { .. }), _) => {
            trial_timer::ensure_reboot_after_panic(layout)
        }
        (_, Some(delay)) => trial_timer::stop_timer(layout)
            .and_then(|()| trial_timer::restore_panic_delay(layout, delay)),
        (_, None) => trial_timer::stop_timer(layout),
    };
    updated.map_err(KernelTrialError::io("control the trial boot's timer"))
}

async fn read_boot_failure(layout: &SystemPathLayout, release: &str) -> String {
    // The trial was last stored when it was armed, or while it ran.
    let since = fs::metadata(store::trial_path(layout)).and_then(|file| file.modified());
    let pstore = since.map_or_default(|since| crash_log::read_pstore(layout, since));
    kernel_log::describe_boot_failure(
        release,
        &pstore,
        &crash_log::read_previous_kernel_journal().await,
    )
}

fn log_change(before: Option<&KernelTrial>, after: Option<&KernelTrial>, default: &DefaultKernel) {
    match (before, after) {
        (_, Some(KernelTrial { kept, new, stage, .. })) => match stage {
            TrialStage::Waiting => {
                info!("kernel {kept} stays the default until {new} has been tried");
            }
            TrialStage::Armed { .. } => info!("the next boot tries kernel {new}"),
            TrialStage::Running | TrialStage::Confirmed => info!("kernel {new} is on trial"),
            TrialStage::Failed { reason, .. } => warn!("kernel {new} is left for {kept}: {reason}"),
        },
        (Some(KernelTrial { new, stage: TrialStage::Failed { .. }, .. }), None)
            if *default == DefaultKernel::First(new.clone()) =>
        {
            warn!("the boot loader is no longer pinned, and starts the failed kernel {new}");
        }
        (_, None) => info!("the boot loader is no longer pinned"),
    }
}
