//! A plan that is a whole system: the next boot tries it, and whatever comes of that, it is kept or left.
//! What changes slots is done in a unit of its own, since the executor may write to none of them.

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

/// Whoever changes slots for the cycle meets this unit.
const UNIT: &str = "lockkeeper-slots.service";
/// An image is read back from the disk.
const LIMIT: Duration = Duration::from_secs(550);

/// What the unit is told to do with an image: `lockkeeper-executor slots WORD SHA256`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// [`Slots::try_image`]
    Try,
    /// [`Slots::take_back`]
    TakeBack,
    /// [`Slots::keep_image`]
    Keep,
    /// [`Slots::give_up`]
    GiveUp,
    /// [`Slots::forgive`]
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

    /// The verb of a word.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.word() == word)
    }

    /// The main process of the unit.
    ///
    /// # Errors
    /// When it is not done; the system from before is started then, or the one that runs.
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

/// Something about the plan of a system could not be done, or not be seen.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The plan's files.
    #[error(transparent)]
    Packages(#[from] PackageError),
    /// The slots.
    #[error(transparent)]
    Slots(#[from] SlotError),
    /// systemd or logind.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
    /// The current boot is not known.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The unit that changes slots.
    #[error(transparent)]
    Unit(#[from] OwnUnitError),
    /// What it said.
    #[error("{UNIT} {0}")]
    Undone(Complaint),
    /// What is to be kept does not run.
    #[error("image {0} does not run")]
    Away(String),
}

/// The plan of a system, and the machine.
#[derive(Debug)]
pub struct ImagePlan<'a> {
    layout: &'a Layout,
    id: &'a PlanId,
    image: SystemImage,
}

/// The image that somebody has left to the update cycle, as a plan.
///
/// # Errors
/// When the slots cannot be looked at.
pub fn offered(layout: &Layout) -> Result<Option<Plan>, SlotError> {
    let of = |(_, record): (Name, Record)| {
        let (version, sha256, size) = (record.version, record.image, record.size);
        Plan::of_image(SystemImage { version, sha256, size })
    };
    Ok(Slots::to_look_at(layout).offered()?.map(of))
}

/// What of slots is against a plan of packages that was not begun yet.
///
/// # Errors
/// When the slots cannot be looked at.
pub fn against_packages(layout: &Layout) -> Result<Option<Refusal>, SlotError> {
    let found = Slots::to_look_at(layout).on_trial()?;
    Ok(found.map(|(slot, state)| Refusal::PackagesDuringTrial { slot, state }))
}

/// What of slots is against a reboot that is not for one: what is tried by hand is for whoever tries it to
/// start, and to confirm. The rollback of a system that was given up is a reboot.
///
/// # Errors
/// When the slots cannot be looked at.
pub fn against_reboot(layout: &Layout) -> Result<Option<Refusal>, SlotError> {
    let found = Slots::to_look_at(layout).on_trial()?;
    let found = found.filter(|_| !matches!(evidence(layout), Evidence::Yes { .. }));
    Ok(found.map(|(slot, state)| Refusal::RebootDuringTrial { slot, state }))
}

/// Does a system that was given up still run?
#[must_use]
pub fn evidence(layout: &Layout) -> Evidence {
    match left_behind(layout) {
        Ok(None) => Evidence::No,
        Ok(Some(id)) => Evidence::Yes {
            reasons: vec![format!(
                "the system from before plan {} waits for the next boot",
                id.short()
            )],
        },
        Err(error) => Evidence::Unknown { why: chain(&error) },
    }
}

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
    /// `None` for a plan of packages, and for one that is not known.
    ///
    /// # Errors
    /// When the plan's document is damaged.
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

    /// The slot it lies in.
    ///
    /// # Errors
    /// When the slots cannot be looked at.
    pub fn slot(&self) -> Result<Option<Name>, SlotError> {
        Ok(self.held()?.map(|held| held.name))
    }

    fn runs(&self) -> Result<bool, SlotError> {
        Ok(self.held()?.is_some_and(|held| held.runs))
    }

    async fn have(&self, bus: &Connection, verb: Verb) -> Result<(), ImageError> {
        let unit = OwnUnit {
            unit: UNIT,
            description: "lockkeeper's slots",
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

    /// What is against having the next boot try it, if that was not begun.
    ///
    /// # Errors
    /// When the slots, or the plan's files, cannot be read.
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

    /// It lies in a slot, and may be tried. Whoever stages it again means to try it again.
    ///
    /// # Errors
    /// When it does not, or the slots cannot be looked at.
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

    /// Has the next boot try it and asks logind for that, if `boot_id` is still the running boot. Where
    /// the answer is no, nothing of it is left.
    ///
    /// # Errors
    /// When it cannot be arranged; the reboot may be under way.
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
        // From here on what comes of the next boot is what has come of the try.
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
                tracing::warn!("the reboot into a slot is refused: {reason}");
                self.take_back(bus).await?;
                Ok(RebootReport::Refused { reason })
            }
        }
    }

    async fn take_back(&self, bus: &Connection) -> Result<(), ImageError> {
        self.have(bus, Verb::TakeBack).await?;
        Ok(plans::forget_result(self.layout, self.id, Way::There)?)
    }

    /// What has come of the try. Asked again after each boot, as long as it is not confirmed.
    ///
    /// # Errors
    /// When that cannot be determined.
    pub async fn finish(&self, bus: &Connection) -> Result<ApplyReport, ImageError> {
        if let Some(report) = self.judge()? {
            return Ok(report);
        }
        // Cut off before it was arranged: another try costs no more than this one.
        self.take_back(bus).await?;
        let reason = "the machine was rebooted before its boot loader was told of the slot";
        Ok(ApplyReport::Refused { reason: reason.to_owned() })
    }

    /// What has come of the try; `None` when there was none.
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
        let reason = format!("image {} was left: {}", self.image.version, why_left(held));
        plans::count_attempts(layout, self.id, Way::There, 1)?;
        let failed = Outcome::Failed { reason: reason.clone() };
        plans::set_result(layout, self.id, Way::There, &failed)?;
        Ok(Some(ApplyReport::Failed { reason, alone: false }))
    }

    /// What is wrong with the machine, as far as it is to run the image.
    ///
    /// # Errors
    /// When that cannot be determined.
    pub fn problems(&self, expected: Expected) -> Result<Vec<String>, ImageError> {
        let runs = self.runs()?;
        let left = plans::is_gone_back_from(self.layout, self.id)?;
        let version = &self.image.version;
        Ok(match (runs, left) {
            (true, true) => vec![format!(
                "image {version} was given up and still runs: the machine has to reboot"
            )],
            (false, false) if expected == Expected::Installed => {
                vec![format!("image {version} does not run")]
            }
            _ => Vec::new(),
        })
    }

    /// It is what the machine starts from now on; one that was left already is only forgotten.
    ///
    /// # Errors
    /// When it is not; then the next boot leaves it.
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
        // It is what the machine starts, whatever comes of the rest.
        if let Err(error) = plans::prune_systems(layout, self.id) {
            tracing::warn!("plans that are of no use any more: {}", chain(&error));
        }
        Ok(())
    }

    /// It is left: at once where it does not run, else with the next boot.
    ///
    /// # Errors
    /// When that cannot be arranged, or not be written down.
    pub async fn undo(&self, bus: &Connection) -> Result<(), ImageError> {
        let layout = self.layout;
        plans::count_attempts(layout, self.id, Way::Back, 1)?;
        if plans::result(layout, self.id, Way::There)?.is_none() {
            let reason = "it was given up".to_owned();
            plans::set_result(layout, self.id, Way::There, &Outcome::Failed { reason })?;
        }
        self.have(bus, Verb::GiveUp).await?;
        // The slot is given up, so the reboot must follow. `confirm` writes the result if this fails.
        if let Err(error) = plans::set_result(layout, self.id, Way::Back, &Outcome::Complete) {
            tracing::warn!("the end of the rollback is not recorded: {}", chain(&error));
        }
        Ok(())
    }

    /// It may be tried again, though it was bad.
    ///
    /// # Errors
    /// When that cannot be written down.
    pub async fn forgive(&self, bus: &Connection) -> Result<(), ImageError> {
        self.have(bus, Verb::Forgive).await
    }
}

