//! A machine's request to [begin a cycle](crate::turn), and the answer to it.

use lockkeeper_core::{cycle::blocker::CycleBlockerKind, packages::version::NamedVersion};
use lockkeeper_fleet::availability::Wait;
use serde::{Deserialize, Serialize};

/// A machine's request to begin a cycle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Application {
    pub node: String,
    pub groups: Vec<String>,
    pub keeps_majority: bool,
    pub is_out_of_service: bool,
    /// The versions that the cycle may put into service.
    pub versions: Vec<NamedVersion>,
    /// Identifies the attempt of a machine that holds its slot. Without it, the machine only asks
    /// whether queueing makes sense, and nothing is written.
    pub token: Option<String>,
    /// Its last attempt had to wait.
    pub has_waited: bool,
}

/// Why a machine may not begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Objection {
    pub kind: CycleBlockerKind,
    pub wait: Wait,
}
