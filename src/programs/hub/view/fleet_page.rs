//! The first page: totals, incidents, who is out of service, the machines, and the two pictures.

use std::collections::BTreeMap;

use askama::Template;
use jiff::SignedDuration;
use lockkeeper_core::{
    cycle::request::RequestOutcome,
    lock::{
        order::FleetOrder,
        semaphore::{LockGroupView, LockSlotHolder},
    },
    text::{counted, counted_with_verb},
};
use lockkeeper_fleet::{
    incidents::Incident,
    order_progress::{MachineProgress, OrderProgress},
    overview::{Fleet, FleetMachine},
    patch_state::PatchState,
    search::SearchResult,
    wording::label_verdict,
};
use lockkeeper_lock::LockStoreError;

use super::{
    actions::{describe_order, offer},
    frame::{Frame, css_class},
    groups::{Freeze, GroupRow},
    query::{PageQuery, link},
    timeline::Timeline,
    trend::TrendChart,
    viewer::{CachedFleetReader, FleetSnapshot},
};

const ROWS_PER_PAGE: usize = 200;
const TIMELINE_ROWS: usize = 12;
/// Each is compared with all machines.
const MAX_ORDERS: usize = 5;
/// How long after its end an order is shown, if a machine has not carried it out.
const LAPSED_ORDER_SHOWN_FOR: SignedDuration = SignedDuration::from_hours(24);

#[derive(Template)]
#[template(path = "fleet.html")]
pub(super) struct FleetPage<'a> {
    frame: &'a Frame,
    address: &'a PageQuery,
    snapshot: &'a FleetSnapshot,
    fleet: &'a Fleet,
    group_rows: BTreeMap<&'a str, GroupRow>,
    freezes: Vec<Freeze>,
    totals: [(PatchState, usize); 6],
    incidents: Vec<Incident<'a>>,
    /// The index of the first incident of each affected machine and each halted group.
    incident_of_machine: BTreeMap<&'a str, usize>,
    incident_of_group: BTreeMap<&'a str, usize>,
    delivery_problems: &'a [String],
    orders: Vec<StandingOrder<'a>>,
    search: SearchResult<'a>,
    rows: Vec<(&'a String, &'a FleetMachine)>,
    selected: usize,
    page: usize,
    pages: usize,
    timeline: Timeline<'a>,
    trend: &'a TrendChart,
}

struct StandingOrder<'a> {
    order: &'a FleetOrder,
    done: usize,
    /// The machines that have not succeeded yet, with their ids.
    open: Vec<(String, MachineProgress)>,
}

impl StandingOrder<'_> {
    fn is_pending(&self) -> bool {
        self.open.iter().any(|(_, machine)| RequestOutcome::is_pending(machine.outcome))
    }
}

fn standing_orders<'a>(fleet: &'a Fleet, frame: &Frame) -> Vec<StandingOrder<'a>> {
    let mut groups = BTreeMap::<_, (&FleetOrder, Vec<&str>)>::new();
    let is_recent =
        |order: &&FleetOrder| frame.now.duration_since(order.expires) < LAPSED_ORDER_SHOWN_FOR;
    for (group, view) in &fleet.groups {
        if let Some(order) = view.slots.order.as_deref().filter(is_recent) {
            groups.entry(order.id).or_insert((order, Vec::new())).1.push(group);
        }
    }
    let follow = |(order, groups): (&'a FleetOrder, Vec<&str>)| {
        let mut progress = OrderProgress::default();
        progress.update(fleet, None, order);
        let is_ordered = |id: &String| {
            let own = fleet.machines.get(id).map_or_default(FleetMachine::groups);
            own.iter().any(|group| groups.contains(&group.as_str()))
        };
        let (done, open): (Vec<_>, _) =
            progress.0.into_iter().filter(|(id, _)| is_ordered(id)).partition(|(_, machine)| {
                machine.outcome.is_some_and(|outcome| outcome <= RequestOutcome::Done)
            });
        StandingOrder { order, done: done.len(), open }
    };
    let orders = groups.into_values().rev().take(MAX_ORDERS).map(follow);
    orders.filter(|it| it.order.expires > frame.now || !it.open.is_empty()).collect()
}

