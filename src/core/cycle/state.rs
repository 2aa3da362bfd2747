//! Everything the agent remembers. What is marked `skip` is only an observation; the rest is durable.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use super::job::{Accepted, Cause, Ended, Failure, Halting, Job, Purpose, Undone};
use super::{
    command::{Caller, Command, Turn},
    effect::EffectId,
    event::Again,
    identity::Identity,
    job::is_false,
    patience::Patience,
    rollback::RollbackRequest,
    verdict::Verdict,
};
use crate::{
    fleet::outage::Outage,
    lock::semaphore::Views,
    packages::{
        choice::KeptBack,
        plan::{Plan, PlanId},
        unfinished::Repairs,
    },
    reboot::reboots::Reboots,
    time::{BootId, Mono, Now},
    workloads::health::Evidence,
};

/// Format of the state file; a newer one is refused, never guessed at.
pub const SCHEMA: u32 = 1;
/// Its name, in the folder of the agent.
pub const FILE: &str = "state.json";

/// What load balancers are told of a machine that serves.
pub const IN_SERVICE: &str = "in-service";
/// The same of one that does not.
pub const DOWN: &str = "down";

/// The agent's state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct State {
    /// [`SCHEMA`].
    pub schema: u32,
    /// Tells the latest request for a slot from those of other machines with the same node id.
    pub nonce: String,
    /// The machine that this state belongs to. Version 0.1 stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// The boot this state was last written in.
    pub boot_id: BootId,
    /// Number of the next effect.
    pub next_effect: u64,
    /// Where in the cycle the node is.
    pub phase: Phase,
    /// When it got there.
    pub entered: Now,
    /// The effect of this phase.
    pub task: Task,
    /// Checking and staging, which go on beside the cycle.
    pub supply: Supply,
    /// A plan that is staged and verified.
    pub staged: Option<Staged>,
    /// Is a reboot pending, as the last check saw it?
    pub reboot_needed: Evidence,
    /// The reasons of the last reboot made here: the same reasons do not cause another one.
    pub rebooted_for: Vec<String>,
    /// How often that was, and when.
    #[serde(default)]
    pub reboots: Reboots,
    /// What is not finished in the packages, as it was last seen.
    #[serde(default)]
    pub unfinished: Option<Verdict>,
    /// What of it is to be finished here.
    #[serde(default)]
    pub repairs: Repairs,
    /// An admin's wish for a reboot; fulfilled by nothing but a reboot.
    pub request: Option<Request>,
    /// Since when an admin wants to have done at once what is to be done; until nothing is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_once: Option<Timestamp>,
    /// An admin's command that waits for its turn or runs, while its caller is there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Command>,
    /// A requested rollback of the last confirmed update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<RollbackRequest>,
    /// The machine held no slot when it last went down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// Plans that failed on this node: never tried again by themselves.
    pub denied: BTreeMap<PlanId, Denied>,
    /// Do not try before this, and why.
    pub hold_off: Option<HoldOff>,
    /// How often in a row a node was taken out of service, and nothing came of it.
    #[serde(default)]
    pub in_vain: u32,
    /// What is still starting, as seen in this phase.
    #[serde(default)]
    pub patience: Patience,
    /// An update that could not be installed, and waits.
    #[serde(default)]
    pub refused: Option<Refused>,
    /// The last cycle that ended.
    pub last: Option<LastCycle>,
    /// The last rollback's notes. Not part of `last`: the next cycle may follow within a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_notes: Option<Verdict>,
    /// The lock store as last seen.
    #[serde(skip)]
    pub store: StoreSeen,
}

