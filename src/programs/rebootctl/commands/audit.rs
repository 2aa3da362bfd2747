//! The subcommands that say what was installed and when: `log` and `report`.

use std::{collections::BTreeMap, fmt::Write as _, path::Path};

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_config as config;
use lockkeeper_core::text::sanitize_to_one_line;
use lockkeeper_fleet::{
    report::{PatchReport, PeriodSummary, log_documents},
    select::MachineSelection,
    table::Table,
    update_log::{LoggedPackage, UpdateLogEntry, update_log_table},
};
use lockkeeper_host::clock;

use super::connection::{LockConnection, agent_status_proxy};
use crate::{
    args::LockSelectorArgs,
    audit_args::{PatchReportArgs, UpdateLogArgs},
    error::CliError,
    output::{print_json, print_text, print_unescaped},
    render::format_table,
    terminal::Screen,
    values::TimeArg,
};

fn resolve_since(since: TimeArg, zone: &TimeZone) -> Result<Timestamp, CliError> {
    since
        .resolve_in_past(clock::wall_clock_now(), zone)
        .ok_or_else(|| CliError::failed("--since must be in the past"))
}

pub async fn show_update_log(args: UpdateLogArgs) -> Result<u8, CliError> {
    let zone = config::system_time_zone(Path::new("/")).zone;
    let since = args.since.map(|since| resolve_since(since, &zone)).transpose()?;
    let mut log = agent_status_proxy().await?.update_log().await?.parse()?;
    let mut numbered: Vec<_> = (1..).zip(std::mem::take(&mut log.entries)).collect();
    if let Some(number) = args.number.filter(|number| !(1..=numbered.len()).contains(number)) {
        return Err(CliError::Failed(format!("the log has no entry {number}")));
    }
    numbered.retain_mut(|(number, entry)| {
        args.number.is_none_or(|wanted| wanted == *number)
            && since.is_none_or(|since| entry.ended.is_none_or(|ended| ended >= since))
            && args.package.as_ref().is_none_or(|name| entry.retain_package(name))
    });
    log.entries = numbered.iter().map(|(_, entry)| entry.clone()).collect();
    if args.json {
        print_json(&log)?;
    } else if args.csv {
        print_unescaped(&update_log_table(&log.entries).to_csv())?;
    } else if let Some(mut screen) = Screen::for_stdout() {
        if (args.number.is_some() || args.package.is_some()) && !log.entries.is_empty() {
            screen.update_log_entries(&log.entries);
        } else {
            screen.update_log(&numbered);
        }
        screen.print()?;
    } else {
        print_text(&format_update_log(&log.entries))?;
    }
    match log.unreadable.first() {
        Some(why) => Err(CliError::Failed(format!(
            "{} of the log's entries cannot be read: {why}",
            log.unreadable.len()
        ))),
        None => Ok(0),
    }
}

fn format_update_log(entries: &[UpdateLogEntry]) -> String {
    if entries.is_empty() {
        return "the log has no such entry\n".to_owned();
    }
    let mut text = String::new();
    for entry in entries {
        let head = format!("{}  {}: {}", entry.began, entry.outcome.name(), entry.describe());
        let reason = (!entry.reason.is_empty()).then(|| format!("reason: {}", entry.reason));
        let _ = writeln!(text, "{}", sanitize_to_one_line(&head));
        let lost = entry.lost.as_ref().map(|name| format!("lost: {name}"));
        for line in
            reason.into_iter().chain(lost).chain(entry.packages.iter().map(LoggedPackage::describe))
        {
            let _ = writeln!(text, "  {}", sanitize_to_one_line(&line));
        }
    }
    text
}

pub async fn show_patch_report(
    args: PatchReportArgs,
    target: LockSelectorArgs,
) -> Result<u8, CliError> {
    let zone = config::system_time_zone(Path::new("/")).zone;
    let (since, connection) =
        (resolve_since(args.since, &zone)?, LockConnection::from_target(&target));
    let mut fleet = connection.fetch_fleet().await?;
    connection.mark_lagging_machines(&mut fleet).await?;
    let selection =
        MachineSelection { group: target.group.unwrap_or_default(), ..MachineSelection::default() };
    let (machines, mut periods) = (selection.select_machines(&fleet), BTreeMap::new());
    let summarize = |id, log: &str| {
        periods.insert(id, PeriodSummary::from_log(log, since));
    };
    connection.visit_documents(log_documents(&machines), summarize).await?;
    let report = PatchReport::new(&machines, &periods, since, clock::wall_clock_now());
    match args {
        PatchReportArgs { json: true, .. } => print_json(&report),
        PatchReportArgs { csv: true, .. } => print_unescaped(&report.to_csv()),
        PatchReportArgs { html: true, .. } => print_unescaped(&report.to_html(&zone)),
        _ => {
            if let Some(mut screen) = Screen::for_stdout() {
                screen.report(&report);
                return screen.print();
            }
            let (Table { columns, rows }, [totals, note]) =
                (report.to_table(&zone), report.summary(&zone));
            let heads: [String; 10] = std::array::from_fn(|index| columns[index].to_uppercase());
            let rows = rows
                .iter()
                .map(|row| std::array::from_fn(|index| sanitize_to_one_line(&row[index])));
            print_text(&format!(
                "{totals}\n\n{}\n{note}\n",
                format_table(heads.each_ref().map(String::as_str), rows)
            ))
        }
    }
}
