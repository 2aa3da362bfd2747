//! The status record that each machine publishes to the lock store. The web page, the metrics, the
//! notifications and the forecast all read it.

use std::collections::BTreeSet;

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::{
        recovery::Recovery,
        request::RequestStatus,
        verdict::{Verdict, VerdictCode},
    },
    packages::old_code::OldCodeEnd,
    packages::{kept_back::KeepBackCode, plan::PlanId, version::SoftwareVersions},
    quarantine::status::QuarantineStatus,
    reason::Reason,
    reboot::reason::RebootReason,
    text::counted,
};
use serde::{Deserialize, Serialize};

use super::{documents::DocumentRefs, esm::EsmFixes};
use crate::outage::Availability;

/// The default of `fleet.security_limit`, which also applies to agents that publish none.
pub const DEFAULT_SECURITY_LIMIT_SECS: u64 = 7 * 24 * 3600;

/// The status that a machine publishes to the fleet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Host name.
    pub name: String,
    /// Name of the machine's current cycle phase.
    pub phase: String,
    /// The text of the machine's current verdict.
    pub text: Reason,
    /// `in-service`, `draining` or `down`; also stored alone under `/service/<node>`.
    pub service: String,
    /// The machine's cloud instance id, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The address at which load balancers reach the machine, if configured; stored separately
    /// under `/address/<node>`.
    #[serde(skip)]
    pub address: Option<String>,
    /// The machine's update status. Agents of version 0.1.0 publish none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<Box<NodeUpdateStatus>>,
}

impl NodeRecord {
    /// Not generic, so that the parser is optimized for speed with this crate: a hub runs it for each machine.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }

    /// Returns whether the machine only reports to the fleet, and takes no part in its lock.
    #[must_use]
    pub fn takes_no_slot(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.takes_no_slot)
    }

    /// Returns the record for a fleet to which the machine only reports.
    #[must_use]
    pub fn without_slot(mut self) -> Self {
        if let Some(report) = &mut self.report {
            (report.takes_no_slot, report.groups) = (true, Vec::new());
        }
        self
    }
}

/// What the holder of a slot is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HolderActivity {
    pub phase: String,
    /// The packages that it installs, or why it reboots; may be empty.
    pub subject: String,
}

impl From<&NodeRecord> for HolderActivity {
    fn from(record: &NodeRecord) -> Self {
        let work = record.report.as_ref().and_then(|report| report.pending_work.as_ref());
        let subject = work.map_or_default(|work| work.subject.clone());
        Self { phase: record.phase.clone(), subject }
    }
}

