//! Hides package versions from apt's resolver with private pins, without changing the system's
//! preferences.
//!
//! If two pins match a version, apt uses the first one, and it reads the main preferences file
//! before preferences.d (`apt_preferences(5)`). So lockkeeper's pins become the main file, and the
//! system's files are linked into a private preferences.d.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use lockkeeper_host::{command::Command, layout::Layout};

use super::{AptError, durable, program, status};

/// Constraints for apt's resolver: versions that it must not select, packages that it must leave
/// unchanged, and versions that it must prefer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hidden {
    versions: BTreeSet<(String, String, String)>,
    fixed: BTreeSet<(String, String)>,
    preferred: BTreeSet<(String, String, String)>,
}

impl Hidden {
    /// Hides a package version from apt. Returns `false` if it was already hidden.
    pub fn add(&mut self, name: &str, arch: &str, version: &str) -> bool {
        self.versions.insert((name.to_owned(), arch.to_owned(), version.to_owned()))
    }

    /// Pins a version so that it replaces the installed one, even if that is a downgrade.
    pub(crate) fn prefer(&mut self, name: &str, arch: &str, version: &str) {
        self.preferred.insert((name.to_owned(), arch.to_owned(), version.to_owned()));
    }

    /// Makes apt treat an installed package as held. Returns `false` if it was already held here.
    pub fn fix(&mut self, name: &str, arch: &str) -> bool {
        self.fixed.insert((name.to_owned(), arch.to_owned()))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.fixed.is_empty() && self.preferred.is_empty()
    }

    fn preferences(&self) -> String {
        let mut text = String::new();
        let never = self.versions.iter().map(|package| (package, -1));
        let always = self.preferred.iter().map(|package| (package, 1001));
        for ((name, arch, version), priority) in never.chain(always) {
            // apt does not accept `name:all` in a preferences file.
            let arch = if arch == "all" { String::new() } else { format!(":{arch}") };
            let _ = write!(
                text,
                "Package: {name}{arch}\nPin: version {version}\nPin-Priority: {priority}\n\n"
            );
        }
        text
    }
}

/// Writes the constraints as a private preferences file and a copy of dpkg's status, and links the
/// system's preferences next to them.
pub async fn write(layout: &Layout, hidden: &Hidden) -> Result<(), AptError> {
    let dir = layout.hidden();
    durable::fresh_folder(&dir)?;
    let parts = dir.join("parts");
    durable::folder(&parts)?;
    durable::write(&dir.join("preferences"), &hidden.preferences())?;
    if !hidden.fixed.is_empty() {
        let is_fixed = |name: &str, arch: &str| {
            hidden.fixed.iter().any(|fixed| (fixed.0.as_str(), fixed.1.as_str()) == (name, arch))
        };
        durable::write(&status(layout), &status::holding(layout, is_fixed)?)?;
    }
    let (file, folder) = own(layout).await?;
    // The dashes sort before any letter or digit, so the system's main file is still read before
    // its other files.
    link(&file, &parts.join("--preferences"))?;
    let Ok(entries) = fs::read_dir(&folder) else { return Ok(()) };
    for entry in entries.flatten() {
        link(&entry.path(), &parts.join(entry.file_name()))?;
    }
    Ok(())
}

/// Makes an apt command use the private pins, so that it ignores the hidden versions.
#[must_use]
pub fn from(layout: &Layout, command: Command) -> Command {
    let dir = layout.hidden();
    command
        .arg("-o")
        .arg(format!("Dir::Etc::Preferences={}", dir.join("preferences").display()))
        .arg("-o")
        .arg(format!("Dir::Etc::PreferencesParts={}", dir.join("parts").display()))
}

/// Makes an apt command use the private pins, and the copy of dpkg's status with the additional
/// holds.
#[must_use]
pub fn fixed(layout: &Layout, command: Command) -> Command {
    let command = from(layout, command);
    let status = status(layout);
    if !status.exists() {
        return command;
    }
    command.arg("-o").arg(format!("Dir::State::status={}", status.display()))
}

fn status(layout: &Layout) -> PathBuf {
    layout.hidden().join("status")
}

/// Returns the paths of the system's apt preferences file and of its preferences.d directory.
pub(super) async fn own(layout: &Layout) -> Result<(PathBuf, PathBuf), AptError> {
    let keys = ["Dir::Etc::Preferences/f", "Dir::Etc::PreferencesParts/d"];
    Ok(program::configured(layout, keys).await?.into())
}

fn link(file: &Path, place: &Path) -> Result<(), AptError> {
    if !file.exists() {
        return Ok(());
    }
    symlink(file, place).map_err(AptError::io("link", place))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_is_hidden_by_a_pin_of_its_own() {
        let mut hidden = Hidden::default();
        assert!(hidden.is_empty());
        assert!(hidden.add("b", "i386", "1:2~rc1"));
        assert!(hidden.add("a", "all", "1"));
        assert!(!hidden.add("a", "all", "1"));
        hidden.prefer("c", "all", "3");
        let expected = "Package: a\nPin: version 1\nPin-Priority: -1\n\n\
                        Package: b:i386\nPin: version 1:2~rc1\nPin-Priority: -1\n\n\
                        Package: c\nPin: version 3\nPin-Priority: 1001\n\n";
        assert_eq!(hidden.preferences(), expected);
    }
}
