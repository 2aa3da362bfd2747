//! Decides whether a machine has an archive from which security fixes come. Without one, a check that finds
//! nothing proves nothing.

use jiff::civil::Date;
use lockkeeper_core::packages::origin::AptArchiveIdentity;

use super::{PackageSelectionRules, upgrade::ConfiguredArchive};

/// The pin priority of an installed version that no archive has.
const INSTALLED_PRIORITY: i32 = 100;

impl PackageSelectionRules {
    /// Says which source of fixes the `configured` archives lack, if any. `support` is distro-info's table of the
    /// distribution's releases, or empty. A security archive among the `broken` URLs has a verdict of its own.
    #[must_use]
    pub fn missing_security_source(
        &self,
        configured: &[ConfiguredArchive],
        broken: &[String],
        support: &str,
        today: Date,
    ) -> Option<String> {
        let archives: Vec<_> = configured.iter().map(|archive| archive.release.clone()).collect();
        let allowed: Vec<_> =
            archives.iter().filter(|archive| self.allows_archive(archive)).cloned().collect();
        // A mirror may have a name of its own.
        let is_own_mirror = |archive: &AptArchiveIdentity| {
            !archive.origin.starts_with("Debian")
                && !archive.origin.starts_with("Ubuntu")
                && [&archive.label, &archive.suite, &archive.codename]
                    .iter()
                    .any(|name| name.to_lowercase().contains("security"))
        };
        let system = &self.distribution;
        // Debian's unstable, and derivatives that rebuild everything, have their fixes in the main archive.
        let needs_none = self.security.is_empty() || system.version.is_empty();
        if allowed.iter().any(is_own_mirror) || (needs_none && !allowed.is_empty()) {
            return None;
        }
        let release = if system.base.is_empty() { &system.codename } else { &system.base };
        let column = if allowed.iter().any(|archive| archive.origin == "UbuntuESM") {
            "eol-esm"
        } else {
            "eol-lts"
        };
        if let Some(end) = end_of_support(support, release, column).filter(|end| *end < today) {
            return Some(format!(
                "{release} has had no security fixes since {end}: upgrade to a newer release"
            ));
        }
        // apt takes nothing from an archive below that of the installed version.
        let is_main = |archive: &&ConfiguredArchive| {
            archive.release.codename == *release && !archive.release.suite.contains('-')
        };
        let needed = configured
            .iter()
            .filter(is_main)
            .map(|archive| archive.priority)
            .min()
            .unwrap_or(0)
            .max(INSTALLED_PRIORITY);
        let preferred = configured
            .iter()
            .filter(|archive| archive.priority >= needed && self.allows_archive(&archive.release));
        let suites = [release, "stable"].map(|name| format!("{name}-security/"));
        let is_broken = broken.iter().any(|url| suites.iter().any(|suite| url.contains(suite)));
        let remedy = if is_broken
            || self.has_security_archive(
                &preferred.map(|archive| archive.release.clone()).collect::<Vec<_>>(),
            ) {
            return None;
        } else if self.has_security_archive(&allowed) {
            "it is pinned too low; see `apt-cache policy`"
        } else if self.has_security_archive(&archives) {
            "allow it in packages.origins"
        } else {
            "add it to apt's sources, or correct its entry"
        };
        Some(format!("this machine gets no fixes from the archive {release}-security: {remedy}"))
    }

    /// Returns the name of distro-info's table for this machine.
    #[must_use]
    pub fn support_table_name(&self) -> &'static str {
        if self.distribution.is_or_derives_from("ubuntu") { "ubuntu.csv" } else { "debian.csv" }
    }
}

/// Returns the date in `column` of the row of `release`, or else that of its regular support.
fn end_of_support(table: &str, release: &str, column: &str) -> Option<Date> {
    let mut rows = table.lines().map(|line| line.split(',').collect::<Vec<_>>());
    let headings = rows.next()?;
    let cell = |row: &[&str], name: &str| {
        Some((*row.get(headings.iter().position(|heading| *heading == name)?)?).to_owned())
    };
    let row = rows.find(|row| cell(row, "series").as_deref() == Some(release))?;
    [column, "eol"].into_iter().find_map(|name| cell(&row, name)?.parse().ok())
}
