//! Determines what a node has to change so that nothing of a recalled release is left on it.
//!
//! The node's [journal](ReleaseJournal) is followed backwards from the installed versions. So a package is
//! touched only if a release has changed it, and nobody has changed it since.

use std::collections::BTreeMap;

use lockkeeper_core::packages::{
    deb_version::compare_deb_versions,
    forward_only::only_goes_forward,
    kernel_name::{KernelPart, kernel_release_from_package_name},
    plan::PackageRemoval,
};
use semver::Version;

use super::{
    allowed::AllowedPackages,
    choose::ReleaseDirection,
    journal::{Installation, ReleaseJournal, Undo, UndoTarget},
    release::{NodeSystem, Release, ReleasePackage},
};

/// The releases that a recall takes back.
#[derive(Clone, Debug)]
pub struct UndoneReleases {
    /// The release that the recall names.
    pub back_to: Version,
    /// The recalled release that is installed.
    pub recalled: Version,
    /// The documents of that release and of those in between, as far as the channel has them.
    pub documents: Vec<Release>,
}

/// Follows the packages of a node back in time.
struct Rewind<'a> {
    allowed: &'a AllowedPackages,
    installed: &'a BTreeMap<String, String>,
    /// Each package's architecture, and the version that it has reached.
    earlier: BTreeMap<NameAndForeignArch<'a>, (&'a str, Option<&'a str>)>,
}

type NameAndForeignArch<'a> = (&'a str, Option<&'a str>);

impl<'a> Rewind<'a> {
    fn installed(&self, name: &str, arch: &str) -> Option<&'a str> {
        self.allowed
            .find_same_package(self.installed, &format!("{name}:{arch}"))
            .map(String::as_str)
    }

    /// Takes the package back to `from`, if it is at `to`.
    fn step(&mut self, name: &'a str, arch: &'a str, from: Option<&'a str>, to: Option<&str>) {
        let key = (name, self.allowed.foreign_arch(arch));
        let reached = self.earlier.get(&key).map_or_else(|| self.installed(name, arch), |at| at.1);
        if reached == to {
            self.earlier.insert(key, (arch, from));
        }
    }

    /// Stands in for a missing record: the release counts as the source of those of its versions that are
    /// newer than the allowed release's, and of its kernels that are.
    fn step_by_comparison(&mut self, packages: &'a [ReleasePackage]) {
        let kernels =
            self.allowed.listed().filter_map(|p| kernel_release_from_package_name(&p.name));
        let newest_kernel = kernels.max_by(|one, other| compare_deb_versions(one, other));
        for package in packages {
            let ReleasePackage { name, arch, version, .. } = package;
            let kernel = KernelPart::parse(name).map(|part| part.release).zip(newest_kernel);
            match self.allowed.find_package(&package.name_arch_key()) {
                Some(listed) if is_newer(version, &listed.version) => {
                    self.step(name, arch, Some(&listed.version), Some(version));
                }
                None if kernel.is_some_and(|(kernel, newest)| is_newer(kernel, newest)) => {
                    self.step(name, arch, None, Some(version));
                }
                _ => {}
            }
        }
    }

    /// Without a record and without the release's document, every newer package may have come from it.
    fn step_all_newer(&mut self) {
        for ReleasePackage { name, arch, version, .. } in self.allowed.listed() {
            let newer = self.installed(name, arch).filter(|now| is_newer(now, version));
            if newer.is_some() {
                self.step(name, arch, Some(version), newer);
            }
        }
    }

    fn into_undo(self) -> Undo {
        // A later release may need what the recalled one has added, and conflict with what it has removed.
        let is_back = self.allowed.direction() == ReleaseDirection::Rollback;
        let mut undo = Undo::default();
        for (&(name, _), &(arch, earlier)) in &self.earlier {
            let now = self.installed(name, arch);
            if now == earlier || only_goes_forward(name) || (now.is_none() && !is_back) {
                continue;
            }
            let listed = self.allowed.find_package(&format!("{name}:{arch}"));
            if let (None, Some(version)) = (earlier, now)
                && (listed.is_none() || (is_back && KernelPart::parse(name).is_none()))
            {
                let (name, arch, version) = (name.to_owned(), arch.to_owned(), version.to_owned());
                undo.brought.push(PackageRemoval { name, arch, version });
            }
            let listed =
                listed.filter(|listed| earlier.is_none_or(|own| !is_newer(own, &listed.version)));
            let Some(version) = listed.map(|listed| &*listed.version).or(earlier) else { continue };
            if listed.is_none() || now.is_none_or(|now| is_newer(now, version)) {
                undo.targets.push(UndoTarget {
                    name: name.to_owned(),
                    arch: listed.map_or(arch, |listed| &listed.arch).to_owned(),
                    version: version.to_owned(),
                    installed: now.map(str::to_owned),
                    is_listed: listed.is_some(),
                });
            }
        }
        undo
    }
}

