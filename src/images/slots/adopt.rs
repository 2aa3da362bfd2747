//! Sets up an ordinary installation for image slots (`rebootctl slots adopt`), and reverts that
//! (`rebootctl slots abandon`).

use std::{fs, io, os::unix::fs::PermissionsExt as _, path::Path};

use lockkeeper_boot::boot_loader::choices::{Choice, Choices};
use lockkeeper_core::images::{self, Name, SlotState, Starter};
use lockkeeper_host::command::Command;

use super::{
    Refusal, SlotError, Slots,
    files::{FILES, IN_INITRD, MENU, SAVED_ENTRY, default_of},
    kernel::release,
    obstacles,
    write::put,
};
use crate::storage::Adopted;

/// The directory in which the package ships the files that `adopt` installs.
const OURS: &str = "/usr/share/lockkeeper/slots";
const DEFAULTS: &str = "/etc/default/grub.d/zz-lockkeeper-slots.cfg";
const SAVED: &str = "# Written by `rebootctl slots adopt`: a confirmed slot is kept in grubenv.\nGRUB_DEFAULT=saved\n";

impl Slots {
    /// Checks that the machine supports image slots, and lists the changes that
    /// [`adopt`](Self::adopt) would make, one per line.
    pub async fn plan(&self) -> Result<String, SlotError> {
        let starter = self.fits().await?;
        let mut lines = vec!["Only these changes would be made:".to_owned()];
        for (_, path, what) in self.files() {
            lines.push(format!("  {path} is written: {what}"));
        }
        lines.push(
            "  the initrd of the running kernel is recreated (update-initramfs -u)".to_owned(),
        );
        if self.has_grub() {
            lines.push(format!(
                "  {DEFAULTS} is written: GRUB_DEFAULT=saved; the default entry stays what it is"
            ));
            lines.push("  GRUB's menu is recreated (update-grub)".to_owned());
        }
        lines.push("  /.slots is created if it is missing, and made accessible to root only".to_owned());
        if starter == Starter::Kexec {
            let how =
                "Slots will be tried by kexec, because GRUB cannot write to its environment block here.";
            lines.push(how.to_owned());
        }
        lines.push(
            "Run `rebootctl slots adopt --yes` to make these changes; `rebootctl slots abandon` reverts them."
                .to_owned(),
        );
        Ok(lines.join("\n"))
    }

    /// Returns whether the machine boots with GRUB rather than systemd-boot.
    fn has_grub(&self) -> bool {
        matches!(self.place.choices(), Choices::Grub(_))
    }

