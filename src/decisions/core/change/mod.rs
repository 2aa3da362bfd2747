//! Describes an update of any kind in the terms that the rules need.

use serde::{Deserialize, Serialize};

pub use self::kind::{ChangeKind, Restarts};
use crate::{
    digest::is_sha256,
    image_name::short_image_id,
    packages::{
        kept_back::{IMAGE_ARCH, KeepBackReason, KeptBackPackage},
        plan::{PackageInclusionReason, Plan, PlanId},
        version::NamedVersion,
    },
    text,
};

pub(crate) mod kind;
pub mod offer;
mod stored;

/// The [`Change::name`] of all packages, and of a system image.
pub const SYSTEM: &str = "packages";
/// The name under which the quarantine has a whole release.
pub const RELEASE_NAME: &str = "release";

/// Versions that are installed together, and go back together.
///
/// Packages and system images are stored as a [`Plan`], and described by this type only in memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Change {
    pub id: PlanId,
    pub kind: ChangeKind,
    /// What is changed, such as `Compose project shop`. A change discards the rollback of the last
    /// one with its name.
    pub name: String,
    #[serde(rename = "images")]
    pub items: Vec<ChangeItem>,
    /// The channel's release that the items make up.
    #[serde(skip)]
    pub release: Option<String>,
    /// Says which data it converts, if any. It is then never rolled back automatically.
    pub converts: Option<String>,
    /// The user whose rootless containers it changes.
    pub owner: Option<String>,
}

/// One package, image or snap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ChangeItem {
    #[serde(rename = "reference")]
    pub name: String,
    /// The version as this machine's own tools name it. Empty if the item is added.
    pub old: String,
    /// Empty if the item is removed.
    pub new: String,
    /// The digest by which the whole fleet knows the old version, if that is not `old`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_digest: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_digest: Option<String>,
    /// The workloads that run it, named as in health reports, if they are known beforehand.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarts: Vec<String>,
    /// Only a package has this and the following fields.
    #[serde(skip)]
    pub arch: Option<String>,
    #[serde(skip)]
    pub source: Option<NamedVersion>,
    #[serde(skip)]
    pub security: bool,
}

impl ChangeItem {
    #[must_use]
    pub fn new(name: &str, old: &str, new: &str) -> Self {
        Self { name: name.to_owned(), old: old.to_owned(), new: new.to_owned(), ..Self::default() }
    }

    #[must_use]
    pub fn arch(&self) -> &str {
        self.arch.as_deref().unwrap_or(IMAGE_ARCH)
    }

    /// Returns the new version as the whole fleet knows it.
    #[must_use]
    pub fn version(&self) -> NamedVersion {
        NamedVersion::new(&self.name, self.new_digest.as_ref().unwrap_or(&self.new))
    }

    /// Returns the name under which ages and canaries list this item's `version`. An image is the same under any name.
    #[must_use]
    pub fn key(&self, version: &str) -> String {
        format!("{}:{}", if is_sha256(version) { version } else { &self.name }, self.arch())
    }

    /// Returns the version that is quarantined if this item has failed.
    #[must_use]
    pub fn suspect(&self) -> NamedVersion {
        self.source.clone().unwrap_or_else(|| self.version())
    }

    /// Returns each name that the new version may have in the quarantine.
    #[must_use]
    pub fn spellings(&self) -> [NamedVersion; 2] {
        [self.suspect(), NamedVersion::new(&self.name, &self.new)]
    }

    /// Returns the old and the new version as commands print them.
    #[must_use]
    pub fn shown_versions(&self) -> [Option<String>; 2] {
        [(&self.old, &self.old_digest), (&self.new, &self.new_digest)].map(|(version, digest)| {
            let shown = if is_sha256(version) {
                short_image_id(digest.as_ref().unwrap_or(version))
            } else {
                version
            };
            (!shown.is_empty()).then(|| shown.to_owned())
        })
    }

    /// Returns `None` for an item that is removed. Projects share images, so an image's row names its `change`.
    #[must_use]
    pub fn kept_back(&self, change: &str, why: &KeepBackReason) -> Option<KeptBackPackage> {
        let ([installed, version], mut why) = (self.shown_versions(), why.clone());
        if is_sha256(&self.new) {
            why.text = why.text.after(format!("{change}: "));
        }
        let (name, arch, security) = (self.name.clone(), self.arch().to_owned(), self.security);
        Some(KeptBackPackage { name, arch, installed, version: version?, why, security })
    }
}

impl Change {
    #[must_use]
    pub fn new(
        kind: ChangeKind,
        name: String,
        items: Vec<ChangeItem>,
        converts: Option<String>,
    ) -> Self {
        let lines = items.iter().map(|item| format!("{name} {}={}\n", item.name, item.new));
        Self {
            id: PlanId::from_lines(lines.collect()),
            kind,
            name,
            items,
            release: None,
            converts,
            owner: None,
        }
    }