impl<'a> FleetPage<'a> {
    pub(super) async fn read(
        viewer: &CachedFleetReader,
        snapshot: &'a FleetSnapshot,
        address: &'a PageQuery,
        frame: &'a Frame,
    ) -> Result<Self, LockStoreError> {
        let fleet = &snapshot.fleet;
        let (selected, search) = viewer.select_machines(fleet, address).await?;
        let pages = selected.len().div_ceil(ROWS_PER_PAGE).max(1);
        let page = address.page.min(pages);
        let group = Some(address.get("group")).filter(|group| !group.is_empty());
        let limit = address.limit("timeline", TIMELINE_ROWS).min(ROWS_PER_PAGE);
        let mut timeline = Timeline::new(fleet, group, (&selected, limit), frame);
        viewer
            .store()
            .visit_documents(timeline.logs(), |id, log| timeline.add_log(id, log, frame))
            .await?;
        let incidents = snapshot.incidents(frame.now);
        let (mut incident_of_machine, mut incident_of_group) = (BTreeMap::new(), BTreeMap::new());
        for (index, incident) in incidents.iter().enumerate().rev() {
            incident_of_machine.extend(incident.machines().map(|id| (id, index)));
            incident_of_group.extend(incident.halted_groups.iter().map(|group| (*group, index)));
        }
        Ok(Self {
            frame,
            address,
            snapshot,
            fleet,
            group_rows: GroupRow::all(fleet, frame),
            freezes: Freeze::all(&snapshot.settings, frame.now),
            totals: PatchState::totals(fleet.machines.values(), frame.now),
            incidents,
            incident_of_machine,
            incident_of_group,
            delivery_problems: &snapshot.problems,
            orders: standing_orders(fleet, frame),
            search,
            rows: selected
                .iter()
                .skip((page - 1) * ROWS_PER_PAGE)
                .take(ROWS_PER_PAGE)
                .copied()
                .collect(),
            selected: selected.len(),
            page,
            pages,
            timeline,
            trend: &snapshot.trend,
        })
    }

    fn problem_count(&self) -> usize {
        self.incidents.iter().filter(|incident| !incident.is_dormant()).count()
            + self.delivery_problems.len()
    }

    /// Says in one sentence what will happen in the next 24 hours.
    fn outlook(&self) -> String {
        let (outages, frame) = (&self.timeline.forecast.outages, self.frame);
        let end = outages.iter().map(|outage| outage.to).max();
        let (Some(first), Some(end)) = (outages.first(), end) else {
            return "No update is expected in the next 24 hours.".to_owned();
        };
        let start =
            if first.from <= frame.now { "now".to_owned() } else { frame.time(&first.from) };
        let machines = counted_with_verb(outages.len(), "machine", ("is", "are"));
        format!(
            "From {start}, {machines} updated or rebooted. The last should be back {}.",
            frame.time(&end.max(frame.now))
        )
    }

    fn shown_incidents(&self) -> usize {
        self.address.limit("attention", 10)
    }

    /// Returns the link to the incident that explains the state of a machine.
    fn incident_link(&self, id: &str, machine: &FleetMachine) -> Option<String> {
        let halt =
            || machine.groups().iter().find_map(|group| self.incident_of_group.get(group.as_str()));
        let index = self
            .incident_of_machine
            .get(id)
            .or_else(|| halt().filter(|_| machine.verdict() == "halted"))?;
        let page = if *index < self.shown_incidents() { "" } else { "?more=attention" };
        Some(format!("{page}#incident-{index}"))
    }

    /// Returns the label and the address of the action that is the next step of `incident`.
    fn button_for(&self, incident: &Incident<'_>) -> Option<(&'static str, String)> {
        let action = incident.step.action?;
        let group = if let [only] = incident.halted_groups[..] { only } else { "" };
        let subject = match action {
            "resume" => ("group", group),
            "lift" => ("entry", &*incident.entry?.id),
            _ => ("id", incident.culprits.first().copied()?),
        };
        offer(self.snapshot, self.frame, action, &[subject])
    }

    fn offer(&self, action: &str, id: impl std::fmt::Display) -> Option<(&'static str, String)> {
        offer(self.snapshot, self.frame, action, &[("id", &id.to_string())])
    }

    /// Returns the groups in which a machine is out of service or waits for a slot.
    fn busy_groups(&self) -> Vec<(&'a String, &'a LockGroupView)> {
        let is_busy =
            |view: &LockGroupView| !view.slots.holders.is_empty() || !view.queue.is_empty();
        self.fleet.groups.iter().filter(|(_, view)| is_busy(view)).collect()
    }

    /// Returns what the channels are waiting for, by the id and the name of the machine that publishes them.
    fn channel_waits(&self) -> Vec<(&'a String, &'a String, &'a String)> {
        let waits = self.fleet.machines.iter().flat_map(|(id, machine)| {
            let waits = machine.report().into_iter().flat_map(|report| &report.channel_waits);
            waits.map(move |wait| (id, &machine.record.name, wait))
        });
        waits.take(ROWS_PER_PAGE).collect()
    }

    fn activity(&self, holder: &LockSlotHolder) -> String {
        match self.fleet.machines.get(&holder.node) {
            _ if holder.is_manual() => format!("locked by hand: {}", holder.reason),
            Some(machine) if machine.silent_secs.is_none() => label_verdict(machine.verdict()).1,
            Some(machine) => format!("last seen {}", machine.record.phase),
            None => "holding a slot".to_owned(),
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

    /// A second click on a total shows all machines again.
    fn total_link(&self, state: &str) -> String {
        if self.address.has_value("state", state) {
            "./".to_owned()
        } else {
            link("./", "state", state) + "#machines"
        }
    }
}
