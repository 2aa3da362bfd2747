//! The agent's D-Bus interfaces, and the JSON documents that they return.
//!
//! Any user may call `org.lockkeeper1.Status`. The bus policy restricts `org.lockkeeper1.Control`
//! to root and the group `lockkeeper`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use lockkeeper_core::{
    change::Change,
    cycle::{
        command::RunCommandProgress,
        explain::AgentExplanation,
        progress::UpdateTaskProgress,
        request::RequestStatus,
        state::LastCycle,
        verdict::{Verdict, VerdictCode},
    },
    lock::{
        change::SemaphoreChange,
        history::LockHistoryEntry,
        semaphore::{FLEET_LOCK_REASON, GroupHalt, LockGroupView, LockQueueTicket},
    },
    packages::{kept_back::KeptBackPackage, plan::Plan},
    quarantine::{LiftedEntry, Quarantine, QuarantineChange, QuarantineEntry},
};
use lockkeeper_fleet::{
    documents::{DocumentId, Documents},
    esm::EsmFixes,
    messages::outbox::TransportTestResult,
    overview::Fleet,
    record::{HolderActivity, NodeRecord},
    update_log::UpdateLogEntry,
};
use lockkeeper_selection::denied::DenialsToLift;
use lockkeeper_workloads::outlook::RebootOutlook;
use serde::{Deserialize, Serialize};
use zbus::fdo;

use crate::{
    Json,
    executor::{Changelog, StagedPlanDetails},
    interface::interface,
    rollback::RollbackPreview,
};

/// The format version of [`AgentStatusDoc`].
pub const STATUS_DOC_SCHEMA: u32 = 1;

/// The reply to `Status`, which `rebootctl status --json` prints.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AgentStatusDoc {
    /// The format version of this document ([`STATUS_DOC_SCHEMA`]).
    pub schema: u32,
    /// The agent's version number.
    pub agent: String,
    pub node: String,
    /// This node's host name.
    pub name: String,
    /// The configured strategy: `off`, `reboot`, `etcd-lock` or `fleet-lock`.
    pub strategy: String,
    /// The lock groups that this node belongs to.
    pub groups: Vec<String>,
    /// The name of the node's current phase in the update cycle (`Phase::name`).
    pub phase: String,
    /// The main reason why the agent is acting or waiting.
    pub verdict: Verdict,
    /// Further reasons why the agent is acting or waiting, besides the main verdict.
    pub also: Vec<Verdict>,
    /// The id of the current boot.
    pub boot_id: String,
    /// The plan that is downloaded and ready to install.
    pub staged: Option<Plan>,
    /// The container images that are downloaded and ready to install.
    #[serde(default)]
    pub container_updates: Vec<Change>,
    /// Packages that have a newer version but are not being upgraded.
    pub kept_back: Vec<KeptBackPackage>,
    /// The fixes that this machine cannot get without Ubuntu Pro.
    #[serde(default, skip_serializing_if = "EsmFixes::is_empty")]
    pub esm_fixes: EsmFixes,
    /// The reasons why a reboot is pending. Empty if none is.
    pub reboot_needed: Vec<String>,
    /// Since when the reboot has been pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reboot_since: Option<Timestamp>,
    /// Whether an administrator has requested a reboot.
    pub reboot_requested: bool,
    /// When the last successful update check finished.
    pub last_check: Option<Timestamp>,
    /// The result of the most recently finished cycle.
    pub last_cycle: Option<LastCycle>,
    /// When the machine came back from the last reboot that lockkeeper initiated.
    #[serde(default)]
    pub last_reboot: Option<Timestamp>,
    /// The progress of staging or installation, while either is running.
    pub progress: Option<UpdateTaskProgress>,
    /// A human-readable description of the current maintenance window status.
    pub window: String,
    /// Why a changed configuration has not taken effect.
    pub config_problem: Option<String>,
    /// The lock of each group, in the order of `groups`. The lock for etcd members comes last, if
    /// it is in use.
    pub locks: Vec<LockGroupDoc>,
}

impl AgentStatusDoc {
    /// Returns whether the machine takes its turns with others, and not from a lock of its own.
    #[must_use]
    pub fn shares_lock(&self) -> bool {
        !["off", "reboot"].contains(&self.strategy.as_str())
    }

    /// Returns why the machine is out of service between cycles, if it is.
    #[must_use]
    pub fn outage(&self) -> Option<&Verdict> {
        self.also.iter().chain([&self.verdict]).find(|verdict| {
            verdict.has_code(VerdictCode::FailedLater)
                || verdict.has_code(VerdictCode::OutOfService)
        })
    }
}

