//! Trial boots by kexec, for machines where GRUB cannot write (btrfs, LVM) and so could not clear a
//! one-shot entry. The boot loader does not know about such a trial, so the boot after it always
//! starts the default entry.

use std::fs;

use lockkeeper_boot::{boot_loader::Start, kexec};
use lockkeeper_core::images::{Name, Starter};
use lockkeeper_host::{boot, command::Command};

use super::{Refusal, SlotError, Slots, files::MENU};

impl Slots {
    /// Loads the kernel of the slot that is armed for kexec; returns `None` if no slot is. If
    /// loading fails, the trial is cancelled.
    pub async fn load(&self) -> Result<Option<String>, SlotError> {
        let Some(name) = self.place.meant_for_kexec(&boot::boot_id()?)? else { return Ok(None) };
        if let Err(error) = self.load_slot(name).await {
            self.forget_unbegun(name)?;
            return Err(error);
        }
        Ok(Some(format!(
            "slot {name} is loaded: run `systemctl kexec` to try it; unless it is confirmed there, the machine \
                returns to the previous system"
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

    /// Unloads the armed slot's kernel and cancels its trial. If `image` is given, does so only if
    /// the slot holds that image.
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

/// Returns the kernel command line from the slot's GRUB entry, so that the trial uses the same one
/// as later boots.
fn options(menu: &str, name: Name) -> Option<String> {
    let asks = format!("lockkeeper.slot={name}");
    let mut lines = menu.lines().filter_map(|line| line.trim().strip_prefix("linux "));
    let line = lines.find(|line| line.split_whitespace().any(|word| word == asks))?;
    let (_, options) = line.trim().split_once(' ')?;
    // Reject quotes, escapes and variables, which GRUB would interpret.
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
        assert_eq!(options(menu, Name::B), None, "quoted arguments are rejected");
        assert_eq!(options("", Name::A), None);
    }
}
