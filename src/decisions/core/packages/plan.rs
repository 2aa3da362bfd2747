//! Defines [`Plan`], the exact set of package versions (or the system image) of one update, and its
//! content-derived id.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{deb_version::compare_deb_versions, kernel_name::KernelPart, version::NamedVersion};
use crate::{
    change::kind::ChangeKind,
    digest::{encode_hex, is_sha256},
    text::counted,
};

/// Identity of a plan: the SHA-256 of its canonical set, 64 lower-case hex digits.
///
/// Distribution archives have no release version, so the digest serves as one: two nodes install
/// the same update exactly when their plan ids are equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PlanId(String);

/// A string that is not a valid plan id (64 lower-case hex digits).
#[derive(Debug, thiserror::Error)]
#[error("\"{0}\" is not a plan id (64 lower-case hex digits)")]
pub struct BadPlanId(String);

impl PlanId {
    /// Computes the id of a set of package changes and removals. Their order does not matter.
    #[must_use]
    pub fn from_packages(packages: &[PackageChange], removes: &[PackageRemoval]) -> Self {
        let changes =
            packages.iter().map(|p| format!("{}:{}={} {}\n", p.name, p.arch, p.to, p.sha256));
        let removes = removes.iter().map(|p| format!("{}:{}-{}\n", p.name, p.arch, p.version));
        Self::from_lines(changes.chain(removes).collect())
    }

    pub(crate) fn from_lines(mut lines: Vec<String>) -> Self {
        lines.sort();
        Self(encode_hex(&Sha256::digest(lines.concat())))
    }

    /// Computes the id of a plan that installs a system image.
    #[must_use]
    pub fn from_image(image: &SystemImage) -> Self {
        let SystemImage { version, sha256, size } = image;
        Self(encode_hex(&Sha256::digest(format!("image {version} {sha256} {size}\n"))))
    }

    /// Parses a plan id from untrusted text, which must be 64 lower-case hex digits.
    pub fn parse(text: &str) -> Result<Self, BadPlanId> {
        if is_sha256(text) { Ok(Self(text.to_owned())) } else { Err(BadPlanId(text.to_owned())) }
    }

    /// Returns all 64 digits of the plan id.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the first twelve digits of the plan id, for display.
    #[must_use]
    pub fn short(&self) -> &str {
        &self.0[..12]
    }
}

impl fmt::Display for PlanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for PlanId {
    type Error = BadPlanId;
    fn try_from(text: String) -> Result<Self, BadPlanId> {
        Self::parse(&text)
    }
}

impl From<PlanId> for String {
    fn from(id: PlanId) -> Self {
        id.0
    }
}

/// A package that a plan installs or upgrades.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PackageChange {
    /// Binary package name, without architecture.
    pub name: String,
    /// Debian architecture (`amd64`, `all`, …).
    pub arch: String,
    /// Version installed now; `None` for a new dependency.
    pub from: Option<String>,
    /// Version the plan installs.
    pub to: String,
    /// SHA-256 of the .deb as the signed index gives it, lower-case hex.
    pub sha256: String,
    /// Size of the .deb in bytes.
    pub size: u64,
    /// The archive that the package comes from, as apt names it
    /// (`Debian-Security:12/stable-security`).
    pub origin: String,
    /// The source package of the new version. Plans of dnf and of version 0.2 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<NamedVersion>,
}

/// A package that a plan removes. Its configuration files are kept.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackageRemoval {
    /// Binary package name, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// Version installed now.
    pub version: String,
}

impl PackageRemoval {
    /// Returns the change that reinstalls the removed package, with an empty digest and size.
    #[must_use]
    pub fn reinstall_change(&self) -> PackageChange {
        PackageChange {
            name: self.name.clone(),
            arch: self.arch.clone(),
            from: None,
            to: self.version.clone(),
            sha256: String::new(),
            size: 0,
            origin: String::new(),
            source: None,
        }
    }
}

impl fmt::Display for PackageRemoval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.version)
    }
}

/// Why a package is in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackageInclusionReason {
    /// The new version comes from a security archive.
    Security,
    /// The new version is an ordinary update.
    Update,
    /// The package returns to an older version, after a recall.
    Downgrade,
    /// The package is a new dependency of another package in the plan.
    Needed,
}

impl PackageInclusionReason {
    /// Returns the name of the reason as it is shown to users.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Security => "security",
            Self::Update => "update",
            Self::Downgrade => "downgrade",
            Self::Needed => "needed",
        }
    }
}

impl PackageChange {
    #[must_use]
    pub fn name_arch_key(&self) -> String {
        format!("{}:{}", self.name, self.arch)
    }

    /// Returns the source of the new version, or that version itself if its source is unknown.
    #[must_use]
    pub fn source_version(&self) -> NamedVersion {
        self.source.clone().unwrap_or_else(|| NamedVersion::new(&self.name, &self.to))
    }