/// The reply to `UpdateLog`, which `rebootctl log --json` prints.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UpdateLogDoc {
    /// Oldest first.
    pub entries: Vec<UpdateLogEntry>,
    /// An error for each entry that cannot be read.
    pub unreadable: Vec<String>,
}

/// The reply to `Quarantine`, which `rebootctl quarantine --json` prints.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QuarantineDoc {
    /// Whether the lock store can keep a quarantine.
    pub shared: bool,
    /// The entries in the lock store, which hold for all machines.
    pub entries: Vec<QuarantineEntry>,
    /// The failures of this machine that the lock store does not have.
    pub local: Vec<QuarantineEntry>,
    /// The entries that were lifted or have ended lately, oldest first.
    pub lifted: Vec<LiftedEntry>,
}

impl QuarantineDoc {
    /// Returns all entries that apply to this machine.
    pub fn all(&self) -> impl Iterator<Item = &QuarantineEntry> {
        self.entries.iter().chain(&self.local)
    }
}

impl From<Quarantine> for QuarantineDoc {
    fn from(Quarantine { entries, lifted, .. }: Quarantine) -> Self {
        Self { shared: true, entries, local: Vec::new(), lifted }
    }
}

/// The reply to `Request`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestProgressDoc {
    /// The latest request for an update, reboot or rollback.
    pub request: Option<RequestStatus>,
    /// The request waits for its check or its staging.
    pub is_preparing: bool,
    pub can_cancel: bool,
    pub verdict: Verdict,
    /// The cycle that is under way, whether or not it was requested.
    #[serde(default)]
    pub cycle: Option<RequestStatus>,
    #[serde(default)]
    pub last_cycle: Option<LastCycle>,
}

/// The reply to `Turn`: the progress of a `rebootctl run` request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommandTurnDoc {
    pub turn: RunCommandProgress,
    /// Why the request is waiting, or why it has ended.
    pub why: Verdict,
}

/// The state of one group's reboot lock, as this node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LockGroupDoc {
    pub group: String,
    /// The number of free lock slots.
    pub available: u32,
    /// The total number of lock slots.
    pub max: u32,
    /// The nodes that hold a lock slot.
    pub holders: Vec<LockHolderDoc>,
    /// The nodes that are waiting for a lock slot, in queue order.
    pub queue: Vec<QueuedNodeDoc>,
    /// Set if the group is halted, so that no node gets a lock slot.
    pub halt: Option<GroupHalt>,
    /// The group's other halts, which expire no later than `halt`.
    #[serde(default)]
    pub more_halts: Vec<GroupHalt>,
    /// Whether the group is pausing after an unlock. No lock slot is granted meanwhile.
    pub settling: bool,
    /// Why the lock store cannot be read. If set, the other fields show the last successful read,
    /// or are empty.
    pub error: Option<LockStoreReadFailure>,
    /// When the lock store was read.
    pub seen: Option<Timestamp>,
}

/// A node that holds a lock slot, with the status that it has published.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockHolderDoc {
    /// The holder's node id.
    pub node: String,
    /// The holder's host name.
    pub name: String,
    /// When the slot was taken, according to the holder's clock.
    pub since: Timestamp,
    /// Why the holder needs to go out of service.
    pub reason: String,
    /// The holder's phase in the update cycle. Empty if it has not published one yet.
    pub phase: String,
    /// The plan that the holder is installing, if any.
    pub release: Option<String>,
    /// Whether the holder has kept the slot for longer than it expected to.
    pub overdue: bool,
    /// Whether the slot was taken with `rebootctl lock`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manual: bool,
}

/// A node that is waiting in the queue for a lock slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueuedNodeDoc {
    /// The waiting node's id.
    pub node: String,
    /// The waiting node's host name.
    pub name: String,
    /// Why the node needs a lock slot.
    pub reason: String,
}

/// A failure to read the lock store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockStoreReadFailure {
    pub text: String,
    /// When the lock store first became unreadable.
    pub since: Option<Timestamp>,
}

