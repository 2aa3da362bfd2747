//! Parses `apt-cache policy` to find out which repositories offer which version of a package.

use std::collections::BTreeMap;

use jiff::civil::Date;
use lockkeeper_core::packages::origin::AptArchiveIdentity;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_selection::{
    security_source::{ArchiveIndex, MARKER_PACKAGE},
    upgrade::ConfiguredArchive,
};

use super::{AptError, apt_get, control::stanza_field, index_targets};

/// apt's priority for installed versions. Repositories with a lower priority never provide updates.
pub(super) const INSTALLED_VERSION_PIN_PRIORITY: i32 = 100;

/// The output of `apt-cache policy` for a set of packages, keyed by apt's name for each package.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyTable(BTreeMap<String, PackagePolicy>);

/// The candidate and the available versions of one package.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct PackagePolicy {
    installed: Option<String>,
    candidate: Option<String>,
    /// The highest repository priority for the package, and the newest version with that priority.
    best: Option<(i32, String)>,
    /// The repositories that offer each version. dpkg's status file does not count as a repository.
    versions: BTreeMap<String, Vec<AptArchiveIdentity>>,
}

/// Runs `apt-cache policy` on the private lists for the packages in `names`, each given as
/// `name:arch`.
pub(crate) async fn query_apt_policy(
    layout: &SystemPathLayout,
    names: impl Iterator<Item = String>,
) -> Result<PolicyTable, AptError> {
    let files = query_configured_archives(layout).await?;
    Ok(parse_apt_policy_table(&run_apt_cache_policy(layout, names).await?, &files))
}

/// Returns the repositories in the private lists, keyed by apt's description of each.
pub async fn query_configured_archives(
    layout: &SystemPathLayout,
) -> Result<BTreeMap<String, ConfiguredArchive>, AptError> {
    Ok(parse_policy_package_files(&run_apt_cache_policy(layout, std::iter::empty()).await?))
}

/// Returns the indexes that apt takes packages from. For a source with `Snapshot:`, apt also downloads the live
/// archive's index, which is not among them.
pub(crate) async fn query_archive_indexes(
    layout: &SystemPathLayout,
) -> Result<Vec<ArchiveIndex>, AptError> {
    let files = query_configured_archives(layout).await?;
    let marker = run_apt_cache_policy(layout, std::iter::once(MARKER_PACKAGE.to_owned())).await?;
    let marker =
        parse_apt_policy_table(&marker, &files).0.remove(MARKER_PACKAGE).unwrap_or_default();
    let targets = index_targets::query_index_targets(layout).await?.unwrap_or_default();
    let index = |(name, archive): (String, ConfiguredArchive)| {
        let target = targets
            .iter()
            .find(|target| name.starts_with(&target.name) && target.is_named_in(&name));
        let release = target.and_then(index_targets::IndexTarget::read_release_file);
        let offered =
            marker.versions.iter().filter(|(_, archives)| archives.contains(&archive.release));
        ArchiveIndex {
            published: release.as_deref().and_then(parse_release_date),
            marker_versions: offered.map(|(version, _)| version.clone()).collect(),
            archive,
        }
    };
    Ok(files.into_iter().map(index).collect())
}

/// Reads only the day of `Date: Thu, 25 Apr 2024  9:10:33 UTC`, because archives differ in how they write the time.
fn parse_release_date(release: &str) -> Option<Date> {
    let words = stanza_field(release, "Date")?.rsplit(',').next()?.split_whitespace();
    Date::strptime("%d %b %Y", words.take(3).collect::<Vec<_>>().join(" ")).ok()
}

async fn run_apt_cache_policy(
    layout: &SystemPathLayout,
    names: impl Iterator<Item = String>,
) -> Result<String, AptError> {
    let policy = apt_get::apt_command_with_private_lists(layout, "apt-cache").arg("policy");
    apt_get::run_apt(policy.args(names), "looking up where packages come from").await
}

impl PolicyTable {
    /// Returns the repositories that offer a package version.
    #[must_use]
    pub fn archives_offering_version(
        &self,
        name: &str,
        arch: &str,
        version: &str,
    ) -> &[AptArchiveIdentity] {
        let versions = self.find_package_policy(name, arch).map(|package| &package.versions);
        versions.and_then(|versions| versions.get(version)).map_or(&[], Vec::as_slice)
    }

    /// Returns the versions that apt knows of a package, except the installed one.
    pub(crate) fn uninstalled_versions(
        &self,
        name: &str,
        arch: &str,
    ) -> impl Iterator<Item = &String> {
        self.find_package_policy(name, arch).into_iter().flat_map(|package| {
            package.versions.keys().filter(|version| package.installed.as_ref() != Some(version))
        })
    }