    fn files(&self) -> &'static [(&'static str, &'static str, &'static str)] {
        if self.has_grub() { &FILES } else { &FILES[..IN_INITRD.len()] }
    }

    /// Checks that the machine supports image slots, and returns how trial boots can be started.
    async fn fits(&self) -> Result<Starter, SlotError> {
        Ok(obstacles::starter(&self.layout).await.map_err(Refusal::Unsuitable)?)
    }

    /// Sets the machine up for image slots. May be repeated after an interruption, or after a
    /// package upgrade has changed the support files.
    pub async fn adopt(&self) -> Result<String, SlotError> {
        let before = self.place.adopted()?;
        if let Some(name) = self.here()?.running {
            return Err(Refusal::AdoptInSlot(name).into());
        }
        let is_complete = before.as_ref().is_some_and(|adopted| adopted.complete);
        if is_complete && self.moved()?.is_none() && self.outdated()?.is_none() {
            return Ok("this machine is already ready for slots".to_owned());
        }
        let starter = self.fits().await?;
        self.free_of_trials()?;
        let top = self.place.top();
        fs::create_dir_all(top).map_err(SlotError::io("create /.slots"))?;
        fs::set_permissions(top, fs::Permissions::from_mode(0o700))
            .map_err(SlotError::io("restrict the permissions of /.slots"))?;
        let saved = match before {
            Some(adopted) => adopted.saved_entry,
            None => self.saved_entry()?,
        };
        let _lock = self.alone()?;
        let places = self.place.settle().map_err(SlotError::io("create the slot directories"))?;
        let note = Adopted::begun(saved, starter, places);
        self.place.adopt(&note)?;
        // When adopting again, a confirmed slot stays the default.
        let kept = match self.here()?.default {
            Some(name) => self.place.found(name)?.good,
            None => false,
        };
        if !kept {
            self.choose(&[(Choice::Default, &note.saved_entry)])?;
        }
        for (ours, path, _) in self.files() {
            let text = fs::read(Path::new(OURS).join(ours))
                .map_err(SlotError::io(format!("read {ours}")))?;
            put(Path::new(path), &text, 0o755)?;
        }
        if self.has_grub() {
            put(Path::new(DEFAULTS), SAVED.as_bytes(), 0o644)?;
        }
        self.remake(&release()).await?;
        if self.has_grub() {
            let menu = menu()?;
            if Name::ALL.iter().any(|name| !menu.contains(&name.entry()))
                || default_of(&menu) != Some(SAVED_ENTRY)
            {
                return Err(Refusal::MenuIncomplete.into());
            }
        }
        self.give_sums()?;
        self.place.adopt(&Adopted { complete: true, ..note })?;
        Ok("this machine is ready for slots".to_owned())
    }

    /// Writes checksums for confirmed slots, so that GRUB can still start a slot that was confirmed
    /// before its menu entry required them.
    fn give_sums(&self) -> Result<(), SlotError> {
        let (_, standings, records) = self.all()?;
        for ((name, standing), record) in standings.into_iter().zip(records) {
            if let (SlotState::Good, Some(record)) = (standing, record) {
                let sums = self.place.write_sums(name, &record);
                sums.map_err(SlotError::io("write the checksums for GRUB"))?;
            }
        }
        Ok(())
    }

    /// Reverts a complete or interrupted [`adopt`](Self::adopt), and deletes the slots with their
    /// contents.
    pub async fn abandon(&self) -> Result<String, SlotError> {
        let Some(adopted) = self.place.adopted()? else {
            return Err(Refusal::NothingToAbandon.into());
        };
        let _lock = self.alone()?;
        self.free_of_trials()?;
        images::may_abandon(&self.here()?).map_err(Refusal::State)?;
        self.place.adopt(&Adopted { complete: false, ..adopted.clone() })?;
        let own = (Choice::Default, &*adopted.saved_entry);
        self.choose(&[(Choice::Once, ""), (Choice::Damaged, ""), own])?;
        self.take_from_loader()?;
        let paths = FILES.iter().map(|(_, path, _)| *path).chain([DEFAULTS]);
        for path in paths {
            match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(SlotError::io(format!("remove {path}"))(error));
                }
                _ => {}
            }
        }
        // Rebuild all initrds: those of kernels installed since `adopt` contain our scripts too.
        self.remake("all").await?;
        self.place.clear().map_err(SlotError::io("remove /.slots"))?;
        Ok("the slots are removed; the initrd and the boot menu were rebuilt without them".to_owned())
    }

    /// Returns the boot loader's current default entry, which `adopt` must preserve.
    fn saved_entry(&self) -> Result<String, SlotError> {
        let choices = self.place.choices();
        let saved = choices.get(Choice::Default);
        let saved = saved.map_err(SlotError::io(format!("read {choices}")))?;
        match choices {
            Choices::Grub(_) => Ok(remembered(&menu()?, saved)),
            Choices::SystemdBoot(_) if Name::of_entry(&saved).is_some() => Ok(String::new()),
            Choices::SystemdBoot(_) => Ok(saved),
        }
    }

    /// Returns a slot whose directory is on a different file system than when the machine was
    /// adopted.
    fn moved(&self) -> Result<Option<Name>, SlotError> {
        let Some(Adopted { places, .. }) = self.place.adopted()? else { return Ok(None) };
        for (name, known) in Name::ALL.into_iter().zip(places) {
            let found = self.place.file_system(name);
            if found.map_err(SlotError::io(format!("inspect the directory of slot {name}")))? != known {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Checks that the installed support files match the base system's package, and that the slots
    /// are still where the boot loader expects them.
    pub(super) fn is_up_to_date(&self) -> Result<(), SlotError> {
        if let Some(name) = self.moved()? {
            let place = self.place.home(name);
            return Err(Refusal::Moved(place).into());
        }
        match self.outdated()? {
            None => Ok(()),
            Some(path) => Err(Refusal::Outdated(path).into()),
        }
    }

    /// Returns the first installed support file that differs from the packaged version.
    fn outdated(&self) -> Result<Option<&'static str>, SlotError> {
        let read = |path: &Path| match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        };
        let installed =
            |path: &str| read(&self.place.own(path)).map_err(SlotError::io(format!("read {path}")));
        for (ours, path, _) in self.files() {
            if installed(path)? != installed(&format!("{OURS}/{ours}"))? {
                return Ok(Some(path));
            }
        }
        if !self.has_grub() {
            return Ok(None);
        }
        let defaults = installed(DEFAULTS)?;
        Ok((defaults.as_deref() != Some(SAVED.as_bytes())).then_some(DEFAULTS))
    }

    /// Rebuilds the initrd and the GRUB menu with the distribution's tools. `kernel` is a kernel
    /// release or `all`.
    async fn remake(&self, kernel: &str) -> Result<(), SlotError> {
        Command::new("update-initramfs").args(["-u", "-k", kernel]).output().await?;
        if self.has_grub() {
            Command::new("update-grub").output().await?;
        }
        // GRUB reads the disk without replaying the file system's journal.
        Command::new("sync").output().await?;
        Ok(())
    }
}