/// Where in the cycle the node is. From `Preflight` to `Failed` it holds a slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum Phase {
    /// Nothing disturbs the node and nothing is queued.
    Steady,
    /// About to queue: looking for blockers.
    Probing {
        /// What for.
        job: Job,
    },
    /// In the queue for a slot.
    Queued {
        /// What for.
        job: Job,
    },
    /// Taking the ticket back.
    Leaving,
    /// Slot held; looking for blockers again.
    Preflight {
        /// What for.
        job: Job,
    },
    /// Publishing "draining", waiting.
    Draining {
        /// What for.
        job: Job,
    },
    /// Writing down what is running.
    Recording {
        /// What for.
        job: Job,
    },
    /// Waiting for the end of an admin's command.
    Running {
        /// What for.
        job: Job,
    },
    /// Installing; or, after the boot made for that, seeing what has come of it.
    Applying {
        /// What for.
        job: Job,
        /// How often the apply was ordered, counted up to the most it may be.
        orders: u32,
    },
    /// Reading whether a reboot is needed.
    Deciding {
        /// What for.
        job: Job,
    },
    /// A reboot is wanted, requested, or under way.
    Rebooting {
        /// What for.
        job: Job,
        /// The boot to leave.
        boot: BootId,
        /// Why.
        reasons: Vec<String>,
        /// How often it was requested.
        requests: u32,
    },
    /// Starting what was running and is not.
    Restoring {
        /// What for.
        job: Job,
    },
    /// Watching the node's health.
    Verifying {
        /// What for.
        job: Job,
        /// Healthy without a break since.
        healthy_since: Option<Mono>,
        /// What was wrong at the last look.
        failing: Vec<String>,
    },
    /// Making the new state the good one.
    Confirming {
        /// What for.
        job: Job,
    },
    /// Putting a drained node back into service, before the slot is given back.
    Returning {
        /// What for.
        job: Job,
        /// How the cycle ended.
        ended: Ended,
    },
    /// Giving the slot back.
    Releasing {
        /// What for.
        job: Job,
        /// How the cycle ended.
        ended: Ended,
    },
    /// Going back to the packages from before.
    Undoing {
        /// What for.
        job: Job,
        /// What failed.
        cause: Cause,
        /// In words.
        reason: String,
        /// The halt is published.
        halted: bool,
        /// How often the rollback was ordered, counted up to the most it may be.
        orders: u32,
    },
    /// The update failed: the slot is kept and the group halted.
    Failed {
        /// What for.
        job: Job,
        /// What failed.
        cause: Cause,
        /// In words.
        reason: String,
        /// The halt is published.
        halted: bool,
        /// Healthy again since.
        healthy_since: Option<Mono>,
    },
}

/// The effect of the phase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum Task {
    /// Not ordered yet.
    #[default]
    Due,
    /// Ordered; the answer is awaited.
    Running {
        /// Its number.
        id: EffectId,
        /// How often it failed before.
        tries: u32,
        /// When the first of those failures was.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        since: Option<Timestamp>,
    },
    /// To be ordered again.
    Later {
        /// When.
        at: Mono,
        /// How often it failed so far.
        tries: u32,
        /// What went wrong the last time; empty when nothing did.
        error: String,
        /// Since when it fails.
        since: Timestamp,
    },
}

/// Checking and staging.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Supply {
    /// What runs now.
    pub task: SupplyTask,
    /// When the next check is due; when it was begun, while one runs.
    pub next_check: Mono,
    /// A check was requested, and none has begun since. A running check does not count: it may have read the
    /// archive before the request.
    #[serde(default, skip_serializing_if = "is_false")]
    pub requested: bool,
    /// Checks begun so far.
    pub checks: u64,
    /// Failures since the last success.
    pub failures: u32,
    /// What fails.
    pub problem: Option<Verdict>,
    /// Last successful check.
    pub last_ok: Option<Timestamp>,
    /// What the channel offered then.
    pub offered: Option<PlanId>,
    /// What had a newer version then and is left as it is.
    #[serde(default)]
    pub kept_back: Vec<KeptBack>,
    /// Since when security updates among them do not come by themselves.
    #[serde(default)]
    pub hole_since: Option<Timestamp>,
    /// When the channel wants to be looked at again.
    #[serde(default)]
    pub again: Again,
}

