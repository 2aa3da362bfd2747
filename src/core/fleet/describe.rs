//! Builds the record that a machine publishes to the fleet from the state of its agent.

use jiff::Timestamp;

use super::{
    record::{ALWAYS, Count, NodeRecord, Pace, Report, Versions, Wanted, Writer},
    timeline::{Timeline, subject},
};
use crate::{
    cycle::{
        explain::Explanation,
        gate,
        job::Job,
        policy::Policy,
        state::State,
        verdict::{Concern, Verdict, Word},
    },
    packages::{
        choice::KeptBack,
        plan::{Plan, PlanId, Why},
    },
    text,
    time::Now,
    window::{Opening, Schedule, Span},
    workloads::health::Evidence,
};

/// Number of upcoming maintenance windows that a record lists, and thus how far a forecast can see.
const OPENINGS: usize = 14;
/// Limits on the number and size of list entries, which keep a record small whatever happens on the
/// machine.
const ENTRIES: usize = 6;
const BYTES: usize = 400;

/// The inputs from which a machine's record is built.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    pub state: &'a State,
    pub policy: &'a Policy,
    /// The verdicts that `rebootctl explain` shows.
    pub explanation: &'a Explanation,
    /// The agent's timing data from earlier cycles.
    pub timeline: &'a Timeline,
    /// Packages whose available updates are not installed.
    pub kept_back: &'a [KeptBack],
    /// The machine's lock groups.
    pub groups: &'a [String],
    pub versions: &'a Versions,
    /// The machine's configured lock and check intervals.
    pub pace: Pace,
}

/// Builds the machine's record. The record does not contain `now`, so an idle agent has nothing new
/// to publish.
#[must_use]
pub fn describe(source: &Source<'_>, now: Now) -> NodeRecord {
    let Source { state, policy, explanation, timeline, kept_back, .. } = *source;
    let job = state.phase.job().cloned().or_else(|| gate::wanted(state, policy));
    let place =
        policy.place(job.as_ref().and_then(|job| job.plan.as_ref()).map_or("", PlanId::as_str));
    let opening = policy.schedule.at(now.wall, place);
    let wanted = |job: Job| Wanted {
        since: timeline.wanted_since.unwrap_or(state.entered.wall),
        what: subject(state, &job),
        openings: if job.now { vec![ALWAYS] } else { openings(&policy.schedule, place, now.wall) },
        blocked: gate::may_wait(state, policy, now, &Job { now: true, ..job }).is_err(),
    };
    let matters = |also: &&Verdict| also.word().is_some_and(|word| word.concern() != Concern::None);
    let short = |also: &Verdict| Verdict { text: text::line(&also.text, BYTES), ..also.clone() };
    let verdicts = explanation.also.iter().chain([&explanation.verdict]);
    let broken_sources = verdicts.filter(|verdict| verdict.is(Word::SourceSilent));
    let report = Report {
        verdict: explanation.verdict.code.clone(),
        also: explanation.also.iter().filter(matters).take(2 * ENTRIES).map(short).collect(),
        groups: source.groups.to_vec(),
        versions: source.versions.clone(),
        staged: state.staged.as_ref().map(|staged| count(&staged.plan)).unwrap_or_default(),
        kept_back: Count {
            all: kept_back.len(),
            security: kept_back.iter().filter(|kept| kept.security).count(),
        },
        reboot: match &state.reboot_needed {
            Evidence::Yes { reasons } => {
                reasons.iter().take(ENTRIES).map(|why| text::line(why, BYTES)).collect()
            }
            Evidence::No | Evidence::Unknown { .. } => Vec::new(),
        },
        known_since: timeline.known_since,
        last_check: state.supply.last_ok,
        source_broken_since: broken_sources.filter_map(|verdict| verdict.since).min(),
        last_cycle: timeline.last_cycle.clone(),
        window_open: opening.may_begin(),
        next_opening: match opening {
            Opening::Open { .. } => None,
            Opening::OpenButWaiting { next, .. }
            | Opening::Closed { next }
            | Opening::Frozen { next, .. } => next,
        },
        wanted: job.map(wanted),
        pace: Pace { took: timeline.took(), ..source.pace },
        writer: state.identity.as_ref().map(|identity| Writer {
            installation: identity.installation.clone(),
            boot: state.boot_id.0.clone(),
        }),
        earlier_writers: Vec::new(),
    };
    NodeRecord {
        name: policy.name.clone(),
        phase: state.phase.word().to_owned(),
        text: text::cut(&explanation.verdict.text, 10 * BYTES),
        service: state.phase.service().to_owned(),
        report: Some(Box::new(report)),
        ..NodeRecord::default()
    }
}

fn count(plan: &Plan) -> Count {
    Count {
        all: plan.packages.len() + usize::from(plan.image.is_some()),
        security: plan.packages.iter().filter(|package| package.why() == Why::Security).count(),
    }
}

/// Returns the upcoming time ranges in which a machine may begin a cycle; see
/// [`PendingWork::openings`]. `place` is the machine's position in the schedule's spread.
#[must_use]
pub fn openings(schedule: &Schedule, place: f64, now: Timestamp) -> Vec<(i64, i64)> {
    let remaining = i64::try_from(schedule.min_remaining.as_secs()).unwrap_or(ALWAYS.1).max(1);
    let bounds = |span: Span| {
        let first = schedule.first_moment(span, place)?.as_second().max(ALWAYS.0);
        Some((first, span.closes.map_or(ALWAYS.1, |closes| closes.as_second() - remaining)))
    };
    schedule.openings(now).filter_map(bounds).take(OPENINGS).collect()
}
