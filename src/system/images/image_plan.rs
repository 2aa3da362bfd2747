//! Executes an update plan that consists of a system image: the next boot starts the image on
//! trial, and it is then either confirmed or rolled back. Slots are modified in a transient unit,
//! because the executor's sandbox cannot write to them.

use std::time::Duration;

use lockkeeper_api::executor::{InstallReport, RebootReport, Refusal};
use lockkeeper_boot::kexec;
use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    error::format_error_chain,
    health::Evidence,
    packages::plan::{Plan, PlanId, SystemImage},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_image_slots::{ImageSlotName, ImageSlotState, StagedImageRecord, TrialBootMethod};
use lockkeeper_packages::{
    ExpectedPlanState, PackageError,
    plans::{self, TransactionDirection, TransactionOutcome},
};
use lockkeeper_systemd::{
    Systemd, SystemdError,
    login::LogindRebootResponse,
    own_unit::{ExecutorUnit, ExecutorUnitError},
    scripts::ScriptFailure,
    this_boot::CurrentBootIdError,
};
use zbus::Connection;

use crate::slots::{ImageSlotError, ImageSlotRefusal, ImageSlots, SlotHoldingImage};

/// The transient unit in which the update cycle modifies slots.
const SLOTS_TRANSIENT_UNIT_NAME: &str = "lockkeeper-slots.service";
/// Long enough to read a whole image back from disk.
const SLOTS_UNIT_TIMEOUT: Duration = Duration::from_secs(550);

/// An operation on an image that runs in the transient unit, as `lockkeeper-executor slots COMMAND
/// SHA256`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageTrialCommand {
    /// Arms the image's slot for a trial boot ([`ImageSlots::arm_image_for_trial_boot`]).
    Arm,
    /// Cancels a trial boot that has not started ([`ImageSlots::cancel_trial`]).
    Cancel,
    /// Makes the running image the default ([`ImageSlots::confirm_image`]).
    Confirm,
    /// Makes the next boot return to the previous system ([`ImageSlots::roll_back_image`]).
    RollBack,
    /// Allows a failed image to be tried again ([`ImageSlots::allow_retry_of_failed_image`]).
    Allow,
}

impl ImageTrialCommand {
    const ALL: [Self; 5] = [Self::Arm, Self::Cancel, Self::Confirm, Self::RollBack, Self::Allow];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Arm => "try-image",
            Self::Cancel => "take-back",
            Self::Confirm => "keep-image",
            Self::RollBack => "give-up",
            Self::Allow => "forgive",
        }
    }

    /// Parses a command name from the unit's command line.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|command| command.as_str() == name)
    }

    /// Runs the command as the transient unit's main process, and returns a message for the log.
    ///
    /// # Errors
    /// If the command fails. The next boot then starts the previous system or the running one.
    pub async fn execute(self, settings: Settings, image: &str) -> Result<String, ImageSlotError> {
        let verify = settings.verify;
        let slots = ImageSlots::new(settings.slots);
        if matches!(self, Self::Cancel | Self::RollBack) {
            slots.unload_kexec_and_cancel_trial(Some(image)).await?;
        }
        match self {
            Self::Arm => {
                let message = slots.arm_image_for_trial_boot(
                    image,
                    verify.grace + verify.timeout + verify.settle,
                )?;
                Ok(slots.load_armed_kernel_for_kexec().await?.unwrap_or(message))
            }
            Self::Cancel => slots.cancel_trial(image),
            Self::Confirm => slots.confirm_image(image),
            Self::RollBack => slots.roll_back_image(image),
            Self::Allow => slots.allow_retry_of_failed_image(image),
        }
    }
}

