//! Trial boots by kexec, for machines where GRUB cannot write (btrfs, LVM) and so could not clear a
//! one-shot entry. The boot loader does not know about such a trial, so the boot after it always
//! starts the default entry.

use std::fs;

use lockkeeper_boot::{boot_loader::KernelBootSpec, kexec};
use lockkeeper_host::{boot, command::HostCommand};
use lockkeeper_image_slots::{ImageSlotName, TrialBootMethod};

use super::{ImageSlotError, ImageSlotRefusal, ImageSlots, files::GRUB_MENU_PATH};

impl ImageSlots {
    /// Loads the kernel of the slot that is armed for kexec; returns `None` if no slot is. If
    /// loading fails, the trial is cancelled.
    pub async fn load_armed_kernel_for_kexec(&self) -> Result<Option<String>, ImageSlotError> {
        let Some(name) = self.storage.slot_armed_for_kexec(&boot::boot_id()?)? else {
            return Ok(None);
        };
        if let Err(error) = self.load_slot_kernel(name).await {
            self.clear_trial_record_if_never_booted(name)?;
            return Err(error);
        }
        Ok(Some(format!(
            "slot {name} is loaded: run `systemctl kexec` to try it; unless it is confirmed there, the machine \
                returns to the previous system"
        )))
    }

    async fn load_slot_kernel(&self, name: ImageSlotName) -> Result<(), ImageSlotError> {
        let menu = self.storage.base_system_path(GRUB_MENU_PATH);
        let text = fs::read_to_string(&menu);
        let text = text.map_err(ImageSlotError::io(format!("read {}", menu.display())))?;
        let dir = self.storage.published_contents_dir(name);
        let target = KernelBootSpec {
            kernel: dir.join("vmlinuz"),
            initrd: dir.join("initrd.img"),
            command_line: slot_kernel_command_line(&text, name)
                .ok_or(ImageSlotRefusal::NoMenuEntry(name))?,
        };
        HostCommand::new(kexec::KEXEC_PROGRAM)
            .args(kexec::kexec_load_args(&target))
            .output()
            .await?;
        if self.storage.is_kexec_kernel_loaded() {
            return Ok(());
        }
        Err(ImageSlotRefusal::NothingLoaded.into())
    }

    /// Unloads the armed slot's kernel and cancels its trial. If `image` is given, does so only if
    /// the slot holds that image.
    pub async fn unload_kexec_and_cancel_trial(
        &self,
        image: Option<&str>,
    ) -> Result<(), ImageSlotError> {
        if self.trial_boot_method()? != TrialBootMethod::Kexec {
            return Ok(());
        }
        let Some(name) = self.read_boot_state()?.one_shot else { return Ok(()) };
        let record = self.storage.read_slot(name)?.record;
        if image.is_some_and(|image| record.is_some_and(|record| record.image != image)) {
            return Ok(());
        }
        HostCommand::new(kexec::KEXEC_PROGRAM).args(kexec::KEXEC_UNLOAD_ARGS).output().await?;
        self.clear_trial_record_if_never_booted(name)
    }
}

/// Returns the kernel command line from the slot's GRUB entry, so that the trial uses the same one
/// as later boots.
fn slot_kernel_command_line(menu: &str, name: ImageSlotName) -> Option<String> {
    let slot_option = format!("lockkeeper.slot={name}");
    let mut lines = menu.lines().filter_map(|line| line.trim().strip_prefix("linux "));
    let line = lines.find(|line| line.split_whitespace().any(|word| word == slot_option))?;
    let (_, options) = line.trim().split_once(' ')?;
    // Reject quotes, escapes and variables, which GRUB would interpret.
    (!options.contains(['"', '\'', '\\', '$'])).then(|| options.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kexec_uses_the_command_line_of_the_slots_grub_entry() {
        let menu = "menuentry 'x' {\n\tlinux /vmlinuz root=x\n}\nmenuentry 'a' {\n\
                    \tlinux /.slots/a/current/vmlinuz root=x ro  quiet lockkeeper.slot=a\n}\n\
                    linux /.slots/b/current/vmlinuz root=\"x\" lockkeeper.slot=b\n";
        assert_eq!(
            slot_kernel_command_line(menu, ImageSlotName::A).as_deref(),
            Some("root=x ro  quiet lockkeeper.slot=a")
        );
        assert_eq!(
            slot_kernel_command_line(menu, ImageSlotName::B),
            None,
            "quoted arguments are rejected"
        );
        assert_eq!(slot_kernel_command_line("", ImageSlotName::A), None);
    }
}
