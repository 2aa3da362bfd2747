//! The data that each HTML template in `templates/` renders. The templates escape all of it.

use std::{collections::BTreeSet, time::Duration};

use askama::Template;
use lockkeeper_core::{
    fleet::{
        attention::{DAY, Kind, Trouble, troubles},
        forecast::{Forecast, forecast},
        overview::{Fleet, Machine},
    },
    lock::history::Entry,
    text::{Precision, duration, machines},
};

use super::{
    address::{Address, of_machine},
    clock::Clock,
    viewer::Seen,
};

/// Limits for the rows on one page of the machine table, and for the entries of the other lists.
const ROWS: usize = 200;
const LISTED: usize = 20;

/// The first entries of a list, and the number of entries that were left out.
struct Listed<T> {
    first: Vec<T>,
    more: usize,
}

impl<T: Clone> Listed<T> {
    fn of(all: &[T]) -> Self {
        Self {
            first: all.iter().take(LISTED).cloned().collect(),
            more: all.len().saturating_sub(LISTED),
        }
    }
}

#[derive(Template)]
#[template(path = "fleet.html")]
pub(super) struct FleetPage<'a> {
    clock: &'a Clock,
    address: &'a Address,
    fleet: &'a Fleet,
    problems: &'a [String],
    /// The fleet's problems, grouped by kind.
    troubles: Vec<(Kind, Listed<Trouble<'a>>)>,
    trouble_count: usize,
    groups: BTreeSet<&'a String>,
    rows: Vec<(&'a String, &'a Machine)>,
    selected: usize,
    page: usize,
    pages: usize,
    forecast: Forecast,
    doubts: Listed<String>,
}

impl<'a> FleetPage<'a> {
    pub(super) fn new(seen: &'a Seen, address: &'a Address, clock: &'a Clock) -> Self {
        let Seen { fleet, problems } = seen;
        let troubles = troubles(fleet, clock.now, Some(DAY));
        let selected = address.selection.of(fleet);
        let pages = selected.len().div_ceil(ROWS).max(1);
        let page = address.page.min(pages);
        let group = Some(address.get("group")).filter(|group| !group.is_empty());
        let forecast =
            forecast(fleet, group, clock.now, clock.now.checked_add(DAY).unwrap_or(clock.now));
        Self {
            clock,
            address,
            fleet,
            problems,
            trouble_count: troubles.len() + problems.len(),
            troubles: troubles
                .chunk_by(|a, b| a.kind == b.kind)
                .map(|some| (some[0].kind, Listed::of(some)))
                .collect(),
            groups: fleet.machines.values().flat_map(Machine::groups).collect(),
            rows: selected.iter().skip((page - 1) * ROWS).take(ROWS).copied().collect(),
            selected: selected.len(),
            page,
            pages,
            doubts: Listed::of(&forecast.doubts()),
            forecast,
        }
    }

    fn turn(&self, by: isize) -> String {
        self.address.with("page", &self.page.saturating_add_signed(by).to_string())
    }

    fn phase(&self, node: &str) -> &str {
        self.fleet.machines.get(node).map_or("holding a slot", |machine| &machine.record.phase)
    }
}

#[derive(Template)]
#[template(path = "machine.html")]
pub(super) struct MachinePage<'a> {
    clock: &'a Clock,
    id: &'a str,
    name: &'a str,
    machine: Option<&'a Machine>,
    troubles: Vec<Trouble<'a>>,
    forecast: Forecast,
    history: &'a [(String, Entry)],
}

impl<'a> MachinePage<'a> {
    /// Builds a machine's detail page, or returns `None` if nothing is known about the machine.
    pub(super) fn new(
        fleet: &'a Fleet,
        id: &'a str,
        history: &'a [(String, Entry)],
        clock: &'a Clock,
    ) -> Option<Self> {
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
        let mut troubles = troubles(fleet, clock.now, Some(DAY));
        troubles.retain(|trouble| match trouble.kind {
            Kind::Halted => machine
                .is_some_and(|machine| machine.groups().iter().any(|group| group == trouble.id)),
            _ => trouble.id == id,
        });
        let mut forecast = forecast(fleet, None, clock.now, jiff::Timestamp::MAX);
        forecast.outages.retain(|outage| outage.node == id);
        forecast.unknown.retain(|unknown| unknown.node == id);
        Some(Self { clock, id, name, machine, troubles, forecast, history })
    }

    fn took(&self) -> Option<String> {
        let secs = self.machine?.report()?.pace.took?;
        Some(duration(Duration::from_secs(secs.into()), Precision::OneUnit))
    }
}

#[derive(Template)]
#[template(path = "error.html")]
pub(super) struct ErrorPage<'a> {
    pub clock: &'a Clock,
    pub title: &'a str,
    pub text: &'a str,
}

/// Returns the CSS class that colours a verdict. The page also shows the verdict's code, so colour
/// is never the only cue.
fn tone(code: impl AsRef<str>) -> &'static str {
    use lockkeeper_core::cycle::verdict::{Concern, Word};
    match Word::ALL.iter().find(|word| word.code() == code.as_ref()) {
        Some(Word::UpToDate) => "good",
        Some(word) if word.concern() == Concern::None => "plain",
        Some(word) if word.concern() == Concern::Now => "bad",
        _ => "warn",
    }
}
