//! Derives the entries of the [update log](super::update_log) from the agent's successive states.

use jiff::Timestamp;
use lockkeeper_core::{
    self,
    change::{Change, ChangeItem, Restarts},
    cycle::{
        gate,
        state::{
            CycleOutcome, FailureCause, Job, JobPurpose, Phase, SERVICE_STATUS_IN_SERVICE, State,
        },
    },
    health::Evidence,
    reason::Reason,
    reboot::reason::name_reboot_reasons,
    text,
    time::BootId,
};
use serde::{Deserialize, Serialize};

use super::{
    pending::PendingUpdates,
    update_log::{CycleKind, LoggedOutcome, LoggedPackage, UPDATE_LOG_SCHEMA, UpdateLogEntry},
};

const MAX_REASON_BYTES: usize = 600;

/// The cycle for which the machine is out of service, if any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CycleRecorder(Option<OpenCycle>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OpenCycle {
    entry: UpdateLogEntry,
    boot: BootId,
    /// A cycle that ends before it has done more than drain is not logged, because a blocker can
    /// cause one every few minutes.
    is_logged: bool,
    /// The job has ended well, or its failure was that of another, so another that follows it in the cycle does not abort it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_confirmed: bool,
    /// The installation has failed, so a repair by hand may have left any of the packages out.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_incomplete: bool,
}

impl CycleRecorder {
    /// Follows the agent to `state`, and returns the entries that are new or have changed.
    pub fn observe(
        &mut self,
        state: &State,
        pending: &PendingUpdates,
        now: Timestamp,
    ) -> Vec<UpdateLogEntry> {
        let job = state.phase.job_holding_slot();
        let is_down = state.phase.load_balancer_status() != SERVICE_STATUS_IN_SERVICE;
        let is_same = |open: &OpenCycle| {
            job.is_some_and(|job| (&job.plan, kind_of(job)) == (&open.entry.plan, open.entry.kind))
        };
        let mut changed = Vec::new();
        if let Some(mut open) = self.0.take_if(|open| !is_down || !is_same(open)) {
            let ended = match &state.phase {
                Phase::Releasing { job, ended } if is_same(&open) => Some((job, *ended)),
                _ => None,
            };
            open.finish(ended, now);
            changed.extend(open.is_logged.then_some(open.entry));
        }
        if let Some(job) = job.filter(|_| is_down) {
            let open = self.0.get_or_insert_with(|| OpenCycle::new(state, job, pending, now));
            let before = open.clone();
            open.update(state, job);
            changed.extend((open.is_logged && *open != before).then(|| open.entry.clone()));
        }
        changed
    }
}

fn kind_of(job: &Job) -> CycleKind {
    match job.purpose {
        JobPurpose::Update if job.kind.restarts() == Restarts::Machine => CycleKind::Image,
        JobPurpose::Update if job.plan.is_some() || gate::is_only_repair(job) => CycleKind::Update,
        JobPurpose::Update | JobPurpose::Rehearsal => CycleKind::Reboot,
        JobPurpose::Rollback => CycleKind::Rollback,
        JobPurpose::Command(_) => CycleKind::Command,
    }
}

fn find_abort_reason(state: &State, job: &Job) -> Option<Reason> {
    if job.is_rollback() {
        return state.rollback.as_ref()?.refused.as_ref().map(Reason::from);
    }
    let mut postponed = state.changes.postponed.iter();
    let refused = postponed.find(|last| Some(&last.update.id) == job.plan.as_ref());
    refused
        .map(|last| Reason::from(&last.why))
        .or_else(|| Some(state.hold_off.as_ref()?.why.text.clone()))
}

fn seconds_between(from: Timestamp, to: Timestamp) -> Option<u64> {
    u64::try_from(to.as_second() - from.as_second()).ok()
}

fn list_items(change: &Change, pending: &PendingUpdates, now: Timestamp) -> Vec<LoggedPackage> {
    let logged = |item: &ChangeItem| {
        let ([from, to], known) =
            (item.shown_versions(), pending.find(&item.name, item.arch(), &item.new));
        LoggedPackage {
            name: item.name.clone(),
            arch: item.arch().to_owned(),
            from,
            to,
            security: item.security || known.is_some_and(|known| known.update.security),
            cves: known.map_or_default(|known| known.update.cves.clone()),
            waited_secs: known.and_then(|known| seconds_between(known.since, now)),
        }
    };
    change.items.iter().map(logged).collect()
}

