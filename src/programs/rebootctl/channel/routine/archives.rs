//! Fetches what the archives offer to each system.

use std::{collections::BTreeSet, path::Path};

use lockkeeper_apt::archive_lists::{ArchiveList, Sources, fetch_archive_lists};
use lockkeeper_core::{
    error::format_error_chain,
    packages::origin::{AllowedOrigins, LinuxDistribution},
};
use lockkeeper_host::os_release::running_distribution;
use lockkeeper_releases::package_index::{IndexEntry, parse_index};
use lockkeeper_routine::{compose::Wanted, followers::System};
use lockkeeper_selection::PackageSelectionRules;

/// The lists of one system's archives, each with whether it has security fixes.
#[derive(Debug, Default)]
pub(super) struct SystemArchives(pub Vec<(ArchiveList, bool)>);

impl SystemArchives {
    /// Refreshes the lists below the channel directory `dir`. Returns them, and what is wrong with their sources.
    pub(super) async fn fetch(
        dir: &Path,
        system: &System,
        wanted: &Wanted<'_>,
        origins: &AllowedOrigins,
    ) -> Result<(Self, Vec<String>), String> {
        let System { distribution: id, codename, arch } = system;
        let own = running_distribution();
        let files =
            ["sources", "list"].map(|end| dir.join(format!("sources/{id}-{codename}.{end}")));
        let sources = match files.iter().find(|file| file.exists()) {
            Some(file) => Sources::File(file),
            None if own.id == *id => Sources::Own { codename },
            None => {
                return Err(format!(
                    "its archives are not known: put its apt sources into {}",
                    files[0].display()
                ));
            }
        };
        let distribution = if (&own.id, &own.codename) == (id, codename) {
            own
        } else {
            // Without a version, Debian would count as unstable.
            LinuxDistribution {
                id: id.clone(),
                codename: codename.clone(),
                version: "0".to_owned(),
                ..LinuxDistribution::default()
            }
        };
        let official =
            PackageSelectionRules::new(&AllowedOrigins::Distribution, distribution.clone()).ok();
        let rules =
            PackageSelectionRules::new(origins, distribution).map_err(|error| error.to_string())?;
        // A vendor's archive in the file counts, even if packages.origins lacks it.
        let is_chosen = |archive: &_| {
            matches!(sources, Sources::File(_))
                && !official.as_ref().is_some_and(|official| official.allows_archive(archive))
        };
        let foreign: BTreeSet<&str> =
            wanted.keys().map(|(_, other)| *other).filter(|other| other != arch).collect();
        let arches: Vec<&str> = [arch.as_str()].into_iter().chain(foreign).collect();
        let lists_dir = dir.join(format!("apt/{id}-{codename}-{arch}"));
        let fetched = fetch_archive_lists(&lists_dir, sources, &arches, |archive| {
            rules.allows_archive(archive) || is_chosen(archive)
        })
        .await;
        let (lists, mut problems) = fetched.map_err(|error| format_error_chain(&error))?;
        if lists.is_empty() && problems.is_empty() {
            return Err(format!(
                "no source has packages for it that this machine's packages.origins allows: see that setting, or {}",
                files[0].display()
            ));
        }
        let is_security =
            |list: &ArchiveList| rules.has_security_archive(std::slice::from_ref(&list.archive));
        if official.is_some() && problems.is_empty() && !lists.iter().any(is_security) {
            problems.push(format!(
                "no source is the distribution's security archive, so releases lack its fixes; \
                 {} must have all sources, if it exists",
                files.iter().find(|file| file.exists()).unwrap_or(&files[0]).display()
            ));
        }
        let lists = lists.into_iter().map(|list| (is_security(&list), list));
        Ok((Self(lists.map(|(is_security, list)| (list, is_security)).collect()), problems))
    }

    /// Returns each version, with the list that has it.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&ArchiveList, IndexEntry<'_>)> {
        self.0.iter().flat_map(|(list, is_security)| {
            parse_index(&list.text).map(move |mut entry| {
                entry.is_security = *is_security;
                (list, entry)
            })
        })
    }

    /// Returns the list from which `entry` was read, if it is one of these.
    pub(super) fn list_of(&self, entry: &IndexEntry<'_>) -> Option<&ArchiveList> {
        let mut lists = self.0.iter().map(|(list, _)| list);
        lists.find(|list| list.text.as_bytes().as_ptr_range().contains(&entry.name.as_ptr()))
    }
}