/// What the supply side does now.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum SupplyTask {
    /// Nothing.
    Idle,
    /// A check runs.
    Checking {
        /// Its number.
        id: EffectId,
    },
    /// A plan is being staged.
    Staging {
        /// Its number.
        id: EffectId,
        /// Which.
        plan: Plan,
        /// The rules it was chosen by.
        #[serde(default)]
        choice: String,
    },
}

/// A staged plan.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Staged {
    /// The plan.
    pub plan: Plan,
    /// Staged when.
    pub at: Timestamp,
    /// The rules it was chosen by ([`super::policy::Policy::choice`]).
    #[serde(default)]
    pub choice: String,
}

/// An admin's wish for a reboot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// When it was asked.
    pub at: Timestamp,
    /// Without waiting for a window.
    pub now: bool,
    /// Only to see what survives it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub rehearsal: bool,
}

/// A plan that failed here.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Denied {
    /// Why.
    pub reason: String,
    /// When.
    pub at: Timestamp,
}

/// An update that was to be installed, and was refused before anything was changed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Refused {
    /// Why, in the words of whoever refused the last time.
    pub why: String,
    /// No update was installed since.
    pub since: Timestamp,
    /// Its packages.
    pub packages: Vec<KeptBack>,
}

/// A pause the agent gives itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HoldOff {
    /// Until then.
    pub until: Mono,
    /// Because of this.
    pub why: Verdict,
}

/// The last cycle that ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LastCycle {
    /// How.
    pub ended: Ended,
    /// When.
    pub at: Timestamp,
    /// The plan it was about.
    pub plan: Option<PlanId>,
    /// Somebody has taken the machine as it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<Accepted>,
    /// It was a rehearsal, and everything came back.
    #[serde(default, skip_serializing_if = "is_false")]
    pub rehearsal: bool,
}

/// The lock store as last seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StoreSeen {
    /// The last good look.
    pub view: Option<Views>,
    /// When that was.
    pub at: Option<Timestamp>,
    /// Why it cannot be seen now, and since when.
    pub error: Option<(String, Timestamp)>,
}

impl State {
    /// The state of a fresh installation.
    #[must_use]
    pub fn new(nonce: String, boot_id: BootId, now: Now) -> Self {
        Self {
            schema: SCHEMA,
            nonce,
            identity: None,
            boot_id,
            next_effect: 1,
            phase: Phase::Steady,
            entered: now,
            task: Task::Due,
            supply: Supply {
                task: SupplyTask::Idle,
                next_check: now.mono,
                requested: false,
                checks: 0,
                failures: 0,
                problem: None,
                last_ok: None,
                offered: None,
                kept_back: Vec::new(),
                hole_since: None,
                again: Again::default(),
            },
            staged: None,
            reboot_needed: Evidence::No,
            rebooted_for: Vec::new(),
            reboots: Reboots::default(),
            unfinished: None,
            repairs: Repairs::default(),
            request: None,
            at_once: None,
            command: None,
            rollback: None,
            outage: None,
            denied: BTreeMap::new(),
            hold_off: None,
            in_vain: 0,
            patience: Patience::default(),
            refused: None,
            last: None,
            rollback_notes: None,
            store: StoreSeen::default(),
        }
    }
}

impl State {
    /// How far the turn of `caller`'s command has come.
    #[must_use]
    pub fn turn(&self, caller: &Caller) -> Turn {
        let waits = self.command.as_ref().is_some_and(|command| command.caller == *caller);
        let holds = self.phase.held().is_some_and(|job| job.caller() == Some(caller));
        match self.phase {
            Phase::Running { .. } if waits && holds => Turn::Go,
            Phase::Failed { .. } if holds => Turn::Failed,
            _ if waits => Turn::Waiting,
            _ if holds => Turn::Ending,
            _ => Turn::Over,
        }
    }

