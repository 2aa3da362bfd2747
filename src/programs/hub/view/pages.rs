//! The data that each HTML template in `templates/` renders. The templates escape all of it.

use std::{collections::BTreeSet, time::Duration};

use askama::Template;
use lockkeeper_core::{
    lock::history::LockHistoryEntry,
    text::{DurationPrecision, counted, format_duration},
};
use lockkeeper_fleet::{
    forecast::{DAY, OutageForecast, forecast_fleet_outages},
    overview::{Fleet, FleetMachine},
    problems::{Problem, ProblemKind, Severity, find_problems},
    search::SearchResult,
    update_log::{LoggedOutcome, PublishedLog, UpdateLogEntry},
};

use super::{
    clock::PageClock,
    query::{PageQuery, machine_link},
    viewer::FleetSnapshot,
};

/// Limits for the rows on one page of the machine table, and for the entries of the other lists.
const ROWS_PER_PAGE: usize = 200;
const MAX_PAGE_LIST_ENTRIES: usize = 20;

/// The first entries of a list, and the number of entries that were left out.
struct TruncatedList<T> {
    first: Vec<T>,
    more: usize,
}

impl<T> TruncatedList<T> {
    fn new(mut all: Vec<T>) -> Self {
        let more = all.len().saturating_sub(MAX_PAGE_LIST_ENTRIES);
        all.truncate(MAX_PAGE_LIST_ENTRIES);
        Self { first: all, more }
    }
}

#[derive(Template)]
#[template(path = "fleet.html")]
pub(super) struct FleetPage<'a> {
    clock: &'a PageClock,
    address: &'a PageQuery,
    fleet: &'a Fleet,
    delivery_problems: &'a [String],
    open_problems: TruncatedList<Problem<'a>>,
    problem_count: usize,
    search: SearchResult<'a>,
    groups: BTreeSet<&'a String>,
    rows: Vec<(&'a String, &'a FleetMachine)>,
    selected: usize,
    /// Whether any selected machine follows a release channel.
    has_channels: bool,
    page: usize,
    pages: usize,
    forecast: OutageForecast,
    doubts: TruncatedList<String>,
}

impl<'a> FleetPage<'a> {
    pub(super) fn new(
        snapshot: &'a FleetSnapshot,
        address: &'a PageQuery,
        (selected, search): (Vec<(&'a String, &'a FleetMachine)>, SearchResult<'a>),
        clock: &'a PageClock,
    ) -> Self {
        let fleet = &snapshot.fleet;
        let open_problems = find_problems(fleet, clock.now, snapshot.unchecked_after);
        let pages = selected.len().div_ceil(ROWS_PER_PAGE).max(1);
        let page = address.page.min(pages);
        let group = Some(address.get("group")).filter(|group| !group.is_empty());
        let forecast = forecast_fleet_outages(
            fleet,
            group,
            clock.now,
            clock.now.checked_add(DAY).unwrap_or(clock.now),
        );
        Self {
            clock,
            address,
            fleet,
            delivery_problems: &snapshot.problems,
            problem_count: open_problems.len() + snapshot.problems.len(),
            open_problems: TruncatedList::new(open_problems),
            search,
            groups: fleet.machines.values().flat_map(FleetMachine::groups).collect(),
            rows: selected
                .iter()
                .skip((page - 1) * ROWS_PER_PAGE)
                .take(ROWS_PER_PAGE)
                .copied()
                .collect(),
            selected: selected.len(),
            has_channels: selected
                .iter()
                .any(|(_, machine)| machine.channel_and_release().is_some()),
            page,
            pages,
            doubts: TruncatedList::new(forecast.unpredictable_reasons()),
            forecast,
        }
    }

    fn found(&self, node: &str) -> &str {
        self.search.found.get(node).map_or("", String::as_str)
    }

    fn unknown_note(&self) -> Option<String> {
        self.address.search.as_ref()?.describe_unknown(&self.search)
    }

    fn page_link(&self, offset: isize) -> String {
        self.address.link_with("page", &self.page.saturating_add_signed(offset).to_string())
    }

    fn phase(&self, node: &str) -> &str {
        self.fleet.machines.get(node).map_or("holding a slot", |machine| &machine.record.phase)
    }
}

#[derive(Template)]
#[template(path = "machine.html")]
pub(super) struct MachinePage<'a> {
    clock: &'a PageClock,
    id: &'a str,
    name: &'a str,
    machine: Option<&'a FleetMachine>,
    address: &'a PageQuery,
    problems: Vec<Problem<'a>>,
    log: Option<PublishedLog>,
    forecast: OutageForecast,
    history: &'a [(String, LockHistoryEntry)],
}

