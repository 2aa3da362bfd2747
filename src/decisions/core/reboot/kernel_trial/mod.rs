//! Decides how a new kernel is tried. The boot loader is *pinned* to the kernel that works, starts
//! the new one once, and is unpinned when the machine has proved healthy with it.
//!
//! The executor stores one [`KernelTrial`] while there is a pin. At each [`TrialStep`] it calls
//! [`next_trial`], and makes the boot loader match the result.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::obstacle::TrialObstacle;
use crate::cycle::verdict::{Verdict, VerdictCode};

pub mod kernel_log;
mod obstacle;
#[cfg(test)]
mod tests;

/// The newest schema version of [`KernelTrial`] that this build can read.
pub const KERNEL_TRIAL_SCHEMA: u32 = 1;

/// The stored state of a pin and its trial. Kernels are named by release, as `uname -r` prints it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KernelTrial {
    schema: u32,
    /// The kernel that is known to work.
    pub kept: String,
    /// The kernel to try.
    pub new: String,
    pub stage: TrialStage,
    /// The value of `kernel.panic` before the trial boot, which changes it.
    #[serde(default)]
    pub panic_delay: Option<i32>,
    /// Kernels that failed earlier under this pin. They are not tried again.
    #[serde(default)]
    failed_earlier: BTreeSet<String>,
    /// The trial is armed for whatever boot comes next, so no cycle judges it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unattended: bool,
}

/// How far a trial has come. A `boot` is the kernel's boot id when the stage was entered.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum TrialStage {
    /// The new kernel is being installed, or waits for a reboot by lockkeeper.
    Waiting,
    /// The next boot starts the new kernel.
    Armed { boot: String, start: TrialStart },
    /// The new kernel runs, and is not confirmed yet.
    Running,
    /// The new kernel is confirmed, but the pin is still in place.
    Confirmed,
    /// The new kernel has failed. The pin stays for as long as that kernel is the default.
    Failed {
        boot: String,
        reason: String,
        /// Whether the cycle in which it failed has ended.
        is_reported: bool,
    },
}

/// How the boot loader starts the new kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrialStart {
    /// Once, with a timer. Any further boot starts the kept kernel.
    Once,
    /// As the default, because an obstacle rules out a single start. The pin returns once it runs.
    Unpinned,
}

/// The entry that the boot loader would start without lockkeeper's pin.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DefaultKernel {
    /// The first entry of the menu, which has this kernel.
    First(String),
    /// An entry that an administrator has chosen. It takes precedence over a pin.
    Chosen,
    /// The menu cannot be read, or is not understood.
    Unknown,
}

/// The executor's observations of the running kernel and the boot loader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BootFacts {
    /// The kernel's boot id.
    pub boot: String,
    pub running: String,
    /// Whether this boot has the kernel arguments of a trial.
    pub is_trial_boot: bool,
    pub default: DefaultKernel,
    /// The kernel that the boot loader is pinned to.
    pub pinned: Option<String>,
    pub one_shot: OneShot,
    /// Kernels that are unpacked, but not in the boot menu yet.
    pub unlisted: BTreeSet<String>,
    pub obstacle: Option<TrialObstacle>,
    /// Why the trial boot ended, if it has ended unconfirmed ([`kernel_log`]).
    pub boot_failure: String,
}

/// Whose entry is set for the next boot only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OneShot {
    None,
    Trial,
    /// An administrator's, from `grub-reboot` or `bootctl set-oneshot`.
    Admin,
}

/// The points at which a trial advances.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TrialStep {
    /// A cycle notes which kernel runs, or withdraws a reboot that has not happened.
    Observe,
    /// Like `Observe`, at the end of a cycle or outside one.
    Check,
    /// Like `Check`, and a kernel that waits gets its trial at the next boot, whoever starts it.
    Standby,
    /// The machine is unhealthy in an unattended trial, for this reason.
    Abandon(String),
    /// This kernel is about to be unpacked.
    Install(String),
    /// lockkeeper is about to reboot.
    Reboot,
    /// The update that installed the running kernel was rolled back. `previous` ran before it.
    RollBack { previous: Option<String> },
    /// An administrator allows the failed kernel another trial.
    Allow,
    /// lockkeeper is being removed, or an administrator lifts the pin.
    Unpin,
}

