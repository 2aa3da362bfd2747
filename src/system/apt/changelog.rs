//! Reads the changelog entries that a planned package version adds to the installed version.

use lockkeeper_core::packages::{
    deb_version::compare_deb_versions,
    kernel_name::{kernel_flavour, release_of_kernel_part},
    plan::{PackageChange, PlanId},
    version::InstalledPackage,
};
use lockkeeper_host::{boot::running_kernel_release, layout::SystemPathLayout};

use super::{AptError, apt_get, program, repository, source_packages};

/// A changelog can be very long, so it is truncated after about this many bytes.
const MAX_CHANGELOG_BYTES: usize = 64 * 1024;

/// Returns a package's new changelog entries, from the staged .deb or else from the repository's
/// changelog server. Returns `None` if neither has a changelog, or only a link to another
/// package's.
pub async fn read_new_changelog_entries(
    layout: &SystemPathLayout,
    id: &PlanId,
    package: &PackageChange,
) -> Result<Option<String>, AptError> {
    let text = match extract_changelog_from_deb(layout, id, package).await? {
        Some(text) => text,
        None => match download_changelog(layout, package).await? {
            Some(text) => text,
            None => return Ok(None),
        },
    };
    let from = installed_source_version(layout, package).await?;
    Ok(Some(changelog_entries_newer_than(&text, from.as_deref(), MAX_CHANGELOG_BYTES))
        .filter(|text| !text.trim().is_empty()))
}

/// Returns all new changelog entries in a package's staged .deb, without using the network.
pub async fn read_staged_changelog_entries(
    layout: &SystemPathLayout,
    id: &PlanId,
    package: &PackageChange,
) -> Result<String, AptError> {
    let Some(text) = extract_changelog_from_deb(layout, id, package).await? else {
        return Ok(String::new());
    };
    let from = installed_source_version(layout, package).await?;
    Ok(changelog_entries_newer_than(&text, from.as_deref(), usize::MAX))
}

/// Returns the version under which the changelog lists the installed package. That of the binary
/// package may differ, as with `bsdutils` and `libdevmapper`.
async fn installed_source_version(
    layout: &SystemPathLayout,
    package: &PackageChange,
) -> Result<Option<String>, AptError> {
    let Some(from) = &package.from else {
        if release_of_kernel_part(&package.name).is_none() {
            return Ok(None);
        }
        let installed = source_packages::query_installed(layout).await?;
        return Ok(previous_kernel_version(&package.name, &installed, &running_kernel_release()));
    };
    let query = apt_get::dpkg_query_command(layout).args([
        "-W",
        "-f=${Version} ${source:Version}\\n",
        "--",
        &package.name,
    ]);
    let listed = query.run_unchecked().await?.stdout;
    let source =
        listed.lines().find_map(|line| line.strip_prefix(from.as_str())?.strip_prefix(' '));
    Ok(Some(source.unwrap_or(from).to_owned()))
}

/// Returns the version of the kernel that the new `package` succeeds: the running one, or else the
/// newest. Debian signs `6.1.195-1` as `6.1.195+1`, but lists earlier kernels by the former.
fn previous_kernel_version(
    package: &str,
    installed: &[InstalledPackage],
    running: &str,
) -> Option<String> {
    let flavour = kernel_flavour(release_of_kernel_part(package)?);
    let kernels = installed.iter().filter_map(|package| {
        Some((release_of_kernel_part(&package.binary.name)?, &package.binary.version))
    });
    let kernels = kernels.filter(|(release, _)| kernel_flavour(release) == flavour);
    let previous = kernels.max_by(|a, b| {
        (a.0 == running).cmp(&(b.0 == running)).then(compare_deb_versions(a.1, b.1))
    });
    previous.map(|(_, version)| version.clone())
}

/// Extracts the changelog from the staged .deb, at the paths of Debian Policy 12.7.
async fn extract_changelog_from_deb(
    layout: &SystemPathLayout,
    id: &PlanId,
    package: &PackageChange,
) -> Result<Option<String>, AptError> {
    let deb = repository::deb_path(&layout.plan_dir(id), package);
    if !deb.exists() {
        return Ok(None);
    }
    for file in ["changelog.Debian.gz", "changelog.gz"] {
        let path = format!("./usr/share/doc/{}/{file}", package.name);
        let archive =
            program::noninteractive_command(layout, "dpkg-deb").arg("--fsys-tarfile").arg(&deb);
        let member =
            program::noninteractive_command(layout, "tar").args(["-xO", "--occurrence=1", &path]);
        let text = program::noninteractive_command(layout, "gzip").arg("-dc");
        let done =
            archive.spawn_and_pipe_into(member)?.spawn_and_pipe_into(text)?.run_unchecked().await?;
        if done.status.success() && !done.stdout.is_empty() {
            return Ok(Some(done.stdout));
        }
    }
    Ok(None)
}

