//! Sets up an ordinary installation for image slots (`rebootctl slots adopt`), and reverts that
//! (`rebootctl slots abandon`).

use std::{fs, io, os::unix::fs::PermissionsExt as _, path::Path};

use lockkeeper_boot::{
    boot_loader::{
        self,
        boot_variables::{BootVariable, BootVariableStore},
    },
    initrd_tool::InitrdTool,
};
use lockkeeper_host::{
    boot::running_kernel_release, command::HostCommand, digest::sha256_hex_of_reader,
};
use lockkeeper_image_slots::{ImageSlotName, ImageSlotState, ImageSlotStatus, TrialBootMethod};

use super::{
    ImageSlotError, ImageSlotRefusal, ImageSlots,
    files::{
        COMPATIBLE_GRUB_DIGEST, COMPATIBLE_INITRD_DIGESTS, GRUB_DEFAULT_SAVED_VALUE,
        GRUB_MENU_PATH, GRUB_SUPPORT_FILE, INITRAMFS_TOOLS_SUPPORT_FILES,
        PACKAGED_SUPPORT_FILES_DIR, SupportFile, all_support_files, grub_default_entry,
        initrd_support_files,
    },
    initrd, obstacles,
    write::write_file_creating_parents,
};
use crate::storage::SlotAdoptionRecord;

const GRUB_DROP_IN_PATH: &str = "/etc/default/grub.d/zz-lockkeeper-slots.cfg";
const GRUB_DROP_IN_TEXT: &str = "# Written by `rebootctl slots adopt`: a confirmed slot is kept in grubenv.\nGRUB_DEFAULT=saved\n";

impl ImageSlots {
    /// Checks that the machine supports image slots, and lists the changes that
    /// [`adopt`](Self::adopt_machine_for_slots) would make, one per line.
    pub async fn describe_adoption(&self) -> Result<String, ImageSlotError> {
        let boot_method = self.ensure_machine_supports_slots().await?;
        let mut lines = vec!["Only these changes would be made:".to_owned()];
        for SupportFile { path, purpose, .. } in self.boot_support_files() {
            lines.push(format!("  {path} is written: {purpose}"));
        }
        let tool = self.base_system_initrd_tool().name();
        lines.push(format!("  the initrd of the running kernel is recreated ({tool})"));
        if self.has_grub() {
            lines.push(format!(
                "  {GRUB_DROP_IN_PATH} is written: GRUB_DEFAULT=saved; the default entry stays \
                 what it is"
            ));
            lines.push("  GRUB's menu is recreated (update-grub)".to_owned());
        }
        lines.push(
            "  /.slots is created if it is missing, and made accessible to root only".to_owned(),
        );
        if boot_method == TrialBootMethod::Kexec {
            let note = "Slots will be tried by kexec, because GRUB cannot write to its environment block here.";
            lines.push(note.to_owned());
        }
        lines.push(
            "Run `rebootctl slots adopt --yes` to make these changes; `rebootctl slots abandon` \
             reverts them."
                .to_owned(),
        );
        Ok(lines.join("\n"))
    }

    /// Returns whether the machine boots with GRUB rather than systemd-boot.
    fn has_grub(&self) -> bool {
        matches!(self.storage.boot_variables(), BootVariableStore::Grub(_))
    }

