//! The reasons why a machine cannot give a new kernel a trial boot.

use crate::cycle::verdict::{Verdict, VerdictCode};

#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum TrialObstacle {
    #[error("reboot.kernel_trial is false")]
    SwitchedOff,
    #[error("the boot loader is neither GRUB nor systemd-boot, or its menu is not a generated one")]
    UnknownLoader,
    #[error("an administrator has chosen the boot loader's default entry")]
    ChosenDefault,
    #[error("the running kernel is not in the boot menu")]
    RunningKernelUnlisted,
    #[error("the boot loader's files are mounted read-only")]
    ReadOnlyFiles,
    #[error(
        "GRUB's menu lacks the entries of /etc/grub.d/43_lockkeeper_kernel: make sure that the \
         file is executable, and run update-grub"
    )]
    NoGrubEntries,
    #[error("kexec-tools bypasses the boot loader: set LOAD_KEXEC=false in /etc/default/kexec")]
    KexecTools,
    #[error("the update replaces the running kernel under the same name")]
    SameName,
    #[error("GRUB cannot write its variables, because /boot/grub is on {0}")]
    GrubCannotWrite(String),
    #[error("the boot may wait for the passphrase of {0}")]
    Passphrase(String),
    /// Without that file, `kernel-install` would copy the trial's arguments into permanent entries.
    #[error("/etc/kernel/cmdline does not exist: create it with the kernel's arguments")]
    NoCmdlineFile,
}

impl TrialObstacle {
    /// Returns whether the boot loader can still be pinned, so that an unhealthy kernel is left.
    #[must_use]
    pub fn allows_pin(&self) -> bool {
        matches!(self, Self::GrubCannotWrite(_) | Self::Passphrase(_) | Self::NoCmdlineFile)
    }

    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let consequence = if self.allows_pin() {
            "; the machine returns from a kernel that is unhealthy, but not from one that does not boot"
        } else {
            ""
        };
        let text = format!("a new kernel gets no trial boot: {self}{consequence}");
        Verdict::new(VerdictCode::NoKernelTrial, text)
    }
}
