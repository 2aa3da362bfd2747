//! Reads and sets the variables that tell a boot loader which entry to start. GRUB keeps them in
//! its environment block, systemd-boot in EFI variables (Boot Loader Interface).

use std::{
    fmt,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags, syncfs};

use super::{
    efi_variables::{LOADER_VENDOR_GUID, decode_efi_string},
    grub_env,
};

/// EFI variable attributes: non-volatile, with boot service and runtime access.
const EFI_VARIABLE_ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

/// A boot loader variable whose value is the id of a boot entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootVariable {
    /// The entry for the next boot only.
    OneShot,
    /// The entry that boots when no one-shot entry is set.
    Default,
    /// The entry whose kernel or initrd failed its checksum. Set only by lockkeeper's GRUB entries.
    Damaged,
}

impl BootVariable {
    const fn grub_name(self) -> &'static str {
        match self {
            Self::OneShot => grub_env::NEXT_ENTRY_VARIABLE,
            Self::Default => grub_env::SAVED_ENTRY_VARIABLE,
            Self::Damaged => grub_env::DAMAGED_ENTRY_VARIABLE,
        }
    }

    const fn systemd_boot_name(self) -> Option<&'static str> {
        match self {
            Self::OneShot => Some("LoaderEntryOneShot"),
            Self::Default => Some("LoaderEntryDefault"),
            Self::Damaged => None,
        }
    }
}

/// The place where a boot loader stores its variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootVariableStore {
    /// The path of GRUB's environment block.
    Grub(PathBuf),
    /// The efivarfs directory that holds systemd-boot's variables.
    SystemdBoot(PathBuf),
}

impl BootVariableStore {
    /// Returns the value of a boot variable; empty if it is not set.
    pub fn get(&self, choice: BootVariable) -> io::Result<String> {
        match self {
            Self::Grub(file) => grub_env::get_grub_variable(file, choice.grub_name()),
            Self::SystemdBoot(dir) => {
                let Some(path) = efi_variable_path(dir, choice) else { return Ok(String::new()) };
                match fs::read(path) {
                    Ok(bytes) => Ok(decode_efi_string(&bytes).unwrap_or_default()),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
                    Err(error) => Err(error),
                }
            }
        }
    }

    /// Sets boot variables durably and reads them back. An empty value unsets a variable.
    ///
    /// # Errors
    /// If a write fails, or a value reads back differently.
    pub fn set(&self, values: &[(BootVariable, &str)]) -> io::Result<()> {
        match self {
            Self::Grub(file) => {
                let named: Vec<_> =
                    values.iter().map(|(choice, value)| (choice.grub_name(), *value)).collect();
                grub_env::set_grub_variables(file, &named)
            }
            Self::SystemdBoot(dir) => {
                for (choice, value) in values {
                    let Some(path) = efi_variable_path(dir, *choice) else { continue };
                    write_efi_variable(&path, value)?;
                    if self.get(*choice)? != *value {
                        return Err(io::Error::other(format!(
                            "{} has a different value after it was written",
                            path.display()
                        )));
                    }
                }
                Ok(())
            }
        }
    }

    /// Syncs GRUB's environment block to disk. Does nothing for EFI variables.
    pub fn sync_grub_env_to_disk(&self) -> io::Result<()> {
        let Self::Grub(file) = self else { return Ok(()) };
        match File::open(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            opened => Ok(syncfs(opened?)?),
        }
    }
}

impl fmt::Display for BootVariableStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Grub(file) => write!(f, "GRUB's environment block ({})", file.display()),
            Self::SystemdBoot(_) => f.write_str("systemd-boot's EFI variables"),
        }
    }
}

fn efi_variable_path(dir: &Path, choice: BootVariable) -> Option<PathBuf> {
    Some(dir.join(format!("{}-{LOADER_VENDOR_GUID}", choice.systemd_boot_name()?)))
}

/// Writes an EFI variable, or deletes it if `value` is empty. efivarfs requires the whole value in
/// a single write.
fn write_efi_variable(path: &Path, value: &str) -> io::Result<()> {
    if let Ok(file) = File::open(path) {
        clear_immutable_flag(&file)?;
    }
    if value.is_empty() {
        return match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    }
    let units = value.encode_utf16().chain([0]).flat_map(u16::to_le_bytes);
    let bytes: Vec<u8> = EFI_VARIABLE_ATTRIBUTES.into_iter().chain(units).collect();
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
    file.write_all(&bytes)
}

/// Clears the immutable flag, which the kernel sets on EFI variables because deleting them can
/// break some firmware.
fn clear_immutable_flag(file: &File) -> io::Result<()> {
    match ioctl_getflags(file) {
        Ok(flags) if flags.contains(IFlags::IMMUTABLE) => {
            Ok(ioctl_setflags(file, flags - IFlags::IMMUTABLE)?)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_round_trip_for_grub_and_systemd_boot() {
        let dir = tempfile::tempdir().unwrap();
        let grub = BootVariableStore::Grub(dir.path().join("grubenv"));
        let systemd_boot = BootVariableStore::SystemdBoot(dir.path().to_owned());
        for choices in [&grub, &systemd_boot] {
            assert_eq!(choices.get(BootVariable::Default).unwrap(), "");
            choices
                .set(&[(BootVariable::OneShot, "a longer one"), (BootVariable::Default, "x")])
                .unwrap();
            choices.set(&[(BootVariable::OneShot, "b"), (BootVariable::Damaged, "")]).unwrap();
            assert_eq!(choices.get(BootVariable::OneShot).unwrap(), "b");
            choices.set(&[(BootVariable::OneShot, "")]).unwrap();
            assert_eq!(choices.get(BootVariable::OneShot).unwrap(), "");
            assert_eq!(choices.get(BootVariable::Default).unwrap(), "x");
            choices.sync_grub_env_to_disk().unwrap();
        }
        let variable = dir.path().join(format!("LoaderEntryDefault-{LOADER_VENDOR_GUID}"));
        assert_eq!(fs::read(variable).unwrap(), [7, 0, 0, 0, b'x', 0, 0, 0]);
        grub.set(&[(BootVariable::Damaged, "a")]).unwrap();
        assert_eq!(grub.get(BootVariable::Damaged).unwrap(), "a");
        systemd_boot.set(&[(BootVariable::Damaged, "a")]).unwrap();
        assert_eq!(
            systemd_boot.get(BootVariable::Damaged).unwrap(),
            "",
            "systemd-boot has no such variable"
        );
    }
}