/// The state of a trial, as a health report gives it to the cycle.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum KernelTrialStatus {
    /// This kernel runs unconfirmed, and a reboot returns to the previous one.
    Running { release: String },
    /// The new kernel has failed, and the previous one runs again.
    FellBack { reason: String },
}

/// Returns the trial after `step`, or `None` if the boot loader is to behave as stock.
#[must_use]
pub fn next_trial(
    trial: Option<KernelTrial>,
    step: &TrialStep,
    facts: &BootFacts,
) -> Option<KernelTrial> {
    if *step == TrialStep::Unpin || facts.obstacle == Some(TrialObstacle::SwitchedOff) {
        return None;
    }
    let can_pin = facts.obstacle.as_ref().is_none_or(TrialObstacle::allows_pin);
    let stays_armed = *step == TrialStep::Observe
        && trial.as_ref().is_some_and(|trial| {
            trial.is_armed_ahead() && !trial.has_unobserved_boot(&facts.boot, &facts.running)
        });
    let step = if stays_armed { &TrialStep::Standby } else { step };
    let trial = trial.or_else(|| facts.unrecorded_pin()).map(|trial| trial.observe_boot(facts));
    let trial = match (trial, step) {
        (Some(trial), TrialStep::Check | TrialStep::Standby) => Some(trial.reported()),
        (Some(trial @ KernelTrial { stage: TrialStage::Failed { .. }, .. }), TrialStep::Allow) => {
            Some(KernelTrial::new(&trial.kept, &trial.new))
        }
        (trial, _) => trial,
    };
    let trial = trial.and_then(|trial| trial.follow_default(facts));
    match step {
        TrialStep::Install(new) if can_pin => {
            trial.or_else(|| Some(KernelTrial::new(&facts.running, new)))
        }
        TrialStep::Standby if can_pin => trial.map(|trial| trial.armed_ahead(facts)),
        TrialStep::Abandon(reason) => trial.map(|trial| match trial.stage {
            TrialStage::Running => trial.failed(facts, reason),
            _ => trial,
        }),
        TrialStep::Reboot => {
            let new = facts.other_default().filter(|_| can_pin);
            trial.or_else(|| Some(KernelTrial::new(&facts.running, new?)))?.before_reboot(facts)
        }
        TrialStep::RollBack { previous } if can_pin => {
            let previous = previous.as_ref();
            match trial.or_else(|| Some(KernelTrial::new(previous?, &facts.running)))? {
                trial if trial.new == facts.running => {
                    Some(trial.failed(facts, "its update was rolled back"))
                }
                another => Some(another),
            }
        }
        _ => trial,
    }
}

impl BootFacts {
    /// Returns the default kernel, if it is not the running one.
    #[must_use]
    pub fn other_default(&self) -> Option<&str> {
        match &self.default {
            DefaultKernel::First(release) if *release != self.running => Some(release),
            DefaultKernel::First(_) | DefaultKernel::Chosen | DefaultKernel::Unknown => None,
        }
    }

    /// Returns a trial for a pin that has no record, as after a power cut or a restored snapshot.
    fn unrecorded_pin(&self) -> Option<KernelTrial> {
        let kept = self.pinned.as_ref()?;
        let new = if let DefaultKernel::First(new) = &self.default { new } else { kept };
        Some(KernelTrial::new(kept, new))
    }
}

impl KernelTrial {
    /// Creates a trial that waits for its reboot.
    #[must_use]
    pub fn new(kept: &str, new: &str) -> Self {
        Self {
            schema: KERNEL_TRIAL_SCHEMA,
            kept: kept.to_owned(),
            new: new.to_owned(),
            stage: TrialStage::Waiting,
            panic_delay: None,
            failed_earlier: BTreeSet::new(),
            is_unattended: false,
        }
    }

    /// Returns the kernel that the boot loader must be pinned to.
    #[must_use]
    pub fn pinned_kernel(&self) -> Option<&str> {
        match self.stage {
            TrialStage::Armed { start: TrialStart::Unpinned, .. } => None,
            _ => Some(&self.kept),
        }
    }

    /// Returns the kernel that the boot loader must start once.
    #[must_use]
    pub fn one_shot_kernel(&self) -> Option<&str> {
        matches!(self.stage, TrialStage::Armed { start: TrialStart::Once, .. }).then_some(&self.new)
    }

