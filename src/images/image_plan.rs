//! Executes an update plan that consists of a system image: the next boot starts the image on
//! trial, and it is then either confirmed or rolled back. Slots are modified in a transient unit,
//! because the executor's sandbox cannot write to them.

use std::time::Duration;

use lockkeeper_api::executor::{ApplyReport, RebootReport};
use lockkeeper_boot::kexec;
use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    error::chain,
    images::{Name, Record, SlotState, Starter},
    packages::plan::{Plan, PlanId, SystemImage},
    workloads::health::Evidence,
};
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{
    Expected, PackageError,
    plans::{self, Outcome, Way},
};
use lockkeeper_systemd::{
    Systemd, SystemdError,
    login::Rebooting,
    own_unit::{OwnUnit, OwnUnitError},
    scripts::Complaint,
    this_boot::BootError,
};
use zbus::Connection;

use crate::slots::{Held, Refusal, SlotError, Slots};

/// The transient unit in which the update cycle modifies slots.
const UNIT: &str = "lockkeeper-slots.service";
/// Long enough to read a whole image back from disk.
const LIMIT: Duration = Duration::from_secs(550);

/// An operation on an image that runs in the transient unit, as `lockkeeper-executor slots COMMAND
/// SHA256`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Arms the image's slot for a trial boot ([`ImageSlots::arm_image`]).
    Try,
    /// Cancels a trial boot that has not started ([`ImageSlots::cancel_trial`]).
    TakeBack,
    /// Makes the running image the default ([`ImageSlots::confirm_image`]).
    Keep,
    /// Makes the next boot return to the previous system ([`ImageSlots::roll_back_image`]).
    GiveUp,
    /// Allows a failed image to be tried again ([`ImageSlots::allow_image`]).
    Forgive,
}

impl Verb {
    const ALL: [Self; 5] = [Self::Try, Self::TakeBack, Self::Keep, Self::GiveUp, Self::Forgive];

    const fn word(self) -> &'static str {
        match self {
            Self::Try => "try-image",
            Self::TakeBack => "take-back",
            Self::Keep => "keep-image",
            Self::GiveUp => "give-up",
            Self::Forgive => "forgive",
        }
    }

    /// Parses a command name from the unit's command line.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.word() == word)
    }

    /// Runs the command as the transient unit's main process, and returns a message for the log.
    ///
    /// # Errors
    /// If the command fails. The next boot then starts the previous system or the running one.
    pub async fn carry_out(self, settings: Settings, image: &str) -> Result<String, SlotError> {
        let verify = settings.verify;
        let slots = Slots::new(settings.slots);
        if matches!(self, Self::TakeBack | Self::GiveUp) {
            slots.unload(Some(image)).await?;
        }
        match self {
            Self::Try => {
                let said = slots.try_image(image, verify.grace + verify.timeout + verify.settle)?;
                Ok(slots.load().await?.unwrap_or(said))
            }
            Self::TakeBack => slots.take_back(image),
            Self::Keep => slots.keep_image(image),
            Self::GiveUp => slots.give_up(image),
            Self::Forgive => slots.forgive(image),
        }
    }
}

