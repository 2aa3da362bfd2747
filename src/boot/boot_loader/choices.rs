//! What a boot loader is told to start. GRUB keeps that in a file of its own, systemd-boot in variables of the
//! firmware (Boot Loader Interface).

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

/// It outlives a boot, can be read before there is a kernel, and after it (`efivarfs`).
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];

/// One of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The entry for the next boot alone.
    Once,
    /// The entry for all others.
    Default,
    /// The entry whose kernel or initrd was found damaged: only ours in GRUB's menu say so.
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

/// Where a loader has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choices {
    /// GRUB's variables: this file.
    Grub(PathBuf),
    /// The firmware's variables, for systemd-boot: this folder.
    SystemdBoot(PathBuf),
}

impl Choices {
    /// What was chosen; empty when nothing was.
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

    /// Chooses durably, and reads back; an empty value for nothing.
    ///
    /// # Errors
    /// When it does not say afterwards what it should.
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
                        return Err(io::Error::other(format!("{} was not kept", path.display())));
                    }
                }
                Ok(())
            }
        }
    }

    /// All of it is on the disk.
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
            Self::Grub(file) => write!(f, "GRUB's variables ({})", file.display()),
            Self::SystemdBoot(_) => f.write_str("systemd-boot's variables in the firmware"),
        }
    }
}

fn variable(folder: &Path, choice: Choice) -> Option<PathBuf> {
    Some(folder.join(format!("{}-{VENDOR}", choice.of_systemd_boot()?)))
}

/// A variable is written as a whole, by one call.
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

/// The kernel protects variables from being removed by accident, since some firmware does not bear it.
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
        assert_eq!(systemd_boot.get(Choice::Damaged).unwrap(), "", "it knows nothing of it");
    }
}
