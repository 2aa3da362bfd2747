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
    grub_env,
    variables::{VENDOR, decoded},
};

/// EFI variable attributes: non-volatile, with boot service and runtime access.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

/// A boot loader variable whose value is the id of a boot entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The entry for the next boot only.
    Once,
    /// The entry that boots when no one-shot entry is set.
    Default,
    /// The entry whose kernel or initrd failed its checksum. Set only by lockkeeper's GRUB entries.
    Damaged,
}

impl Choice {
    const fn of_grub(self) -> &'static str {
        match self {
            Self::Once => grub_env::ONCE,
            Self::Default => grub_env::DEFAULT,
            Self::Damaged => grub_env::DAMAGED,
        }
    }

    const fn of_systemd_boot(self) -> Option<&'static str> {
        match self {
            Self::Once => Some("LoaderEntryOneShot"),
            Self::Default => Some("LoaderEntryDefault"),
            Self::Damaged => None,
        }
    }
}

/// The place where a boot loader stores its variables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choices {
    /// The path of GRUB's environment block.
    Grub(PathBuf),
    /// The efivarfs directory that holds systemd-boot's variables.
    SystemdBoot(PathBuf),
}

impl Choices {
    /// Returns the value of a boot variable; empty if it is not set.
    pub fn get(&self, choice: Choice) -> io::Result<String> {
        match self {
            Self::Grub(file) => grub_env::get(file, choice.of_grub()),
            Self::SystemdBoot(folder) => {
                let Some(path) = variable(folder, choice) else { return Ok(String::new()) };
                match fs::read(path) {
                    Ok(bytes) => Ok(decoded(&bytes).unwrap_or_default()),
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
    pub fn set(&self, values: &[(Choice, &str)]) -> io::Result<()> {
        match self {
            Self::Grub(file) => {
                let named: Vec<_> =
                    values.iter().map(|(choice, value)| (choice.of_grub(), *value)).collect();
                grub_env::set(file, &named)
            }
            Self::SystemdBoot(folder) => {
                for (choice, value) in values {
                    let Some(path) = variable(folder, *choice) else { continue };
                    write(&path, value)?;
                    if self.get(*choice)? != *value {
                        return Err(io::Error::other(format!("{} has a different value after it was written", path.display())));
                    }
                }
                Ok(())
            }
        }
    }

    /// Syncs GRUB's environment block to disk. Does nothing for EFI variables.
    pub fn flush(&self) -> io::Result<()> {
        let Self::Grub(file) = self else { return Ok(()) };
        match File::open(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            opened => Ok(syncfs(opened?)?),
        }
    }
}

impl fmt::Display for Choices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Grub(file) => write!(f, "GRUB's environment block ({})", file.display()),
            Self::SystemdBoot(_) => f.write_str("systemd-boot's EFI variables"),
        }
    }
}

fn variable(folder: &Path, choice: Choice) -> Option<PathBuf> {
    Some(folder.join(format!("{}-{VENDOR}", choice.of_systemd_boot()?)))
}

/// Writes an EFI variable, or deletes it if `value` is empty. efivarfs requires the whole value in
/// a single write.
fn write(path: &Path, value: &str) -> io::Result<()> {
    if let Ok(file) = File::open(path) {
        changeable(&file)?;
    }
    if value.is_empty() {
        return match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    }
    let units = value.encode_utf16().chain([0]).flat_map(u16::to_le_bytes);
    let bytes: Vec<u8> = ATTRIBUTES.into_iter().chain(units).collect();
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
    file.write_all(&bytes)
}

/// Clears the immutable flag, which the kernel sets on EFI variables because deleting them can
/// break some firmware.
fn changeable(file: &File) -> io::Result<()> {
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
    fn each_loader_is_told_in_its_own_way_and_says_what_it_was_told() {
        let dir = tempfile::tempdir().unwrap();
        let grub = Choices::Grub(dir.path().join("grubenv"));
        let systemd_boot = Choices::SystemdBoot(dir.path().to_owned());
        for choices in [&grub, &systemd_boot] {
            assert_eq!(choices.get(Choice::Default).unwrap(), "");
            choices.set(&[(Choice::Once, "a longer one"), (Choice::Default, "x")]).unwrap();
            choices.set(&[(Choice::Once, "b"), (Choice::Damaged, "")]).unwrap();
            assert_eq!(choices.get(Choice::Once).unwrap(), "b");
            choices.set(&[(Choice::Once, "")]).unwrap();
            assert_eq!(choices.get(Choice::Once).unwrap(), "");
            assert_eq!(choices.get(Choice::Default).unwrap(), "x");
            choices.flush().unwrap();
        }
        let variable = dir.path().join(format!("LoaderEntryDefault-{VENDOR}"));
        assert_eq!(fs::read(variable).unwrap(), [7, 0, 0, 0, b'x', 0, 0, 0]);
        grub.set(&[(Choice::Damaged, "a")]).unwrap();
        assert_eq!(grub.get(Choice::Damaged).unwrap(), "a");
        systemd_boot.set(&[(Choice::Damaged, "a")]).unwrap();
        assert_eq!(systemd_boot.get(Choice::Damaged).unwrap(), "", "systemd-boot has no such variable");
    }
}
