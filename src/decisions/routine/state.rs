//! The state that the timer keeps between its runs.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use lockkeeper_core::packages::version::NamedVersion;
use lockkeeper_releases::routine_report::{ROUTINE_STATE_SCHEMA, RoutineReport};
use semver::Version;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutineState {
    schema: u32,
    #[serde(flatten)]
    pub report: RoutineReport,
    /// Whether a machine has ever followed the channels. Without the fleet's records, nothing is decided then.
    pub has_followers: bool,
    /// The releases that are never promoted, each with the reason.
    pub failed: BTreeMap<Version, String>,
    /// The releases that a person has taken back, without saying which version is bad.
    pub withdrawn: BTreeMap<Version, Withdrawal>,
    /// The versions that an administrator has quarantined. An entry ends when no machine is offered its versions,
    /// and that must not put them into a release again.
    pub barred: BTreeSet<Barred>,
    /// The machines that have run a release, by id. Each has since when it has been healthy with that release or
    /// a later one, by the publisher's clock.
    pub witnesses: BTreeMap<Version, BTreeMap<String, Timestamp>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawal {
    /// Follows the release's name: `was recalled`.
    pub why: String,
    /// The sources that the release has changed. Empty once the quarantine has named one of them.
    pub suspects: BTreeSet<NamedVersion>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Barred {
    pub version: NamedVersion,
    /// The id of the quarantine's entry.
    pub entry: String,
    pub since: Timestamp,
}

impl Default for RoutineState {
    fn default() -> Self {
        let (report, has_followers, failed, withdrawn, barred, witnesses) = Default::default();
        Self {
            schema: ROUTINE_STATE_SCHEMA,
            report,
            has_followers,
            failed,
            withdrawn,
            barred,
            witnesses,
        }
    }
}
