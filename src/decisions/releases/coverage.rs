//! Compares a node's packages and its plan with a release. A node installs a release only if the plan
//! covers all of it, because nobody has tested a part.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    packages::{
        deb_version::compare_deb_versions,
        forward_only::only_goes_forward,
        kept_back::{KeepBackCode, KeptBackPackage},
        plan::Plan,
    },
    text::{abbreviated_list, counted_with_verb},
};
use semver::Version;

use super::{
    allowed::{AllowedPackages, ReleaseVersionMismatch},
    choose::ReleaseDirection,
    journal::{Installation, Leftover, ReleaseJournal, UndoTarget},
    signed_index::KeptPackages,
};

/// The maximum number of packages that a verdict names.
const MAX_NAMED_PACKAGES: usize = 5;
const NOT_IN_ARCHIVES: &str = "no archive has it";

/// How a node would differ from a release after installing a plan.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReleaseCoverage {
    /// Each package of the release that would be missing, with the reason if it is known.
    pub missing: Vec<String>,
    /// How many packages would be newer than in the release.
    pub newer: usize,
    /// Their names, if they all only go forward, as after a recall.
    pub staying: BTreeSet<String>,
    /// Why the release cannot be installed, and which updates no release brings.
    pub concerns: Vec<Verdict>,
}

