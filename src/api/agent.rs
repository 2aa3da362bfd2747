//! The agent's D-Bus interfaces and the documents they answer with.
//!
//! `org.lockkeeper1.Status` is for everyone; `org.lockkeeper1.Control` is for root and the group
//! `lockkeeper` (the bus policy says so, interface by interface).

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::{command::Turn, progress::Progress, state::LastCycle, verdict::Verdict},
    lock::semaphore::{Halt, SlotsView, Ticket},
    packages::{choice::KeptBack, plan::Plan},
};
use serde::{Deserialize, Serialize};

use super::executor::PlanDetails;

/// Format of [`StatusDoc`].
pub const SCHEMA: u32 = 1;

/// Answer of `Status`; what `rebootctl status --json` prints.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatusDoc {
    /// [`SCHEMA`].
    pub schema: u32,
    /// Version of the agent.
    pub agent: String,
    /// This node's id.
    pub node: String,
    /// Its host name.
    pub name: String,
    /// `off`, `reboot`, `etcd-lock` or `fleet-lock`.
    pub strategy: String,
    /// The lock groups.
    pub groups: Vec<String>,
    /// Where in the cycle the node is (`Phase::word`).
    pub phase: String,
    /// Why.
    pub verdict: Verdict,
    /// What else there is to know.
    pub also: Vec<Verdict>,
    /// The running boot.
    pub boot_id: String,
    /// The plan that is staged.
    pub staged: Option<Plan>,
    /// What has a newer version and is left as it is.
    pub kept_back: Vec<KeptBack>,
    /// Reasons of a pending reboot.
    pub reboot_needed: Vec<String>,
    /// An admin asked for a reboot.
    pub reboot_requested: bool,
    /// Last good check.
    pub last_check: Option<Timestamp>,
    /// The last cycle that ended.
    pub last_cycle: Option<LastCycle>,
    /// When the machine was back from the last reboot that lockkeeper made.
    #[serde(default)]
    pub last_reboot: Option<Timestamp>,
    /// How far staging or installing has come, while it goes on.
    pub progress: Option<Progress>,
    /// The maintenance windows now, in words.
    pub window: String,
    /// Why a changed configuration is not in force.
    pub config_problem: Option<String>,
    /// The lock of each group, in the order of `groups`; that of etcd's members last, if it is in use.
    pub locks: Vec<LockDoc>,
}

/// Answer of `Turn`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TurnDoc {
    /// How far it has come.
    pub turn: Turn,
    /// What it waits for, or what has ended it.
    pub why: Verdict,
}

/// The lock of one group as this node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LockDoc {
    /// The group.
    pub group: String,
    /// Free slots.
    pub available: u32,
    /// All slots.
    pub max: u32,
    /// Who holds one.
    pub holders: Vec<HolderDoc>,
    /// Who waits, first in line first.
    pub queue: Vec<QueuedDoc>,
    /// The group is stopped.
    pub halt: Option<Halt>,
    /// Its other halts, which end no later than `halt`.
    #[serde(default)]
    pub more_halts: Vec<Halt>,
    /// The group settles after an unlock: nobody is admitted yet.
    pub settling: bool,
    /// Why the lock cannot be seen now. What else is here is then the last good look, or nothing.
    pub error: Option<LockError>,
    /// When this was seen.
    pub seen: Option<Timestamp>,
}

/// A holder, with what it says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HolderDoc {
    /// Node id.
    pub node: String,
    /// Host name.
    pub name: String,
    /// By the holder's clock.
    pub since: Timestamp,
    /// Why it wants to be down.
    pub reason: String,
    /// Where in its cycle it is; empty when it has said nothing yet.
    pub phase: String,
    /// The plan it applies, if any.
    pub release: Option<String>,
    /// It needs longer than it expected to.
    pub overdue: bool,
}

/// A waiter.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueuedDoc {
    /// Node id.
    pub node: String,
    /// Host name.
    pub name: String,
    /// Why it waits.
    pub reason: String,
}

/// The lock store cannot be seen.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockError {
    /// Why.
    pub text: String,
    /// Since when.
    pub since: Option<Timestamp>,
}

/// Answer of `Check` and `Stage`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SupplyDoc {
    /// What is staged now.
    pub staged: Option<Plan>,
    /// What has a newer version and is left as it is.
    pub kept_back: Vec<KeptBack>,
    /// What went wrong, if anything did.
    pub problem: Option<Verdict>,
    /// A denied plan was offered, a reboot cannot be determined, …
    pub also: Vec<Verdict>,
    /// More about what is staged; filled in by `rebootctl`.
    #[serde(default)]
    pub details: Option<PlanDetails>,
}

/// What somebody says who takes this machine as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptRequest {
    /// Only these; empty: all that is missing or failing.
    #[serde(default)]
    pub names: Vec<String>,
    /// Why; may be empty.
    #[serde(default)]
    pub why: String,
    /// The update that failed may be tried here again.
    #[serde(default)]
    pub allow: bool,
}

/// What has come of it; what `rebootctl accept --json` prints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedDoc {
    /// What is not held against this machine any more: sentences, or the names that were given.
    pub accepted: Vec<String>,
    /// The names of what is missing still.
    pub missing: Vec<String>,
    /// The groups that this machine had halted, and that go on.
    pub resumed: Vec<String>,
}

impl LockDoc {
    /// All halts of the group.
    pub fn halts(&self) -> impl Iterator<Item = &Halt> {
        self.halt.iter().chain(&self.more_halts)
    }

