//! The agent's D-Bus interfaces and the documents they answer with.
//!
//! `org.lockkeeper1.Status` is for everyone; `org.lockkeeper1.Control` is for root and the group
//! `lockkeeper` (the bus policy says so, interface by interface).

use std::collections::BTreeMap;

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::{
        command::Turn, explain::Explanation, progress::Progress, state::LastCycle, verdict::Verdict,
    },
    fleet::{messages::outbox::Tested, overview::Fleet, record::NodeRecord},
    lock::{
        change::Change,
        history::Entry,
        semaphore::{Halt, SlotsView, Ticket},
    },
    packages::{choice::KeptBack, denied::Lift, plan::Plan},
    workloads::outlook::Outlook,
};
use serde::{Deserialize, Serialize};
use zbus::fdo;

use crate::{
    Json,
    executor::{Changelog, PlanDetails},
    interface::interface,
    rollback::RollbackPreview,
};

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

interface! {
    name: "org.lockkeeper1.Status", service: "org.lockkeeper1", path: "/org/lockkeeper1",
    error: fdo::Error, client: Status, methods: StatusMethods, object: StatusObject;

    /// The state of this node and of its locks.
    fn status() -> Json<StatusDoc>;
    /// Why the agent acts or waits.
    fn explain() -> Json<Explanation>;
    /// More about the plan that is staged.
    fn details() -> Json<Option<PlanDetails>>;
    /// How far staging or installing has come. Cheap to ask.
    fn progress() -> Json<Option<Progress>>;
    /// All nodes' records, by node id.
    fn nodes() -> Json<BTreeMap<String, NodeRecord>>;
    /// The nodes that are not heard, each with for how many seconds at least.
    fn silent() -> Json<BTreeMap<String, u64>>;
    /// All machines and groups.
    fn fleet() -> Json<Fleet>;
    /// This machine's metrics, in Prometheus's text format.
    fn metrics() -> String;
    /// Why messages do not arrive, whoever sends them: sentences.
    fn message_problems() -> Json<Vec<String>>;
    /// What happened to a group (empty: the first of this node's), the oldest first.
    fn history(group: &str) -> Json<Vec<Entry>>;

    signals {
        /// It has come further; at most once a second. `doing` is empty when the work has ended.
        fn progressed(doing: &str, percent: u8, step: &str);
    }
}

interface! {
    name: "org.lockkeeper1.Control", service: "org.lockkeeper1", path: "/org/lockkeeper1",
    error: fdo::Error, client: Control, methods: ControlMethods, object: ControlObject;

    /// What is new in a package of the staged plan (empty: in all of them).
    fn changelogs(package: &str) -> Json<Vec<Changelog>>;
    /// What becomes of everything that runs in a reboot.
    fn workloads() -> Json<Outlook>;
    /// Checks, and stages what is found; answers when that is done.
    fn check() -> Json<SupplyDoc>;
    /// Has what is staged installed now, and the machine rebooted only if that is needed.
    fn apply();
    /// Previews the rollback of the last confirmed update.
    fn preview_rollback() -> Json<RollbackPreview>;
    /// Requests that rollback. `plan`: the id in the preview; `now`: outside the windows too.
    fn roll_back(plan: &str, now: bool);
    /// Asks for a reboot; `now`: outside the windows too.
    fn reboot(now: bool);
    /// Asks for the same without any update, to see what survives a reboot.
    fn rehearse(now: bool);
    /// Takes this machine as it is after an update or a reboot that failed.
    fn accept(request: Json<AcceptRequest>) -> Json<AcceptedDoc>;
    /// Asks for a slot and a drain, for a command that the caller runs. The turn belongs to this connection.
    fn begin_turn(reason: &str);
    /// How far the caller's turn has come. Cheap to ask.
    fn turn() -> Json<TurnDoc>;
    /// Says that the caller's command has ended, or will not be started. Answers like `Turn`.
    fn end_turn() -> Json<TurnDoc>;
    /// Cancels a requested reboot or rollback.
    fn cancel();
    /// Sends a test message on every way.
    fn notify_test() -> Json<Vec<Tested>>;
    /// Lets what failed here be tried again, and checks: a version, the first digits of a plan or an image,
    /// or an image's name.
    fn allow(name: &str) -> Json<Lift>;
    /// Makes a change in a group (empty: the first of this node's); answers with the lock before and after.
    fn admin(group: &str, change: Json<Change>) -> Json<(LockDoc, LockDoc)>;
}