    /// Returns why the package is in the plan. Debian's and Ubuntu's security archives are
    /// recognized by "security" in their names.
    #[must_use]
    pub fn inclusion_reason(&self) -> PackageInclusionReason {
        let Some(from) = &self.from else { return PackageInclusionReason::Needed };
        // The versions of dnf, which names no source, have another order.
        if self.source.is_some() && compare_deb_versions(from, &self.to).is_gt() {
            PackageInclusionReason::Downgrade
        } else if self.origin.to_ascii_lowercase().contains("security") {
            PackageInclusionReason::Security
        } else {
            PackageInclusionReason::Update
        }
    }

    /// Returns whether updating this package probably needs a reboot (see [`is_package_in_use_until_reboot`]).
    /// This is only a forecast for display: after the update, the reboot evidence decides.
    #[must_use]
    pub fn likely_needs_reboot(&self) -> bool {
        is_package_in_use_until_reboot(&self.name)
    }
}

/// Returns whether the old version of a package stays in use until a reboot. That applies to
/// kernels, microcode, libc, systemd and D-Bus, by their Debian or Fedora names.
#[must_use]
pub fn is_package_in_use_until_reboot(name: &str) -> bool {
    let is_core_component =
        ["libc6", "glibc", "systemd", "dbus", "dbus-broker", "dbus-daemon"].contains(&name);
    is_core_component || is_kernel_or_microcode(name)
}

/// Returns whether `name` is a kernel or microcode package. A container uses its host's kernel and
/// microcode instead.
#[must_use]
pub fn is_kernel_or_microcode(name: &str) -> bool {
    let kernel = name.strip_prefix("linux-image-");
    kernel.is_some_and(|rest| rest.contains(|c: char| c.is_ascii_digit()))
        || name.ends_with("-microcode")
        || ["kernel", "kernel-core", "kernel-rt", "linux-firmware", "microcode_ctl"].contains(&name)
}

/// A complete operating system image that is written to an image slot (see
/// `lockkeeper-image-slots`).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SystemImage {
    /// The image's version, for display.
    pub version: String,
    /// SHA-256 of the image file as stored in the image slot, lower-case hex.
    pub sha256: String,
    /// Size of the image file in bytes.
    pub size: u64,
}

/// An update of a product that converts its data (see `lockkeeper-selection`).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DataStep {
    pub product: String,
    /// The product's main package, which `rebootctl allow` takes.
    pub package: String,
    /// The product's own version numbers.
    pub from: String,
    pub to: String,
    /// Why the step cannot be undone; may be empty.
    pub why: String,
    /// Identifies the approval that the step needs, if any. It holds for all patch releases.
    pub approval: Option<String>,
}

impl DataStep {
    #[must_use]
    pub fn awaits_approval(&self, approved: &[String]) -> bool {
        self.approval.as_ref().is_some_and(|needed| !approved.contains(needed))
    }
}

impl fmt::Display for DataStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { package, from, to, why, .. } = self;
        write!(f, "the update of {package} from {from} to {to} converts data")?;
        if why.is_empty() { Ok(()) } else { write!(f, " ({why})") }
    }
}

/// One update for a node to install: either a set of packages or a system image.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Plan {
    /// Digest of the plan's packages and removals, or of its image.
    pub id: PlanId,
    /// The packages to install or upgrade, sorted by name.
    pub packages: Vec<PackageChange>,
    /// The packages to remove, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removes: Vec<PackageRemoval>,
    /// The image that replaces the running system. A plan with an image has no packages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Box<SystemImage>>,
    /// The version of the channel's release that the plan installs. It is no part of the id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The plan's updates that convert data. They are no part of the id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub converts: Vec<DataStep>,
}

impl Plan {
    /// Creates a plan from package changes. Returns `None` if there are none.
    #[must_use]
    pub fn new(mut packages: Vec<PackageChange>) -> Option<Self> {
        if packages.is_empty() {
            return None;
        }
        packages.sort_by(|a, b| (&a.name, &a.arch).cmp(&(&b.name, &b.arch)));
        Some(Self {
            id: PlanId::from_packages(&packages, &[]),
            packages,
            removes: Vec::new(),
            image: None,
            release: None,
            converts: Vec::new(),
        })
    }

    /// Creates a plan that installs a system image.
    #[must_use]
    pub fn from_image(image: SystemImage) -> Self {
        let id = PlanId::from_image(&image);
        let image = Some(Box::new(image));
        Self {
            id,
            packages: Vec::new(),
            removes: Vec::new(),
            image,
            release: None,
            converts: Vec::new(),
        }
    }

    /// Returns whether the plan's id matches its contents. A plan with both an image and packages
    /// is never valid.
    #[must_use]
    pub fn has_valid_id(&self) -> bool {
        let id = match &self.image {
            None => PlanId::from_packages(&self.packages, &self.removes),
            Some(_) if !self.packages.is_empty() || !self.removes.is_empty() => return false,
            Some(image) => PlanId::from_image(image),
        };
        id == self.id
    }