    fn boot_support_files(&self) -> impl Iterator<Item = &'static SupportFile> {
        let for_grub = self.has_grub().then_some(&GRUB_SUPPORT_FILE);
        initrd_support_files(self.base_system_initrd_tool()).iter().chain(for_grub)
    }

    /// Checks that the machine supports image slots, and returns how trial boots can be started.
    async fn ensure_machine_supports_slots(&self) -> Result<TrialBootMethod, ImageSlotError> {
        Ok(obstacles::detect_trial_boot_method(&self.layout)
            .await
            .map_err(ImageSlotRefusal::Unsuitable)?)
    }

    /// Sets the machine up for image slots. May be repeated after an interruption, or after a
    /// package upgrade has changed the support files.
    pub async fn adopt_machine_for_slots(&self) -> Result<String, ImageSlotError> {
        let before = self.storage.read_adoption_record()?;
        if let Some(name) = self.read_boot_state()?.running {
            return Err(ImageSlotRefusal::AdoptInSlot(name).into());
        }
        let is_complete = before.as_ref().is_some_and(|adopted| adopted.complete);
        if is_complete
            && self.find_slot_on_changed_file_system()?.is_none()
            && self.find_outdated_support_file(&[])?.is_none()
        {
            return Ok("this machine is already ready for slots".to_owned());
        }
        let boot_method = self.ensure_machine_supports_slots().await?;
        self.ensure_no_trial_by_update_cycle()?;
        let slots_dir = self.storage.slots_dir();
        fs::create_dir_all(slots_dir).map_err(ImageSlotError::io("create /.slots"))?;
        fs::set_permissions(slots_dir, fs::Permissions::from_mode(0o700))
            .map_err(ImageSlotError::io("restrict the permissions of /.slots"))?;
        let saved = match before {
            Some(adopted) => adopted.saved_entry,
            None => self.base_system_boot_entry()?,
        };
        let _lock = self.try_lock_for_changes()?;
        let file_system_ids = self
            .storage
            .create_slot_dirs()
            .map_err(ImageSlotError::io("create the slot directories"))?;
        let adoption = SlotAdoptionRecord::incomplete(saved, boot_method, file_system_ids);
        self.storage.write_adoption_record(&adoption)?;
        // When adopting again, a confirmed slot stays the default.
        let keep_default = match self.read_boot_state()?.default {
            Some(name) => self.storage.read_slot(name)?.confirmed,
            None => false,
        };
        if !keep_default {
            self.set_boot_variables(&[(BootVariable::Default, &adoption.saved_entry)])?;
        }
        for SupportFile { packaged_name, path, mode, .. } in self.boot_support_files() {
            let text = fs::read(Path::new(PACKAGED_SUPPORT_FILES_DIR).join(packaged_name))
                .map_err(ImageSlotError::io(format!("read {packaged_name}")))?;
            write_file_creating_parents(Path::new(path), &text, *mode)?;
        }
        if self.has_grub() {
            write_file_creating_parents(
                Path::new(GRUB_DROP_IN_PATH),
                GRUB_DROP_IN_TEXT.as_bytes(),
                0o644,
            )?;
        }
        self.rebuild_initrd_and_grub_menu(&[running_kernel_release()]).await?;
        if self.has_grub() {
            let menu = read_grub_menu()?;
            if ImageSlotName::ALL.iter().any(|name| !menu.contains(&name.boot_entry_id()))
                || grub_default_entry(&menu) != Some(GRUB_DEFAULT_SAVED_VALUE)
            {
                return Err(ImageSlotRefusal::MenuIncomplete.into());
            }
        }
        self.write_checksums_of_good_slots()?;
        self.storage.write_adoption_record(&SlotAdoptionRecord { complete: true, ..adoption })?;
        Ok("this machine is ready for slots".to_owned())
    }

    /// Writes checksums for confirmed slots, so that GRUB can still start a slot that was confirmed
    /// before its menu entry required them.
    fn write_checksums_of_good_slots(&self) -> Result<(), ImageSlotError> {
        let (_, slots) = self.read_boot_and_slot_states()?;
        for ImageSlotStatus { name, state, record, .. } in slots {
            if let (ImageSlotState::Good, Some(record)) = (state, record) {
                let sums = self.storage.write_grub_checksums(name, &record);
                sums.map_err(ImageSlotError::io("write the checksums for GRUB"))?;
            }
        }
        Ok(())
    }

    /// Reverts a complete or interrupted [`adopt`](Self::adopt_machine_for_slots), and deletes the slots with their
    /// contents.
    pub async fn undo_adoption_and_delete_slots(&self) -> Result<String, ImageSlotError> {
        let Some(adopted) = self.storage.read_adoption_record()? else {
            return Err(ImageSlotRefusal::NothingToAbandon.into());
        };
        let _lock = self.try_lock_for_changes()?;
        self.ensure_no_trial_by_update_cycle()?;
        lockkeeper_image_slots::check_image_slots_removable(&self.read_boot_state()?)
            .map_err(ImageSlotRefusal::State)?;
        self.storage
            .write_adoption_record(&SlotAdoptionRecord { complete: false, ..adopted.clone() })?;
        let base_default = (BootVariable::Default, &*adopted.saved_entry);
        self.set_boot_variables(&[
            (BootVariable::OneShot, ""),
            (BootVariable::Damaged, ""),
            base_default,
        ])?;
        self.remove_systemd_boot_entries()?;
        let paths = all_support_files().map(|file| file.path).chain([GRUB_DROP_IN_PATH]);
        for path in paths {
            match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(ImageSlotError::io(format!("remove {path}"))(error));
                }
                _ => {}
            }
        }
        // Rebuild all initrds: those of kernels installed since `adopt` contain our scripts too.
        self.rebuild_initrd_and_grub_menu(&initrd::releases_with_initrd()?).await?;
        self.storage
            .remove_slots_and_state_files()
            .map_err(ImageSlotError::io("remove /.slots"))?;
        Ok("the slots are removed; the initrd and the boot menu were rebuilt without them"
            .to_owned())
    }

    /// Returns the boot loader's current default entry, which `adopt` must preserve.
    fn base_system_boot_entry(&self) -> Result<String, ImageSlotError> {
        let variables = self.storage.boot_variables();
        let saved = variables.get(BootVariable::Default);
        let saved = saved.map_err(ImageSlotError::io(format!("read {variables}")))?;
        match variables {
            BootVariableStore::Grub(_) => Ok(effective_grub_saved_entry(&read_grub_menu()?, saved)),
            BootVariableStore::SystemdBoot(_)
                if ImageSlotName::from_boot_entry_id(&saved).is_some() =>
            {
                Ok(String::new())
            }
            BootVariableStore::SystemdBoot(_) => Ok(saved),
        }
    }

    /// Returns a slot whose directory is on a different file system than when the machine was
    /// adopted.
    fn find_slot_on_changed_file_system(&self) -> Result<Option<ImageSlotName>, ImageSlotError> {
        let Some(SlotAdoptionRecord { places, .. }) = self.storage.read_adoption_record()? else {
            return Ok(None);
        };
        for (name, known) in ImageSlotName::ALL.into_iter().zip(places) {
            let found = self.storage.file_system_id(name);
            if found.map_err(ImageSlotError::io(format!("inspect the directory of slot {name}")))?
                != known
            {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Checks that the installed support files match the base system's package, and that the slots
    /// are still where the boot loader expects them.
    pub(super) fn ensure_setup_is_current(&self) -> Result<(), ImageSlotError> {
        if let Some(name) = self.find_slot_on_changed_file_system()? {
            let dir = self.storage.slot_dir(name);
            return Err(ImageSlotRefusal::Moved(dir).into());
        }
        match self.find_outdated_support_file(&self.compatible_support_files())? {
            None => Ok(()),
            Some(path) => Err(ImageSlotRefusal::Outdated(path).into()),
        }
    }

    /// Returns the installed support files that are from an earlier version, but still work here.
    fn compatible_support_files(&self) -> Vec<&'static str> {
        let digest = |file: &SupportFile| {
            fs::File::open(self.storage.base_system_path(file.path))
                .and_then(|mut file| sha256_hex_of_reader(&mut file, |_| Ok(())))
                .unwrap_or_default()
        };
        let mut paths = Vec::new();
        let installed = INITRAMFS_TOOLS_SUPPORT_FILES.each_ref().map(digest);
        if COMPATIBLE_INITRD_DIGESTS.iter().any(|pair| installed == *pair) {
            paths.extend(INITRAMFS_TOOLS_SUPPORT_FILES.iter().map(|file| file.path));
        }
        if digest(&GRUB_SUPPORT_FILE) == COMPATIBLE_GRUB_DIGEST
            && self.base_system_initrd_tool() == InitrdTool::InitramfsTools
            && !boot_loader::is_secure_boot_enabled(&self.layout).unwrap_or_default()
        {
            paths.push(GRUB_SUPPORT_FILE.path);
        }
        paths
    }

    /// Returns the first installed support file, apart from `exempt`, that differs from the packaged
    /// version.
    fn find_outdated_support_file(
        &self,
        exempt: &[&str],
    ) -> Result<Option<&'static str>, ImageSlotError> {
        let read = |path: &Path| match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        };
        let installed = |path: &str| {
            read(&self.storage.base_system_path(path))
                .map_err(ImageSlotError::io(format!("read {path}")))
        };
        for SupportFile { packaged_name, path, .. } in self.boot_support_files() {
            if !exempt.contains(path)
                && installed(path)?
                    != installed(&format!("{PACKAGED_SUPPORT_FILES_DIR}/{packaged_name}"))?
            {
                return Ok(Some(path));
            }
        }
        if !self.has_grub() {
            return Ok(None);
        }
        let defaults = installed(GRUB_DROP_IN_PATH)?;
        Ok((defaults.as_deref() != Some(GRUB_DROP_IN_TEXT.as_bytes())).then_some(GRUB_DROP_IN_PATH))
    }

    /// Rebuilds the initrds of these kernel releases and the GRUB menu with the distribution's tools.
    async fn rebuild_initrd_and_grub_menu(
        &self,
        releases: &[String],
    ) -> Result<(), ImageSlotError> {
        let tool = self.base_system_initrd_tool();
        for release in releases {
            initrd::rebuild_initrd(tool, release).await?;
        }
        if self.has_grub() {
            HostCommand::new("update-grub").output().await?;
        }
        // GRUB reads the disk without replaying the file system's journal.
        HostCommand::new("sync").output().await?;
        Ok(())
    }
}

