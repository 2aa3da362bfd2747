//! The entries of a machine's update log, and the part of the log that it publishes to the fleet.
//! [`super::cycle_recorder`] writes the entries.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::{
    packages::{kept_back::IMAGE_ARCH, plan::PlanId},
    reason::Reason,
    text::{self, DurationPrecision},
};
use serde::{Deserialize, Serialize};

use super::table::{Table, cell};

/// The newest schema version of [`UpdateLogEntry`] that this build can read.
pub const UPDATE_LOG_SCHEMA: u32 = 1;
/// How far back from its newest entry a machine publishes its log.
pub const PUBLISHED_LOG_PERIOD: SignedDuration = SignedDuration::from_hours(92 * 24);
/// Keeps the logs of 10,000 machines well within etcd's default quota.
const MAX_PUBLISHED_LOG_BYTES: usize = 16 * 1024;

/// One cycle that changed or rebooted the machine. All times are by the machine's own clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateLogEntry {
    pub schema: u32,
    /// When the machine went out of service.
    pub began: Timestamp,
    /// When the cycle ended; `None` while it has not.
    pub ended: Option<Timestamp>,
    pub kind: CycleKind,
    pub plan: Option<PlanId>,
    /// The cycle's purpose, such as `3 packages` or the reason for a reboot.
    pub subject: String,
    /// Security updates first, and among them those that have waited longest.
    pub packages: Vec<LoggedPackage>,
    /// How many more packages the machine's own log lists.
    #[serde(default)]
    pub omitted_packages: usize,
    pub rebooted: bool,
    pub out_of_service_secs: Option<u64>,
    pub outcome: LoggedOutcome,
    /// Why the cycle failed, and what its rollback has left. Empty otherwise.
    pub reason: Reason,
    /// A workload, mount or port that was missing at the cycle's end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// When a later cycle rolled this update back. [`Rollbacks`] sets it when the log is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone: Option<Timestamp>,
}

/// Marks the entries whose update a later cycle has rolled back, and clears their CVEs.
#[derive(Debug, Default)]
pub struct Rollbacks(BTreeMap<PlanId, Timestamp>);

impl Rollbacks {
    /// Must see the entries newest first.
    pub fn apply(&mut self, entry: &mut UpdateLogEntry) {
        let Some(plan) = &entry.plan else { return };
        if entry.is_installed_update() {
            entry.undone = self.0.remove(plan);
        } else if entry.outcome == LoggedOutcome::RolledBack
            || (entry.kind, entry.outcome) == (CycleKind::Rollback, LoggedOutcome::Done)
        {
            self.0.insert(plan.clone(), entry.began);
        }
        if entry.undone.is_some() {
            entry.packages.iter_mut().for_each(|package| package.cves.clear());
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CycleKind {
    Update,
    Image,
    Reboot,
    /// `rebootctl rollback`.
    Rollback,
    /// `rebootctl run`.
    Command,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoggedOutcome {
    Running,
    Done,
    RolledBack,
    Failed,
    /// An administrator has accepted the machine despite its failures.
    Accepted,
    /// The installation or reboot was refused, and nothing has changed.
    Aborted,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedPackage {
    pub name: String,
    pub arch: String,
    /// `None` for a package that was added.
    pub from: Option<String>,
    /// `None` for a package that was removed.
    pub to: Option<String>,
    pub security: bool,
    pub cves: BTreeSet<String>,
    /// The time from the check that found the update to the start of the cycle.
    pub waited_secs: Option<u64>,
}

/// The newest entries of a machine's log, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PublishedLog {
    /// Every cycle that began after this time is listed.
    pub complete_since: Timestamp,
    pub entries: Vec<UpdateLogEntry>,
}

impl CycleKind {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Update => "update",
            Self::Image => "image",
            Self::Reboot => "reboot",
            Self::Rollback => "rollback",
            Self::Command => "command",
        }
    }
}

impl LoggedOutcome {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::RolledBack => "rolled-back",
            Self::Failed => "failed",
            Self::Accepted => "accepted",
            Self::Aborted => "aborted",
        }
    }
}

pub(super) fn format_secs(secs: u64) -> String {
    text::format_duration(Duration::from_secs(secs), DurationPrecision::OneUnit)
}

impl LoggedPackage {
    /// Formats the package as `sudo 1.9-1 → 1.9-2 (security, waited 3 h: CVE-2026-1234)`.
    #[must_use]
    pub fn describe(&self) -> String {
        let (from, to) =
            (self.from.as_deref().unwrap_or("(new)"), self.to.as_deref().unwrap_or("(removed)"));
        let change = format!("{} {from} → {to}", self.name);
        if !self.security {
            return change;
        }
        let waited = self.waited_secs.map(|secs| format!(", waited {}", format_secs(secs)));
        let cves = self.cves.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let colon = if cves.is_empty() { "" } else { ": " };
        format!("{change} (security{}{colon}{cves})", waited.unwrap_or_default())
    }
}

impl UpdateLogEntry {
    pub(super) fn sort_packages(&mut self) {
        self.packages
            .sort_by_key(|package| Reverse(package.security.then_some(package.waited_secs)));
    }

    /// Returns whether the packages or the image of this entry stayed installed.
    #[must_use]
    pub fn is_installed_update(&self) -> bool {
        matches!(self.kind, CycleKind::Update | CycleKind::Image)
            && matches!(self.outcome, LoggedOutcome::Done | LoggedOutcome::Accepted)
            && self.undone.is_none()
    }

