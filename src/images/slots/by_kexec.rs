//! Slots that the running kernel starts (kexec): where GRUB cannot write, on btrfs and on volumes, it could not
//! take back a choice for one boot. The boot loader knows nothing of such a try, so whatever ends it leads to
//! what it starts by default.

use std::fs;

use lockkeeper_boot::{boot_loader::Start, kexec};
use lockkeeper_core::images::{Name, Starter};
use lockkeeper_host::{boot, command::Command};

use super::{Refusal, SlotError, Slots, files::MENU};

impl Slots {
    /// Loads the slot that was noted to be tried so; `None` when there is none. Where that fails, nothing is
    /// tried.
    pub async fn load(&self) -> Result<Option<String>, SlotError> {
        let Some(name) = self.place.meant_for_kexec(&boot::boot_id()?)? else { return Ok(None) };
        if let Err(error) = self.load_slot(name).await {
            self.forget_unbegun(name)?;
            return Err(error);
        }
        Ok(Some(format!(
            "slot {name} is loaded: `systemctl kexec` tries it; what is not confirmed there is left again"
        )))
    }

    async fn load_slot(&self, name: Name) -> Result<(), SlotError> {
        let menu = self.place.own(MENU);
        let text = fs::read_to_string(&menu);
        let text = text.map_err(SlotError::io(format!("read {}", menu.display())))?;
        let folder = self.place.folder(name);
        let start = Start {
            kernel: folder.join("vmlinuz"),
            initrd: folder.join("initrd.img"),
            options: options(&text, name).ok_or(Refusal::NoMenuEntry(name))?,
        };
        Command::new(kexec::PROGRAM).args(kexec::loading(&start)).output().await?;
        if self.place.is_kernel_loaded() {
            return Ok(());
        }
        Err(Refusal::NothingLoaded.into())
    }

    /// A slot that is loaded is not, and was not to be tried. `image`: only the one with this image.
    pub async fn unload(&self, image: Option<&str>) -> Result<(), SlotError> {
        if self.starter()? != Starter::Kexec {
            return Ok(());
        }
        let Some(name) = self.here()?.once else { return Ok(()) };
        let record = self.place.found(name)?.record;
        if image.is_some_and(|image| record.is_some_and(|record| record.image != image)) {
            return Ok(());
        }
        Command::new(kexec::PROGRAM).args(kexec::UNLOADING).output().await?;
        self.forget_unbegun(name)
    }
}

/// The kernel's command line, as GRUB's entry of a slot has it: later boots have the same.
fn options(menu: &str, name: Name) -> Option<String> {
    let asks = format!("lockkeeper.slot={name}");
    let mut lines = menu.lines().filter_map(|line| line.trim().strip_prefix("linux "));
    let line = lines.find(|line| line.split_whitespace().any(|word| word == asks))?;
    let (_, options) = line.trim().split_once(' ')?;
    // Words that GRUB would take for more than they are.
    (!options.contains(['"', '\'', '\\', '$'])).then(|| options.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_started_with_the_options_that_grub_has_for_it() {
        let menu = "menuentry 'x' {\n\tlinux /vmlinuz root=x\n}\nmenuentry 'a' {\n\
                    \tlinux /.slots/a/current/vmlinuz root=x ro  quiet lockkeeper.slot=a\n}\n\
                    linux /.slots/b/current/vmlinuz root=\"x\" lockkeeper.slot=b\n";
        assert_eq!(options(menu, Name::A).as_deref(), Some("root=x ro  quiet lockkeeper.slot=a"));
        assert_eq!(options(menu, Name::B), None, "it has a word in quotes");
        assert_eq!(options("", Name::A), None);
    }
}
