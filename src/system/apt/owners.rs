//! Looks up which packages own a file, and which files and dependencies a package has, with `dpkg-query`.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_host::layout::SystemPathLayout;

use super::{AptError, apt_get, control::dependency_package_names};

/// Maps each of `files` to the packages that own it. Files that no package owns are omitted.
pub async fn find_packages_owning_files(
    layout: &SystemPathLayout,
    files: &[String],
) -> Result<BTreeMap<String, Vec<String>>, AptError> {
    // dpkg knows a file by its path in the package, which may or may not start with /usr, so search
    // by pattern.
    let patterns = files.iter().map(|file| format!("*{}", escape_glob(without_usr(file))));
    let done = apt_get::dpkg_query_command(layout).arg("-S").args(patterns).run_unchecked().await?;
    Ok(parse_dpkg_search_output(&done.stdout, files))
}

/// Returns the files and directories of installed packages. Fails if one is not installed.
pub(super) async fn list_package_files(
    layout: &SystemPathLayout,
    packages: &[String],
) -> Result<Vec<String>, AptError> {
    let listed = apt_get::dpkg_query_command(layout).arg("-L").args(packages).output().await?;
    // A diversion adds a line such as "diverted by dash to: /bin/sh.distrib".
    Ok(listed.lines().filter_map(|line| Some(line[line.find('/')?..].to_owned())).collect())
}

/// Adds to `packages` all installed ones that they depend on, directly or not.
pub(super) async fn find_dependencies(
    layout: &SystemPathLayout,
    packages: BTreeSet<String>,
) -> Result<BTreeSet<String>, AptError> {
    let relations =
        apt_get::query_dpkg(layout, "${Package},${Provides}\t${Pre-Depends},${Depends}\n").await?;
    Ok(with_dependencies(packages, &relations))
}

/// Each line of `relations` has a package and what it provides, a tab, and what it depends on.
fn with_dependencies(mut names: BTreeSet<String>, relations: &str) -> BTreeSet<String> {
    loop {
        let count = names.len();
        for (provided, needed) in relations.lines().filter_map(|line| line.split_once('\t')) {
            if dependency_package_names(provided).any(|name| names.contains(name)) {
                let own = dependency_package_names(provided).take(1);
                names.extend(own.chain(dependency_package_names(needed)).map(str::to_owned));
            }
        }
        if names.len() == count {
            return names;
        }
    }
}

fn without_usr(file: &str) -> &str {
    file.strip_prefix("/usr").filter(|rest| rest.starts_with('/')).unwrap_or(file)
}

fn escape_glob(text: &str) -> String {
    let special = |c: char| matches!(c, '*' | '?' | '[' | ']' | '\\');
    text.chars().flat_map(|c| special(c).then_some('\\').into_iter().chain([c])).collect()
}

/// Parses lines of `dpkg-query -S` such as `nginx-core, nginx-light: /usr/sbin/nginx`.
fn parse_dpkg_search_output(output: &str, files: &[String]) -> BTreeMap<String, Vec<String>> {
    let mut owners: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (names, path) in output.lines().filter_map(|line| line.split_once(": /")) {
        let path = format!("/{path}");
        for file in files.iter().filter(|file| without_usr(file) == without_usr(&path)) {
            let names =
                names.split(", ").map(|name| name.split(':').next().unwrap_or(name).to_owned());
            owners.entry(file.clone()).or_default().extend(names);
        }
    }
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_followed_through_virtual_packages_and_cycles() {
        let relations =
            "lib,\t,impl\nimpl,api (= 2)\tlib:any (>= 1),\napp,\t,api | other\nless,\t,lib\n";
        let found = with_dependencies(["app".to_owned()].into(), relations);
        assert_eq!(Vec::from_iter(found), ["api", "app", "impl", "lib", "other"]);
    }

    #[test]
    fn owner_is_found_with_and_without_the_usr_prefix() {
        let files = ["/usr/lib/systemd/system/a.service", "/sbin/b", "/opt/c"].map(str::to_owned);
        let output = "a:amd64, a-more: /lib/systemd/system/a.service\nb: /usr/sbin/b\n\
                    diversion by b from: /usr/sbin/b\nother: /x/usr/sbin/b\n";
        let found = parse_dpkg_search_output(output, &files);
        assert_eq!(found["/usr/lib/systemd/system/a.service"], ["a", "a-more"]);
        assert!(
            found["/sbin/b"].contains(&"b".to_owned())
                && !found["/sbin/b"].contains(&"other".to_owned())
        );
        assert!(!found.contains_key("/opt/c"));
        assert_eq!(escape_glob("/a[1]*\\"), "/a\\[1\\]\\*\\\\");
    }
}
