//! Builds the record that a machine publishes to the fleet from the state of its agent.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::{
        deferral,
        explain::AgentExplanation,
        gate,
        job::Job,
        policy::{Mode, Policy},
        recovery::Recovery,
        request::RequestStatus,
        state::{Phase, State},
        verdict::{Verdict, VerdictCode},
    },
    health::Evidence,
    lock::stall::is_stalled,
    packages::{
        kept_back::KeptBackPackage,
        plan::{PackageInclusionReason, Plan, PlanId},
        version::SoftwareVersions,
    },
    text,
    time::Now,
    window::{MaintenanceOpening, MaintenanceSchedule, MaintenanceWindowStatus},
};

use super::{
    documents::DocumentRefs,
    esm::EsmFixes,
    forecast::DAY,
    pending::start_of_day,
    record::{
        ALWAYS_OPEN_WINDOW, NearbySchedule, NodeRecord, NodeTimings, NodeUpdateStatus,
        PackageCount, PendingMaintenance, RecordWriterId, SecurityWait,
    },
    timeline::{CycleTimingHistory, describe_job_packages_or_reason},
};
use crate::outage::Availability;

/// Number of upcoming maintenance windows that a record lists, and thus how far a forecast can see.
const MAX_PUBLISHED_WINDOW_OPENINGS: usize = 14;
/// Limits on the number and size of list entries, which keep a record small whatever happens on the
/// machine.
const MAX_NODE_RECORD_LIST_ENTRIES: usize = 6;
const MAX_NODE_RECORD_ENTRY_BYTES: usize = 400;
const MAX_OLD_CODE_PACKAGES: usize = 100;

/// The inputs from which a machine's record is built.
#[derive(Clone, Copy, Debug)]
pub struct NodeRecordInputs<'a> {
    pub state: &'a State,
    pub policy: &'a Policy,
    /// The verdicts that `rebootctl explain` shows.
    pub explanation: &'a AgentExplanation,
    /// The agent's timing data from earlier cycles.
    pub timeline: &'a CycleTimingHistory,
    /// Packages whose available updates are not installed.
    pub kept_back: &'a [KeptBackPackage],
    pub esm_fixes: &'a EsmFixes,
    /// The machine's lock groups.
    pub groups: &'a [String],
    pub versions: &'a SoftwareVersions,
    /// See [`NodeUpdateStatus::taken_back`].
    pub taken_back: &'a [String],
    /// The machine's configured lock and check intervals.
    pub pace: NodeTimings,
    pub security: Option<&'a SecurityWait>,
    /// The setting `fleet.security_limit`.
    pub security_limit: Duration,
    /// The setting `packages.keep_rollback`.
    pub keep_rollback: Duration,
    pub documents: &'a DocumentRefs,
    pub availability: &'a Availability,
}