/// Returns GRUB's `saved_entry` if it is the effective default. Returns an empty string if the menu
/// has a fixed default, or if `saved_entry` names a slot from an earlier adoption.
fn remembered(menu: &str, saved: String) -> String {
    match default_of(menu) {
        Some(SAVED_ENTRY) if Name::of_entry(&saved).is_none() => saved,
        _ => String::new(),
    }
}

fn menu() -> Result<String, SlotError> {
    fs::read_to_string(MENU).map_err(SlotError::io(format!("read {MENU}")))
}

/// Installs the GRUB drop-in file that an adopted machine has.
#[cfg(test)]
pub(super) fn settle(place: &crate::storage::Place) {
    fs::write(place.own(DEFAULTS), SAVED).unwrap();
}

#[cfg(test)]
mod tests {
    use lockkeeper_config::settings::Settings;
    use lockkeeper_host::layout::Layout;

    use super::*;
    use crate::storage::Place;

    #[test]
    fn the_default_of_a_menu_is_what_it_says_once() {
        let menu = include_str!("../../../tests/fixtures/kernel/debian-12/grub.cfg");
        assert_eq!(default_of(menu), Some("0"));
        let saved = menu.replace("set default=\"0\"", "set default=\"${saved_entry}\"");
        assert_eq!(default_of(&saved), Some("${saved_entry}"));
        assert_eq!(default_of(&format!("{menu}\nset default=\"1>2\"\n")), None);
        assert_eq!(default_of("linux /vmlinuz\n"), None);
    }

    #[test]
    fn what_is_in_place_is_compared_with_what_the_package_has() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path.trim_start_matches('/'));
        let put = |path: &str, text: &str| put(&at(path), text.as_bytes(), 0o644).unwrap();
        for (ours, path, _) in FILES {
            put(&format!("{OURS}/{ours}"), ours);
            put(path, ours);
        }
        put(DEFAULTS, SAVED);
        let slots = Slots {
            place: Place::below(dir.path()),
            layout: Layout::system(dir.path()),
            settings: Settings::default().slots,
        };
        slots.is_up_to_date().unwrap();
        fs::create_dir(slots.place.top()).unwrap();
        let [a, b] = slots.place.settle().unwrap();
        let adopted = |places| Adopted::begun(String::new(), Starter::default(), places);
        slots.place.adopt(&adopted([a, b + 1])).unwrap();
        let why = slots.is_up_to_date().unwrap_err().to_string();
        assert!(why.contains(".slots/b is on a different file system"), "{why}");
        slots.place.adopt(&adopted([a, b])).unwrap();
        slots.is_up_to_date().unwrap();
        put(&format!("{OURS}/initramfs-script"), "newer");
        let why = slots.is_up_to_date().unwrap_err().to_string();
        assert!(why.contains("local-bottom") && why.contains("adopt --yes"), "{why}");
        put(FILES[1].1, "newer");
        fs::remove_file(at(DEFAULTS)).unwrap();
        assert_eq!(slots.outdated().unwrap(), Some(DEFAULTS));
    }

    #[test]
    fn a_default_entry_is_remembered_unless_it_is_ours() {
        let fixed = include_str!("../../../tests/fixtures/kernel/debian-12/grub.cfg");
        let menu = fixed.replace("set default=\"0\"", "set default=\"${saved_entry}\"");
        assert_eq!(remembered(&menu, "1>2".to_owned()), "1>2");
        assert_eq!(remembered(&menu, Name::A.entry()), "");
        assert_eq!(remembered(fixed, "1>2".to_owned()), "");
    }
}
