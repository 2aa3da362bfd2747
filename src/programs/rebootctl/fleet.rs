//! Formats the fleet's machines and forecast as text, for `rebootctl nodes` and `rebootctl
//! forecast`. Performs no I/O.

use std::fmt::Write as _;

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::text::{
    TimeStyle, format_local_time, format_time_ago, sanitize_and_truncate_line,
};
use lockkeeper_fleet::{forecast::OutageForecast, overview::FleetMachine, search::SearchResult};

use super::render::format_table;

/// Formats the table that `rebootctl nodes` prints.
#[must_use]
pub fn format_nodes(machines: &[(&String, &FleetMachine)]) -> String {
    let rows = machines.iter().map(|(id, machine)| {
        let (record, release) =
            (&machine.record, machine.channel_and_release().unwrap_or_default());
        [
            id.as_str(),
            &record.name,
            machine.service(),
            &record.phase,
            &release,
            &machine.status_line(),
        ]
        .map(format_table_cell)
    });
    format_table(["MACHINE ID", "NODE", "SERVICE", "PHASE", release_heading(machines), "WHY"], rows)
}

/// Returns an empty heading, which hides the column, unless a machine follows a channel.
fn release_heading(machines: &[(&String, &FleetMachine)]) -> &'static str {
    if machines.iter().any(|(_, machine)| machine.channel_and_release().is_some()) {
        "RELEASE"
    } else {
        ""
    }
}

/// Formats the table that `rebootctl nodes --package` and `--cve` print.
#[must_use]
pub fn format_search_result(
    machines: &[(&String, &FleetMachine)],
    result: &SearchResult<'_>,
) -> String {
    let rows = machines.iter().map(|(id, machine)| {
        let found = result.found.get(id.as_str()).map_or("", String::as_str);
        [&machine.record.name, found, machine.verdict()].map(format_table_cell)
    });
    format_table(["NODE", "FOUND", "VERDICT"], rows)
}

/// Formats the table that `rebootctl nodes --long` prints.
#[must_use]
pub fn format_nodes_long(machines: &[(&String, &FleetMachine)], now: Timestamp) -> String {
    let rows = machines.iter().map(|(_, machine)| {
        let report_cells = machine.report().map(|report| {
            [
                report.staged.to_string(),
                report.kept_back.to_string(),
                match report.reboot_since {
                    Some(since) => format!("pending since {}", format_time_ago(since, now)),
                    None if report.reboot.is_empty() => String::new(),
                    None => "pending".to_owned(),
                },
                report.last_check.map_or("never".to_owned(), |at| format_time_ago(at, now)),
                report
                    .pending_work
                    .as_ref()
                    .map_or_default(|wanted| format_time_ago(wanted.since, now)),
            ]
        });
        let [staged, kept, reboot, checked, wanted] =
            report_cells.unwrap_or_else(|| ["?"; 5].map(str::to_owned));
        let (name, groups) = (machine.record.name.as_str(), machine.groups().join("+"));
        [
            name,
            &groups,
            machine.verdict(),
            &machine.channel_and_release().unwrap_or_default(),
            &staged,
            &kept,
            &reboot,
            &checked,
            &wanted,
            &machine.status_line(),
        ]
        .map(format_table_cell)
    });
    format_table(
        [
            "NODE",
            "GROUP",
            "VERDICT",
            release_heading(machines),
            "STAGED",
            "KEPT BACK",
            "REBOOT",
            "CHECKED",
            "WANTED",
            "WHY",
        ],
        rows,
    )
}

/// Formats the output of `rebootctl forecast`.
#[must_use]
pub fn format_forecast(forecast: &OutageForecast, zone: &TimeZone) -> String {
    let mut text = format!("{}\n\n", forecast.summary());
    if !forecast.outages.is_empty() {
        let rows = forecast.outages.iter().map(|outage| {
            let from = format_local_time(outage.from, zone, TimeStyle::Date);
            let from = if outage.begun { "under way" } else { &from };
            [from, &outage.duration_text(), &outage.name, &outage.groups.join("+"), &outage.subject]
                .map(format_table_cell)
        });
        let _ =
            writeln!(text, "{}", format_table(["AT ABOUT", "FOR", "NODE", "GROUP", "WHAT"], rows));
    }
    for sentence in forecast.unpredictable_reasons() {
        let _ = writeln!(text, "{sentence}");
    }
    text + forecast.rests_on + "\n"
}

fn format_table_cell(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { sanitize_and_truncate_line(text, 4096) }
}
