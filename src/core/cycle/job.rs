//! What a cycle is about, and how it ended.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::command::Caller;
use crate::packages::plan::PlanId;

/// What one cycle is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "StoredJob", into = "StoredJob")]
pub struct Job {
    /// What the cycle does while the machine is out of service.
    pub purpose: Purpose,
    /// The plan to apply or to roll back, if any.
    pub plan: Option<PlanId>,
    /// Why, for people.
    pub reason: String,
    /// Reboot also without evidence (an admin asked).
    pub always_reboot: bool,
    /// Windows do not matter (an admin said now).
    pub now: bool,
    /// The plan is to be installed in a boot made for that, and that boot is not over.
    pub at_boot: bool,
    /// The plan failed, and was to be undone.
    pub undone: Option<Undone>,
    /// The names of what was missing when the plan failed, unless something pointed to the plan as the cause.
    pub missing: Vec<String>,
    /// When a failure halts the group.
    pub halting: Halting,
    /// Somebody takes the machine as it is.
    pub accepted: Option<Accepted>,
    /// The failed cycle that this one may cure. The machine has been out of service since.
    pub cures: Option<Box<Failure>>,
}

/// What a cycle does while the machine is out of service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// Installs the plan's packages if there is a plan, and reboots if that is needed or requested.
    #[default]
    Update,
    /// Boots the plan's system image on trial. Any other boot leaves the image, until it is confirmed.
    Image,
    /// Rolls back a plan that is installed and confirmed, at an administrator's request.
    Rollback,
    /// Reboots to show what survives a reboot, and installs nothing.
    Rehearsal,
    /// Waits for this caller's command, and installs nothing.
    Command(Caller),
}

/// When a failure halts the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Halting {
    /// At once.
    #[default]
    Always,
    /// Only if the rollback fails: either packages are to blame that are left out from now on, or an
    /// administrator has requested the rollback.
    IfRollbackFails,
}

/// A [`Job`] in the state file. No version sets more than one of `image`, `rehearsal`, `command` and `rollback`.
#[allow(clippy::struct_excessive_bools, reason = "a released format")]
#[derive(Serialize, Deserialize)]
struct StoredJob {
    plan: Option<PlanId>,
    reason: String,
    always_reboot: bool,
    now: bool,
    #[serde(default)]
    at_boot: bool,
    #[serde(default)]
    image: bool,
    #[serde(default)]
    undone: Option<Undone>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<String>,
    #[serde(default, skip_serializing_if = "is_false")]
    alone: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    accepted: Option<Accepted>,
    #[serde(default, skip_serializing_if = "is_false")]
    rehearsal: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    command: Option<Caller>,
    #[serde(default, skip_serializing_if = "is_false")]
    rollback: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cures: Option<Box<Failure>>,
}

impl From<StoredJob> for Job {
    fn from(stored: StoredJob) -> Self {
        let purpose = match stored.command {
            Some(caller) => Purpose::Command(caller),
            None if stored.rollback => Purpose::Rollback,
            None if stored.image => Purpose::Image,
            None if stored.rehearsal => Purpose::Rehearsal,
            None => Purpose::Update,
        };
        Self {
            purpose,
            plan: stored.plan,
            reason: stored.reason,
            always_reboot: stored.always_reboot,
            now: stored.now,
            at_boot: stored.at_boot,
            undone: stored.undone,
            missing: stored.missing,
            halting: if stored.alone { Halting::IfRollbackFails } else { Halting::Always },
            accepted: stored.accepted,
            cures: stored.cures,
        }
    }
}

impl From<Job> for StoredJob {
    fn from(job: Job) -> Self {
        Self {
            image: job.is_image(),
            rehearsal: job.purpose == Purpose::Rehearsal,
            command: job.caller().cloned(),
            rollback: job.is_rollback(),
            alone: job.halting == Halting::IfRollbackFails,
            plan: job.plan,
            reason: job.reason,
            always_reboot: job.always_reboot,
            now: job.now,
            at_boot: job.at_boot,
            undone: job.undone,
            missing: job.missing,
            accepted: job.accepted,
            cures: job.cures,
        }
    }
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
    /// Whether this is [`Purpose::Rollback`].
    #[must_use]
    pub fn is_rollback(&self) -> bool {
        self.purpose == Purpose::Rollback
    }

    pub(crate) fn is_image(&self) -> bool {
        self.purpose == Purpose::Image
    }

    /// The caller of [`Purpose::Command`].
    pub(crate) fn caller(&self) -> Option<&Caller> {
        if let Purpose::Command(caller) = &self.purpose { Some(caller) } else { None }
    }

    /// It is about a system that is tried, or to be tried, and was not rolled back: the next boot
    /// leaves it, unless it was confirmed.
    #[must_use]
    pub(crate) fn is_trial(&self) -> bool {
        self.is_image() && self.plan.is_some() && self.undone.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stored_job_is_read_and_written_back_unchanged() {
        let command = Purpose::Command(Caller("admin".to_owned()));
        for (purpose, flags) in [
            (Purpose::Update, r#""image":false,"undone":null"#),
            (Purpose::Update, r#""image":false,"undone":null,"missing":["web"],"alone":true"#),
            (Purpose::Image, r#""image":true,"undone":null"#),
            (Purpose::Rehearsal, r#""image":false,"undone":null,"rehearsal":true"#),
            (command, r#""image":false,"undone":null,"command":"admin""#),
            (Purpose::Rollback, r#""image":false,"undone":null,"alone":true,"rollback":true"#),
        ] {
            for bits in 0..8 {
                let [reboot, now, boot] = [1, 2, 4].map(|bit| bits & bit != 0);
                let stored = format!(
                    r#"{{"plan":null,"reason":"r","always_reboot":{reboot},"now":{now},"at_boot":{boot},{flags}}}"#
                );
                let job: Job = serde_json::from_str(&stored).unwrap();
                assert_eq!(job.purpose, purpose);
                assert_eq!([job.always_reboot, job.now, job.at_boot], [reboot, now, boot]);
                assert_eq!(job.halting == Halting::IfRollbackFails, flags.contains("alone"));
                assert_eq!(serde_json::to_string(&job).unwrap(), stored);
            }
        }
    }
}
