//! The data that the other templates in `templates/` render. The templates escape all of it.

use std::time::Duration;

use askama::Template;
use lockkeeper_core::{
    reason::Reason,
    text::{DurationPrecision, counted, format_duration},
};
use lockkeeper_fleet::{
    audit_trail::AuditEvent,
    backlog::{Obstacle, PendingSource},
    forecast::{OutageForecast, forecast_fleet_outages},
    incidents::{Incident, MachineName},
    overview::FleetMachine,
    table::Table,
    update_log::PublishedLog,
};
use lockkeeper_lock::LockStoreError;

use super::{
    actions::{Fields, Proposal, offer},
    exports::read_patch_report,
    frame::{Frame, css_class},
    machine_actions::MACHINE_ACTIONS,
    query::{PageQuery, action_link, link},
    sessions::Login,
    viewer::{CachedFleetReader, FleetSnapshot},
};

const MAX_NAMES_IN_ORDER: usize = 50;
/// The fields that say what an action is about.
const ACTION_FIELDS: [&str; 8] = ["do", "group", "package", "version", "entry", "id", "from", "to"];

#[derive(Template)]
#[template(path = "machine.html")]
pub(super) struct MachinePage<'a> {
    frame: &'a Frame,
    address: &'a PageQuery,
    id: &'a str,
    name: String,
    machine: Option<&'a FleetMachine>,
    /// The incidents that concern the machine, with their places on the first page.
    incidents: Vec<(usize, Incident<'a>)>,
    /// The label and the address of each action that is possible now.
    actions: Vec<(&'static str, String)>,
    log: Option<PublishedLog>,
    forecast: OutageForecast,
    events: Vec<AuditEvent>,
}

impl<'a> MachinePage<'a> {
    /// Returns `None` if nothing is known about the machine.
    pub(super) async fn read(
        viewer: &CachedFleetReader,
        snapshot: &'a FleetSnapshot,
        address: &'a PageQuery,
        frame: &'a Frame,
    ) -> Result<Option<Self>, LockStoreError> {
        let (fleet, id) = (&snapshot.fleet, address.get("id"));
        let (machine, history) =
            (fleet.machines.get(id), viewer.history_of_machine(fleet, id).await?);
        let ticket =
            fleet.groups.values().flat_map(|view| &view.queue).find(|ticket| ticket.node == id);
        let names = [
            machine.map(|machine| &machine.record.name),
            fleet.holders().get(id).map(|(holder, _)| &holder.name),
            ticket.map(|ticket| &ticket.name),
            history.last().map(|(_, entry)| &entry.name),
        ];
        let Some(name) = names.into_iter().flatten().next().filter(|_| !id.is_empty()).cloned()
        else {
            return Ok(None);
        };
        let (log_id, mut log) = (machine.and_then(|machine| machine.report()?.documents.log), None);
        viewer.store().visit_documents(log_id, |_, text| log = PublishedLog::parse(text)).await?;
        let groups = machine.map_or_default(FleetMachine::groups);
        let incidents = snapshot
            .incidents(frame.now)
            .into_iter()
            .enumerate()
            .filter(|(_, incident)| incident.concerns(id, groups));
        let incidents = incidents.collect();
        let mut forecast = forecast_fleet_outages(fleet, None, frame.now, jiff::Timestamp::MAX);
        forecast.outages.retain(|outage| outage.node == id);
        forecast.unknown.retain(|unknown| unknown.node == id);
        let events = history
            .iter()
            .rev()
            .map(|(group, entry)| AuditEvent::from_lock(group, entry))
            .collect();
        let orders =
            groups.iter().filter_map(|group| fleet.groups.get(group)?.slots.order.as_ref());
        let withdraw = orders
            .filter(|order| order.machine.as_ref().is_some_and(|only| only.node == id))
            .filter_map(|order| {
                offer(snapshot, frame, "withdraw", &[("id", &order.id.to_string())])
            });
        let actions = MACHINE_ACTIONS
            .iter()
            .filter_map(|action| offer(snapshot, frame, action, &[("id", id)]))
            .chain(withdraw)
            .collect();
        Ok(Some(Self {
            frame,
            address,
            id,
            name,
            machine,
            incidents,
            actions,
            log,
            forecast,
            events,
        }))
    }

    /// Returns the machine's verdicts, without those that an incident tells.
    fn notes(&self) -> Vec<Reason> {
        let Some(machine) = self.machine else { return Vec::new() };
        let others = machine.report().into_iter().flat_map(|report| &report.other_verdicts);
        let all = [(machine.verdict(), machine.status_line())]
            .into_iter()
            .chain(others.map(|also| (&*also.code, also.text.clone())));
        all.filter(|(code, _)| !self.incidents.iter().any(|(_, incident)| incident.tells(code)))
            .map(|(_, text)| text)
            .collect()
    }

    fn typical_duration(&self) -> Option<String> {
        Some(format_secs(self.machine?.report()?.timings.median_cycle_secs?.into()))
    }
}

fn format_secs(secs: u64) -> String {
    format_duration(Duration::from_secs(secs), DurationPrecision::OneUnit)
}

#[derive(Template)]
#[template(path = "updates.html")]
pub(super) struct UpdatesPage<'a> {
    frame: &'a Frame,
    address: &'a PageQuery,
    sources: Vec<PendingSource<'a>>,
    unknown: Vec<MachineName<'a>>,
    /// The host name, if the list is that of one machine.
    machine: Option<&'a str>,
    /// A group is halted, so an order to install would be refused.
    is_halted: bool,
}