fn why_left(held: Option<Held>) -> String {
    match held.map(|held| held.standing) {
        Some(SlotState::Bad(why)) => why,
        Some(standing) => format!("its slot is {}, and another system runs", standing.word()),
        None => "its slot holds something else".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::images::Retry;

    use super::*;
    use crate::slots::lab;

    /// A machine with an image in slot a, and its plan.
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
        let why = "failed: image 7 was left: it was started";
        assert!(reason(plan.judge().unwrap().unwrap()).starts_with(why), "{:?}", plan.judge());
        assert_eq!(plan.problems(Expected::Installed).unwrap(), ["image 7 does not run"]);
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
        assert!(against_reboot(lab.layout()).unwrap().is_none(), "it is the rollback");
        lab.slots().give_up(&plan.image.sha256).unwrap();
        lab.boots(None);
        assert_eq!(evidence(lab.layout()), Evidence::No);
        assert!(plan.problems(Expected::InstalledOrUndone).unwrap().is_empty());
        plans::set_result(lab.layout(), &id, Way::Back, &Outcome::Complete).unwrap();
        // Tried by hand, it is nothing to be left.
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
        assert!(plan.against().unwrap().unwrap().to_string().contains("an update has begun"));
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
        assert!(plan.against().unwrap().unwrap().to_string().contains("nobody leaves it"));
    }

    #[test]
    fn verbs_are_named_by_one_word_each() {
        for verb in Verb::ALL {
            assert_eq!(Verb::parse(verb.word()), Some(verb));
        }
        assert_eq!(Verb::parse("stage"), None);
    }
}