impl<'a> MachinePage<'a> {
    /// Builds a machine's detail page, or returns `None` if nothing is known about the machine.
    pub(super) fn new(
        snapshot: &'a FleetSnapshot,
        address: &'a PageQuery,
        history: &'a [(String, LockHistoryEntry)],
        log: Option<PublishedLog>,
        clock: &'a PageClock,
    ) -> Option<Self> {
        let (fleet, id) = (&snapshot.fleet, address.get("id"));
        let machine = fleet.machines.get(id);
        let ticket =
            fleet.groups.values().flat_map(|view| &view.queue).find(|ticket| ticket.node == id);
        let names = [
            machine.map(|machine| &machine.record.name),
            fleet.holders().get(id).map(|(holder, _)| &holder.name),
            ticket.map(|ticket| &ticket.name),
            history.first().map(|(_, entry)| &entry.name),
        ];
        let name = names.into_iter().flatten().next().filter(|_| !id.is_empty())?;
        let mut problems = find_problems(fleet, clock.now, snapshot.unchecked_after);
        problems.retain_mut(|problem| {
            if problem.kind == ProblemKind::Halted {
                return machine.is_some_and(|machine| {
                    machine.groups().iter().any(|group| Some(&**group) == problem.group)
                });
            }
            problem.machines.retain(|affected| affected.id == id);
            problem.since = problem.machines.first().and_then(|affected| affected.since);
            !problem.machines.is_empty()
        });
        let mut forecast = forecast_fleet_outages(fleet, None, clock.now, jiff::Timestamp::MAX);
        forecast.outages.retain(|outage| outage.node == id);
        forecast.unknown.retain(|unknown| unknown.node == id);
        Some(Self { clock, id, name, machine, address, problems, log, forecast, history })
    }

    fn typical_duration(&self) -> Option<String> {
        let secs = self.machine?.report()?.timings.median_cycle_secs?;
        Some(format_duration(Duration::from_secs(secs.into()), DurationPrecision::OneUnit))
    }
}

#[derive(Template)]
#[template(path = "error.html")]
pub(super) struct ErrorPage<'a> {
    pub clock: &'a PageClock,
    pub title: &'a str,
    pub text: &'a str,
}

fn severity_css_class(problem: &Problem<'_>) -> &'static str {
    match problem.severity {
        Severity::Critical => "bad",
        Severity::Warning => "warn",
        Severity::Info => "plain",
    }
}

fn outcome_css_class(entry: &UpdateLogEntry) -> &'static str {
    match entry.outcome {
        LoggedOutcome::Done => "good",
        LoggedOutcome::Running | LoggedOutcome::Aborted => "plain",
        LoggedOutcome::RolledBack | LoggedOutcome::Accepted => "warn",
        LoggedOutcome::Failed => "bad",
    }
}

/// Returns the CSS class that colours a verdict. The page also shows the verdict's code, so colour
/// is never the only cue.
fn verdict_css_class(code: impl AsRef<str>) -> &'static str {
    use lockkeeper_core::cycle::verdict::{ConcernLevel, VerdictCode};
    match VerdictCode::ALL.iter().find(|word| word.code() == code.as_ref()) {
        Some(VerdictCode::UpToDate) => "good",
        Some(word) if word.concern() == ConcernLevel::None => "plain",
        Some(word) if word.concern() == ConcernLevel::NeedsAction => "bad",
        _ => "warn",
    }
}