/// The update status of a machine. All times are by the machine's own clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts of a stored format")]
pub struct NodeUpdateStatus {
    /// The code of the machine's main verdict.
    pub verdict: String,
    /// Since when the main verdict has applied, if it may block updates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict_since: Option<Timestamp>,
    /// The other verdicts from `rebootctl explain` that may block updates.
    #[serde(rename = "also")]
    pub other_verdicts: Vec<Verdict>,
    /// What the channels that the machine publishes are waiting for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub channel_waits: Vec<String>,
    /// The machine's lock groups.
    pub groups: Vec<String>,
    pub versions: SoftwareVersions,
    /// The newest releases of its channel that had passed its health checks, and were rolled back later.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taken_back: Vec<String>,
    /// Packages that are ready to install. An image counts as one.
    pub staged: PackageCount,
    /// Packages that have a newer version which will not be installed.
    pub kept_back: PackageCount,
    /// The fixes that this machine cannot get without Ubuntu Pro.
    #[serde(skip_serializing_if = "EsmFixes::is_empty")]
    pub esm_fixes: EsmFixes,
    /// The first of the container updates that are ready to install.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub container_updates: Vec<String>,
    /// The reasons why a reboot is pending; empty if none is.
    pub reboot: Vec<String>,
    /// Since when the reboot has been pending.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reboot_since: Option<Timestamp>,
    /// When the agent first reported.
    pub known_since: Option<Timestamp>,
    /// Time of the last successful check for updates.
    pub last_check: Option<Timestamp>,
    /// Since when update checks have been skipping a broken package source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_broken_since: Option<Timestamp>,
    /// The last cycle that changed the machine.
    pub last_cycle: Option<FinishedCycle>,
    /// Whether the machine's schedule allows a cycle to begin now.
    pub window_open: bool,
    /// When the machine's schedule next allows a cycle to begin, if it does not now.
    pub next_opening: Option<Timestamp>,
    /// The machine's windows and freezes from yesterday to the day after tomorrow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<NearbySchedule>,
    /// The update or reboot that the machine is waiting to perform.
    #[serde(rename = "wanted")]
    pub pending_work: Option<PendingMaintenance>,
    /// The machine's typical cycle duration and configured intervals.
    #[serde(rename = "pace")]
    pub timings: NodeTimings,
    /// The agent that wrote this record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writer: Option<RecordWriterId>,
    /// The agents that recently wrote this record in other boots; filled in when the record is
    /// stored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier_writers: Vec<EarlierRecordWriter>,
    /// When a failure left the machine out of service, until it is in service again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_since: Option<Timestamp>,
    /// The cycle has failed, and the machine is about to roll it back by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub will_roll_back: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The installed packages whose old code still runs; `None` if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_code: Option<BTreeSet<String>>,
    /// The security updates that are not installed, or whose old code still runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub security: Option<SecurityWait>,
    /// The setting `fleet.security_limit` in seconds; 0 for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub security_limit: Option<u64>,
    #[serde(skip_serializing_if = "DocumentRefs::is_empty")]
    pub documents: DocumentRefs,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub takes_no_slot: bool,
    /// Its strategy is `off`, so it refuses to install or reboot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_off: bool,
    /// How far the machine has got with the fleet's latest order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<RequestStatus>,
    /// The machine carries out orders for itself alone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub takes_orders: bool,
    /// It is queued, but [cannot begin](lockkeeper_core::lock::stall) for now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stalled: bool,
    /// The update that it could roll back, and until when.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback: Option<(PlanId, Timestamp)>,
    /// Set if the machine obeys the fleet's quarantine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quarantine: Option<QuarantineStatus>,
    /// Whether the machine is in service between its cycles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub availability: Option<Availability>,
}

/// Each period has its start and its exclusive end, in Unix seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NearbySchedule {
    pub windows: Vec<(i64, i64)>,
    pub freezes: Vec<(i64, i64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityWait {
    /// When the oldest of the updates was found.
    pub since: Timestamp,
    pub count: usize,
    /// The first few names.
    pub packages: String,
    /// The first few causes, beginning with that of the oldest update. Agents before 0.5 tell none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<WaitGroup>,
}

/// Security updates that wait for the same thing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitGroup {
    /// The first few names.
    pub packages: String,
    pub cause: WaitCause,
}

/// Why a fix is not complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum WaitCause {
    KeptBack {
        package: String,
        code: KeepBackCode,
        text: String,
    },
    /// It is installed. `text` says what runs its old code, if that is known.
    OldCode {
        text: String,
        #[serde(default)]
        end: OldCodeEnd,
    },
    /// Other machines have it, but this one's sources do not.
    NotOffered,
    /// It is planned, and the machine's verdict says why it has not begun.
    #[serde(other)]
    Planned,
}

impl NodeUpdateStatus {
    /// Returns the pending security updates. For an agent that does not track them, their age is
    /// that of its pending work or of its verdict about them.
    #[must_use]
    pub fn security_wait(&self) -> Option<SecurityWait> {
        let count = self.staged.security.saturating_add(self.kept_back.security);
        if self.security.is_some() || count == 0 {
            return self.security.clone();
        }
        let staged = self.pending_work.as_ref().filter(|_| self.staged.security > 0);
        let kept =
            self.other_verdicts.iter().filter(|also| also.has_code(VerdictCode::SecurityWaits));
        let since = kept.filter_map(|also| also.since).chain(staged.map(|work| work.since)).min();
        Some(SecurityWait {
            since: since.or(self.last_check)?,
            count,
            packages: counted(count, "package"),
            groups: Vec::new(),
        })
    }

    /// Returns whether something still runs an earlier version of the installed `package`, if that is known.
    #[must_use]
    pub fn runs_old_code(&self, package: &str) -> Option<bool> {
        // Such a reason, as for microcode, does not name its package.
        let is_unnamed = |why: &String| matches!(RebootReason::parse(why), RebootReason::Other(_));
        let is_listed = self.old_code.as_ref()?.contains(package);
        (is_listed || !self.reboot.iter().any(is_unnamed)).then_some(is_listed)
    }

