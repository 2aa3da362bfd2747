//! Finds the installed packages that an administrator means by the names in `rebootctl apply`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    deb_version::compare_deb_versions,
    kernel_name::is_kernel_package,
    plan::Plan,
    version::{InstalledPackage, NamedVersion},
};

/// Means the kernel, although Debian and Ubuntu build its packages from sources with other names.
const KERNEL_NAME: &str = "linux";

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedPackages {
    /// The names that match no installed package.
    pub unmatched: BTreeSet<String>,
    /// The binary packages from the sources that the names match.
    pub packages: BTreeSet<String>,
    /// The newest version of each of those sources, once the plan is installed.
    pub versions: BTreeMap<String, String>,
}

impl NamedPackages {
    /// A name matches a package or a source, and means all packages of that source: the fix of
    /// `openssl` is in `libssl3`, which it does not require in the same version.
    #[must_use]
    pub fn find(names: &[String], installed: &[InstalledPackage]) -> Self {
        let (mut found, mut sources) = (Self::default(), BTreeSet::new());
        for name in names {
            let mut matching = installed
                .iter()
                .filter(|InstalledPackage { binary, source }| match name.as_str() {
                    KERNEL_NAME => is_kernel_package(&binary.name),
                    _ => binary.name == *name || source.name == *name,
                })
                .map(|package| &package.source.name)
                .peekable();
            match matching.peek() {
                Some(_) => sources.extend(matching.chain([name])),
                None => _ = found.unmatched.insert(name.clone()),
            }
        }
        for package in installed.iter().filter(|package| sources.contains(&package.source.name)) {
            found.add(&package.binary.name, &package.source);
        }
        found
    }

    /// Adds what `plan` installs from the same sources, and a new kernel.
    pub fn add_plan(&mut self, plan: &Plan) {
        for package in &plan.packages {
            let source = package.source_version();
            if self.versions.contains_key(&source.name) || is_kernel_package(&package.name) {
                self.add(&package.name, &source);
            }
        }
    }

    fn add(&mut self, package: &str, source: &NamedVersion) {
        self.packages.insert(package.to_owned());
        let version = without_rebuild(&source.version);
        let known = self.versions.entry(source.name.clone()).or_insert_with(|| version.to_owned());
        if compare_deb_versions(version, known).is_gt() {
            version.clone_into(known);
        }
    }
}

/// Removes a suffix such as `+b2`, which differs between architectures.
#[must_use]
pub fn without_rebuild(version: &str) -> &str {
    match version.rsplit_once("+b") {
        Some((source, number)) if number.parse::<u32>().is_ok() => source,
        _ => version,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(names: &str, installed: &[(&str, &str, &str)]) -> NamedPackages {
        let package = |(name, version, source): &(&str, &str, &str)| {
            let binary = NamedVersion::new(name, version);
            InstalledPackage { source: binary.source_from_field(source), binary }
        };
        NamedPackages::find(
            &names.split(' ').map(str::to_owned).collect::<Vec<_>>(),
            &installed.iter().map(package).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn a_name_means_its_source_and_a_mistyped_one_is_listed() {
        let found = find(
            "openssl opnessh-server",
            &[
                ("openssl", "3.0-1", ""),
                ("libssl3", "3.0-1+b1", "openssl (3.0-1)"),
                ("acl", "1", ""),
            ],
        );
        assert_eq!(Vec::from_iter(found.packages), ["libssl3", "openssl"]);
        assert_eq!(Vec::from_iter(found.unmatched), ["opnessh-server"]);
        assert_eq!(found.versions["openssl"], "3.0-1");
    }

    #[test]
    fn linux_means_the_kernel() {
        let headers = ("linux-libc-dev", "6.1.195-1", "linux");
        let debian =
            [("linux-image-amd64", "6.1.195-1", "linux-signed-amd64 (6.1.195+1)"), headers];
        let ubuntu = [
            ("linux-generic-hwe-24.04", "6.14.0-9.9", "linux-meta-hwe-6.14"),
            ("linux-image-generic-hwe-24.04", "6.14.0-9.9", "linux-meta-hwe-6.14"),
            ("linux-image-6.14.0-9-generic", "6.14.0-9.9", "linux-signed-hwe-6.14"),
            ("linux-modules-6.14.0-9-generic", "6.14.0-9.9", "linux-hwe-6.14"),
            ("linux-firmware", "1", ""),
        ];
        assert_eq!(
            (find("linux", &debian).packages.len(), find("linux", &ubuntu).packages.len()),
            (2, 4)
        );
        assert_eq!(find("linux", &[headers]).unmatched.len(), 1);
    }
}
