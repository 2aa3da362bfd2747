//! The stored quarantine and its entries: what they cover, and how they are described.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    change::Change,
    digest::encode_hex,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        plan::{PackageInclusionReason, Plan, PlanId},
        version::NamedVersion,
    },
    reason::Reason,
    text,
};

/// The newest format of [`Quarantine`] that this build can read.
pub const QUARANTINE_SCHEMA: u32 = 1;
/// The most bytes that a stored quarantine has. etcd accepts values of three times this size.
pub const MAX_QUARANTINE_BYTES: usize = 500_000;

/// The most package names, and the most CVE ids, that are kept with one version.
pub(super) const MAX_DETAILS: usize = 20;
/// The fewest digits with which an image can be named.
pub(super) const MIN_DIGEST_PREFIX: usize = 12;
const MAX_LISTED_NAMES: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Quarantine {
    pub schema: u32,
    /// Oldest first.
    pub entries: Vec<QuarantineEntry>,
    /// The entries that were lifted or have ended lately, oldest first.
    pub lifted: Vec<LiftedEntry>,
    /// When machines added their last two entries. Only version 0.3 uses this.
    pub failures: Vec<Timestamp>,
}

/// The versions that one failure, or one command, has quarantined.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QuarantineEntry {
    pub id: String,
    pub versions: Vec<QuarantinedVersion>,
    /// A host name, or an administrator.
    pub by: String,
    /// The id of the machine on which the versions failed; `None` for an administrator's entry.
    pub node: Option<String>,
    /// The update that failed.
    pub plan: Option<PlanId>,
    pub reason: Reason,
    pub since: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QuarantinedVersion {
    #[serde(flatten)]
    pub named: NamedVersion,
    /// The binary packages of this source that were in the update.
    #[serde(default)]
    pub packages: Vec<String>,
    /// Whether it is a security update.
    #[serde(default)]
    pub security: bool,
    /// The CVE ids that its changelog names.
    #[serde(default)]
    pub cves: Vec<String>,
    /// Set if this is only an image's id, for the machines that do not know this digest of its manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_of: Option<String>,
}

/// The record of versions that are no longer quarantined.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LiftedEntry {
    /// The entry that had the versions.
    pub id: String,
    /// Names the first few versions.
    pub versions: String,
    pub by: String,
    pub reason: String,
    pub at: Timestamp,
    /// Who had added the entry, and when.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added: Option<(String, Timestamp)>,
}

impl LiftedEntry {
    /// Returns whether `version` is among the few that [`list_versions`] has named.
    #[must_use]
    pub fn names(&self, version: &NamedVersion) -> bool {
        self.versions.split(", ").any(|named| named == version.to_string())
    }
}

impl Default for Quarantine {
    fn default() -> Self {
        let (entries, lifted, failures) = Default::default();
        Self { schema: QUARANTINE_SCHEMA, entries, lifted, failures }
    }
}

impl Quarantine {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns why `wanted` must not be installed, if it is quarantined. It may name a source, a
    /// binary package, an image or a release.
    #[must_use]
    pub fn keep_back_reason(&self, wanted: &NamedVersion) -> Option<KeepBackReason> {
        self.entries.iter().find_map(|entry| {
            let found = entry.versions.iter().find(|version| version.covers(wanted))?;
            let lift = lift_command(&found.named.name);
            let text = entry.reason.after(format!(
                "{} is quarantined by {} (`{lift}` lifts that): ",
                found.named, entry.by
            ));
            let reason = KeepBackReason::new(
                KeepBackCode::Quarantined,
                text.fitted(text::sanitize_to_one_line),
            );
            Some(KeepBackReason { quarantine: Some(entry.id.clone()), ..reason })
        })
    }

    /// Returns why `change` must not be installed, if anything in it is quarantined.
    #[must_use]
    pub fn refusal(&self, change: &Change) -> Option<KeepBackReason> {
        change.spellings().find_map(|version| self.keep_back_reason(&version))
    }
}

impl QuarantineEntry {
    /// Creates an administrator's entry. `plan` adds what it knows about the versions.
    #[must_use]
    pub fn new(
        versions: impl IntoIterator<Item = NamedVersion>,
        plan: Option<&Plan>,
        (by, reason): (&str, impl Into<Reason>),
        since: Timestamp,
    ) -> Self {
        let versions: BTreeSet<NamedVersion> = versions.into_iter().collect();
        let digest = Sha256::digest(format!("{by} {since} {versions:?}"));
        Self {
            id: encode_hex(&digest[..6]),
            versions: versions
                .into_iter()
                .map(|named| QuarantinedVersion::new(named, plan))
                .collect(),
            by: by.to_owned(),
            node: None,
            plan: None,
            reason: reason.into(),
            since,
        }
    }

