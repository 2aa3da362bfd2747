//! A read-only view of the agent. The driver publishes one after every step, and the D-Bus service
//! and background tasks read it.

use std::{collections::BTreeMap, sync::Arc};

use lockkeeper_api::agent::{
    AgentStatusDoc, CheckAndStageDoc, LockGroupDoc, LockStoreReadFailure, RequestProgressDoc,
    STATUS_DOC_SCHEMA,
};
use lockkeeper_config::settings::Settings;
use lockkeeper_core::{
    cycle::{
        explain::{AgentExplanation, explain_agent_state},
        gate,
        policy::Policy,
        progress::UpdateTaskProgress,
        request::RequestStatus,
        state::{PreparationTask, State},
        verdict::{Verdict, VerdictCode},
    },
    health::Evidence,
    lock::semaphore::LockGroupView,
    packages::{kept_back::KeptBackPackage, plan::PlanId},
    time::Now,
    window::{MaintenanceWindowStatus, WindowWaitReason},
};
use lockkeeper_fleet::{overview::Fleet, record::HolderActivity};
use lockkeeper_lock::{LockStore, NodeRecord};
use lockkeeper_releases::report::ChannelCheckReport;

use super::{service_status::ServiceStatus, shared_settings::GroupReader};

/// The agent's state, settings and explanation at one point in time.
#[derive(Clone, Debug)]
pub struct AgentSnapshot {
    pub state: State,
    /// The verdicts that `rebootctl explain` shows.
    pub explanation: AgentExplanation,
    /// How far the latest request of an administrator has got.
    pub request: Option<RequestStatus>,
    /// How far the current cycle has got.
    cycle: Option<RequestStatus>,
    /// Whether a maintenance window is open and when the next one starts, as text.
    pub window: String,
    /// The settings that are in force.
    pub settings: Arc<Settings>,
    /// Node id.
    pub node: String,
    /// Host name.
    pub name: String,
    /// The status record that is published to the fleet. The driver fills it in.
    pub record: NodeRecord,
    /// The driver fills it in.
    pub service: ServiceStatus,
    /// Why a changed configuration has not taken effect.
    pub config_problem: Option<String>,
    /// The active lock store.
    pub store: Arc<LockStore>,
    /// The store that lists this machine's fleet: the lock store, or the one of `fleet.report_to`.
    pub fleet_store: Arc<LockStore>,
    /// Reads the lock groups in that store. The driver fills it in.
    pub group_reader: Option<GroupReader>,
    /// The release of its channel that this machine runs.
    pub release: Option<String>,
    /// The releases that were rolled back after they had passed, the newest first.
    pub taken_back: Vec<String>,
    /// The progress of staging or installing. The driver fills it in.
    pub progress: Option<UpdateTaskProgress>,
}

impl AgentSnapshot {
    pub fn new(
        state: &State,
        policy: &Policy,
        settings: &Arc<Settings>,
        now: Now,
        config_problem: Option<&str>,
        store: &Arc<LockStore>,
    ) -> Self {
        let mut explanation = explain_agent_state(state, policy, now);
        explanation.also.extend(config_problem.map(|why| {
            let text = format!("the changed configuration is not in force: {why}");
            Verdict::new(VerdictCode::ConfigurationPending, text)
        }));
        Self {
            state: state.clone(),
            explanation,
            request: gate::request_status(state, policy),
            cycle: gate::cycle_status(state, policy),
            window: describe_maintenance_window(state, policy, now),
            settings: Arc::clone(settings),
            node: policy.node.clone(),
            name: policy.name.clone(),
            record: NodeRecord::default(),
            service: ServiceStatus::default(),
            config_problem: config_problem.map(str::to_owned),
            store: Arc::clone(store),
            fleet_store: Arc::clone(store),
            group_reader: None,
            release: None,
            taken_back: Vec::new(),
            progress: None,
        }
    }

    /// Adds verdicts that never take the place of the main one.
    #[must_use]
    pub(crate) fn with_other_verdicts(mut self, also: impl IntoIterator<Item = Verdict>) -> Self {
        self.explanation.also.extend(also);
        self
    }

    /// Adds the verdicts about the release that the channel offers to this node.
    #[must_use]
    pub(crate) fn with_channel_report(mut self, report: &ChannelCheckReport) -> Self {
        self.release = report.current.as_ref().map(ToString::to_string);
        self.taken_back = report.taken_back.iter().rev().map(ToString::to_string).collect();
        self.with_informational_verdicts(report.verdicts().iter())
    }