/// An image plan could not be executed, or its state could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The plan's files could not be read or written.
    #[error(transparent)]
    Packages(#[from] PackageError),
    #[error(transparent)]
    Slots(#[from] SlotError),
    /// A call to systemd or logind failed.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
    /// The current boot id could not be determined.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The transient unit that modifies slots could not be run.
    #[error(transparent)]
    Unit(#[from] OwnUnitError),
    /// The transient unit that modifies slots ran and reported a failure.
    #[error("{UNIT} {0}")]
    Undone(Complaint),
    /// The image to be confirmed is not the running system.
    #[error("image {0} is not running")]
    Away(String),
}

/// An update plan that consists of a system image, with the operations that apply it to this
/// machine.
#[derive(Debug)]
pub struct ImagePlan<'a> {
    layout: &'a Layout,
    id: &'a PlanId,
    image: SystemImage,
}

/// Returns a plan for the image that an administrator has offered to the update cycle, if any.
pub fn offered(layout: &Layout) -> Result<Option<Plan>, SlotError> {
    let of = |(_, record): (Name, Record)| {
        let (version, sha256, size) = (record.version, record.image, record.size);
        Plan::of_image(SystemImage { version, sha256, size })
    };
    Ok(Slots::to_look_at(layout).offered()?.map(of))
}

/// Returns a refusal if a package update must not start because an image slot is armed or on trial.
pub fn against_packages(layout: &Layout) -> Result<Option<Refusal>, SlotError> {
    let found = Slots::to_look_at(layout).on_trial()?;
    Ok(found.map(|(slot, state)| Refusal::PackagesDuringTrial { slot, state }))
}

/// Returns a refusal if an ordinary reboot must wait because an image slot is armed or on trial:
/// the administrator who armed a slot also boots and confirms it. The reboot that rolls an image
/// back is allowed.
pub fn against_reboot(layout: &Layout) -> Result<Option<Refusal>, SlotError> {
    let found = Slots::to_look_at(layout).on_trial()?;
    let found = found.filter(|_| !matches!(evidence(layout), Evidence::Yes { .. }));
    Ok(found.map(|(slot, state)| Refusal::RebootDuringTrial { slot, state }))
}

/// Reports that a reboot is needed if an image that is being rolled back is still running.
#[must_use]
pub fn evidence(layout: &Layout) -> Evidence {
    match left_behind(layout) {
        Ok(None) => Evidence::No,
        Ok(Some(id)) => Evidence::Yes {
            reasons: vec![format!(
                "a reboot is needed to return to the system from before plan {}",
                id.short()
            )],
        },
        Err(error) => Evidence::Unknown { why: chain(&error) },
    }
}

/// Returns the plan whose image is still running although its rollback has started.
fn left_behind(layout: &Layout) -> Result<Option<PlanId>, ImageError> {
    for id in plans::systems(layout)? {
        if plans::is_gone_back_from(layout, &id)?
            && let Some(image) = plans::load(layout, &id)?.image
            && Slots::to_look_at(layout).held(&image.sha256)?.is_some_and(|held| held.runs)
        {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

impl<'a> ImagePlan<'a> {
    /// Loads an image plan. Returns `None` for a package plan or an unknown id.
    pub fn of(layout: &'a Layout, id: &'a PlanId) -> Result<Option<Self>, PackageError> {
        if !layout.systems().join(id.as_str()).is_dir() {
            return Ok(None);
        }
        let image = plans::load(layout, id)?.image;
        Ok(image.map(|image| Self { layout, id, image: *image }))
    }

    fn held(&self) -> Result<Option<Held>, SlotError> {
        Slots::to_look_at(self.layout).held(&self.image.sha256)
    }

    /// Returns the slot that holds the plan's image.
    pub fn slot(&self) -> Result<Option<Name>, SlotError> {
        Ok(self.held()?.map(|held| held.name))
    }

    fn runs(&self) -> Result<bool, SlotError> {
        Ok(self.held()?.is_some_and(|held| held.runs))
    }

    async fn have(&self, bus: &Connection, verb: Verb) -> Result<(), ImageError> {
        let unit = OwnUnit {
            unit: UNIT,
            description: "lockkeeper: modifying image slots",
            arguments: &["slots", verb.word(), &self.image.sha256],
            limit: LIMIT,
        };
        let ended = unit.run(bus, None).await?;
        if let Some(why) = ended.complaint() {
            return Err(ImageError::Undone(why));
        }
        tracing::info!(plan = self.id.short(), "{}", ended.said.trim());
        Ok(())
    }

    /// Returns the reason why the image cannot be booted on trial, if any. A trial that has already
    /// started is never refused.
    pub fn against(&self) -> Result<Option<Refusal>, ImageError> {
        let layout = self.layout;
        if plans::is_under_way(layout, self.id)? {
            return Ok(None);
        }
        if plans::result(layout, self.id, Way::There)?.is_some()
            || plans::is_gone_back_from(layout, self.id)?
        {
            return Ok(Some(Refusal::AlreadyTried(self.id.clone())));
        }
        if plans::source(layout, self.id)?.is_none()
            && !Slots::to_look_at(layout).is_offered(&self.image.sha256)?
        {
            return Ok(Some(Refusal::NotOffered));
        }
        if kexec::takes_all_reboots(layout) {
            return Ok(Some(Refusal::KexecTakesReboots));
        }
        Ok(Slots::to_look_at(layout).against(&self.image.sha256)?)
    }

    /// Checks that the image is in a slot and may be booted on trial. Earlier results are cleared,
    /// because staging an image again is a request to retry it.
    pub fn stage(&self) -> Result<(), ImageError> {
        let layout = self.layout;
        if plans::is_under_way(layout, self.id)? {
            return Err(PackageError::Busy(self.id.clone()).into());
        }
        plans::forget_result(layout, self.id, Way::There)?;
        plans::forget_result(layout, self.id, Way::Back)?;
        match self.against()? {
            None => Ok(plans::prune_systems(layout, self.id)?),
            Some(why) => Err(SlotError::Refused(why).into()),
        }
    }

    /// Arms the image's slot and requests a reboot from logind, if `boot_id` is still the current
    /// boot. If arming fails or the reboot is refused, the slot is disarmed again.
    ///
    /// # Errors
    /// If a step fails; the reboot may already be in progress.
    pub async fn reboot(
        &self,
        bus: &Connection,
        systemd: &Systemd,
        boot_id: &str,
    ) -> Result<RebootReport, ImageError> {
        if systemd.this_boot().await?.0 != boot_id {
            return Ok(RebootReport::AlreadyHappened);
        }
        if let Err(error) = self.have(bus, Verb::Try).await {
            self.take_back(bus).await?;
            return Ok(RebootReport::NotReady { reason: chain(&error) });
        }
        // From now on, the outcome of the next boot counts as the outcome of the trial.
        plans::count_attempts(self.layout, self.id, Way::There, 1)?;
        let answer = match Slots::to_look_at(self.layout).starter()? {
            Starter::BootLoader => systemd.reboot().await,
            Starter::Kexec => systemd.reboot_by_kexec().await,
        };
        match answer? {
            Rebooting::Accepted => {
                tracing::info!(plan = self.id.short(), "logind accepted the reboot into a slot");
                Ok(RebootReport::Accepted)
            }
            Rebooting::Refused(reason) => {
                tracing::warn!("the reboot into the image slot was refused: {reason}");
                self.take_back(bus).await?;
                Ok(RebootReport::Refused { reason })
            }
        }
    }

    async fn take_back(&self, bus: &Connection) -> Result<(), ImageError> {
        self.have(bus, Verb::TakeBack).await?;
        Ok(plans::forget_result(self.layout, self.id, Way::There)?)
    }

    /// Returns the outcome of the trial boot. Called again after every boot until the image is
    /// confirmed.
    pub async fn finish(&self, bus: &Connection) -> Result<ApplyReport, ImageError> {
        if let Some(report) = self.judge()? {
            return Ok(report);
        }
        // Interrupted before the slot was armed, so no attempt was used up and the trial can be
        // repeated.
        self.take_back(bus).await?;
        let reason = "the machine was rebooted before the boot loader was set to start the slot";
        Ok(ApplyReport::Refused { reason: reason.to_owned() })
    }

    /// Determines and records the outcome of the trial boot; `None` if no trial took place.
    fn judge(&self) -> Result<Option<ApplyReport>, ImageError> {
        let layout = self.layout;
        let held = self.held()?;
        if held.as_ref().is_some_and(|held| held.runs) {
            return Ok(Some(ApplyReport::Applied));
        }
        if let Some(Outcome::Failed { reason }) = plans::result(layout, self.id, Way::There)? {
            return Ok(Some(ApplyReport::Failed { reason, alone: false }));
        }
        let begun = held.as_ref().is_some_and(|held| held.begun);
        if plans::attempts(layout, self.id, Way::There)? == 0 && !begun {
            return Ok(None);
        }
        let reason = format!("image {} failed its trial boot: {}", self.image.version, why_left(held));
        plans::count_attempts(layout, self.id, Way::There, 1)?;
        let failed = Outcome::Failed { reason: reason.clone() };
        plans::set_result(layout, self.id, Way::There, &failed)?;
        Ok(Some(ApplyReport::Failed { reason, alone: false }))
    }

    /// Returns health problems if the image is running when it should not be, or the other way
    /// round.
    pub fn problems(&self, expected: Expected) -> Result<Vec<String>, ImageError> {
        let runs = self.runs()?;
        let left = plans::is_gone_back_from(self.layout, self.id)?;
        let version = &self.image.version;
        Ok(match (runs, left) {
            (true, true) => vec![format!(
                "image {version} was rolled back but is still running: the machine has to reboot"
            )],
            (false, false) if expected == Expected::Installed => {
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
    pub async fn confirm(&self, bus: &Connection) -> Result<(), ImageError> {
        let layout = self.layout;
        let has_failed =
            matches!(plans::result(layout, self.id, Way::There)?, Some(Outcome::Failed { .. }));
        if !plans::is_gone_back_from(layout, self.id)? {
            match (self.runs()?, has_failed) {
                (true, _) => {
                    self.have(bus, Verb::Keep).await?;
                    plans::set_result(layout, self.id, Way::There, &Outcome::Complete)?;
                }
                (false, true) => {}
                (false, false) => return Err(ImageError::Away(self.image.version.clone())),
            }
        } else if plans::result(layout, self.id, Way::Back)?.is_none() && !self.runs()? {
            plans::set_result(layout, self.id, Way::Back, &Outcome::Complete)?;
        }
        // The default boot entry is settled, so a failed cleanup must not fail the confirmation.
        if let Err(error) = plans::prune_systems(layout, self.id) {
            tracing::warn!("cannot remove obsolete image plans: {}", chain(&error));
        }
        Ok(())
    }

    /// Rolls the image back: immediately if it is not running, otherwise with the next boot.
    pub async fn undo(&self, bus: &Connection) -> Result<(), ImageError> {
        let layout = self.layout;
        plans::count_attempts(layout, self.id, Way::Back, 1)?;
        if plans::result(layout, self.id, Way::There)?.is_none() {
            let reason = "it was rolled back".to_owned();
            plans::set_result(layout, self.id, Way::There, &Outcome::Failed { reason })?;
        }
        self.have(bus, Verb::GiveUp).await?;
        // The slot is already marked as failed, so the reboot must follow. If this write fails,
        // `confirm` records the result later.
        if let Err(error) = plans::set_result(layout, self.id, Way::Back, &Outcome::Complete) {
            tracing::warn!("cannot record that the rollback is complete: {}", chain(&error));
        }
        Ok(())
    }

    /// Allows the image to be tried again after a failed trial.
    pub async fn forgive(&self, bus: &Connection) -> Result<(), ImageError> {
        self.have(bus, Verb::Forgive).await
    }
}

fn why_left(held: Option<Held>) -> String {
    match held.map(|held| held.standing) {
        Some(SlotState::Bad(why)) => why,
        Some(standing) => format!("its slot is {}, and another system is running", standing.word()),
        None => "its slot now holds a different image".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::images::Retry;

    use super::*;
    use crate::slots::lab;

    /// Creates a test machine with an image in slot a, and a plan for that image.
    fn machine() -> (lab::Lab, PlanId) {
        let lab = lab::Lab::new();
        let sha256 = lab.stage(Name::A, "a");
        let plan = Plan::of_image(SystemImage { version: "7".to_owned(), sha256, size: 1 });
        plans::remember(lab.layout(), &plan, "", None).unwrap();
        lab.slots().offer(None).unwrap();
        (lab, plan.id)
    }

    fn of<'a>(lab: &'a lab::Lab, id: &'a PlanId) -> ImagePlan<'a> {
        ImagePlan::of(lab.layout(), id).unwrap().unwrap()
    }

    fn reason(report: ApplyReport) -> String {
        match report {
            ApplyReport::Applied => "applied".to_owned(),
            ApplyReport::Refused { reason } => format!("refused: {reason}"),
            ApplyReport::Failed { reason, .. } => format!("failed: {reason}"),
        }
    }

    #[test]
    fn what_came_of_a_try_is_told_by_what_runs_and_by_what_the_initrd_did() {
        let (lab, id) = machine();
        let plan = of(&lab, &id);
        plan.stage().unwrap();
        assert!(plan.judge().unwrap().is_none());
        plans::count_attempts(lab.layout(), &id, Way::There, 1).unwrap();
        assert!(plans::system_under_way(lab.layout()).unwrap().is_some());
        lab.slots().try_image(&plan.image.sha256, Duration::ZERO).unwrap();
        lab.boots(Some(Name::A));
        assert_eq!(reason(plan.judge().unwrap().unwrap()), "applied");
        assert!(plan.problems(Expected::Installed).unwrap().is_empty());
        lab.boots(None);
        let why = "failed: image 7 failed its trial boot: it booted";
        assert!(reason(plan.judge().unwrap().unwrap()).starts_with(why), "{:?}", plan.judge());
        assert_eq!(plan.problems(Expected::Installed).unwrap(), ["image 7 is not running"]);
        assert!(plan.problems(Expected::InstalledOrUndone).unwrap().is_empty());
        assert!(plan.against().unwrap().unwrap().to_string().contains("tried already"));
        assert!(plans::system_under_way(lab.layout()).unwrap().is_none());
    }

    #[test]
    fn an_image_that_was_given_up_is_left_by_the_next_boot() {
        let (lab, id) = machine();
        let plan = of(&lab, &id);
        lab.slots().try_image(&plan.image.sha256, Duration::ZERO).unwrap();
        lab.boots(Some(Name::A));
        assert_eq!(evidence(lab.layout()), Evidence::No);
        plans::count_attempts(lab.layout(), &id, Way::Back, 1).unwrap();
        assert!(matches!(evidence(lab.layout()), Evidence::Yes { .. }));
        assert!(plan.problems(Expected::InstalledOrUndone).unwrap()[0].contains("has to reboot"));
        assert!(against_reboot(lab.layout()).unwrap().is_none(), "the rollback reboot is allowed");
        lab.slots().give_up(&plan.image.sha256).unwrap();
        lab.boots(None);
        assert_eq!(evidence(lab.layout()), Evidence::No);
        assert!(plan.problems(Expected::InstalledOrUndone).unwrap().is_empty());
        plans::set_result(lab.layout(), &id, Way::Back, &Outcome::Complete).unwrap();
        // A manual trial of the same image is not a pending rollback.
        lab.slots().arm(Some(Name::A), Retry::Allow).unwrap();
        lab.boots(Some(Name::A));
        assert_eq!(evidence(lab.layout()), Evidence::No);
    }

    #[test]
    fn packages_wait_for_a_slot_that_is_tried_and_an_image_for_packages() {
        let (lab, id) = machine();
        let plan = of(&lab, &id);
        assert!(plan.against().unwrap().is_none());
        assert!(against_packages(lab.layout()).unwrap().is_none());
        let other = PlanId::parse(&"ab".repeat(32)).unwrap();
        std::fs::create_dir_all(lab.layout().plan(&other)).unwrap();
        plans::count_attempts(lab.layout(), &other, Way::There, 1).unwrap();
        assert!(plan.against().unwrap().unwrap().to_string().contains("a package update has started"));
        plans::forget_result(lab.layout(), &other, Way::There).unwrap();
        lab.slots().try_image(&plan.image.sha256, Duration::ZERO).unwrap();
        assert!(
            against_packages(lab.layout())
                .unwrap()
                .unwrap()
                .to_string()
                .contains("slot a is armed")
        );
        assert!(
            against_reboot(lab.layout()).unwrap().unwrap().to_string().contains("slot a is armed")
        );
        lab.slots().take_back(&plan.image.sha256).unwrap();
        assert!(against_reboot(lab.layout()).unwrap().is_none());
        lab.slots().withdraw().unwrap();
        assert!(plan.against().unwrap().unwrap().to_string().contains("no longer offered"));
    }

    #[test]
    fn verbs_are_named_by_one_word_each() {
        for verb in Verb::ALL {
            assert_eq!(Verb::parse(verb.word()), Some(verb));
        }
        assert_eq!(Verb::parse("stage"), None);
    }
}