/// The reply to `Check`: the result of checking for updates and staging them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckAndStageDoc {
    /// The plan that is staged after the check.
    pub staged: Option<Plan>,
    /// The container images that are downloaded and ready to install.
    #[serde(default)]
    pub container_updates: Vec<Change>,
    /// Packages that have a newer version but are not being upgraded.
    pub kept_back: Vec<KeptBackPackage>,
    /// Why the check or the staging failed, if it did.
    pub problem: Option<Verdict>,
    /// Additional verdicts, for example that the offered plan is denied, or that the need for a
    /// reboot is unknown.
    pub also: Vec<Verdict>,
    /// The staged update has begun ahead of the check, so the other fields are from the last one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_postponed: bool,
    /// Details of the staged plan. Filled in by `rebootctl`, not by the agent.
    #[serde(default)]
    pub details: Option<StagedPlanDetails>,
}

/// The argument of `Accept`, with which an administrator accepts a machine despite failures.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptFailuresRequest {
    /// The workloads or checks to accept. If empty, all missing or failing ones are accepted.
    #[serde(default)]
    pub names: Vec<String>,
    /// The administrator's explanation. May be empty.
    #[serde(default)]
    pub why: String,
    /// Whether the failed update may be tried again on this machine.
    #[serde(default)]
    pub allow: bool,
}

/// The reply to `Accept`, which `rebootctl accept --json` prints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedFailuresDoc {
    /// The failures that no longer count against this machine: as sentences, or as the names given
    /// in the request.
    pub accepted: Vec<String>,
    /// The names of the workloads and checks that are still failing, and were not accepted.
    pub missing: Vec<String>,
    /// The lock groups that this machine had halted, and that are now resumed.
    pub resumed: Vec<String>,
    /// The machine was between cycles, and held no slot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_idle: bool,
}

impl LockGroupDoc {
    /// Returns all halts of the group.
    pub fn halts(&self) -> impl Iterator<Item = &GroupHalt> {
        self.halt.iter().chain(&self.more_halts)
    }