    /// Adds informational verdicts, which affect no decision.
    #[must_use]
    pub(crate) fn with_informational_verdicts<'a>(
        mut self,
        notes: impl Iterator<Item = &'a Verdict>,
    ) -> Self {
        notes.for_each(|note| self.explanation.add_note(note.clone()));
        self
    }

    /// Returns this machine as a fleet of one, with `record` as its record.
    pub(crate) fn as_fleet(&self, record: &NodeRecord) -> Fleet {
        let (groups, quarantine) =
            (self.state.store.view.clone().unwrap_or_default(), self.state.quarantine.all());
        let fleet = Fleet::of_one((&self.node, record.clone()), groups, quarantine.entries.iter());
        Fleet { is_standalone: matches!(*self.store, LockStore::Local(_)), ..fleet }
    }

    /// Returns how many update checks have finished, including the staging that followed them.
    pub(crate) fn finished_update_check_count(&self) -> u64 {
        let running = self.state.preparation.task != PreparationTask::Idle;
        self.state.preparation.checks.saturating_sub(running.into())
    }

    /// Builds the response to the D-Bus method `Request`.
    pub(crate) fn request_progress(&self) -> RequestProgressDoc {
        let state = &self.state;
        RequestProgressDoc {
            request: self.request.clone(),
            is_preparing: state.install_request.is_some()
                && state.immediate_apply_since.is_none()
                && state.phase.job_holding_slot().is_none(),
            can_cancel: gate::has_pending_request(state)
                || state.command.is_some()
                || state.phase.job_holding_slot().is_some(),
            verdict: self.explanation.verdict.clone(),
            cycle: self.cycle.clone(),
            last_cycle: state.last.clone(),
        }
    }

    /// Builds the response to the D-Bus method `Check`.
    pub(crate) fn update_check_reply(&self) -> CheckAndStageDoc {
        let AgentExplanation { verdict, also } = &self.explanation;
        let note = Some(verdict).filter(|verdict| verdict.contradicts_up_to_date());
        CheckAndStageDoc {
            staged: self.state.staged.as_ref().map(|staged| staged.plan.clone()),
            container_updates: self.state.changes.available.ready.clone(),
            kept_back: self.kept_back_packages(),
            problem: self.state.preparation.problem.clone(),
            also: note.into_iter().chain(also).cloned().collect(),
            is_postponed: false,
            details: None,
        }
    }

    /// Returns the packages that are kept back, including those of a refused update until an update
    /// is staged again.
    pub fn kept_back_packages(&self) -> Vec<KeptBackPackage> {
        let refused = self.state.refused.iter().filter(|_| self.state.staged.is_none());
        let refused = refused.flat_map(|refused| refused.packages.iter());
        self.state.preparation.kept_back.iter().chain(refused).cloned().collect()
    }

    /// Builds the response to the D-Bus method `Status`. `holders` is empty if the store
    /// does not tell what they are doing.
    pub fn status_doc(&self, holders: &BTreeMap<String, HolderActivity>) -> AgentStatusDoc {
        AgentStatusDoc {
            schema: STATUS_DOC_SCHEMA,
            agent: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.node.clone(),
            name: self.name.clone(),
            strategy: self.settings.strategy.name().to_owned(),
            groups: self.settings.lock.groups.clone(),
            phase: self.state.phase.name().to_owned(),
            verdict: self.explanation.verdict.clone(),
            also: self.explanation.also.clone(),
            boot_id: self.state.boot_id.0.clone(),
            staged: self.state.staged.as_ref().map(|staged| staged.plan.clone()),
            container_updates: self.state.changes.available.ready.clone(),
            kept_back: self.kept_back_packages(),
            esm_fixes: self
                .record
                .report
                .as_ref()
                .map_or_default(|report| report.esm_fixes.clone()),
            reboot_needed: match &self.state.reboot_needed {
                Evidence::Yes { reasons } => reasons.clone(),
                Evidence::No | Evidence::Unknown { .. } => Vec::new(),
            },
            reboot_since: self.state.reboot_since,
            reboot_requested: self.state.request.is_some(),
            last_check: self.state.preparation.last_ok,
            last_cycle: self.state.last.clone(),
            last_reboot: self.state.reboots.last_reboot_time(),
            progress: self.progress.clone(),
            window: self.window.clone(),
            config_problem: self.config_problem.clone(),
            locks: self.lock_group_docs(holders),
        }
    }

    fn lock_group_docs(&self, holders: &BTreeMap<String, HolderActivity>) -> Vec<LockGroupDoc> {
        let activity = |node: &str| holders.get(node).cloned().unwrap_or_default();
        let store = &self.state.store;
        let error = store
            .error
            .as_ref()
            .map(|(text, since)| LockStoreReadFailure { text: text.clone(), since: Some(*since) });
        let view = |group: &String| store.view.as_ref().and_then(|views| views.get(group));
        let lock = |group: &String| {
            let doc = match view(group) {
                Some(view) => LockGroupDoc::from_group_view(group, view, store.at, activity),
                None => LockGroupDoc { group: group.clone(), ..LockGroupDoc::default() },
            };
            LockGroupDoc { error: error.clone(), ..doc }
        };
        // Omit the group for etcd members while no node uses it.
        let used = |group: &&String| {
            self.settings.lock.groups.contains(group)
                || view(group).is_some_and(|v| *v != LockGroupView::default())
        };
        self.settings.lock_groups().iter().filter(used).map(lock).collect()
    }
}

fn describe_maintenance_window(state: &State, policy: &Policy, now: Now) -> String {
    let plan = gate::pending_job(state, policy).and_then(|job| job.plan);
    let place = policy.staggered_start_position(plan.as_ref().map_or("", PlanId::as_str));
    let next = |at: Option<jiff::Timestamp>| at.map_or("never".to_owned(), |at| format!("at {at}"));
    match policy.schedule.status_at(now.wall, place) {
        MaintenanceWindowStatus::Open { closes: None } => "always open".to_owned(),
        MaintenanceWindowStatus::Open { closes: Some(at) } => format!("now, closes at {at}"),
        MaintenanceWindowStatus::OpenButWaiting {
            why: WindowWaitReason::Spread, next: at, ..
        } => {
            format!("now; this machine's turn comes {}", next(at))
        }
        MaintenanceWindowStatus::OpenButWaiting {
            why: WindowWaitReason::TooShort,
            next: at,
            ..
        } => {
            format!("now, but too little time is left; next {}", next(at))
        }
        MaintenanceWindowStatus::Closed { next: at } => format!("closed; next {}", next(at)),
        MaintenanceWindowStatus::Frozen { reason, next: at } => {
            format!("frozen ({reason}); next {}", next(at))
        }
    }
}