/// Builds the machine's record. The record does not contain `now`, so an idle agent has nothing new
/// to publish.
#[must_use]
pub fn build_node_record(inputs: &NodeRecordInputs<'_>, now: Now) -> NodeRecord {
    let NodeRecordInputs { state, policy, explanation, timeline, kept_back, .. } = *inputs;
    let job = state.phase.job().cloned().or_else(|| gate::pending_job(state, policy));
    let job = job.or_else(|| deferral::scheduled_reboot(state, policy));
    let place = policy.staggered_start_position(
        job.as_ref().and_then(|job| job.plan.as_ref()).map_or("", PlanId::as_str),
    );
    let opening = policy.schedule.status_at(now.wall, place);
    let pending_work = |job: Job| PendingMaintenance {
        since: timeline.wanted_since.or(state.reboot_since).unwrap_or(state.entered.wall),
        subject: describe_job_packages_or_reason(state, &job),
        openings: if job.immediate {
            vec![ALWAYS_OPEN_WINDOW]
        } else {
            upcoming_window_openings(
                deferral::schedule_of_pending_work(state, policy, now),
                place,
                now.wall,
            )
        },
        blocked: gate::may_stay_queued(state, policy, now, &Job { immediate: true, ..job })
            .is_err(),
    };
    let line = |text: &str| text::sanitize_and_truncate_line(text, MAX_NODE_RECORD_ENTRY_BYTES);
    let shorten = |also: &Verdict| Verdict {
        text: also.text.truncated(MAX_NODE_RECORD_ENTRY_BYTES),
        since: timeline.start_of(also),
        ..also.clone()
    };
    let verdicts = explanation.also.iter().chain([&explanation.verdict]);
    let broken_sources = verdicts.filter(|verdict| verdict.has_code(VerdictCode::SourceSilent));
    let report = NodeUpdateStatus {
        verdict: explanation.verdict.code.clone(),
        verdict_since: timeline
            .start_of(&explanation.verdict)
            .filter(|_| explanation.verdict.may_block_updates()),
        other_verdicts: explanation
            .also
            .iter()
            .filter(|also| also.may_block_updates())
            .take(2 * MAX_NODE_RECORD_LIST_ENTRIES)
            .map(shorten)
            .collect(),
        channel_waits: explanation
            .also
            .iter()
            .filter(|also| also.has_code(VerdictCode::ChannelWaits))
            .take(2 * MAX_NODE_RECORD_LIST_ENTRIES)
            .map(|also| line(&also.text))
            .collect(),
        groups: inputs.groups.to_vec(),
        versions: inputs.versions.clone(),
        taken_back: inputs.taken_back.iter().take(MAX_NODE_RECORD_LIST_ENTRIES).cloned().collect(),
        staged: state.staged.as_ref().map_or_default(|staged| count_packages(&staged.plan)),
        kept_back: PackageCount {
            all: kept_back.len(),
            security: kept_back.iter().filter(|kept| kept.security).count(),
        },
        esm_fixes: inputs.esm_fixes.clone(),
        container_updates: state
            .changes
            .available
            .ready
            .iter()
            .take(MAX_NODE_RECORD_LIST_ENTRIES)
            .map(|update| line(&update.summary()))
            .collect(),
        reboot: match &state.reboot_needed {
            Evidence::Yes { reasons } => {
                reasons.iter().take(MAX_NODE_RECORD_LIST_ENTRIES).map(|why| line(why)).collect()
            }
            Evidence::No | Evidence::Unknown { .. } => Vec::new(),
        },
        reboot_since: state.reboot_since,
        known_since: timeline.known_since,
        last_check: state.preparation.last_ok,
        source_broken_since: broken_sources
            .filter_map(|verdict| verdict.since)
            .chain(state.changes.unchecked_since)
            .min(),
        last_cycle: timeline.last_cycle.clone(),
        window_open: opening.may_begin_cycle(),
        next_opening: match opening {
            MaintenanceWindowStatus::Open { .. } => None,
            MaintenanceWindowStatus::OpenButWaiting { next, .. }
            | MaintenanceWindowStatus::Closed { next }
            | MaintenanceWindowStatus::Frozen { next, .. } => next,
        },
        schedule: Some(nearby_schedule(&policy.schedule, now.wall)),
        pending_work: job.map(pending_work),
        timings: NodeTimings { median_cycle_secs: timeline.median_cycle_secs(), ..inputs.pace },
        writer: state.identity.as_ref().map(|identity| RecordWriterId {
            installation: identity.installation.clone(),
            boot: state.boot_id.0.clone(),
        }),
        earlier_writers: Vec::new(),
        failed_since: timeline.failed_since,
        will_roll_back: gate::will_roll_back(state, policy),
        recovery: Recovery::from_state(state, policy),
        order: gate::request_status(state, policy)
            .filter(|request| request.order.is_some())
            .or_else(|| state.earlier_order.as_deref().cloned())
            .map(|request| RequestStatus { reason: request.reason.truncated(300), ..request }),
        old_code: gate::packages_with_old_code(state)
            .filter(|found| found.len() <= MAX_OLD_CODE_PACKAGES)
            .map(|found| found.into_keys().collect()),
        security: inputs.security.cloned(),
        security_limit: Some(inputs.security_limit.as_secs()),
        documents: inputs.documents.clone(),
        takes_no_slot: false,
        is_off: policy.mode == Mode::Off,
        takes_orders: policy.accepts_orders && policy.mode == Mode::Active,
        is_stalled: matches!(state.phase, Phase::Queued { .. })
            && state.store.view.as_ref().is_some_and(|views| is_stalled(views, &policy.node)),
        rollback: find_rollback(inputs),
        quarantine: Some(state.quarantine_status()),
        availability: Some(inputs.availability.clone()),
    };
    NodeRecord {
        name: policy.name.clone(),
        phase: state.phase.name().to_owned(),
        text: explanation
            .verdict
            .text
            .fitted(|line| text::truncate_with_ellipsis(line, 10 * MAX_NODE_RECORD_ENTRY_BYTES)),
        service: state.phase.load_balancer_status().to_owned(),
        report: Some(Box::new(report)),
        ..NodeRecord::default()
    }
}

