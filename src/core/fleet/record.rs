//! The record that each machine publishes. The page, the metrics, the messages and the forecast all read it.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::cycle::verdict::Verdict;

/// What a machine tells the fleet about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// Host name.
    pub name: String,
    /// Where it is in the cycle (`Phase::word`).
    pub phase: String,
    /// The sentence of its verdict.
    pub text: String,
    /// `in-service`, `draining` or `down`; also stored alone under `/service/<node>`.
    pub service: String,
    /// Its cloud's id for it, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// Where load balancers reach it, if configured; stored alone under `/address/<node>`.
    #[serde(skip)]
    pub address: Option<String>,
    /// The state of its updates. Agents of 0.1.0 publish none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<Box<Report>>,
}

/// The state of a machine's updates. Times are by its own clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The code of its verdict.
    pub verdict: String,
    /// Everything else from `explain` that may keep updates away.
    pub also: Vec<Verdict>,
    /// Its lock groups.
    pub groups: Vec<String>,
    /// What it runs.
    pub versions: Versions,
    /// Packages that are ready to install. An image counts as one.
    pub staged: Count,
    /// Packages that have a newer version which will not be installed.
    pub kept_back: Count,
    /// Why a reboot is pending; empty if none is.
    pub reboot: Vec<String>,
    /// When the agent first reported.
    pub known_since: Option<Timestamp>,
    /// The last successful check for updates.
    pub last_check: Option<Timestamp>,
    /// Since when checks have skipped a broken package source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_broken_since: Option<Timestamp>,
    /// The last cycle that changed something.
    pub last_cycle: Option<Cycle>,
    /// Whether its schedule lets a cycle begin now.
    pub window_open: bool,
    /// When its schedule next lets a cycle begin, if not now.
    pub next_opening: Option<Timestamp>,
    /// The update or reboot that it waits for.
    pub wanted: Option<Wanted>,
    /// How long things take there.
    pub pace: Pace,
    /// The agent that wrote this record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writer: Option<Writer>,
    /// The agents that wrote it lately in other boots; filled in when it is stored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier_writers: Vec<EarlierWriter>,
}

/// The agent that wrote a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Writer {
    /// The random id of its installation.
    pub installation: String,
    /// Its boot id.
    pub boot: String,
}

/// An agent that wrote the record before, in another boot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EarlierWriter {
    /// Its host name.
    pub name: String,
    /// The random id of its installation.
    pub installation: String,
    /// Its boot id.
    pub boot: String,
    /// It ran on another machine.
    pub duplicate: bool,
    /// Checks for updates that later writers have reported since.
    pub checks: u8,
}

/// What a machine runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Versions {
    /// lockkeeper.
    pub agent: String,
    /// The distribution.
    pub system: String,
    /// The running kernel.
    pub kernel: String,
}

/// A number of packages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// All of them.
    pub all: usize,
    /// The security updates among them.
    pub security: usize,
}

impl std::fmt::Display for Count {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.security {
            0 => write!(out, "{}", self.all),
            security => write!(out, "{} ({security} security)", self.all),
        }
    }
}

/// A cycle that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cycle {
    /// When.
    pub at: Timestamp,
    /// The packages, or the reason for the reboot.
    pub what: String,
    /// It failed and was undone.
    pub rolled_back: bool,
}

/// An update or reboot that a machine waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wanted {
    /// Since when it has had something to do, without a break.
    pub since: Timestamp,
    /// The packages, or the reason for the reboot.
    pub what: String,
    /// Something other than its schedule and the lock is in the way.
    pub blocked: bool,
    /// The first and last second (Unix time) at which it may begin, in each of its next windows.
    pub openings: Vec<(i64, i64)>,
}

/// The opening of a machine that may begin at any time.
pub const ALWAYS: (i64, i64) = (0, 253_402_207_200);

/// How long things take on a machine, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pace {
    /// The median time for which it held its slot in its last cycles.
    pub took: Option<u32>,
    /// `lock.expected`.
    pub expected: u32,
    /// `lock.settle`.
    pub settle: u32,
    /// The longest regular time between two checks.
    pub check: u32,
}

/// A record that a hub keeps for one of its clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relayed {
    /// Node id.
    pub node: String,
    /// When it arrived, by the hub's clock.
    pub heard: Timestamp,
    /// The record.
    #[serde(with = "shared")]
    pub record: std::sync::Arc<NodeRecord>,
}

/// Serializes a shared record as the record itself.
pub(super) mod shared {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(
        value: &Arc<T>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        T::serialize(value, to)
    }

    pub(crate) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Arc<T>, D::Error> {
        T::deserialize(from).map(Arc::new)
    }
}
