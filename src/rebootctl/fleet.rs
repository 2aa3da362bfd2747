//! Formats the fleet's machines and forecast as text, for `rebootctl nodes` and `rebootctl
//! forecast`. Performs no I/O.

use std::fmt::Write as _;

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::{
    fleet::{forecast::Forecast, overview::Machine},
    text::{TimeStyle, ago, line, time},
};

use super::render::table;

/// Formats the table that `rebootctl nodes` prints.
#[must_use]
pub fn nodes(machines: &[(&String, &Machine)]) -> String {
    let rows = machines.iter().map(|(id, machine)| {
        let record = &machine.record;
        [*id, &record.name, &record.service, &record.phase, &machine.sentence()]
            .map(|text| cell(text))
    });
    table(["MACHINE ID", "NODE", "SERVICE", "PHASE", "WHY"], rows)
}

/// Formats the table that `rebootctl nodes --long` prints.
#[must_use]
pub fn long(machines: &[(&String, &Machine)], now: Timestamp) -> String {
    let rows = machines.iter().map(|(_, machine)| {
        let known = machine.report().map(|report| {
            [
                report.staged.to_string(),
                report.kept_back.to_string(),
                if report.reboot.is_empty() { "" } else { "pending" }.to_owned(),
                report.last_check.map_or("never".to_owned(), |at| ago(at, now)),
                report.wanted.as_ref().map(|wanted| ago(wanted.since, now)).unwrap_or_default(),
            ]
        });
        let [staged, kept, reboot, checked, wanted] =
            known.unwrap_or_else(|| ["?"; 5].map(str::to_owned));
        let (name, groups) = (machine.record.name.as_str(), machine.groups().join("+"));
        [
            name,
            &groups,
            machine.verdict(),
            &staged,
            &kept,
            &reboot,
            &checked,
            &wanted,
            &machine.sentence(),
        ]
        .map(cell)
    });
    table(
        ["NODE", "GROUP", "VERDICT", "STAGED", "KEPT BACK", "REBOOT", "CHECKED", "WANTED", "WHY"],
        rows,
    )
}

/// Formats the output of `rebootctl forecast`.
#[must_use]
pub fn forecast(forecast: &Forecast, zone: &TimeZone) -> String {
    let mut text = format!("{}\n\n", forecast.summary());
    if !forecast.outages.is_empty() {
        let rows = forecast.outages.iter().map(|outage| {
            let from = time(outage.from, zone, TimeStyle::Date);
            let from = if outage.begun { "under way" } else { &from };
            [from, &outage.length(), &outage.name, &outage.groups.join("+"), &outage.what].map(cell)
        });
        let _ = writeln!(text, "{}", table(["AT ABOUT", "FOR", "NODE", "GROUP", "WHAT"], rows));
    }
    for sentence in forecast.doubts() {
        let _ = writeln!(text, "{sentence}");
    }
    text + forecast.rests_on + "\n"
}

fn cell(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { line(text, 4096) }
}
