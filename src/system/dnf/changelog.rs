//! Reads changelogs and dependencies from the staged rpm files, to show administrators the details
//! of a plan.

use std::collections::BTreeSet;

use lockkeeper_core::packages::plan::{PackageChange, PlanId};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{PackageChangelog, PackageError, plans};

use super::{changeset::RpmChangeset, program};

/// Maximum length of the changelog that is returned for one package. A full history can be much
/// longer.
const MAX_CHANGELOG_BYTES: usize = 64 * 1024;

/// Reads the new changelog entries from a staged rpm file. Returns `None` if the file is missing or
/// has none.
pub async fn read_changelog(
    layout: &SystemPathLayout,
    id: &PlanId,
    package: &PackageChange,
) -> Result<Option<PackageChangelog>, PackageError> {
    let file =
        RpmChangeset::for_apply(layout, &plans::load_stored_plan(layout, id)?).rpm_path(package);
    if !file.exists() {
        return Ok(None);
    }
    let text = program::rpm_tool_command(layout, "rpm")
        .args(["-qp", "--changelog"])
        .arg(file)
        .output()
        .await?;
    let text = changelog_entries_since(&text, package.from.as_deref());
    Ok(Some(PackageChangelog { text, urgency: None }).filter(|news| !news.text.trim().is_empty()))
}

/// Returns the changelog entries that are newer than version `from`. An entry's first line ends
/// with its version, usually without the epoch and the distribution tag.
fn changelog_entries_since(text: &str, from: Option<&str>) -> String {
    let from = from.map(|from| from.split_once(':').map_or(from, |(_, rest)| rest));
    let is_old = |line: &str| {
        let version = line.strip_prefix("* ").and_then(|line| line.split_whitespace().last());
        version.zip(from).is_some_and(|(version, from)| {
            let version = version.split_once(':').map_or(version, |(_, rest)| rest);
            from.strip_prefix(version).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        })
    };
    let mut kept = String::new();
    for line in text.lines().take_while(|line| !is_old(line)) {
        if kept.len() + line.len() > MAX_CHANGELOG_BYTES || line == "(none)" {
            break;
        }
        kept.push_str(line);
        kept.push('\n');
    }
    kept
}

/// Returns the packages of a staged plan that require or recommend the package `name`, or anything
/// that it provides.
pub async fn staged_rpms_depending_on(
    layout: &SystemPathLayout,
    id: &PlanId,
    name: &str,
) -> Result<Vec<String>, PackageError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let changes = RpmChangeset::for_apply(layout, &plan);
    let is_staged = |package: &&PackageChange| changes.rpm_path(package).exists();
    let target = plan.packages.iter().filter(is_staged).filter(|package| package.name == name);
    let provided =
        query_staged_rpm_metadata(layout, &changes, "[%{PROVIDENAME}\\n]", target.collect())
            .await?;
    let provided: BTreeSet<&str> = provided.lines().chain([name]).collect();
    let others = plan.packages.iter().filter(is_staged).filter(|package| package.name != name);
    let needs = "[%{=NAME}\\t%{REQUIRENAME}\\n][%{=NAME}\\t%{RECOMMENDNAME}\\n]";
    let needs = query_staged_rpm_metadata(layout, &changes, needs, others.collect()).await?;
    let names = needs.lines().filter_map(|line| line.split_once('\t'));
    let names = names.filter(|(_, needed)| provided.contains(needed)).map(|(name, _)| name);
    Ok(names.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect())
}

/// Queries the staged rpm files of `packages` with the rpm query format `format`.
async fn query_staged_rpm_metadata(
    layout: &SystemPathLayout,
    changes: &RpmChangeset,
    format: &str,
    packages: Vec<&PackageChange>,
) -> Result<String, PackageError> {
    if packages.is_empty() {
        return Ok(String::new());
    }
    let files = packages.into_iter().map(|package| changes.rpm_path(package));
    Ok(program::rpm_tool_command(layout, "rpm")
        .args(["-qp", "--qf", format])
        .args(files)
        .output()
        .await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_newer_than_the_installed_version_are_kept() {
        let text = "* Thu Jan 01 2026 A <a@example.com> - 2:1.2-3\n- new\n\n\
                    * Wed Dec 31 2025 A <a@example.com> - 2:1.2-1\n- older\n";
        let first = "* Thu Jan 01 2026 A <a@example.com> - 2:1.2-3\n- new\n\n";
        assert_eq!(changelog_entries_since(text, Some("2:1.2-1.fc39")), first);
        assert_eq!(changelog_entries_since(text, Some("2:1.2-1")), first);
        assert_eq!(changelog_entries_since(text, Some("2:1.2-3")), "");
        assert_eq!(changelog_entries_since(text, Some("2:1.2-11")), text);
        assert_eq!(changelog_entries_since(text, None), text);
        assert_eq!(changelog_entries_since("(none)\n", None), "");
    }
}