    /// Returns how long a security update may wait, if that is limited.
    #[must_use]
    pub fn security_limit_secs(&self) -> Option<u64> {
        Some(self.security_limit.unwrap_or(DEFAULT_SECURITY_LIMIT_SECS)).filter(|secs| *secs > 0)
    }
}

/// Identifies the agent that wrote a record, so that machines with the same machine id can be
/// detected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordWriterId {
    /// The random id of the agent's installation.
    pub installation: String,
    /// The boot id under which the agent wrote the record.
    pub boot: String,
}

/// An agent that previously wrote the same node record, in another boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EarlierRecordWriter {
    /// The earlier writer's host name.
    pub name: String,
    /// The random id of the earlier writer's installation.
    pub installation: String,
    /// The earlier writer's boot id.
    pub boot: String,
    /// The earlier writer ran on a different machine with the same machine id.
    pub duplicate: bool,
    /// Number of update checks that later writers have reported since this writer was overwritten.
    pub checks: u8,
}

/// A number of packages, and how many of them are security updates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageCount {
    /// The total number of packages.
    pub all: usize,
    /// The number of security updates, which `all` includes.
    pub security: usize,
}

impl std::fmt::Display for PackageCount {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.security {
            0 => write!(out, "{}", self.all),
            security => write!(out, "{} ({security} security)", self.all),
        }
    }
}

/// Summary of a finished update cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishedCycle {
    /// When the cycle ended.
    pub at: Timestamp,
    /// The names of the updated packages, or the reason for the reboot.
    #[serde(rename = "what")]
    pub subject: String,
    /// The update failed and was rolled back.
    pub rolled_back: bool,
}

/// An update or reboot that a machine is waiting to perform.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingMaintenance {
    /// Since when the machine has continuously had pending work.
    pub since: Timestamp,
    /// The names of the packages to update, or the reason for the reboot.
    #[serde(rename = "what")]
    pub subject: String,
    /// Something other than the schedule and the lock keeps the work from starting.
    pub blocked: bool,
    /// For each upcoming maintenance window, the first and last second (Unix time) at which the
    /// work may begin.
    pub openings: Vec<(i64, i64)>,
}

/// The opening (first and last Unix second) of a machine that may begin a cycle at any time.
pub const ALWAYS_OPEN_WINDOW: (i64, i64) = (0, 253_402_207_200);

/// A machine's typical cycle duration and configured intervals, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeTimings {
    /// The median time for which the machine held its lock slot in its recent cycles.
    #[serde(rename = "took")]
    pub median_cycle_secs: Option<u32>,
    /// The setting `lock.expected`: how long the machine expects to hold its lock slot.
    pub expected: u32,
    /// The setting `lock.settle`: how long the group waits after the machine releases its slot.
    pub settle: u32,
    /// The longest regular interval between two update checks.
    pub check: u32,
    /// The time until the next report, for a machine without a heartbeat in etcd. A hub chooses it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<u32>,
    /// The setting `fleet.forget_after`; 0 for never. A hub removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forget: Option<u32>,
}

/// A node record that a hub stores on behalf of one of its clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayedRecord {
    /// Node id.
    pub node: String,
    /// When the hub received the record, by its own clock.
    #[serde(rename = "heard")]
    pub received_at: Timestamp,
    #[serde(with = "shared")]
    pub record: std::sync::Arc<NodeRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contact: Option<Box<HubContact>>,
}

impl RelayedRecord {
    /// See [`NodeRecord::from_json`].
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }
}

/// What the request that brought a record has shown about its sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HubContact {
    /// The id under which the machine knows the hub's store. It changes when the store loses data.
    pub store: Option<String>,
    /// A digest of the line in the hub's token files that has admitted the machine.
    pub token: Option<String>,
    /// A digest of the hub's next address and certificate, if the machine has stored them.
    pub next_address: Option<String>,
}

/// Serde adapter that serializes an `Arc<T>` as a plain `T`.
pub mod shared {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(
        value: &Arc<T>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        T::serialize(value, to)
    }

    pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Arc<T>, D::Error> {
        T::deserialize(from).map(Arc::new)
    }
}