impl<'a> UpdatesPage<'a> {
    pub(super) async fn read(
        viewer: &CachedFleetReader,
        snapshot: &'a FleetSnapshot,
        address: &'a PageQuery,
        frame: &'a Frame,
    ) -> Result<Self, LockStoreError> {
        let fleet = &snapshot.fleet;
        let only = fleet.machines.get_key_value(address.get("id"));
        let machines =
            only.map_or_else(|| address.selection.select_machines(fleet), |only| vec![only]);
        let (mut sources, unknown) = viewer.read_backlog(fleet, &machines).await?;
        let (word, name) = (address.get("search").trim().to_lowercase(), address.get("package"));
        sources.retain(|source| {
            source.matches(&word)
                && (name.is_empty() || source.named.name == name)
                && (only.is_none() || !source.machines.is_empty())
        });
        Ok(Self {
            frame,
            address,
            sources,
            unknown,
            machine: only.map(|(_, machine)| &*machine.record.name),
            is_halted: fleet.groups.values().any(|view| view.slots.halt.is_some()),
        })
    }

    /// The page of one source package shortens no list.
    fn limit(&self) -> usize {
        if self.address.get("package").is_empty() { 3 } else { usize::MAX }
    }

    fn security_count(&self) -> usize {
        self.sources.iter().filter(|source| source.security).count()
    }

    /// Returns the label and the link of the action that installs the listed security updates.
    fn install_all(&self) -> Option<(String, String)> {
        let wanted =
            self.sources.iter().filter(|source| source.security && source.can_be_ordered());
        let mut names = Vec::new();
        for name in wanted.map(PendingSource::name_in_order) {
            names.extend(Some(name).filter(|name| !names.contains(name)));
        }
        let label = match names.len() {
            _ if self.is_halted => return None,
            0 => return None,
            1..=MAX_NAMES_IN_ORDER => "Install the security updates now…".to_owned(),
            _ => format!("Install the {MAX_NAMES_IN_ORDER} oldest security updates now…"),
        };
        names.truncate(MAX_NAMES_IN_ORDER);
        Some((label, action_link("install", &[("package", &names.join(" "))])))
    }

    /// Returns the label and the link of each action on a pending version.
    fn actions_on(&self, source: &PendingSource<'_>) -> Vec<(&'static str, String)> {
        let version = [("package", &*source.named.name), ("version", &source.named.version)];
        let install = (source.can_be_ordered() && !self.is_halted).then(|| {
            ("Install now", action_link("install", &[("package", source.name_in_order())]))
        });
        let quarantine = match source.entry {
            Some(entry) => ("Lift quarantine", action_link("lift", &[("entry", &entry.id)])),
            None => ("Quarantine", action_link("quarantine", &version)),
        };
        install.into_iter().chain([quarantine]).collect()
    }
}

fn describe_obstacle(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::None => String::new(),
        Obstacle::OldCode => "installed, but old code runs: ".to_owned(),
        Obstacle::KeptBack(code) => format!("kept back ({}): ", code.replace('-', " ")),
    }
}

#[derive(Template)]
#[template(path = "history.html")]
pub(super) struct HistoryPage<'a> {
    frame: &'a Frame,
    address: &'a PageQuery,
    events: Vec<AuditEvent>,
}

impl<'a> HistoryPage<'a> {
    pub(super) async fn read(
        viewer: &CachedFleetReader,
        snapshot: &FleetSnapshot,
        address: &'a PageQuery,
        frame: &'a Frame,
    ) -> Result<Self, LockStoreError> {
        Ok(Self { frame, address, events: viewer.history_of_fleet(&snapshot.fleet).await? })
    }
}

#[derive(Template)]
#[template(path = "report.html")]
pub(super) struct ReportPage<'a> {
    frame: &'a Frame,
    address: &'a PageQuery,
    summary: [String; 2],
    table: Table,
}

impl<'a> ReportPage<'a> {
    pub(super) async fn read(
        viewer: &CachedFleetReader,
        snapshot: &FleetSnapshot,
        address: &'a PageQuery,
        frame: &'a Frame,
    ) -> Result<Self, LockStoreError> {
        let (machines, _) = viewer.select_machines(&snapshot.fleet, address).await?;
        let report = read_patch_report(viewer, &machines, address, frame).await?;
        Ok(Self {
            frame,
            address,
            summary: report.summary(&frame.zone),
            table: report.to_table(&frame.zone),
        })
    }
}

#[derive(Template)]
#[template(path = "action.html")]
pub(super) struct ActionPage<'a> {
    pub frame: &'a Frame,
    pub login: &'a Login,
    pub fields: &'a Fields,
    pub proposal: Proposal<'a>,
    pub problem: &'a str,
}

impl ActionPage<'_> {
    fn link_for_group(&self, group: &str) -> String {
        action_link(
            self.fields.get("do"),
            &[("package", self.fields.get("package")), ("group", group)],
        )
    }
}

#[derive(Template)]
#[template(path = "login.html")]
pub(super) struct LoginPage<'a> {
    /// The relative address to which the form is sent.
    pub action: &'a str,
    pub frame: &'a Frame,
    pub problem: &'a str,
}

#[derive(Template)]
#[template(path = "error.html")]
pub(super) struct ErrorPage<'a> {
    pub frame: &'a Frame,
    pub status: hyper::StatusCode,
    pub title: &'a str,
    pub text: &'a str,
}