/// An image plan could not be executed, or its state could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ImagePlanError {
    /// The plan's files could not be read or written.
    #[error(transparent)]
    Packages(#[from] PackageError),
    #[error(transparent)]
    Slots(#[from] ImageSlotError),
    /// A call to systemd or logind failed.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
    /// The current boot id could not be determined.
    #[error(transparent)]
    Boot(#[from] CurrentBootIdError),
    /// The transient unit that modifies slots could not be run.
    #[error(transparent)]
    Unit(#[from] ExecutorUnitError),
    /// The transient unit that modifies slots ran and reported a failure.
    #[error("{SLOTS_TRANSIENT_UNIT_NAME} {0}")]
    UnitFailed(ScriptFailure),
    /// The image to be confirmed is not the running system.
    #[error("image {0} is not running")]
    NotRunning(String),
}

/// An update plan that consists of a system image, with the operations that apply it to this
/// machine.
#[derive(Debug)]
pub struct ImagePlan<'a> {
    layout: &'a SystemPathLayout,
    id: &'a PlanId,
    image: SystemImage,
}

/// Returns a plan for the image that an administrator has offered to the update cycle, if any.
pub fn plan_for_offered_image(layout: &SystemPathLayout) -> Result<Option<Plan>, ImageSlotError> {
    let to_plan = |(_, record): (ImageSlotName, StagedImageRecord)| {
        let (version, sha256, size) = (record.version, record.image, record.size);
        Plan::from_image(SystemImage { version, sha256, size })
    };
    Ok(ImageSlots::for_inspection(layout).offered_slot()?.map(to_plan))
}

/// Returns a refusal if a package update must not start because an image slot is armed or on trial.
pub fn trial_blocking_package_update(
    layout: &SystemPathLayout,
) -> Result<Option<ImageSlotRefusal>, ImageSlotError> {
    let trial = ImageSlots::for_inspection(layout).slot_on_trial()?;
    Ok(trial.map(|(slot, state)| ImageSlotRefusal::PackagesDuringTrial { slot, state }))
}

/// Returns a refusal if an ordinary reboot must wait because an image slot is armed or on trial:
/// the administrator who armed a slot also boots and confirms it. The reboot that rolls an image
/// back is allowed.
pub fn trial_blocking_reboot(
    layout: &SystemPathLayout,
) -> Result<Option<ImageSlotRefusal>, ImageSlotError> {
    let trial = ImageSlots::for_inspection(layout).slot_on_trial()?;
    let trial =
        trial.filter(|_| !matches!(pending_rollback_reboot_evidence(layout), Evidence::Yes { .. }));
    Ok(trial.map(|(slot, state)| ImageSlotRefusal::RebootDuringTrial { slot, state }))
}

/// Reports that a reboot is needed if an image that is being rolled back is still running.
#[must_use]
pub fn pending_rollback_reboot_evidence(layout: &SystemPathLayout) -> Evidence {
    match plan_awaiting_rollback_reboot(layout) {
        Ok(None) => Evidence::No,
        Ok(Some(id)) => Evidence::Yes {
            reasons: vec![format!(
                "a reboot is needed to return to the system from before plan {}",
                id.short()
            )],
        },
        Err(error) => Evidence::Unknown { why: format_error_chain(&error) },
    }
}

/// Returns the plan whose image is still running although its rollback has started.
fn plan_awaiting_rollback_reboot(
    layout: &SystemPathLayout,
) -> Result<Option<PlanId>, ImagePlanError> {
    for id in plans::list_image_plans(layout)? {
        if plans::has_rollback_started(layout, &id)?
            && let Some(image) = plans::load_stored_plan(layout, &id)?.image
            && ImageSlots::for_inspection(layout)
                .locate_image(&image.sha256)?
                .is_some_and(|location| location.is_running)
        {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

impl<'a> ImagePlan<'a> {
    /// Loads an image plan. Returns `None` for a package plan or an unknown id.
    pub fn load(
        layout: &'a SystemPathLayout,
        id: &'a PlanId,
    ) -> Result<Option<Self>, PackageError> {
        if !layout.image_plans_dir().join(id.as_str()).is_dir() {
            return Ok(None);
        }
        let image = plans::load_stored_plan(layout, id)?.image;
        Ok(image.map(|image| Self { layout, id, image: *image }))
    }

    fn find_image_slot_and_state(&self) -> Result<Option<SlotHoldingImage>, ImageSlotError> {
        ImageSlots::for_inspection(self.layout).locate_image(&self.image.sha256)
    }

    /// Returns the slot that holds the plan's image.
    pub fn slot_holding_image(&self) -> Result<Option<ImageSlotName>, ImageSlotError> {
        Ok(self.find_image_slot_and_state()?.map(|location| location.name))
    }

    fn is_image_running(&self) -> Result<bool, ImageSlotError> {
        Ok(self.find_image_slot_and_state()?.is_some_and(|location| location.is_running))
    }

    async fn run_in_transient_unit(
        &self,
        bus: &Connection,
        command: ImageTrialCommand,
    ) -> Result<(), ImagePlanError> {
        let unit = ExecutorUnit {
            unit: SLOTS_TRANSIENT_UNIT_NAME,
            description: "lockkeeper: modifying image slots",
            arguments: &["slots", command.as_str(), &self.image.sha256],
            limit: SLOTS_UNIT_TIMEOUT,
        };
        let result = unit.run(bus, None).await?;
        if let Some(why) = result.failure() {
            return Err(ImagePlanError::UnitFailed(why));
        }
        tracing::info!(plan = self.id.short(), "{}", result.output.trim());
        Ok(())
    }

    /// Returns the reason why the image cannot be booted on trial, if any. A trial that has already
    /// started is never refused.
    pub fn find_trial_boot_refusal(&self) -> Result<Option<ImageSlotRefusal>, ImagePlanError> {
        let layout = self.layout;
        if plans::is_transaction_under_way(layout, self.id)? {
            return Ok(None);
        }
        if plans::load_transaction_outcome(layout, self.id, TransactionDirection::Apply)?.is_some()
            || plans::has_rollback_started(layout, self.id)?
        {
            return Ok(Some(ImageSlotRefusal::AlreadyTried(self.id.clone())));
        }
        if plans::load_plan_channel_release(layout, self.id)?.is_none()
            && !ImageSlots::for_inspection(layout).is_offered_to_update_cycle(&self.image.sha256)?
        {
            return Ok(Some(ImageSlotRefusal::NotOffered));
        }
        if kexec::kexec_replaces_all_reboots(layout) {
            return Ok(Some(ImageSlotRefusal::KexecReplacesReboots));
        }
        Ok(ImageSlots::for_inspection(layout).find_trial_boot_refusal(&self.image.sha256)?)
    }

    /// Checks that the image is in a slot and may be booted on trial. Earlier results are cleared,
    /// because staging an image again is a request to retry it.
    pub fn prepare_for_trial_boot(&self) -> Result<(), ImagePlanError> {
        let layout = self.layout;
        if plans::is_transaction_under_way(layout, self.id)? {
            return Err(PackageError::Busy(self.id.clone()).into());
        }
        plans::clear_transaction_outcome(layout, self.id, TransactionDirection::Apply)?;
        plans::clear_transaction_outcome(layout, self.id, TransactionDirection::Rollback)?;
        match self.find_trial_boot_refusal()? {
            None => Ok(plans::prune_image_plans(layout, self.id)?),
            Some(why) => Err(ImageSlotError::Refused(why).into()),
        }
    }

    /// Arms the image's slot and requests a reboot from logind, if `boot_id` is still the current
    /// boot. If arming fails or the reboot is refused, the slot is disarmed again.
    ///
    /// # Errors
    /// If a step fails; the reboot may already be in progress.
    pub async fn arm_slot_and_reboot(
        &self,
        bus: &Connection,
        systemd: &Systemd,
        boot_id: &str,
    ) -> Result<RebootReport, ImagePlanError> {
        if systemd.current_boot_id().await?.0 != boot_id {
            return Ok(RebootReport::AlreadyHappened);
        }
        if let Err(error) = self.run_in_transient_unit(bus, ImageTrialCommand::Arm).await {
            self.cancel_trial(bus).await?;
            return Ok(RebootReport::NotReady { reason: format_error_chain(&error) });
        }
        // From now on, the outcome of the next boot counts as the outcome of the trial.
        plans::store_transaction_attempts(self.layout, self.id, TransactionDirection::Apply, 1)?;
        let response = match ImageSlots::for_inspection(self.layout).trial_boot_method()? {
            TrialBootMethod::BootLoader => systemd.reboot().await,
            TrialBootMethod::Kexec => systemd.reboot_by_kexec().await,
        };
        match response? {
            LogindRebootResponse::Accepted => {
                tracing::info!(plan = self.id.short(), "logind accepted the reboot into a slot");
                Ok(RebootReport::Accepted)
            }
            LogindRebootResponse::Refused(reason) => {
                tracing::warn!("the reboot into the image slot was refused: {reason}");
                self.cancel_trial(bus).await?;
                Ok(RebootReport::Refused(Refusal::other(&reason)))
            }
        }
    }

    async fn cancel_trial(&self, bus: &Connection) -> Result<(), ImagePlanError> {
        self.run_in_transient_unit(bus, ImageTrialCommand::Cancel).await?;
        Ok(plans::clear_transaction_outcome(self.layout, self.id, TransactionDirection::Apply)?)
    }

    /// Returns the outcome of the trial boot. Called again after every boot until the image is
    /// confirmed.
    pub async fn finish_trial_boot(
        &self,
        bus: &Connection,
    ) -> Result<InstallReport, ImagePlanError> {
        if let Some(report) = self.determine_trial_outcome()? {
            return Ok(report);
        }
        // Interrupted before the slot was armed, so no attempt was used up and the trial can be
        // repeated.
        self.cancel_trial(bus).await?;
        let reason = "the machine was rebooted before the boot loader was set to start the slot";
        Ok(InstallReport::Refused { reason: reason.to_owned() })
    }

    /// Determines and records the outcome of the trial boot; `None` if no trial took place.
    fn determine_trial_outcome(&self) -> Result<Option<InstallReport>, ImagePlanError> {
        let layout = self.layout;
        let location = self.find_image_slot_and_state()?;
        if location.as_ref().is_some_and(|location| location.is_running) {
            return Ok(Some(InstallReport::Applied));
        }
        if let Some(TransactionOutcome::Failed { reason }) =
            plans::load_transaction_outcome(layout, self.id, TransactionDirection::Apply)?
        {
            return Ok(Some(InstallReport::failed(reason)));
        }
        let started = location.as_ref().is_some_and(|location| location.trial_started);
        if plans::load_transaction_attempts(layout, self.id, TransactionDirection::Apply)? == 0
            && !started
        {
            return Ok(None);
        }
        let reason = format!(
            "image {} failed its trial boot: {}",
            self.image.version,
            describe_why_image_not_running(location)
        );
        plans::store_transaction_attempts(layout, self.id, TransactionDirection::Apply, 1)?;
        let failed = TransactionOutcome::Failed { reason: reason.clone() };
        plans::store_transaction_outcome(layout, self.id, TransactionDirection::Apply, &failed)?;
        Ok(Some(InstallReport::failed(reason)))
    }

    /// Returns health problems if the image is running when it should not be, or the other way
    /// round.
    pub fn running_image_mismatches(
        &self,
        expected: ExpectedPlanState,
    ) -> Result<Vec<String>, ImagePlanError> {
        let is_running = self.is_image_running()?;
        let rolled_back = plans::has_rollback_started(self.layout, self.id)?;
        let version = &self.image.version;
        Ok(match (is_running, rolled_back) {
            (true, true) => vec![format!(
                "image {version} was rolled back but is still running: the machine has to reboot"
            )],
            (false, false) if expected == ExpectedPlanState::Installed => {
                vec![format!("image {version} is not running")]
            }
            _ => Vec::new(),
        })
    }

    /// Makes the running image the boot loader's default. For an image that has failed or was
    /// rolled back, only finishes the bookkeeping.
    ///
    /// # Errors
    /// If the image cannot be confirmed; the next boot then returns to the previous system.
    pub async fn confirm_as_boot_default(&self, bus: &Connection) -> Result<(), ImagePlanError> {
        let layout = self.layout;
        let has_failed = matches!(
            plans::load_transaction_outcome(layout, self.id, TransactionDirection::Apply)?,
            Some(TransactionOutcome::Failed { .. })
        );
        if !plans::has_rollback_started(layout, self.id)? {
            match (self.is_image_running()?, has_failed) {
                (true, _) => {
                    self.run_in_transient_unit(bus, ImageTrialCommand::Confirm).await?;
                    plans::store_transaction_outcome(
                        layout,
                        self.id,
                        TransactionDirection::Apply,
                        &TransactionOutcome::Complete,
                    )?;
                }
                (false, true) => {}
                (false, false) => {
                    return Err(ImagePlanError::NotRunning(self.image.version.clone()));
                }
            }
        } else if plans::load_transaction_outcome(layout, self.id, TransactionDirection::Rollback)?
            .is_none()
            && !self.is_image_running()?
        {
            plans::store_transaction_outcome(
                layout,
                self.id,
                TransactionDirection::Rollback,
                &TransactionOutcome::Complete,
            )?;
        }
        // The default boot entry is settled, so a failed cleanup must not fail the confirmation.
        if let Err(error) = plans::prune_image_plans(layout, self.id) {
            tracing::warn!("cannot remove obsolete image plans: {}", format_error_chain(&error));
        }
        Ok(())
    }

    /// Rolls the image back: immediately if it is not running, otherwise with the next boot.
    pub async fn roll_back(&self, bus: &Connection) -> Result<(), ImagePlanError> {
        let layout = self.layout;
        plans::store_transaction_attempts(layout, self.id, TransactionDirection::Rollback, 1)?;
        if plans::load_transaction_outcome(layout, self.id, TransactionDirection::Apply)?.is_none()
        {
            let reason = "it was rolled back".to_owned();
            plans::store_transaction_outcome(
                layout,
                self.id,
                TransactionDirection::Apply,
                &TransactionOutcome::Failed { reason },
            )?;
        }
        self.run_in_transient_unit(bus, ImageTrialCommand::RollBack).await?;
        // The slot is already marked as failed, so the reboot must follow. If this write fails,
        // `confirm` records the result later.
        if let Err(error) = plans::store_transaction_outcome(
            layout,
            self.id,
            TransactionDirection::Rollback,
            &TransactionOutcome::Complete,
        ) {
            tracing::warn!(
                "cannot record that the rollback is complete: {}",
                format_error_chain(&error)
            );
        }
        Ok(())
    }

    /// Allows the image to be tried again after a failed trial.
    pub async fn allow_retry(&self, bus: &Connection) -> Result<(), ImagePlanError> {
        self.run_in_transient_unit(bus, ImageTrialCommand::Allow).await
    }
}

fn describe_why_image_not_running(location: Option<SlotHoldingImage>) -> String {
    match location.map(|location| location.state) {
        Some(ImageSlotState::Bad(why)) => why,
        Some(state) => format!("its slot is {}, and another system is running", state.name()),
        None => "its slot now holds a different image".to_owned(),
    }
}

#[cfg(test)]
mod tests;