async fn download_changelog(
    layout: &SystemPathLayout,
    package: &PackageChange,
) -> Result<Option<String>, AptError> {
    let exact = super::installed::name_arch_version_spec(package);
    let command = apt_get::apt_command_with_private_lists(layout, "apt-get");
    let done = command.args(["-qq", "changelog", &exact]).with_network().run_unchecked().await?;
    Ok(done.status.success().then_some(done.stdout))
}

/// Returns the changelog entries that are newer than the version `from`.
fn changelog_entries_newer_than(text: &str, from: Option<&str>, max_bytes: usize) -> String {
    let mut kept = String::new();
    for line in text.lines() {
        let version = line.split_once(" (").and_then(|(_, rest)| rest.split_once(')'));
        let is_heading = !line.starts_with(' ') && version.is_some();
        let old = version.is_some_and(|(version, _)| {
            from.is_some_and(|from| compare_deb_versions(version, from).is_le())
        });
        if (is_heading && old) || kept.len() > max_bytes {
            break;
        }
        kept.push_str(line);
        kept.push('\n');
    }
    kept.truncate(kept.trim_end().len());
    kept
}

/// Returns the highest urgency among changelog entries: `low`, `medium`, `high`, `emergency` or
/// `critical`.
#[must_use]
pub fn highest_changelog_urgency(news: &str) -> Option<String> {
    let urgencies = ["critical", "emergency", "high", "medium", "low"];
    let headings =
        || news.lines().filter(|line| !line.starts_with(' ')).map(str::to_ascii_lowercase);
    let has = |urgency: &&&str| headings().any(|head| head.contains(&format!("urgency={urgency}")));
    urgencies.iter().find(has).map(|urgency| (*urgency).to_owned())
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::version::NamedVersion;

    use super::*;

    #[test]
    fn a_new_kernel_is_compared_with_the_running_one() {
        let installed = [
            ("linux-image-6.1.0-57-amd64", "6.1.192-3"),
            ("linux-image-6.1.0-58-amd64", "6.1.194-1"),
            ("linux-image-6.1.0-99-rt-amd64", "6.1.200-1"),
            ("linux-modules-6.8.0-51-generic", "6.8.0-51.52"),
        ]
        .map(|(name, version)| NamedVersion::new(name, version))
        .map(|binary| InstalledPackage { source: binary.clone(), binary });
        for (new, running, expected) in [
            ("linux-image-6.1.0-59-amd64", "6.1.0-57-amd64", "6.1.192-3"),
            ("linux-image-6.1.0-59-amd64", "6.9.0", "6.1.194-1"),
            ("linux-modules-6.8.0-52-generic", "6.8.0-51-generic", "6.8.0-51.52"),
        ] {
            assert_eq!(previous_kernel_version(new, &installed, running).unwrap(), expected);
        }
    }

    const SAMPLE_CHANGELOG: &str = "\
web (1:2-1+deb12u2) bookworm-security; urgency=high

  * Fix (CVE-2026-1) something.

 -- A <a@example.com>  Mon, 23 Nov 2026 12:00:00 +0000

web (1:2-1+deb12u1) bookworm; urgency=medium

  * Older.

web (1:2-1) unstable; urgency=critical

  * Oldest.
";

    #[test]
    fn only_entries_newer_than_the_installed_version_are_returned() {
        let newer =
            |installed| changelog_entries_newer_than(SAMPLE_CHANGELOG, installed, usize::MAX);
        let found = newer(Some("1:2-1"));
        assert!(found.contains("Older") && !found.contains("Oldest"), "{found}");
        assert_eq!(highest_changelog_urgency(&found).as_deref(), Some("high"));
        assert_eq!(newer(Some("1:2-1+deb12u2")), "");
        // The changelog need not have an entry for the installed version.
        assert_eq!(newer(Some("1:2-1+deb12u1~x")), found);
        assert!(newer(None).contains("Oldest"));
        assert_eq!(highest_changelog_urgency(""), None);
    }
}
