//! What a cycle is about, and how it ended.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::command::Caller;
use crate::packages::plan::PlanId;

/// What one cycle is about.
#[allow(clippy::struct_excessive_bools, reason = "each of them is asked for by itself")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Job {
    /// The plan to apply, if any.
    pub plan: Option<PlanId>,
    /// Why, for people.
    pub reason: String,
    /// Reboot also without evidence (an admin asked).
    pub always_reboot: bool,
    /// Windows do not matter (an admin said now).
    pub now: bool,
    /// The plan is to be installed in a boot made for that, and that boot is not over.
    #[serde(default)]
    pub at_boot: bool,
    /// The plan is a whole system: that boot tries it, and no other boot stays on it before it is confirmed.
    #[serde(default)]
    pub image: bool,
    /// The plan failed, and was to be undone.
    #[serde(default)]
    pub undone: Option<Undone>,
    /// The names of what was missing when the plan failed, unless something pointed to the plan as the cause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The group is halted only if the rollback fails: either packages are to blame that are left out from
    /// now on, or an administrator has requested the rollback.
    #[serde(default, skip_serializing_if = "is_false")]
    pub alone: bool,
    /// Somebody takes the machine as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<Accepted>,
    /// A reboot that is to show what survives one; nothing is installed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub rehearsal: bool,
    /// The cycle is for this caller's command; nothing is installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Caller>,
    /// The plan is installed and confirmed, and an administrator has requested its rollback.
    #[serde(default, skip_serializing_if = "is_false")]
    pub rollback: bool,
    /// The failed cycle that this one may cure. The machine has been out of service since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cures: Option<Box<Failure>>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
pub(crate) fn is_false(value: &bool) -> bool {
    !value
}

/// A cycle that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Failure {
    /// What it was about.
    pub job: Job,
    /// What failed.
    pub cause: Cause,
    /// In words.
    pub reason: String,
}

/// What somebody has said who takes a machine as it is, though something is missing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Accepted {
    /// Who.
    pub by: String,
    /// Why; may be empty.
    pub why: String,
    /// When.
    pub at: Timestamp,
    /// What was missing or failing, one sentence each.
    pub what: Vec<String>,
    /// The update may be tried here again.
    pub allow: bool,
}

/// What became of a failed plan that was to be undone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Undone {
    /// What had failed.
    pub cause: Cause,
    /// In words.
    pub reason: String,
    /// The node has exactly the packages it had before. Otherwise there was no rollback, or it was
    /// not gone to its end.
    pub complete: bool,
    /// The halt is published.
    pub halted: bool,
}

/// How a cycle ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ended {
    /// Applied, rebooted if needed, healthy.
    Done,
    /// The plan was rolled back: healthy on what the node had before.
    RolledBack,
    /// Given back before anything was changed.
    GaveBack,
}

/// What made a cycle fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The packages could not be installed.
    Apply,
    /// The reboot did not come. It may still come, so the slot is kept until it does or an admin decides.
    Reboot,
    /// The node is not healthy.
    Health,
}

impl Job {
    /// It is about a system that is tried, or to be tried, and was not rolled back: the next boot
    /// leaves it, unless it was confirmed.
    #[must_use]
    pub(crate) fn is_trial(&self) -> bool {
        self.image && self.plan.is_some() && self.undone.is_none()
    }
}