fn is_newer(version: &str, than: &str) -> bool {
    compare_deb_versions(version, than).is_gt()
}

impl AllowedPackages {
    /// Returns what takes the `undone` releases off a node. `installed` has its versions by `name:arch`.
    #[must_use]
    pub fn find_undo(
        &self,
        undone: &UndoneReleases,
        journal: &ReleaseJournal,
        system: &NodeSystem,
        installed: &BTreeMap<String, String>,
    ) -> Undo {
        let mut rewind = Rewind { allowed: self, installed, earlier: BTreeMap::new() };
        // The last installations may be attempts to go back.
        let newest_first =
            journal.installations.iter().rev().skip_while(|known| known.release <= undone.back_to);
        let recorded: Vec<&Installation> =
            newest_first.take_while(|known| known.release > undone.back_to).collect();
        for change in recorded.iter().flat_map(|known| &known.changes) {
            rewind.step(&change.name, &change.arch, change.from.as_deref(), change.to.as_deref());
        }
        // A release in between that has no record was skipped, unless the journal begins after it.
        let begins_later = recorded.len() == journal.installations.len();
        let lacks_record = |version: &Version| {
            if *version == undone.recalled {
                return recorded.iter().all(|known| known.release != *version);
            }
            begins_later && recorded.iter().all(|known| known.release > *version)
        };
        for release in undone.documents.iter().filter(|release| lacks_record(&release.version)) {
            if let Some(set) = release.sets_usable_on_system(system).next() {
                rewind.step_by_comparison(&set.packages);
            }
        }
        let is_lost = undone.documents.iter().all(|release| release.version != undone.recalled);
        if is_lost && lacks_record(&undone.recalled) {
            rewind.step_all_newer();
        }
        rewind.into_undo()
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use lockkeeper_core::packages::plan::{Plan, testing::sample_package_change};

    use super::*;
    use crate::release::tests::{sample_release, sample_release_package};

    /// Parses `a=1 b=2`. The name `k3` stands for the package of kernel 6.1.0-3.
    fn pairs(text: &str) -> impl Iterator<Item = (String, &str)> {
        text.split_whitespace().map(|pair| pair.split_once('=').unwrap()).map(|(name, version)| {
            let kernel = name.strip_prefix('k').map(|abi| format!("linux-image-6.1.0-{abi}-amd64"));
            (kernel.unwrap_or_else(|| name.to_owned()), version)
        })
    }

    fn release(major: u64, packages: &str) -> Release {
        let package = |(name, version): (String, &str)| ReleasePackage {
            name,
            version: version.to_owned(),
            ..sample_release_package()
        };
        let mut release = sample_release(pairs(packages).map(package).collect());
        release.version = Version::new(major, 0, 0);
        release
    }

    /// `a=1>2` is an upgrade, `a=>2` a new package, and `a=1>` a removal.
    fn plan(changes: &str) -> Plan {
        let mut plan = Plan::new(vec![sample_package_change("none", "amd64", None, "1")]).unwrap();
        for (name, versions) in pairs(changes) {
            match versions.split_once('>').unwrap() {
                (from, "") => plan.removes.push(PackageRemoval {
                    name,
                    arch: "amd64".into(),
                    version: from.into(),
                }),
                ("", to) => plan.packages.push(sample_package_change(&name, "amd64", None, to)),
                (from, to) => {
                    plan.packages.push(sample_package_change(&name, "amd64", Some(from), to));
                }
            }
        }
        plan
    }

    /// Release 4 is recalled, back to 2.
    #[test]
    fn only_what_the_undone_releases_have_changed_is_undone() {
        let (two, three, four) =
            ("a=2 b=2 k2=1 grub-pc=2", "a=3 b=3 k3=1", "a=4 b=3 c=4 k1=1 k4=1 grub-pc=4");
        for (case, journal, installed, expected) in [
            ("b is newer by hand", &[(2, "a=1>2"), (4, "a=2>4")][..], "a=4 b=3", "a=2"),
            ("a has changed since", &[(4, "a=2>4")], "a=5", ""),
            ("a was newer before", &[(2, ""), (4, "a=2.5>4")], "a=4", "a=2.5!"),
            ("2 was skipped", &[(1, ""), (4, "a=1>4")], "a=4", "a=2"),
            ("2 does not list c", &[(4, "c=1>4")], "c=4", "c=1!"),
            ("added and removed", &[(4, "c=>4 k4=>1 b=2> d=1>")], "c=4 k4=1", "b=2 d=1! -c -k4"),
            ("2 lists what is added", &[(4, "b=>3 k2=>1")], "b=3 k2=1", "b=2 -b"),
            ("two releases", &[(2, ""), (3, "a=2>3 k3=>1"), (4, "a=3>4")], "a=4 k3=1", "a=2 -k3"),
            ("an earlier recall", &[(3, "b=2>3"), (2, "b=3>2"), (4, "a=2>4")], "a=4 b=3", "a=2"),
            ("half-way back", &[(4, "a=2>4 c=>4"), (2, "a=4>2")], "a=2 b=3 c=4", "-c"),
            ("GRUB", &[(4, "grub-pc=2>4")], "grub-pc=4", ""),
            ("no record", &[], "a=4 b=3.5 c=4 k1=1 k2=1 k4=1", "a=2 -k4"),
            ("no record of 3", &[(4, "a=3>4")], "a=4 b=3 k3=1", "a=2 b=2 -k3"),
        ] {
            let system = NodeSystem {
                distribution: "debian".to_owned(),
                codename: "bookworm".to_owned(),
                arch: "amd64".to_owned(),
                variants: Vec::new(),
            };
            let allowed = AllowedPackages::from_release(
                "stable",
                &release(2, two),
                &system,
                ReleaseDirection::Rollback,
            );
            let mut recorded = ReleaseJournal::default();
            for (second, (major, changes)) in (0..).zip(journal) {
                recorded.record(
                    Version::new(*major, 0, 0),
                    &plan(changes),
                    Timestamp::from_second(second).unwrap(),
                );
            }
            let undone = UndoneReleases {
                back_to: Version::new(2, 0, 0),
                recalled: Version::new(4, 0, 0),
                documents: vec![release(4, four), release(3, three)],
            };
            let installed = pairs(installed)
                .map(|(name, version)| (format!("{name}:amd64"), version.to_owned()));
            let undo = allowed.find_undo(&undone, &recorded, &system, &installed.collect());
            let targets = undo.targets.iter().map(|target| {
                format!(
                    "{}={}{}",
                    target.name,
                    target.version,
                    if target.is_listed { "" } else { "!" }
                )
            });
            let found: Vec<String> = targets
                .chain(undo.brought.iter().map(|package| format!("-{}", package.name)))
                .collect();
            assert_eq!(
                found.join(" ").replace("linux-image-6.1.0-", "k").replace("-amd64", ""),
                expected,
                "{case}"
            );
        }
    }
}
