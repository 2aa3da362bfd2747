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

use lockkeeper_host::{command::HostCommand, layout::SystemPathLayout};
use lockkeeper_packages::durable;

use super::{AptError, program, status};

/// Constraints for apt's resolver: versions that it must not select, packages that it must leave
/// unchanged, and versions that it must prefer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolverConstraints {
    hidden_versions: BTreeSet<(String, String, String)>,
    held: BTreeSet<(String, String)>,
    preferred: BTreeSet<(String, String, String)>,
}

impl ResolverConstraints {
    /// Hides a package version from apt. Returns `false` if it was already hidden.
    pub fn hide(&mut self, name: &str, arch: &str, version: &str) -> bool {
        self.hidden_versions.insert((name.to_owned(), arch.to_owned(), version.to_owned()))
    }

    /// Pins a version so that it replaces the installed one, even if that is a downgrade.
    pub(crate) fn prefer(&mut self, name: &str, arch: &str, version: &str) {
        self.preferred.insert((name.to_owned(), arch.to_owned(), version.to_owned()));
    }

    /// Makes apt treat an installed package as held. Returns `false` if it was already held here.
    pub fn hold(&mut self, name: &str, arch: &str) -> bool {
        self.held.insert((name.to_owned(), arch.to_owned()))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hidden_versions.is_empty() && self.held.is_empty() && self.preferred.is_empty()
    }

    fn render_preferences(&self) -> String {
        let mut text = String::new();
        let never = self.hidden_versions.iter().map(|package| (package, -1));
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
pub async fn write_resolver_constraints(
    layout: &SystemPathLayout,
    constraints: &ResolverConstraints,
) -> Result<(), AptError> {
    let dir = layout.version_hiding_preferences_dir();
    durable::recreate_dir(&dir)?;
    let parts = dir.join("parts");
    durable::create_dir(&parts)?;
    durable::write_world_readable_file(
        &dir.join("preferences"),
        &constraints.render_preferences(),
    )?;
    if !constraints.held.is_empty() {
        let is_held = |name: &str, arch: &str| {
            constraints
                .held
                .iter()
                .any(|fixed| (fixed.0.as_str(), fixed.1.as_str()) == (name, arch))
        };
        durable::write_world_readable_file(
            &dpkg_status_copy_path(layout),
            &status::dpkg_status_with_holds(layout, is_held)?,
        )?;
    }
    let (file, system_parts) = system_apt_preferences_paths(layout).await?;
    // The dashes sort before any letter or digit, so the system's main file is still read before
    // its other files.
    link_if_exists(&file, &parts.join("--preferences"))?;
    let Ok(entries) = fs::read_dir(&system_parts) else { return Ok(()) };
    for entry in entries.flatten() {
        link_if_exists(&entry.path(), &parts.join(entry.file_name()))?;
    }
    Ok(())
}

/// Makes an apt command use the private pins, so that it ignores the hidden versions.
#[must_use]
pub fn with_private_apt_pins(layout: &SystemPathLayout, command: HostCommand) -> HostCommand {
    let dir = layout.version_hiding_preferences_dir();
    command
        .arg("-o")
        .arg(format!("Dir::Etc::Preferences={}", dir.join("preferences").display()))
        .arg("-o")
        .arg(format!("Dir::Etc::PreferencesParts={}", dir.join("parts").display()))
}

/// Makes an apt command use the private pins, and the copy of dpkg's status with the additional
/// holds.
#[must_use]
pub fn with_private_pins_and_holds(layout: &SystemPathLayout, command: HostCommand) -> HostCommand {
    let command = with_private_apt_pins(layout, command);
    let status = dpkg_status_copy_path(layout);
    if !status.exists() {
        return command;
    }
    command.arg("-o").arg(format!("Dir::State::status={}", status.display()))
}

fn dpkg_status_copy_path(layout: &SystemPathLayout) -> PathBuf {
    layout.version_hiding_preferences_dir().join("status")
}

/// Returns the paths of the system's apt preferences file and of its preferences.d directory.
pub(super) async fn system_apt_preferences_paths(
    layout: &SystemPathLayout,
) -> Result<(PathBuf, PathBuf), AptError> {
    let keys = ["Dir::Etc::Preferences/f", "Dir::Etc::PreferencesParts/d"];
    Ok(program::query_apt_config_paths(layout, keys).await?.into())
}

fn link_if_exists(file: &Path, link_path: &Path) -> Result<(), AptError> {
    if !file.exists() {
        return Ok(());
    }
    symlink(file, link_path).map_err(AptError::io("link", link_path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_is_hidden_by_a_pin_of_its_own() {
        let mut hidden = ResolverConstraints::default();
        assert!(hidden.is_empty());
        assert!(hidden.hide("b", "i386", "1:2~rc1"));
        assert!(hidden.hide("a", "all", "1"));
        assert!(!hidden.hide("a", "all", "1"));
        hidden.prefer("c", "all", "3");
        let expected = "Package: a\nPin: version 1\nPin-Priority: -1\n\n\
                        Package: b:i386\nPin: version 1:2~rc1\nPin-Priority: -1\n\n\
                        Package: c\nPin: version 3\nPin-Priority: 1001\n\n";
        assert_eq!(hidden.render_preferences(), expected);
    }
}