    /// Describes the change: `Compose project shop: web:1, redis:7`, or `snap lxd: revision 2`.
    #[must_use]
    pub fn summary(&self) -> String {
        match &self.items[..] {
            [only] if !is_sha256(&only.new) => {
                format!("{}: {} {}", self.name, self.kind.noun(), only.new)
            }
            items => format!(
                "{}: {}",
                self.name,
                text::abbreviated_list(items.iter().map(|item| &*item.name), 3)
            ),
        }
    }

    /// Returns whether `other` has the same new versions, and the same risk.
    #[must_use]
    pub fn is_same_as(&self, other: &Self) -> bool {
        (&self.id, &self.converts) == (&other.id, &other.converts)
    }

    /// Returns whether a person means this change by `name`: its id, its name or a word of that, an item, or a
    /// unit or container that it restarts.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        let short = |word: &str| {
            word.trim_end_matches(".service").trim_end_matches(".container").to_owned()
        };
        let workloads = self.items.iter().flat_map(|item| &item.restarts);
        let words = workloads.chain([&self.name]).flat_map(|text| text.split([' ', ',']));
        let items = self.items.iter().map(|item| &*item.name);
        !name.is_empty()
            && words
                .chain(items)
                .chain([&*self.name, self.id.as_str(), self.id.short()])
                .any(|word| short(word) == short(name))
    }

    /// Returns the reason for a cycle that installs only this change.
    #[must_use]
    pub fn job_reason(&self) -> String {
        format!("{} {}", self.kind.job_words(), self.summary())
    }

    /// Returns the item that the `workload` runs.
    #[must_use]
    pub fn item_restarting(&self, workload: &str) -> Option<&ChangeItem> {
        self.items.iter().find(|item| item.restarts.iter().any(|restarted| restarted == workload))
    }

    /// Returns the items that have a new version.
    pub fn installed_items(&self) -> impl Iterator<Item = &ChangeItem> {
        self.items.iter().filter(|item| !item.new.is_empty())
    }

    pub(crate) fn release_version(&self) -> Option<NamedVersion> {
        self.release.as_ref().map(|version| NamedVersion::new(RELEASE_NAME, version))
    }

    /// Returns the versions that the change puts into service. Packages are named as binary packages,
    /// because a machine with only the library of a source does not try its server.
    pub fn versions(&self) -> impl Iterator<Item = NamedVersion> {
        self.release_version().into_iter().chain(self.installed_items().map(ChangeItem::version))
    }

    /// Returns what to quarantine if the change is bad, and no item is known to be the cause. A release
    /// stands for its packages, which a corrected release may share. New dependencies are left out,
    /// because they come only with another package, whose next version may need them too.
    #[must_use]
    pub fn suspects(&self) -> Vec<NamedVersion> {
        let is_own_suspect = |item: &&ChangeItem| {
            item.arch.is_none() || (self.release.is_none() && !item.old.is_empty())
        };
        let items = self.installed_items().filter(is_own_suspect).map(ChangeItem::suspect);
        self.release_version().into_iter().chain(items).collect()
    }

    /// Returns each name that the change's versions may have in the quarantine.
    pub(crate) fn spellings(&self) -> impl Iterator<Item = NamedVersion> {
        self.release_version()
            .into_iter()
            .chain(self.installed_items().flat_map(ChangeItem::spellings))
    }

    /// Returns whether some of its items can be installed without the others.
    pub(crate) fn is_divisible(&self) -> bool {
        self.kind == ChangeKind::Packages && self.release.is_none()
    }

    /// Lists every new version as kept back for the reason `why`.
    #[must_use]
    pub fn kept_back(&self, why: &KeepBackReason) -> Vec<KeptBackPackage> {
        self.items.iter().filter_map(|item| item.kept_back(&self.name, why)).collect()
    }
}

impl From<&Plan> for Change {
    fn from(plan: &Plan) -> Self {
        let installed = plan.packages.iter().map(|package| ChangeItem {
            arch: Some(package.arch.clone()),
            source: package.source.clone(),
            security: package.inclusion_reason() == PackageInclusionReason::Security,
            ..ChangeItem::new(
                &package.name,
                package.from.as_deref().unwrap_or_default(),
                &package.to,
            )
        });
        let removed = plan.removes.iter().map(|package| ChangeItem {
            arch: Some(package.arch.clone()),
            ..ChangeItem::new(&package.name, &package.version, "")
        });
        let image = plan.image.iter().map(|image| ChangeItem {
            new_digest: Some(image.sha256.clone()),
            ..ChangeItem::new("system-image", "", &image.version)
        });
        Self {
            id: plan.id.clone(),
            kind: plan.kind(),
            name: SYSTEM.to_owned(),
            items: installed.chain(removed).chain(image).collect(),
            release: plan.release.clone(),
            converts: plan.converts.first().map(ToString::to_string),
            owner: None,
        }
    }
}