    /// Sets the packages that the plan removes, and recomputes its id.
    #[must_use]
    pub fn with_removals(self, mut removes: Vec<PackageRemoval>) -> Self {
        removes.sort();
        Self { id: PlanId::from_packages(&self.packages, &removes), removes, ..self }
    }

    #[must_use]
    pub fn kind(&self) -> ChangeKind {
        if self.image.is_some() { ChangeKind::SystemImage } else { ChangeKind::Packages }
    }

    /// Summarizes the plan for display: `3 packages`, `image 2026.11.3`.
    #[must_use]
    pub fn summary(&self) -> String {
        match &self.image {
            Some(image) => format!("image {}", image.version),
            None => counted(self.packages.len(), "package"),
        }
    }

    /// Returns the names of the plan's packages that make a reboot likely.
    #[must_use]
    pub fn packages_needing_reboot(&self) -> Vec<&str> {
        let needing_reboot = self.packages.iter().filter(|package| package.likely_needs_reboot());
        needing_reboot.map(|package| package.name.as_str()).collect()
    }

    /// Returns whether the plan upgrades or removes a driver of an installed kernel. The driver's new
    /// programs may not work with the module that is loaded, so the machine has to reboot at once.
    #[must_use]
    pub fn replaces_kernel_drivers(&self) -> bool {
        let upgraded = self.packages.iter().filter(|package| package.from.is_some());
        let mut names = upgraded
            .map(|package| &package.name)
            .chain(self.removes.iter().map(|package| &package.name));
        names.any(|name| KernelPart::parse(name).is_some_and(KernelPart::is_driver))
    }

    /// Returns the plan's first boot loader package. Such packages write outside the root file
    /// system, for example to the boot sector or the EFI system partition.
    #[must_use]
    pub fn boot_loader_package(&self) -> Option<&str> {
        const BOOT_LOADER_PACKAGES: [&str; 12] = [
            "grub",
            "shim",
            "systemd-boot",
            "refind",
            "syslinux",
            "extlinux",
            "lilo",
            "elilo",
            "u-boot",
            "flash-kernel",
            "raspi-firmware",
            "s390-tools",
        ];
        let mut names = self.packages.iter().map(|package| package.name.as_str());
        names.find(|name| BOOT_LOADER_PACKAGES.iter().any(|loader| name.starts_with(loader)))
    }

    /// Returns the plan's first kernel or microcode package. Such packages change files in `/boot`.
    #[must_use]
    pub fn kernel_or_microcode_package(&self) -> Option<&str> {
        let mut names = self.packages.iter().map(|package| package.name.as_str());
        names.find(|name| is_kernel_or_microcode(name))
    }

    /// Returns the sources of those of the plan's packages that are in `names`.
    #[must_use]
    pub fn sources_of(&self, names: &[String]) -> Vec<NamedVersion> {
        let found = self.packages.iter().filter(|package| names.contains(&package.name));
        found.map(PackageChange::source_version).collect()
    }

    /// Returns the total download size of the plan in bytes.
    #[must_use]
    pub fn download_bytes(&self) -> u64 {
        let packages = self.packages.iter().map(|p| p.size);
        packages.chain(self.image.iter().map(|image| image.size)).sum()
    }
}

/// Builds plans for the tests of this crate and of other crates.
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::pedantic, clippy::unwrap_used, reason = "only for tests")]
pub mod testing {
    use super::{PackageChange, Plan};

    pub fn sample_package_change(
        name: &str,
        arch: &str,
        from: Option<&str>,
        to: &str,
    ) -> PackageChange {
        PackageChange {
            name: name.to_owned(),
            arch: arch.to_owned(),
            from: from.map(str::to_owned),
            to: to.to_owned(),
            sha256: "0".repeat(64),
            size: 1,
            origin: String::new(),
            source: None,
        }
    }

    /// Returns a plan that upgrades each named package from version 1 to version 2.
    pub fn sample_update_plan(names: &[&str]) -> Plan {
        let changes = names.iter().map(|name| sample_package_change(name, "all", Some("1"), "2"));
        Plan::new(changes.collect()).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_plan_id_covers_every_field_and_excludes_packages() {
        let image = SystemImage { version: "12.9".to_owned(), sha256: "0f".repeat(32), size: 1 };
        let plan = Plan::from_image(image.clone());
        assert!(plan.has_valid_id());
        for other in [
            SystemImage { version: "12.8".to_owned(), ..image.clone() },
            SystemImage { sha256: "1f".repeat(32), ..image.clone() },
            SystemImage { size: 2, ..image },
        ] {
            let changed = Plan { image: Some(Box::new(other)), ..plan.clone() };
            assert_ne!(changed.id, PlanId::from_packages(&[], &[]));
            assert!(!changed.has_valid_id(), "{changed:?}");
        }
        let removed = PackageRemoval { name: "a".into(), arch: "all".into(), version: "1".into() };
        assert!(!Plan { removes: vec![removed], ..plan }.has_valid_id());
    }
}
