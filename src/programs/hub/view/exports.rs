//! The web page's content for programs: JSON and CSV.

use std::collections::BTreeMap;

use lockkeeper_fleet::{
    incidents::advise_on_problems,
    overview::FleetMachine,
    report::{PatchReport, PeriodSummary, log_documents},
    search::SearchResult,
    table::Table,
    update_log::{PublishedLog, update_log_table},
};
use lockkeeper_lock::LockStoreError;
use serde::Serialize;
use serde_json::json;

use super::{
    frame::Frame,
    query::PageQuery,
    viewer::{CachedFleetReader, FleetSnapshot},
};

pub(super) const EXPORT_PATHS: [&str; 7] = [
    // The [open problems](problems.md) of the whole fleet.
    "/problems.json",
    // The machines, and what a search has found.
    "/machines.json",
    // The same as CSV.
    "/machines.csv",
    // With `?id=ID`, one machine's log, packages and pending updates.
    "/machine.json",
    // With `?id=ID`, its log as CSV.
    "/machine.csv",
    // The [patch report](audit.md#the-patch-report), with a period such as `?since=30d`.
    "/report.json",
    // The same as CSV.
    "/report.csv",
];

/// Returns the body for one of the [`EXPORT_PATHS`], or `None` if the query names no known machine.
pub(super) async fn render_export(
    viewer: &CachedFleetReader,
    snapshot: &FleetSnapshot,
    path: &str,
    query: &PageQuery,
    frame: &Frame,
) -> Result<Option<String>, LockStoreError> {
    let fleet = &snapshot.fleet;
    if path == "/problems.json" {
        let problems = advise_on_problems(fleet, frame.now, snapshot.unchecked_after);
        return Ok(Some(
            json!({"schema": 1, "problems": problems, "notify_failures": snapshot.problems})
                .to_string(),
        ));
    }
    if let Some(format) = path.strip_prefix("/machine.") {
        let Some(machine) = fleet.machines.get(query.get("id")) else { return Ok(None) };
        return export_machine(viewer, &machine.for_export(), format).await.map(Some);
    }
    let (machines, search) = viewer.select_machines(fleet, query).await?;
    if let Some(format) = path.strip_prefix("/machines.") {
        return Ok(Some(export_machines(&machines, &search, format)));
    }
    let report = read_patch_report(viewer, &machines, query, frame).await?;
    Ok(Some(if path == "/report.json" { to_json(&report) } else { report.to_csv() }))
}

pub(super) async fn read_patch_report<'a>(
    viewer: &CachedFleetReader,
    machines: &[(&'a String, &'a FleetMachine)],
    query: &PageQuery,
    frame: &Frame,
) -> Result<PatchReport<'a>, LockStoreError> {
    let since = frame.now.checked_sub(query.period).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
    let mut periods = BTreeMap::new();
    let summarize = |id, log: &str| {
        periods.insert(id, PeriodSummary::from_log(log, since));
    };
    viewer.store().visit_documents(log_documents(machines), summarize).await?;
    Ok(PatchReport::new(machines, &periods, since, frame.now))
}

/// The values have only string keys, so serializing them cannot fail.
fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

fn export_machines(
    machines: &[(&String, &FleetMachine)],
    search: &SearchResult<'_>,
    format: &str,
) -> String {
    #[derive(Serialize)]
    struct MachineList<'a> {
        schema: u32,
        machines: BTreeMap<&'a String, FleetMachine>,
        #[serde(flatten)]
        search: &'a SearchResult<'a>,
    }
    if format == "json" {
        return to_json(&MachineList {
            schema: 1,
            machines: machines.iter().map(|(id, machine)| (*id, machine.for_export())).collect(),
            search,
        });
    }
    let matches = machines.iter().map(|(id, machine)| {
        let versions = machine.report().map_or_default(|report| report.versions.clone());
        let (name, found) = (machine.record.name.clone(), search.found.get(id.as_str()).cloned());
        vec![
            (*id).clone(),
            name,
            found.unwrap_or_default(),
            machine.verdict().to_owned(),
            versions.system,
            versions.kernel,
        ]
    });
    let unknown = search
        .unknown
        .iter()
        .map(|(id, name)| [id, name, "unknown", "", "", ""].map(str::to_owned).into());
    Table {
        columns: vec!["id", "name", "found", "verdict", "system", "kernel"],
        rows: matches.chain(unknown).collect(),
    }
    .to_csv()
}

async fn export_machine(
    viewer: &CachedFleetReader,
    machine: &FleetMachine,
    format: &str,
) -> Result<String, LockStoreError> {
    let refs = machine.report().map_or_default(|report| report.documents.clone());
    let documents = viewer.read_documents_of(machine).await?;
    let log = refs.log.and_then(|id| PublishedLog::parse(documents.get(&id)?));
    if format == "csv" {
        return Ok(update_log_table(&log.unwrap_or_default().entries).to_csv());
    }
    let parts: Option<Vec<&String>> = refs.inventory.iter().map(|id| documents.get(id)).collect();
    let packages = parts.filter(|parts| !parts.is_empty()).map(|parts| {
        parts
            .iter()
            .flat_map(|part| part.lines())
            .filter_map(|line| line.split_once(' '))
            .collect::<BTreeMap<_, _>>()
    });
    let pending = refs
        .pending
        .and_then(|id| serde_json::from_str::<serde_json::Value>(documents.get(&id)?).ok());
    Ok(json!({"schema": 1, "machine": machine, "packages": packages, "pending": pending, "log": log}).to_string())
}