    /// Returns whether the new kernel has been started, and not been confirmed.
    #[must_use]
    pub fn is_running_or_failed(&self) -> bool {
        matches!(self.stage, TrialStage::Running | TrialStage::Failed { .. })
    }

    /// Returns whether a boot has happened that the stored stage does not reflect yet.
    #[must_use]
    pub fn has_unobserved_boot(&self, boot: &str, running: &str) -> bool {
        match &self.stage {
            TrialStage::Armed { boot: armed_in, .. } => armed_in != boot,
            TrialStage::Running => running != self.new,
            TrialStage::Waiting => running == self.new,
            TrialStage::Confirmed | TrialStage::Failed { .. } => false,
        }
    }

    /// Returns what the cycle has to know about the trial in this `boot`.
    #[must_use]
    pub fn status(&self, boot: &str, running: &str) -> Option<KernelTrialStatus> {
        let Self { kept, new, stage, .. } = self;
        let on_trial = || KernelTrialStatus::Running { release: new.clone() };
        match stage {
            TrialStage::Running if running == new => Some(on_trial()),
            // If the failed kernel runs in a later boot, a person has chosen it.
            TrialStage::Failed { boot: failed_in, .. } if running == new => {
                (failed_in == boot).then(on_trial)
            }
            TrialStage::Failed { reason, is_reported: false, .. } if !self.is_unattended => {
                let reason =
                    format!("kernel {new} failed its trial, and {kept} runs again: {reason}");
                Some(KernelTrialStatus::FellBack { reason })
            }
            _ => None,
        }
    }

    /// Returns why the trial needs a reboot: to start the new kernel, or to leave it.
    #[must_use]
    pub fn reboot_reason(&self, facts: &BootFacts) -> Option<String> {
        let Self { kept, new, stage, .. } = self;
        match stage {
            _ if (*stage == TrialStage::Waiting || self.is_armed_ahead())
                && facts.other_default() == Some(new) =>
            {
                Some(format!("kernel {new} has not been tried yet"))
            }
            TrialStage::Failed { boot, .. } if *boot == facts.boot && facts.running == *new => {
                Some(format!("the machine has to return from kernel {new} to {kept}"))
            }
            _ => None,
        }
    }