impl AllowedPackages {
    /// Compares the release with the `installed` versions (by `name:arch`) as `plan` would leave them.
    /// Packages that the node's own rules hold back are not missing, nor are those that depend on them.
    #[must_use]
    pub fn coverage(
        &self,
        mut installed: BTreeMap<String, String>,
        plan: Option<&Plan>,
        kept_back: &[KeptBackPackage],
    ) -> ReleaseCoverage {
        let unlisted = self.unlisted_packages_verdict(&installed, kept_back);
        self.apply_plan(&mut installed, plan);
        let find_kept = |mismatch: &ReleaseVersionMismatch<'_>| {
            kept_back.iter().find(|kept| self.is_same_package(&package_key(kept), mismatch.package))
        };
        let (newer, mut missing): (Vec<_>, Vec<_>) = self
            .version_mismatches(&installed)
            .into_iter()
            .map(|mismatch| (mismatch, find_kept(&mismatch)))
            .partition(|(mismatch, _)| {
                is_newer(mismatch)
                    && !self.returns_to(mismatch.package, &mismatch.wanted.version)
                    && (self.direction() != ReleaseDirection::Replacement
                        || only_goes_forward(&mismatch.wanted.name))
            });
        let count = missing.len();
        missing.retain(|(mismatch, kept)| !kept.is_some_and(|kept| is_by_own_rule(mismatch, kept)));
        let has_code = |kept: Option<&KeptBackPackage>, code: KeepBackCode| {
            kept.is_some_and(|kept| kept.why.code == code)
        };
        if missing.len() < count {
            missing.retain(|(_, kept)| !has_code(*kept, KeepBackCode::Needs));
        }
        // The canaries have a verdict of their own.
        let awaits_canary = missing.iter().any(|(_, kept)| has_code(*kept, KeepBackCode::Canary));
        let missing: Vec<String> =
            missing.iter().map(|(mismatch, kept)| self.describe_missing(mismatch, *kept)).collect();
        let incomplete = (!missing.is_empty() && !awaits_canary).then(|| {
            let named = missing[..missing.len().min(MAX_NAMED_PACKAGES)].join("; ");
            let remedy = match self.kept {
                _ if !missing.iter().any(|missing| missing.contains(NOT_IN_ARCHIVES)) => "",
                KeptPackages::None => {
                    "; only a release made with --keep-packages outlasts the archives"
                }
                KeptPackages::Untrusted => {
                    "; the channel keeps copies, but only its release key vouches for them"
                }
                KeptPackages::ByReleaseKey(_) | KeptPackages::ByArchives(_) => "",
            };
            let text = format!(
                "{} is not installed, because {} of its packages cannot be: {named}{remedy}",
                self.description(),
                missing.len(),
            );
            Verdict::new(VerdictCode::ReleaseIncomplete, text)
        });
        let concerns = incomplete.into_iter().chain(unlisted).collect();
        let mut staying: BTreeSet<String> =
            newer.iter().map(|(mismatch, _)| mismatch.wanted.name.clone()).collect();
        if !staying.iter().all(|name| only_goes_forward(name)) {
            staying.clear();
        }
        ReleaseCoverage { missing, newer: newer.len(), staying, concerns }
    }

    /// Changes the `installed` versions as `plan` would.
    pub fn apply_plan(&self, installed: &mut BTreeMap<String, String>, plan: Option<&Plan>) {
        for removal in plan.iter().flat_map(|plan| &plan.removes) {
            installed.remove(&format!("{}:{}", removal.name, removal.arch));
        }
        for change in plan.iter().flat_map(|plan| &plan.packages) {
            let key = change.name_arch_key();
            installed.retain(|known, _| !self.is_same_package(known, &key));
            installed.insert(key, change.to.clone());
        }
    }

    fn describe_missing(
        &self,
        mismatch: &ReleaseVersionMismatch<'_>,
        kept: Option<&KeptBackPackage>,
    ) -> String {
        let ReleaseVersionMismatch { package, wanted, .. } = mismatch;
        let why = match kept.filter(|kept| kept.version == wanted.version) {
            Some(kept) => &kept.why.text,
            None if is_newer(mismatch) && !self.requires_downgrade() => {
                "it would be a downgrade, which needs `recall --back-to`"
            }
            None => match self.kept {
                KeptPackages::ByReleaseKey(_) => "apt does not choose it",
                KeptPackages::ByArchives(_) => "none of this machine's archives has signed it",
                KeptPackages::None | KeptPackages::Untrusted => NOT_IN_ARCHIVES,
            },
        };
        format!("{package} {} ({why})", wanted.version)
    }

    /// Returns what `release` leaves of the recalled one, given the versions that are installed `afterwards`.
    #[must_use]
    pub fn leftovers(
        &self,
        release: &Version,
        afterwards: &BTreeMap<String, String>,
        kept_back: &[KeptBackPackage],
    ) -> Vec<Leftover> {
        let leftover = |target: &UndoTarget| {
            let UndoTarget { name, arch, version: wanted, .. } = target;
            let package = format!("{name}:{arch}");
            let version = self.find_same_package(afterwards, &package).cloned();
            let kept = kept_back.iter().find(|kept| kept.name == *name && kept.version == *wanted);
            let why = kept.map_or(NOT_IN_ARCHIVES, |kept| &kept.why.text);
            let text = format!("{name} is not back at {wanted} ({why})");
            (version == target.installed).then(|| Leftover {
                release: release.clone(),
                package,
                version,
                text,
            })
        };
        self.undo.targets.iter().filter_map(leftover).collect()
    }

    /// Returns the packages to which an earlier release has given a newer version than `release` has, as after a recall
    /// without `--back-to`, and those of the `journal`'s leftovers that are newer.
    #[must_use]
    pub fn versions_of_recalled_releases(
        &self,
        release: &Version,
        afterwards: &BTreeMap<String, String>,
        journal: &ReleaseJournal,
    ) -> Vec<Leftover> {
        let leftover = |mismatch: ReleaseVersionMismatch<'_>| {
            let ReleaseVersionMismatch { package, installed, wanted } = mismatch;
            let name = &wanted.name;
            let has_brought = |installation: &&Installation| {
                let mut changes = installation.changes.iter();
                changes
                    .any(|change| change.name == *name && change.to.as_deref() == Some(installed))
            };
            let from = &journal.installations.iter().rfind(has_brought)?.release;
            let is_recalled =
                from < release || journal.leftovers.iter().any(|left| left.package == package);
            (is_newer(&mismatch) && !only_goes_forward(name) && is_recalled).then(|| Leftover {
                release: release.clone(),
                package: package.to_owned(),
                version: Some(installed.to_owned()),
                text: format!(
                    "{name} {installed} from {from} stays until a newer one comes, or you \
                     install {} with apt",
                    wanted.version
                ),
            })
        };
        self.version_mismatches(afterwards).into_iter().filter_map(leftover).collect()
    }

    /// Reports those of the `leftovers` that are still as the recalled release has left them.
    #[must_use]
    pub fn leftovers_verdict(
        &self,
        leftovers: &[Leftover],
        installed: &BTreeMap<String, String>,
    ) -> Option<Verdict> {
        let is_left = |left: &&Leftover| {
            self.find_same_package(installed, &left.package) == left.version.as_ref()
        };
        let texts: Vec<&str> = leftovers.iter().filter(is_left).map(|left| &*left.text).collect();
        (!texts.is_empty()).then(|| {
            let (named, more) = texts.split_at(texts.len().min(MAX_NAMED_PACKAGES));
            let more =
                if more.is_empty() { String::new() } else { format!("; and {} more", more.len()) };
            let named = named.join("; ") + &more;
            let text = format!(
                "{} does not undo all of the recalled release: {named}",
                self.description()
            );
            Verdict::new(VerdictCode::ReleaseRecalled, text)
        })
    }

    /// Reports the installed packages that the release does not list, if any of them has an update.
    fn unlisted_packages_verdict(
        &self,
        installed: &BTreeMap<String, String>,
        kept_back: &[KeptBackPackage],
    ) -> Option<Verdict> {
        let is_unlisted = |package: &str| self.find_package(package).is_none();
        let waiting: Vec<&KeptBackPackage> = kept_back
            .iter()
            .filter(|kept| kept.why.code == KeepBackCode::Release && kept.installed.is_some())
            .filter(|kept| is_unlisted(&package_key(kept)))
            .collect();
        (!waiting.is_empty()).then(|| {
            let text = format!(
                "{} not in {}, {} of them with updates ({} security): {}; a channel's timer \
                 releases them if it has their archive (see `rebootctl channel show` there); \
                 without a timer, give the publisher the output of \
                 `rebootctl channel set` from an updated machine like this one",
                counted_with_verb(
                    installed.keys().filter(|package| is_unlisted(package)).count(),
                    "installed package",
                    ("is", "are")
                ),
                self.description(),
                waiting.len(),
                waiting.iter().filter(|kept| kept.security).count(),
                abbreviated_list(waiting.iter().map(|kept| kept.name.as_str()), MAX_NAMED_PACKAGES)
            );
            Verdict::new(VerdictCode::NotInRelease, text)
        })
    }
}

fn package_key(kept: &KeptBackPackage) -> String {
    format!("{}:{}", kept.name, kept.arch)
}

fn is_newer(mismatch: &ReleaseVersionMismatch<'_>) -> bool {
    compare_deb_versions(mismatch.installed, &mismatch.wanted.version).is_gt()
}

/// Returns whether a hold, a pin or `[packages]` keeps the release's version off this node.
fn is_by_own_rule(mismatch: &ReleaseVersionMismatch<'_>, kept: &KeptBackPackage) -> bool {
    kept.why.code.is_by_admin()
        || (kept.why.code == KeepBackCode::Origin && kept.version == mismatch.wanted.version)
}