    /// Returns the version that apt would install.
    #[must_use]
    pub(crate) fn candidate(&self, name: &str, arch: &str) -> Option<&str> {
        self.find_package_policy(name, arch)?.candidate.as_deref()
    }

    /// Returns the version that apt would install if the package itself had no pin.
    #[must_use]
    pub(crate) fn unpinned_candidate(&self, name: &str, arch: &str) -> Option<&str> {
        self.find_package_policy(name, arch)?.best.as_ref().map(|(_, version)| version.as_str())
    }

    /// Looks up a package by `name:arch`, then by `name`, because apt omits the native architecture
    /// and `all`.
    fn find_package_policy(&self, name: &str, arch: &str) -> Option<&PackagePolicy> {
        self.0.get(&format!("{name}:{arch}")).or_else(|| self.0.get(name))
    }
}

/// Parses the "Package files" section of `apt-cache policy` into each repository's priority and
/// release fields. If a repository repeats a field, all its release fields are ignored.
fn parse_policy_package_files(text: &str) -> BTreeMap<String, ConfiguredArchive> {
    let mut found: BTreeMap<String, ConfiguredArchive> = BTreeMap::new();
    let mut file = String::new();
    for line in text.lines().take_while(|line| !line.starts_with("Pinned packages")) {
        let words = line.trim_start();
        let source = found.get_mut(&file);
        if let (Some(fields), Some(source)) = (words.strip_prefix("release "), source) {
            let (release, version) = parse_release_fields(fields).unwrap_or_default();
            *source = ConfiguredArchive { release, version, priority: source.priority };
        } else if let Some(site) = words.strip_prefix("origin ") {
            if let Some(source) = found.get_mut(&file) {
                site.clone_into(&mut source.release.site);
            }
        } else if let Some((priority, name)) = split_priority(words) {
            name.clone_into(&mut file);
            found.insert(
                file.clone(),
                ConfiguredArchive { priority, ..ConfiguredArchive::default() },
            );
        }
    }
    // Drop dpkg's status file, which apt lists as the suite `now`.
    found.retain(|_, source| source.release.suite != "now");
    for (name, source) in &mut found {
        name.split(' ').next().unwrap_or_default().clone_into(&mut source.release.base);
        if source.release.site.is_empty() {
            source.release.site = index_targets::repository_host_names(&source.release.base);
        }
    }
    found
}

/// Splits a line of `apt-cache policy` into its leading priority and the rest.
fn split_priority(words: &str) -> Option<(i32, &str)> {
    let (priority, rest) = words.split_once(' ')?;
    Some((priority.parse().ok()?, rest.trim_start()))
}

/// Parses release fields such as `v=12,o=Debian,a=stable,n=bookworm,l=Debian,c=main,b=amd64` into
/// the release and its version. A value may contain commas.
fn parse_release_fields(text: &str) -> Option<(AptArchiveIdentity, String)> {
    let mut fields: BTreeMap<char, String> = BTreeMap::new();
    let mut last = None;
    for part in text.split(',') {
        let mut letters = part.chars();
        let key = letters.next().filter(|key| "voanlcb".contains(*key));
        match (key, letters.next(), last) {
            (Some(key), Some('='), _) => {
                if fields.insert(key, letters.as_str().to_owned()).is_some() {
                    return None;
                }
                last = Some(key);
            }
            (_, _, Some(key)) => {
                let value = fields.entry(key).or_default();
                value.push(',');
                value.push_str(part);
            }
            (_, _, None) => return None,
        }
    }
    let mut take = |key| fields.remove(&key).unwrap_or_default();
    let version = take('v');
    let release = AptArchiveIdentity {
        origin: take('o'),
        label: take('l'),
        suite: take('a'),
        codename: take('n'),
        component: take('c'),
        site: String::new(),
        base: String::new(),
    };
    Some((release, version))
}