impl OpenCycle {
    fn new(state: &State, job: &Job, pending: &PendingUpdates, now: Timestamp) -> Self {
        let subject = match (kind_of(job), &job.purpose, &state.reboot_needed) {
            (CycleKind::Reboot, JobPurpose::Update, Evidence::Yes { reasons }) => {
                name_reboot_reasons(reasons).join(", ")
            }
            _ => job.reason.clone(),
        };
        let mut entry = UpdateLogEntry {
            schema: UPDATE_LOG_SCHEMA,
            began: now,
            ended: None,
            kind: kind_of(job),
            plan: job.plan.clone(),
            subject: text::sanitize_and_truncate_line(&subject, 200),
            packages: state
                .change_of(job)
                .map_or_default(|change| list_items(&change, pending, now)),
            omitted_packages: 0,
            rebooted: false,
            out_of_service_secs: None,
            outcome: LoggedOutcome::Running,
            reason: Reason::default(),
            lost: None,
            undone: None,
        };
        entry.sort_packages();
        Self {
            entry,
            boot: state.boot_id.clone(),
            is_logged: false,
            is_confirmed: false,
            is_incomplete: false,
        }
    }

    fn update(&mut self, state: &State, job: &Job) {
        self.entry.rebooted |= state.boot_id != self.boot;
        self.entry.lost = job.lost.as_ref().map(|name| text::sanitize_and_truncate_line(name, 200));
        self.is_incomplete |=
            matches!(state.phase, Phase::Failed { cause: FailureCause::Apply, .. });
        self.is_confirmed =
            matches!(state.phase, Phase::Verifying { .. } | Phase::Confirming { .. });
        match &state.phase {
            Phase::Returning { ended: CycleOutcome::Aborted, .. } => {
                self.entry.outcome = LoggedOutcome::Aborted;
                if let Some(why) = find_abort_reason(state, job) {
                    self.entry.reason = why.truncated(MAX_REASON_BYTES);
                }
                return;
            }
            Phase::Draining { .. } | Phase::Recording { .. } | Phase::Returning { .. } => return,
            Phase::Undoing { .. } if job.is_rollback() => {}
            Phase::Confirming { .. } if gate::is_only_repair(job) => {
                self.is_incomplete = state.unfinished.is_some();
            }
            Phase::Failed { reason, .. } | Phase::Undoing { reason, .. } => {
                self.entry.outcome = LoggedOutcome::Failed;
                self.entry.reason = reason.truncated(MAX_REASON_BYTES);
            }
            _ => {}
        }
        self.is_logged = true;
    }

    /// Ends the entry. Without `ended`, another job follows, or has taken over a failed machine.
    fn finish(&mut self, ended: Option<(&Job, CycleOutcome)>, now: Timestamp) {
        let entry = &mut self.entry;
        entry.ended = Some(now);
        entry.out_of_service_secs = seconds_between(entry.began, now);
        let Some((job, ended)) = ended else {
            entry.outcome = match (entry.outcome, self.is_confirmed) {
                (LoggedOutcome::Running, true) => LoggedOutcome::Done,
                (LoggedOutcome::Running, false) => LoggedOutcome::Aborted,
                (LoggedOutcome::Failed, true) => LoggedOutcome::RolledBack,
                (outcome, _) => outcome,
            };
            return;
        };

        let is_requested_rollback = job.is_rollback() && entry.reason.is_empty();
        entry.outcome = match ended {
            CycleOutcome::Aborted => LoggedOutcome::Aborted,
            _ if is_requested_rollback => LoggedOutcome::Done,
            CycleOutcome::RolledBack => LoggedOutcome::RolledBack,
            CycleOutcome::Done if job.accepted.is_some() => LoggedOutcome::Accepted,
            // Whoever has repaired the containers may have returned to the old images.
            CycleOutcome::Done
                if self.is_incomplete || (job.is_contained() && !entry.reason.is_empty()) =>
            {
                LoggedOutcome::Failed
            }
            CycleOutcome::Done => LoggedOutcome::Done,
        };
        if job.first_failure().is_some() && !job.is_rolled_back() {
            entry.reason = entry.reason.clone().and("; the rollback was not complete");
        } else if matches!(entry.outcome, LoggedOutcome::Done | LoggedOutcome::Failed)
            && !entry.reason.is_empty()
        {
            entry.reason = entry.reason.after("repaired after a failure: ");
        }
    }
}

/// Returns the changes that a rollback of the `update` makes.
#[must_use]
pub fn reverse_packages(update: UpdateLogEntry) -> Vec<LoggedPackage> {
    let reverse = |package: LoggedPackage| LoggedPackage {
        from: package.to,
        to: package.from,
        security: false,
        cves: [].into(),
        waited_secs: None,
        ..package
    };
    update.packages.into_iter().map(reverse).collect()
}