    /// The outage to remember when the agent finds this state in `boot`.
    #[must_use]
    pub fn outage_in(&self, boot: &BootId, now: Timestamp) -> Option<Outage> {
        if self.boot_id == *boot {
            return self.outage;
        }
        self.phase.held().is_none().then_some(Outage { back: now, confirmed: false })
    }

    /// Updates may be looked for: nothing of ours changes the machine. One that has failed goes on looking,
    /// since a newer version is often the cure.
    #[must_use]
    pub fn may_check(&self) -> bool {
        match &self.phase {
            Phase::Failed { halted, cause, .. } => *halted && *cause != Cause::Reboot,
            phase => phase.held().is_none(),
        }
    }
}

impl Phase {
    /// Stable word for the phase.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Probing { .. } => "probing",
            Self::Queued { .. } => "queued",
            Self::Leaving => "leaving",
            Self::Preflight { .. } => "preflight",
            Self::Draining { .. } => "draining",
            Self::Recording { .. } => "recording",
            Self::Running { .. } => "running",
            Self::Applying { .. } => "applying",
            Self::Deciding { .. } => "deciding",
            Self::Rebooting { .. } => "rebooting",
            Self::Restoring { .. } => "restoring",
            Self::Verifying { .. } => "verifying",
            Self::Confirming { .. } => "confirming",
            Self::Returning { .. } => "returning",
            Self::Releasing { .. } => "releasing",
            Self::Undoing { .. } => "undoing",
            Self::Failed { .. } => "failed",
        }
    }

    /// What it is about, if it is about anything.
    #[must_use]
    pub fn job(&self) -> Option<&Job> {
        match self {
            Self::Probing { job } | Self::Queued { job } => Some(job),
            phase => phase.held(),
        }
    }

    /// The job of a cycle that holds a slot.
    #[must_use]
    pub fn held(&self) -> Option<&Job> {
        match self {
            Self::Steady | Self::Probing { .. } | Self::Queued { .. } | Self::Leaving => None,
            Self::Preflight { job }
            | Self::Draining { job }
            | Self::Recording { job }
            | Self::Running { job }
            | Self::Applying { job, .. }
            | Self::Deciding { job }
            | Self::Rebooting { job, .. }
            | Self::Restoring { job }
            | Self::Verifying { job, .. }
            | Self::Confirming { job }
            | Self::Returning { job, .. }
            | Self::Releasing { job, .. }
            | Self::Undoing { job, .. }
            | Self::Failed { job, .. } => Some(job),
        }
    }

    /// The way out of a cycle that holds a slot and has changed nothing yet.
    #[must_use]
    pub fn called_off(self) -> Option<Self> {
        let ended = Ended::GaveBack;
        match self {
            Self::Preflight { job } => Some(Self::Releasing { job, ended }),
            Self::Draining { job } | Self::Recording { job } => {
                Some(Self::Returning { job, ended })
            }
            _ => None,
        }
    }

    /// What load balancers should think of the node: `in-service`, `draining` or `down`.
    #[must_use]
    pub fn service(&self) -> &'static str {
        match self {
            Self::Steady
            | Self::Probing { .. }
            | Self::Queued { .. }
            | Self::Leaving
            | Self::Preflight { .. }
            | Self::Releasing { .. } => IN_SERVICE,
            Self::Draining { .. }
            | Self::Recording { .. }
            | Self::Returning { ended: Ended::GaveBack, .. } => "draining",
            Self::Applying { .. }
            | Self::Running { .. }
            | Self::Deciding { .. }
            | Self::Rebooting { .. }
            | Self::Restoring { .. }
            | Self::Verifying { .. }
            | Self::Confirming { .. }
            | Self::Returning { .. }
            | Self::Undoing { .. }
            | Self::Failed { .. } => DOWN,
        }
    }
}