    /// Adds the ids that the entry's images have in `changes`. Earlier agents know only those.
    #[must_use]
    pub fn with_image_ids<'a>(mut self, changes: impl IntoIterator<Item = &'a Change>) -> Self {
        for item in changes.into_iter().flat_map(|change| &change.items) {
            let [digest, id] = item.spellings();
            let has = |wanted: &NamedVersion| {
                self.versions.iter().any(|version| version.named == *wanted)
            };
            if id.is_digest() && has(&digest) && !has(&id) {
                self.versions.push(QuarantinedVersion {
                    id_of: Some(digest.version),
                    ..QuarantinedVersion::new(id, None)
                });
            }
        }
        self
    }

    /// Returns a copy that a lift of this entry does not concern.
    pub(crate) fn with_new_id(&self) -> Self {
        Self { id: encode_hex(&Sha256::digest(&self.id)[..6]), ..self.clone() }
    }

    #[must_use]
    pub fn named_versions(&self) -> BTreeSet<NamedVersion> {
        self.versions.iter().map(|version| version.named.clone()).collect()
    }

    /// Returns the versions that are shown to people.
    pub fn shown_versions(&self) -> impl Iterator<Item = &NamedVersion> {
        shown(&self.versions)
    }

    /// Notes which CVEs the versions fix. `cves_of` returns those of a binary package.
    pub fn note_cves(&mut self, cves_of: impl Fn(&str) -> BTreeSet<String>) {
        for version in &mut self.versions {
            let all: BTreeSet<String> =
                version.packages.iter().flat_map(|name| cves_of(name)).collect();
            version.security |= !all.is_empty();
            version.cves = all.into_iter().rev().take(MAX_DETAILS).collect();
        }
    }

    /// Names the first few versions: `nginx 1.22.1-9, redis 5:7.0.15-1 and 3 more`.
    #[must_use]
    pub fn summary(&self) -> String {
        list_versions(&self.versions)
    }

    /// Says in one line what is quarantined, why, and which security fixes that holds back.
    #[must_use]
    pub fn describe(&self) -> Reason {
        let fixes = self.security_fixes().map(|fixes| format!("; this holds back {fixes}"));
        let text = self.reason.after(format!("{}, quarantined by {}: ", self.summary(), self.by));
        text.and(fixes.unwrap_or_default()).fitted(text::sanitize_to_one_line)
    }

    /// Describes the security fixes among the versions, if there are any.
    #[must_use]
    pub fn security_fixes(&self) -> Option<String> {
        let fixes = || self.versions.iter().filter(|version| version.security);
        fixes().next()?;
        let names = text::abbreviated_list(fixes().map(|fix| &*fix.named.name), MAX_LISTED_NAMES);
        let cves = fixes().flat_map(|fix| &fix.cves).map(String::as_str);
        Some(match text::abbreviated_list(cves, MAX_LISTED_NAMES) {
            none if none.is_empty() => format!("security fixes in {names}"),
            cves => format!("security fixes in {names} ({cves})"),
        })
    }

    /// Returns the command that lifts the whole entry.
    #[must_use]
    pub fn lift_command(&self) -> String {
        match self.shown_versions().collect::<Vec<_>>()[..] {
            [only] => lift_command(&only.name),
            _ => lift_command(&self.id),
        }
    }
}

impl QuarantinedVersion {
    fn new(named: NamedVersion, plan: Option<&Plan>) -> Self {
        let packages = || {
            let all = plan.iter().flat_map(|plan| &plan.packages);
            all.filter(|package| package.source_version() == named)
        };
        let binaries: BTreeSet<String> = packages().map(|package| package.name.clone()).collect();
        let security = packages()
            .any(|package| package.inclusion_reason() == PackageInclusionReason::Security);
        let packages = binaries.into_iter().take(MAX_DETAILS).collect();
        Self { named, packages, security, cves: Vec::new(), id_of: None }
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.named.name == name || self.packages.iter().any(|package| package == name)
    }

    /// An image is the same under any name, so its digest is enough, also as commands abbreviate it.
    #[must_use]
    pub fn covers(&self, wanted: &NamedVersion) -> bool {
        if wanted.is_digest() {
            return self.named.version.len() >= MIN_DIGEST_PREFIX
                && wanted.version.starts_with(&self.named.version);
        }
        self.named.version == wanted.version && self.has_name(&wanted.name)
    }
}

fn shown(versions: &[QuarantinedVersion]) -> impl Iterator<Item = &NamedVersion> {
    let is_listed = |digest: &String| versions.iter().any(|other| other.named.version == *digest);
    versions
        .iter()
        .filter(move |version| !version.id_of.as_ref().is_some_and(is_listed))
        .map(|version| &version.named)
}

pub(super) fn list_versions(versions: &[QuarantinedVersion]) -> String {
    let named: Vec<String> = shown(versions).map(ToString::to_string).collect();
    text::abbreviated_list(named.iter().map(String::as_str), MAX_LISTED_NAMES)
}

fn lift_command(name: &str) -> String {
    format!("rebootctl quarantine lift {}", text::shell_quote(name))
}
