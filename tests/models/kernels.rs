//! The kernels and the boot loader of a simulated machine. The executor's part is played by the
//! production decisions in `kernel_trial`. A kernel is named after its release's version.

use std::collections::BTreeSet;

use lockkeeper_core::reboot::kernel_trial::{
    BootFacts, DefaultKernel, KernelTrial, KernelTrialStatus, OneShot, TrialStage, TrialStep,
    next_trial,
};

/// The boot ids of the current boot and of all earlier ones, which keeps the search finite.
const THIS_BOOT: &str = "this";
const EARLIER_BOOT: &str = "earlier";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KernelQuality {
    Good,
    /// The kernel panics or hangs, and the machine is reset.
    DoesNotBoot,
    Unhealthy,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Kernels {
    pub running: u32,
    /// The newest installed kernel, which is first in the boot menu.
    newest: u32,
    /// The executor's record. The boot loader's pin always matches it.
    pub trial: Option<KernelTrial>,
    /// The kernel that the boot loader starts once.
    one_shot: Option<u32>,
    /// The newest kernel was rolled back while it ran, and is removed later.
    is_removal_due: bool,
    /// How often a kernel that is not good was started.
    pub bad_starts: u32,
}

impl Kernels {
    fn facts(&self) -> BootFacts {
        BootFacts {
            boot: THIS_BOOT.to_owned(),
            running: self.running.to_string(),
            is_trial_boot: false,
            default: DefaultKernel::First(self.newest.to_string()),
            pinned: None,
            one_shot: if self.one_shot.is_some() { OneShot::Trial } else { OneShot::None },
            unlisted: BTreeSet::new(),
            obstacle: None,
            boot_failure: "it failed".to_owned(),
        }
    }

    pub fn take_step(&mut self, step: &TrialStep) {
        self.trial = next_trial(self.trial.clone(), step, &self.facts());
        let one_shot = self.trial.as_ref().and_then(KernelTrial::one_shot_kernel);
        self.one_shot = one_shot.map(|release| release.parse().unwrap());
    }

    pub fn install(&mut self, version: u32) {
        self.take_step(&TrialStep::Install(version.to_string()));
        self.newest = version;
    }

    /// Rolls back to the machine's first kernel. A running kernel cannot be removed.
    pub fn roll_back(&mut self) {
        if self.running == 0 {
            self.newest = 0;
        } else {
            self.take_step(&TrialStep::RollBack { previous: Some("0".to_owned()) });
            self.is_removal_due = true;
        }
    }

    /// Starts kernels until one boots. A kernel that the boot loader would start forever counts
    /// as started twice.
    pub fn boot(&mut self, quality: impl Fn(u32) -> KernelQuality) {
        if let Some(KernelTrial {
            stage: TrialStage::Armed { boot, .. } | TrialStage::Failed { boot, .. },
            ..
        }) = &mut self.trial
        {
            EARLIER_BOOT.clone_into(boot);
        }
        for _ in 0..2 {
            let pinned = self.trial.as_ref().and_then(KernelTrial::pinned_kernel);
            let default = pinned.map_or(self.newest, |release| release.parse().unwrap());
            self.running = self.one_shot.take().unwrap_or(default);
            self.bad_starts += u32::from(quality(self.running) != KernelQuality::Good);
            if quality(self.running) != KernelQuality::DoesNotBoot {
                return;
            }
        }
    }

    /// Returns the kernel that waits for its trial.
    pub fn untried(&self) -> Option<u32> {
        self.trial.as_ref().filter(|trial| trial.stage == TrialStage::Waiting).map(|_| self.newest)
    }

    pub fn confirm(&mut self) {
        self.trial = self.trial.take().map(|trial| trial.confirmed(&self.running.to_string()));
        if self.running != self.newest && std::mem::take(&mut self.is_removal_due) {
            self.newest = self.running;
        }
        self.take_step(&TrialStep::Check);
    }

    pub fn observe_new_boot(&mut self) {
        let running = self.running.to_string();
        if self.trial.as_ref().is_some_and(|trial| trial.has_unobserved_boot(THIS_BOOT, &running)) {
            self.take_step(&TrialStep::Observe);
        }
    }

    pub fn status(&self) -> Option<KernelTrialStatus> {
        self.trial.as_ref()?.status(THIS_BOOT, &self.running.to_string())
    }

    pub fn reboot_reason(&self) -> Option<String> {
        self.trial.as_ref()?.reboot_reason(&self.facts())
    }
}