fn find_rollback(
    NodeRecordInputs { state, timeline, keep_rollback, .. }: &NodeRecordInputs<'_>,
) -> Option<(PlanId, Timestamp)> {
    if let Some(job) = state.phase.job_holding_slot() {
        let failed = gate::failed_plan_to_roll_back(state).filter(|_| job.converts.is_none())?;
        return Some((failed.clone(), Timestamp::MAX));
    }
    if let Some(open) = &state.late_failure {
        return Some((
            open.failure.entry.plan.clone().filter(|_| open.failure.converts.is_none())?,
            Timestamp::MAX,
        ));
    }
    let (plan, confirmed) = timeline.reversible.clone()?;
    Some((plan, confirmed.checked_add(*keep_rollback).ok()?))
}

/// The result changes only once a day.
fn nearby_schedule(schedule: &MaintenanceSchedule, now: Timestamp) -> NearbySchedule {
    let from = start_of_day(now.checked_sub(DAY).unwrap_or(now));
    let until = from.checked_add(4 * DAY).unwrap_or(from);
    let seconds = |(start, end): (Timestamp, Timestamp)| (start.as_second(), end.as_second());
    let openings = schedule.openings(from).map(|span| {
        (span.opens.unwrap_or(Timestamp::UNIX_EPOCH), span.closes.unwrap_or(Timestamp::MAX))
    });
    let windows = openings.take_while(|(start, _)| *start < until);
    let freezes = schedule.frozen_periods().filter(|(start, end)| *start < until && *end > from);
    NearbySchedule {
        windows: windows.map(seconds).take(MAX_PUBLISHED_WINDOW_OPENINGS).collect(),
        freezes: freezes.map(seconds).take(MAX_NODE_RECORD_LIST_ENTRIES).collect(),
    }
}

#[must_use]
pub fn count_packages(plan: &Plan) -> PackageCount {
    PackageCount {
        all: plan.packages.len() + usize::from(plan.image.is_some()),
        security: plan
            .packages
            .iter()
            .filter(|package| package.inclusion_reason() == PackageInclusionReason::Security)
            .count(),
    }
}

/// Returns the upcoming time ranges in which a machine may begin a cycle; see
/// [`PendingMaintenance::openings`]. `place` is the machine's position in the schedule's spread.
#[must_use]
pub fn upcoming_window_openings(
    schedule: &MaintenanceSchedule,
    place: f64,
    now: Timestamp,
) -> Vec<(i64, i64)> {
    let remaining =
        i64::try_from(schedule.min_remaining.as_secs()).unwrap_or(ALWAYS_OPEN_WINDOW.1).max(1);
    let bounds = |span: MaintenanceOpening| {
        let first =
            schedule.earliest_staggered_start(span, place)?.as_second().max(ALWAYS_OPEN_WINDOW.0);
        Some((
            first,
            span.closes.map_or(ALWAYS_OPEN_WINDOW.1, |closes| closes.as_second() - remaining),
        ))
    };
    schedule.openings(now).filter_map(bounds).take(MAX_PUBLISHED_WINDOW_OPENINGS).collect()
}