    #[must_use]
    pub fn has_security_update(&self) -> bool {
        self.packages.iter().any(|package| package.security)
    }

    pub(super) fn has_container_image(&self) -> bool {
        self.kind == CycleKind::Update
            && self.packages.iter().any(|package| package.arch == IMAGE_ARCH)
    }

    /// Returns how long the oldest security update of this entry took from its discovery to the end
    /// of the cycle, if it stayed installed.
    #[must_use]
    pub fn time_to_patch_secs(&self) -> Option<u64> {
        let security = self.packages.iter().filter(|package| package.security);
        let waited = security.filter_map(|package| package.waited_secs).max()?;
        self.is_installed_update()
            .then(|| waited.saturating_add(self.out_of_service_secs.unwrap_or(0)))
    }

    /// Describes the cycle without its packages: `update (3 packages), rebooted, out of service for 4 min`.
    #[must_use]
    pub fn describe(&self) -> String {
        let rebooted = if self.rebooted { ", rebooted" } else { "" };
        let down = self
            .out_of_service_secs
            .map(|secs| format!(", out of service for {}", format_secs(secs)));
        let undone = self.undone.map_or_default(|at| format!(", rolled back at {at:.0}"));
        format!(
            "{} ({}){rebooted}{}{undone}",
            self.kind.name(),
            self.subject,
            down.unwrap_or_default()
        )
    }

    /// Lists the first packages with their new versions, or else the subject.
    #[must_use]
    pub fn summarize_packages(&self) -> String {
        const NAMED: usize = 5;
        let named = self.packages.iter().take(NAMED).map(|package| {
            let security = if package.security { " (security)" } else { "" };
            format!("{} {}{security}", package.name, package.to.as_deref().unwrap_or("removed"))
        });
        let named = named.collect::<Vec<_>>().join(", ");
        match self.packages.len().saturating_sub(NAMED).saturating_add(self.omitted_packages) {
            _ if named.is_empty() => self.subject.clone(),
            0 => named,
            more => format!("{named} and {more} more"),
        }
    }

    /// Keeps only the packages with this name. Returns whether there are any.
    pub fn retain_package(&mut self, name: &str) -> bool {
        let before = self.packages.len();
        self.packages.retain(|package| package.name == name);
        self.omitted_packages += before - self.packages.len();
        !self.packages.is_empty()
    }

    fn shorten(&mut self, limit: usize) {
        self.omitted_packages += self.packages.len().saturating_sub(limit);
        self.packages.truncate(limit);
        for package in self.packages.iter_mut().filter(|package| package.cves.len() > limit) {
            // A partial list would look complete.
            package.cves = BTreeSet::from([format!("{} CVEs", package.cves.len())]);
        }
    }
}

impl PublishedLog {
    /// Fits `entries`, newest first, into the size limit: it shortens the package lists, oldest
    /// first, and only then leaves entries out.
    #[must_use]
    pub fn new(mut entries: Vec<UpdateLogEntry>, mut complete_since: Timestamp) -> Self {
        let size =
            |entry: &UpdateLogEntry| serde_json::to_vec(entry).map_or(0, |json| json.len() + 1);
        let mut total: usize = entries.iter().map(size).sum();
        for limit in [32, 5, 1] {
            for entry in entries.iter_mut().rev() {
                if total > MAX_PUBLISHED_LOG_BYTES {
                    total -= size(entry);
                    entry.shorten(limit);
                    total += size(entry);
                }
            }
        }
        while let Some(oldest) = entries.pop_if(|_| total > MAX_PUBLISHED_LOG_BYTES) {
            total -= size(&oldest);
            complete_since = oldest.began;
        }
        Self { complete_since, entries }
    }

    #[must_use]
    pub fn parse(document: &str) -> Option<Self> {
        serde_json::from_str(document).ok()
    }
}

/// Returns one row for each package of each entry, and one for each entry without packages.
#[must_use]
pub fn update_log_table(entries: &[UpdateLogEntry]) -> Table {
    let mut rows = Vec::new();
    for entry in entries {
        let cycle = [
            text::format_utc(entry.began),
            entry.ended.map_or_default(text::format_utc),
            entry.kind.name().to_owned(),
            entry.subject.clone(),
            entry.outcome.name().to_owned(),
            entry.reason.to_string(),
            entry.rebooted.to_string(),
            cell(entry.out_of_service_secs),
        ];
        let packages = entry.packages.iter().map(|package| {
            [
                package.name.clone(),
                package.arch.clone(),
                package.from.clone().unwrap_or_default(),
                package.to.clone().unwrap_or_default(),
                package.security.to_string(),
                package.cves.iter().map(String::as_str).collect::<Vec<_>>().join(" "),
                cell(package.waited_secs),
            ]
        });
        let none = entry.packages.is_empty().then(Default::default);
        // Last, so that the older columns keep their places.
        let lost = [entry.lost.clone().unwrap_or_default()];
        rows.extend(packages.chain(none).map(|package| [&cycle[..], &package, &lost].concat()));
    }
    let columns = "began ended kind subject outcome reason rebooted out_of_service_secs \
                   package arch from to security cves waited_secs lost";
    Table { columns: columns.split(' ').collect(), rows }
}