fn parse_apt_policy_table(text: &str, files: &BTreeMap<String, ConfiguredArchive>) -> PolicyTable {
    let mut table = PolicyTable::default();
    let (mut name, mut version) = (String::new(), String::new());
    for line in text.lines() {
        if !line.starts_with(' ') {
            line.trim_end_matches(':').clone_into(&mut name);
            continue;
        }
        let package = table.0.entry(name.clone()).or_default();
        if let Some(installed) = line.strip_prefix("  Installed: ") {
            package.installed = Some(installed.to_owned());
        } else if let Some(candidate) = line.strip_prefix("  Candidate: ") {
            package.candidate = Some(candidate.to_owned()).filter(|version| version != "(none)");
        } else if let Some(rest) = line
            .strip_prefix(" *** ")
            .or_else(|| line.strip_prefix("     "))
            .filter(|rest| !rest.starts_with(' '))
        {
            rest.split(' ').next().unwrap_or_default().clone_into(&mut version);
            package.versions.entry(version.clone()).or_default();
        } else if let Some((priority, file)) = split_priority(line.trim_start())
            && let Some(source) = files.get(file)
        {
            package.versions.entry(version.clone()).or_default().push(source.release.clone());
            // apt lists the newest version first, so only a higher priority replaces the best
            // version.
            let better = package.best.as_ref().is_none_or(|(best, _)| *best < priority);
            if better && priority >= INSTALLED_VERSION_PIN_PRIORITY {
                package.best = Some((priority, version.clone()));
            }
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY_PACKAGE_FILES_OUTPUT: &str = "\
Package files:
 100 /var/lib/dpkg/status
     release a=now
 500 http://deb.example.com/debian-security bookworm-security/main amd64 Packages
     release v=12,o=Debian,a=oldstable-security,n=bookworm-security,l=Debian-Security,c=main,b=amd64
     origin deb.example.com
 -10 http://deb.example.com/debian bookworm/main amd64 Packages
     release v=12.15,o=Debian,a=oldstable,n=bookworm,l=Debian,c=main,b=amd64
     origin deb.example.com
 500 file:/srv/lab ./ Packages
     release o=Lab, Inc,l=Lab,c=
     origin
 500 https://two.example.com ./ Packages
     release o=A,l=x,o=Debian,c=
     origin two.example.com
Pinned packages:
     bash -> 5 with priority 990
";

    const POLICY_PACKAGES_OUTPUT: &str = "\
bash:
  Installed: 5.2-2+b8
  Candidate: 5.2-2+b13
  Version table:
     5.2-2+b13 500 (phased 10%)
        500 http://deb.example.com/debian bookworm/main amd64 Packages
        500 http://deb.example.com/debian-security bookworm-security/main amd64 Packages
 *** 5.2-2+b8 100
        100 /var/lib/dpkg/status
libc6:i386:
  Installed: (none)
  Candidate: (none)
  Version table:
     1:2 -1
         -1 file:/srv/lab ./ Packages
";

    #[test]
    fn each_version_lists_the_repositories_that_offer_it() {
        let table = parse_apt_policy_table(
            POLICY_PACKAGES_OUTPUT,
            &parse_policy_package_files(POLICY_PACKAGE_FILES_OUTPUT),
        );
        let codenames = |version: &str| -> Vec<&str> {
            let releases = table.archives_offering_version("bash", "amd64", version);
            releases.iter().map(|release| release.codename.as_str()).collect()
        };
        assert_eq!(codenames("5.2-2+b13"), ["bookworm", "bookworm-security"]);
        assert_eq!(
            codenames("5.2-2+b8"),
            Vec::<&str>::new(),
            "dpkg's status file is not a repository"
        );
        assert_eq!(codenames("6"), Vec::<&str>::new());
        assert_eq!(table.candidate("bash", "amd64"), Some("5.2-2+b13"));
        assert_eq!(table.candidate("libc6", "i386"), None);
        let [lab] = table.archives_offering_version("libc6", "i386", "1:2") else {
            panic!("{table:?}")
        };
        assert_eq!((lab.origin.as_str(), lab.site.as_str()), ("Lab, Inc", ""));
    }

    #[test]
    fn unpinned_candidate_is_the_newest_version_with_the_highest_priority() {
        let archive = "http://deb.example.com/debian bookworm/main amd64 Packages";
        let security =
            "http://deb.example.com/debian-security bookworm-security/main amd64 Packages";
        let text = format!(
            "a:\n  Candidate: 2\n     4 -1\n        100 {archive}\n     3 -1\n        500 {security}\n     \
             2 990\n        500 {archive}\n *** 1 100\n        100 /var/lib/dpkg/status\n"
        );
        let table =
            parse_apt_policy_table(&text, &parse_policy_package_files(POLICY_PACKAGE_FILES_OUTPUT));
        assert_eq!(table.unpinned_candidate("a", "amd64"), Some("3"));
        assert_eq!(table.unpinned_candidate("b", "amd64"), None);
    }

    #[test]
    fn release_with_a_repeated_field_is_ignored() {
        let files = parse_policy_package_files(POLICY_PACKAGE_FILES_OUTPUT);
        let two = &files["https://two.example.com ./ Packages"].release;
        assert_eq!((two.origin.as_str(), two.site.as_str()), ("", "two.example.com"));
        assert_eq!(files.len(), 4);
        let debian = &files["http://deb.example.com/debian bookworm/main amd64 Packages"];
        assert_eq!((debian.version.as_str(), debian.priority), ("12.15", -10));
        assert_eq!(parse_release_fields("x"), None);
    }
}