/// Returns GRUB's `saved_entry` if it is the effective default. Returns an empty string if the menu
/// has a fixed default, or if `saved_entry` names a slot from an earlier adoption.
fn effective_grub_saved_entry(menu: &str, saved: String) -> String {
    match grub_default_entry(menu) {
        Some(GRUB_DEFAULT_SAVED_VALUE) if ImageSlotName::from_boot_entry_id(&saved).is_none() => {
            saved
        }
        _ => String::new(),
    }
}

fn read_grub_menu() -> Result<String, ImageSlotError> {
    fs::read_to_string(GRUB_MENU_PATH).map_err(ImageSlotError::io(format!("read {GRUB_MENU_PATH}")))
}

/// Installs the GRUB drop-in file that an adopted machine has.
#[cfg(test)]
pub(super) fn install_grub_drop_in(storage: &crate::storage::SlotStorage) {
    fs::write(storage.base_system_path(GRUB_DROP_IN_PATH), GRUB_DROP_IN_TEXT).unwrap();
}

#[cfg(test)]
mod tests {
    use lockkeeper_config::settings::Settings;
    use lockkeeper_host::layout::SystemPathLayout;

    use super::*;
    use crate::storage::SlotStorage;

    #[test]
    fn grub_default_is_known_only_if_set_exactly_once() {
        let menu = include_str!("../../../../tests/fixtures/kernel/debian-12/grub.cfg");
        assert_eq!(grub_default_entry(menu), Some("0"));
        let saved = menu.replace("set default=\"0\"", "set default=\"${saved_entry}\"");
        assert_eq!(grub_default_entry(&saved), Some("${saved_entry}"));
        assert_eq!(grub_default_entry(&format!("{menu}\nset default=\"1>2\"\n")), None);
        assert_eq!(grub_default_entry("linux /vmlinuz\n"), None);
    }