    /// The document of a look at a group; `phase` tells a holder's phase by node id.
    #[must_use]
    pub fn of(
        group: &str,
        view: &SlotsView,
        seen: Option<Timestamp>,
        phase: impl Fn(&str) -> String,
    ) -> Self {
        Self {
            group: group.to_owned(),
            available: view.slots.available(),
            max: view.slots.max,
            holders: view
                .slots
                .holders
                .iter()
                .map(|h| HolderDoc {
                    node: h.node.clone(),
                    name: h.name.clone(),
                    since: h.since,
                    reason: h.reason.clone(),
                    phase: phase(&h.node),
                    release: h.release.clone(),
                    overdue: h.overdue,
                })
                .collect(),
            queue: view
                .queue
                .iter()
                .map(|Ticket { node, name, reason, .. }| QueuedDoc {
                    node: node.clone(),
                    name: name.clone(),
                    reason: reason.clone(),
                })
                .collect(),
            halt: view.slots.halt.clone(),
            more_halts: view.slots.more_halts.clone(),
            settling: view.settling,
            error: None,
            seen,
        }
    }
}

/// What everyone may ask.
#[zbus::proxy(
    interface = "org.lockkeeper1.Status",
    default_service = "org.lockkeeper1",
    default_path = "/org/lockkeeper1"
)]
pub trait Status {
    /// A [`StatusDoc`] as JSON.
    fn status(&self) -> zbus::Result<String>;
    /// An [`Explanation`](lockkeeper_core::cycle::explain::Explanation) as JSON.
    fn explain(&self) -> zbus::Result<String>;
    /// More about the plan that is staged: a [`PlanDetails`] as JSON, or null.
    fn details(&self) -> zbus::Result<String>;
    /// How far staging or installing has come: a [`Progress`] as JSON, or null. Cheap to ask.
    fn progress(&self) -> zbus::Result<String>;
    /// It has come further; at most once a second. `doing` is empty when the work has ended.
    #[zbus(signal)]
    fn progressed(&self, doing: &str, percent: u8, step: &str) -> zbus::Result<()>;
    /// All nodes' records as JSON (node id → record).
    fn nodes(&self) -> zbus::Result<String>;
    /// The nodes that are not heard, each with for how many seconds at least, as JSON.
    fn silent(&self) -> zbus::Result<String>;

    /// All machines and groups: a [`Fleet`](lockkeeper_core::fleet::overview::Fleet) as JSON.
    fn fleet(&self) -> zbus::Result<String>;

    /// This machine's metrics, in Prometheus's text format.
    fn metrics(&self) -> zbus::Result<String>;

    /// Why messages do not arrive, whoever sends them: a JSON list of sentences.
    fn message_problems(&self) -> zbus::Result<String>;
    /// What happened to a group (empty: the first of this node's), the oldest first: a JSON list of
    /// [`Entry`](lockkeeper_core::lock::history::Entry).
    fn history(&self, group: &str) -> zbus::Result<String>;
}

/// What root and the group `lockkeeper` may ask.
#[zbus::proxy(
    interface = "org.lockkeeper1.Control",
    default_service = "org.lockkeeper1",
    default_path = "/org/lockkeeper1"
)]
pub trait Control {
    /// What is new in a package of the staged plan (empty: in all of them): a JSON list of
    /// [`Changelog`](super::executor::Changelog).
    fn changelogs(&self, package: &str) -> zbus::Result<String>;
    /// What becomes of everything that runs in a reboot: an [`Outlook`](lockkeeper_core::workloads::outlook::Outlook) as
    /// JSON.
    fn workloads(&self) -> zbus::Result<String>;
    /// Checks, and stages what is found; answers when that is done: a [`SupplyDoc`] as JSON.
    fn check(&self) -> zbus::Result<String>;
    /// Has what is staged installed now, and the machine rebooted only if that is needed.
    fn apply(&self) -> zbus::Result<()>;
    /// Previews the rollback of the last confirmed update: a
    /// [`RollbackPreview`](super::rollback::RollbackPreview) as JSON.
    fn preview_rollback(&self) -> zbus::Result<String>;
    /// Requests that rollback. `plan`: the id in the preview; `now`: outside the windows too.
    fn roll_back(&self, plan: &str, now: bool) -> zbus::Result<()>;
    /// Asks for a reboot; `now`: outside the windows too.
    fn reboot(&self, now: bool) -> zbus::Result<()>;
    /// Asks for the same without any update, to see what survives a reboot.
    fn rehearse(&self, now: bool) -> zbus::Result<()>;
    /// Takes this machine as it is after an update or a reboot that failed. `request`: an [`AcceptRequest`];
    /// answers with an [`AcceptedDoc`].
    fn accept(&self, request: &str) -> zbus::Result<String>;
    /// Asks for a slot and a drain, for a command that the caller runs. The turn belongs to this connection.
    fn begin_turn(&self, reason: &str) -> zbus::Result<()>;
    /// How far the caller's turn has come: a [`TurnDoc`] as JSON. Cheap to ask.
    fn turn(&self) -> zbus::Result<String>;
    /// Says that the caller's command has ended, or will not be started. Answers like `Turn`.
    fn end_turn(&self) -> zbus::Result<String>;
    /// Cancels a requested reboot or rollback.
    fn cancel(&self) -> zbus::Result<()>;

    /// Sends a test message on every way: a JSON list of [`Tested`](lockkeeper_notify::Tested).
    fn notify_test(&self) -> zbus::Result<String>;
    /// Lets what failed here be tried again, and checks: a version, the first digits of a plan or an image,
    /// or an image's name. Answers with a [`Lift`](lockkeeper_core::packages::denied::Lift) as JSON.
    fn allow(&self, name: &str) -> zbus::Result<String>;
    /// Makes a [`Change`](lockkeeper_core::lock::change::Change), as JSON, in a group (empty: the first of this
    /// node's); answers with the lock's document before and after (JSON list).
    fn admin(&self, group: &str, change: &str) -> zbus::Result<String>;
}