    /// Builds the document from a snapshot of a lock group. `activity` takes a holder's node id.
    #[must_use]
    pub fn from_group_view(
        group: &str,
        view: &LockGroupView,
        seen: Option<Timestamp>,
        activity: impl Fn(&str) -> HolderActivity,
    ) -> Self {
        Self {
            group: group.to_owned(),
            available: view.slots.available_slots(),
            max: view.slots.max,
            holders: view
                .slots
                .holders
                .iter()
                .map(|h| LockHolderDoc {
                    node: h.node.clone(),
                    name: h.name.clone(),
                    since: h.since,
                    reason: match activity(&h.node).subject {
                        subject if h.reason == FLEET_LOCK_REASON && !subject.is_empty() => subject,
                        _ => h.reason.clone(),
                    },
                    phase: activity(&h.node).phase,
                    release: h.release.clone(),
                    overdue: h.overdue,
                    manual: h.is_manual(),
                })
                .collect(),
            queue: view
                .queue
                .iter()
                .map(|LockQueueTicket { node, name, reason, .. }| QueuedNodeDoc {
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

    /// Returns the status of this node and of its lock groups.
    fn agent_status as "Status"() -> Json<AgentStatusDoc>;
    /// Returns why the agent is acting or waiting.
    fn explain_agent_state as "Explain"() -> Json<AgentExplanation>;
    /// Returns details of the staged plan.
    fn staged_plan_details as "Details"() -> Json<Option<StagedPlanDetails>>;
    /// Returns the progress of staging or installation. Cheap enough to poll.
    fn plan_progress as "Progress"() -> Json<Option<UpdateTaskProgress>>;
    /// Returns the status record that each node has published, by node id.
    fn node_records as "Nodes"() -> Json<BTreeMap<String, NodeRecord>>;
    /// Returns the nodes that have stopped reporting, each with a lower bound on the seconds since
    /// its last heartbeat.
    fn silent_node_durations as "Silent"() -> Json<BTreeMap<String, u64>>;
    /// Returns an overview of all machines and lock groups.
    fn fleet_overview as "Fleet"() -> Json<Fleet>;
    /// Returns this machine's metrics in the Prometheus text format.
    fn metrics() -> String;
    /// Returns why notifications are not being delivered, regardless of which machine sends them.
    /// One sentence per problem.
    fn notification_delivery_problems as "MessageProblems"() -> Json<Vec<String>>;
    /// Returns the history of a lock group, oldest entry first. An empty `group` selects this
    /// node's first group.
    fn lock_group_history as "History"(group: &str) -> Json<Vec<LockHistoryEntry>>;
    /// Returns how far the latest request has got. Cheap enough to poll.
    fn request_progress as "Request"() -> Json<RequestProgressDoc>;
    /// Returns the record that this machine publishes.
    fn own_record as "Record"() -> Json<NodeRecord>;
    /// Returns the versions that no machine installs.
    fn quarantine() -> Json<QuarantineDoc>;
    /// Returns whether this agent, another one or the hub sends messages about this machine.
    fn has_notifications as "HasMessages"() -> bool;
    /// Returns this machine's update log.
    fn update_log() -> Json<UpdateLogDoc>;

    signals {
        /// Reports the progress of staging or installation, at most once a second. `doing` is empty
        /// when the operation has ended.
        fn progressed(doing: &str, percent: u8, step: &str);
    }
}

interface! {
    name: "org.lockkeeper1.Control", service: "org.lockkeeper1", path: "/org/lockkeeper1",
    error: fdo::Error, client: Control, methods: ControlMethods, object: ControlObject;

    /// Returns the new changelog entries of `package` in the staged plan, or of all its packages if
    /// `package` is empty.
    fn staged_changelogs as "Changelogs"(package: &str) -> Json<Vec<Changelog>>;
    /// Returns those of up to 64 documents of the fleet's machines that the fleet's store has.
    fn fleet_documents as "Documents"(ids: Json<Vec<DocumentId>>) -> Json<Documents>;
    /// Predicts what a reboot would do to each running workload.
    fn predict_reboot_impact as "Workloads"() -> Json<RebootOutlook>;
    /// Checks for updates and stages them. Returns when both are done.
    fn check_and_stage_updates as "Check"() -> Json<CheckAndStageDoc>;
    /// Requests immediate installation of the staged plan, with a reboot only if one is needed.
    fn request_install_now as "Apply"();
    /// Like `Apply`, but checks first if nothing is staged. With `packages`, checks for and installs
    /// only those.
    fn request_install_after_check as "Install"(packages: Vec<&str>);
    /// Previews the rollback of the last confirmed update, or on a failed machine that of its update.
    fn preview_rollback() -> Json<RollbackPreview>;
    /// Like `PreviewRollback`, for the update of a project, container, unit, image or snap, or of `packages`.
    fn preview_named_rollback(name: &str) -> Json<RollbackPreview>;
    /// Requests the rollback of the last confirmed update. `plan` is the id from the preview; `now`
    /// skips the wait for a maintenance window. Refused if the update has converted data.
    fn request_rollback as "RollBack"(plan: &str, now: bool);
    /// Like `RollBack`, also for an update that has converted data.
    fn request_rollback_despite_data as "RollBackDespiteData"(plan: &str, now: bool);
    /// Requests a reboot. `now` skips the wait for a maintenance window.
    fn request_reboot as "Reboot"(now: bool);
    /// Requests a reboot without any update, to test whether all workloads come back.
    fn request_reboot_rehearsal as "Rehearse"(now: bool);
    /// Accepts this machine's current state after a failed update or reboot.
    fn accept_failures as "Accept"(request: Json<AcceptFailuresRequest>) -> Json<AcceptedFailuresDoc>;
    /// Requests a lock slot and a drain, so that the caller can run a command. The request is tied
    /// to the caller's D-Bus connection.
    fn begin_command_turn as "BeginTurn"(reason: &str);
    /// Returns the progress of the caller's `BeginTurn` request. Cheap enough to poll.
    fn command_turn_progress as "Turn"() -> Json<CommandTurnDoc>;
    /// Reports that the caller's command has ended, or will not be started. Returns the same
    /// document as `Turn`.
    fn end_command_turn as "EndTurn"() -> Json<CommandTurnDoc>;
    /// Cancels a requested reboot or rollback.
    fn cancel_requested_cycle as "Cancel"();
    /// Sends a test notification to every configured destination.
    fn send_test_notification as "NotifyTest"() -> Json<Vec<TransportTestResult>>;
    /// Allows an update that failed on this machine to be tried again, and checks for updates.
    /// `name` is a version, a prefix of a plan's or an image's id, or an image name. Matching
    /// versions are lifted from the quarantine, for all machines.
    fn allow_denied_updates as "Allow"(name: &str) -> Json<DenialsToLift>;
    /// Adds to the quarantine or lifts it, for all machines, and checks for updates.
    fn change_quarantine(change: Json<QuarantineChange>);
    /// Applies an administrative change to a lock group, and returns the lock's state before and
    /// after. An empty `group` selects this node's first group.
    fn change_lock_group as "Admin"(group: &str, change: Json<SemaphoreChange>) -> Json<(LockGroupDoc, LockGroupDoc)>;
}
