//! Looks up which packages own a file, and which files a package has, with `dpkg-query`.

use std::collections::BTreeMap;

use lockkeeper_host::layout::SystemPathLayout;

use super::{AptError, apt_get};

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