    /// Tells administrators that the boot loader is pinned, and why.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let Self { kept, new, stage, .. } = self;
        if let TrialStage::Failed { reason, .. } = stage {
            let text = format!(
                "the boot loader stays pinned to kernel {kept} until {new} is removed or a newer \
                 kernel arrives: {reason} (`rebootctl allow linux-image-{new}` allows another trial)"
            );
            return Verdict::new(VerdictCode::KernelFailed, text);
        }
        if self.is_armed_ahead() {
            let fallback = if self.one_shot_kernel().is_some() {
                format!(", and returns to {kept} if it fails")
            } else {
                String::new()
            };
            let text =
                format!("the next boot tries kernel {new}, also after a plain `reboot`{fallback}");
            return Verdict::new(VerdictCode::KernelPinned, text);
        }
        let text = format!(
            "the boot loader is pinned to kernel {kept} until lockkeeper has tried {new}: \
             `rebootctl reboot` does that, and any other reboot starts {kept}"
        );
        Verdict::new(VerdictCode::KernelPinned, text)
    }

    /// Confirms the new kernel if it is the `running` one.
    #[must_use]
    pub fn confirmed(self, running: &str) -> Self {
        if self.stage == TrialStage::Running && running == self.new {
            self.at_stage(TrialStage::Confirmed)
        } else {
            self
        }
    }

    fn at_stage(self, stage: TrialStage) -> Self {
        Self { is_unattended: self.is_unattended && stage != TrialStage::Waiting, stage, ..self }
    }

    fn is_armed_ahead(&self) -> bool {
        self.is_unattended && matches!(self.stage, TrialStage::Armed { .. })
    }

    fn armed_ahead(self, facts: &BootFacts) -> Self {
        let armed = (self.stage == TrialStage::Waiting)
            .then(|| self.clone().before_reboot(facts))
            .flatten();
        armed
            .filter(|armed| armed.stage != TrialStage::Waiting)
            .map_or(self, |armed| Self { is_unattended: true, ..armed })
    }

    /// Marks the trial as failed. The first reason stays.
    fn failed(self, facts: &BootFacts, reason: &str) -> Self {
        if matches!(self.stage, TrialStage::Failed { .. }) {
            return self;
        }
        let (boot, reason) = (facts.boot.clone(), reason.to_owned());
        self.at_stage(TrialStage::Failed { boot, reason, is_reported: false })
    }

    fn reported(mut self) -> Self {
        if let TrialStage::Failed { is_reported, .. } = &mut self.stage {
            *is_reported = true;
        }
        self
    }

    /// Updates the stage from the kernel that runs.
    fn observe_boot(self, facts: &BootFacts) -> Self {
        let runs_new = facts.running == self.new;
        match &self.stage {
            TrialStage::Armed { boot, .. } if *boot == facts.boot => {
                self.at_stage(TrialStage::Waiting)
            }
            TrialStage::Armed { .. } | TrialStage::Running if runs_new => {
                self.at_stage(TrialStage::Running)
            }
            // An administrator's `grub-reboot` has taken precedence.
            TrialStage::Armed { .. } if facts.one_shot == OneShot::Trial && self.is_unattended => {
                self.at_stage(TrialStage::Waiting)
            }
            TrialStage::Armed { .. } if facts.one_shot == OneShot::Trial => self.failed(
                facts,
                "the boot loader did not start it; if it never can, set reboot.kernel_trial = \
                 false",
            ),
            TrialStage::Armed { .. } | TrialStage::Running => {
                self.failed(facts, &facts.boot_failure)
            }
            // Power failed after the boot loader was armed, and before that was recorded.
            TrialStage::Waiting if runs_new && facts.is_trial_boot => {
                self.at_stage(TrialStage::Running)
            }
            // A person has started the new kernel, and no cycle is going to confirm it.
            TrialStage::Waiting if runs_new => self.at_stage(TrialStage::Confirmed),
            // Power failed before the pin was lifted.
            TrialStage::Confirmed if !runs_new => self.at_stage(TrialStage::Waiting),
            TrialStage::Waiting | TrialStage::Confirmed | TrialStage::Failed { .. } => self,
        }
    }

    /// Ends a trial whose pin has no purpose any more, or moves it on to a new default kernel.
    fn follow_default(mut self, facts: &BootFacts) -> Option<Self> {
        match self.stage {
            TrialStage::Confirmed => return None,
            TrialStage::Waiting | TrialStage::Failed { is_reported: true, .. } => {}
            _ => return Some(self),
        }
        let default = match &facts.default {
            DefaultKernel::Chosen => return None,
            DefaultKernel::First(default) if !facts.unlisted.contains(&self.new) => default,
            DefaultKernel::First(_) | DefaultKernel::Unknown => return Some(self),
        };
        if *default == self.kept {
            return None;
        }
        if *default == self.new {
            return Some(self);
        }
        let replaced = std::mem::replace(&mut self.new, default.clone());
        if self.stage != TrialStage::Waiting {
            self.failed_earlier.insert(replaced);
        }
        self = self.at_stage(TrialStage::Waiting);
        Some(if self.failed_earlier.contains(default) {
            self.failed(facts, "it failed an earlier trial").reported()
        } else {
            self
        })
    }

    fn before_reboot(self, facts: &BootFacts) -> Option<Self> {
        // The kernel has carried a whole cycle this far, and nobody has found it unhealthy.
        if self.stage == TrialStage::Running && self.is_unattended {
            return None;
        }
        if self.stage == TrialStage::Running {
            return Some(self.failed(facts, "the machine was not healthy with it"));
        }
        // No trial can be armed any more, so the pin would stay for good.
        if self.stage == TrialStage::Waiting && facts.default == DefaultKernel::Unknown {
            return None;
        }
        if self.stage != TrialStage::Waiting
            || facts.one_shot == OneShot::Admin
            || facts.other_default() != Some(&self.new)
        {
            return Some(self);
        }
        let start = match &facts.obstacle {
            None => TrialStart::Once,
            Some(obstacle) if obstacle.allows_pin() => TrialStart::Unpinned,
            Some(_) => return None,
        };
        Some(self.at_stage(TrialStage::Armed { boot: facts.boot.clone(), start }))
    }
}