    #[test]
    fn outdated_support_files_and_moved_slots_are_detected() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path.trim_start_matches('/'));
        let put = |path: &str, text: &str| {
            write_file_creating_parents(&at(path), text.as_bytes(), 0o644).unwrap();
        };
        for SupportFile { packaged_name, path, .. } in all_support_files() {
            put(&format!("{PACKAGED_SUPPORT_FILES_DIR}/{packaged_name}"), packaged_name);
            put(path, packaged_name);
        }
        put(GRUB_DROP_IN_PATH, GRUB_DROP_IN_TEXT);
        let slots = ImageSlots {
            storage: SlotStorage::at_root(dir.path()),
            layout: SystemPathLayout::for_root_dir(
                dir.path(),
                dir.path(),
                Path::new("/nowhere/apt.conf"),
            ),
            settings: Settings::default().slots,
        };
        slots.ensure_setup_is_current().unwrap();
        fs::create_dir(slots.storage.slots_dir()).unwrap();
        let [a, b] = slots.storage.create_slot_dirs().unwrap();
        let adopted = |places| {
            SlotAdoptionRecord::incomplete(String::new(), TrialBootMethod::default(), places)
        };
        slots.storage.write_adoption_record(&adopted([a, b + 1])).unwrap();
        let why = slots.ensure_setup_is_current().unwrap_err().to_string();
        assert!(why.contains(".slots/b is on a different file system"), "{why}");
        slots.storage.write_adoption_record(&adopted([a, b])).unwrap();
        slots.ensure_setup_is_current().unwrap();
        put(&format!("{PACKAGED_SUPPORT_FILES_DIR}/initramfs-script"), "newer");
        let why = slots.ensure_setup_is_current().unwrap_err().to_string();
        assert!(why.contains("local-bottom") && why.contains("adopt --yes"), "{why}");
        macro_rules! fixture {
            ($name:literal) => {
                include_str!(concat!("../../../../tests/fixtures/slots/", $name, ".txt"))
            };
        }
        let [hook, script] = INITRAMFS_TOOLS_SUPPORT_FILES.each_ref().map(|file| file.path);
        put(GRUB_SUPPORT_FILE.path, fixture!("bd3603d/grub-entries"));
        for (old_hook, old_script) in [
            (fixture!("bd3603d/initramfs-hook"), fixture!("bd3603d/initramfs-script")),
            (fixture!("ea0bca3a/initramfs-hook"), fixture!("ea0bca3a/initramfs-script")),
        ] {
            put(script, old_script);
            slots.ensure_setup_is_current().unwrap_err();
            put(hook, old_hook);
            slots.ensure_setup_is_current().unwrap();
        }
        assert!(slots.find_outdated_support_file(&[]).unwrap().is_some(), "adopt replaces them");
        let outdated = || slots.find_outdated_support_file(&slots.compatible_support_files());
        // The old menu entries cannot start a slot with Secure Boot, nor make dracut give up.
        let secure_boot =
            "sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
        for change in [secure_boot, "usr/bin/dracut"] {
            put(change, "\x06\0\0\0\x01");
            assert_eq!(outdated().unwrap(), Some(GRUB_SUPPORT_FILE.path));
            fs::remove_file(at(change)).unwrap();
        }
        fs::remove_file(at(GRUB_DROP_IN_PATH)).unwrap();
        assert_eq!(outdated().unwrap(), Some(GRUB_DROP_IN_PATH));
    }

    #[test]
    fn saved_entry_is_preserved_unless_it_names_a_slot() {
        let fixed = include_str!("../../../../tests/fixtures/kernel/debian-12/grub.cfg");
        let menu = fixed.replace("set default=\"0\"", "set default=\"${saved_entry}\"");
        assert_eq!(effective_grub_saved_entry(&menu, "1>2".to_owned()), "1>2");
        assert_eq!(effective_grub_saved_entry(&menu, ImageSlotName::A.boot_entry_id()), "");
        assert_eq!(effective_grub_saved_entry(fixed, "1>2".to_owned()), "");
    }
}
