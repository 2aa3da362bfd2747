//! `rebootctl windows`: shows when the maintenance windows open and close, so that an administrator
//! can test a schedule before relying on it.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_config as config;
use lockkeeper_core::{
    cycle::policy::RebootSchedule,
    text::{self, DurationPrecision, TimeStyle},
    window::{MaintenanceOpening, MaintenanceSchedule, MaintenanceWindowStatus, WindowWaitReason},
};
use serde_json::{Value, json};

use super::config::print_config_errors;

/// Number of upcoming maintenance windows to list.
const MAX_LISTED_WINDOWS: usize = 5;

/// Show whether a maintenance window is open, when it closes, and when the next ones open
#[derive(Args, Clone, Debug)]
pub struct MaintenanceWindowsArgs {
    /// Evaluate the schedule at this time instead of now (RFC 3339, such as
    /// 2026-12-24T02:30:00+01:00)
    #[arg(long, value_name = "RFC3339", value_parser = parse_timestamp)]
    pub at: Option<Timestamp>,
    /// Use only this file, on top of the built-in defaults, instead of this machine's configuration
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// The machine and the time for which `rebootctl windows` evaluates the schedule.
#[derive(Clone, Copy, Debug)]
pub struct MaintenanceWindowsContext<'a> {
    /// Root directory of the machine.
    pub root: &'a Path,
    pub now: Timestamp,
    /// This node's position in the spread, which staggers start times within a window: 0.0 to 1.0,
    /// or 0.0 if unknown.
    pub spread_position: f64,
}

/// Runs `rebootctl windows`. Results go to `out`, configuration errors to `err`.
///
/// # Returns
/// The exit code: 0 whether or not a window is open, or [`config::INVALID_CONFIG_EXIT_CODE`].
pub fn show_maintenance_windows(
    args: &MaintenanceWindowsArgs,
    context: MaintenanceWindowsContext<'_>,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    let loaded = match &args.config {
        Some(file) => config::load_single_config_file(file),
        None => config::load_config(context.root),
    };
    let loaded = match loaded {
        Ok(loaded) => loaded,
        Err(errors) => return print_config_errors(&errors, err),
    };
    let schedule = loaded.settings.maintenance_schedule();
    let report = MaintenanceWindowsReport::new(&schedule, args.at.unwrap_or(context.now), context);
    if args.json {
        writeln!(out, "{:#}", report.to_json())?;
    } else {
        report.print(out)?;
        match loaded.settings.reboot.when.schedule(schedule.clone()) {
            RebootSchedule::WithUpdates => {}
            RebootSchedule::Manual => writeln!(out, "\nReboots: only on request")?,
            RebootSchedule::Own(reboots) => {
                writeln!(out, "\nReboots:")?;
                MaintenanceWindowsReport::new(&reboots, report.at, context).print(out)?;
            }
        }
    }
    if let Some(verdict) = loaded.settings.unreadable.verdict() {
        writeln!(err, "warning: {}", verdict.text)?;
    }
    Ok(0)
}

fn parse_timestamp(text: &str) -> Result<Timestamp, String> {
    text.parse().map_err(|_| {
        "write a time with its UTC offset, such as 2026-12-24T02:30:00+01:00 or \
         2026-12-24T01:30:00Z"
            .to_owned()
    })
}

/// The state of the maintenance schedule at one point in time, and the upcoming windows.
struct MaintenanceWindowsReport<'a> {
    schedule: &'a MaintenanceSchedule,
    at: Timestamp,
    spread_position: f64,
    opening: MaintenanceWindowStatus,
    upcoming: Vec<MaintenanceOpening>,
    system_zone: TimeZone,
}

impl<'a> MaintenanceWindowsReport<'a> {
    fn new(
        schedule: &'a MaintenanceSchedule,
        at: Timestamp,
        context: MaintenanceWindowsContext<'_>,
    ) -> Self {
        let upcoming =
            schedule.openings(at).filter(|span| span.opens.is_some_and(|opens| opens > at));
        Self {
            schedule,
            at,
            spread_position: context.spread_position,
            opening: schedule.status_at(at, context.spread_position),
            upcoming: upcoming.take(MAX_LISTED_WINDOWS).collect(),
            system_zone: config::system_time_zone(context.root).zone,
        }
    }

    /// Returns whether a window is open, when it closes, and when this node may next start a cycle
    /// if it may not now.
    fn open_state_and_next_times(&self) -> (bool, Option<Timestamp>, Option<Timestamp>) {
        match &self.opening {
            MaintenanceWindowStatus::Open { closes } => (true, *closes, None),
            MaintenanceWindowStatus::OpenButWaiting { closes, next, .. } => (true, *closes, *next),
            MaintenanceWindowStatus::Closed { next }
            | MaintenanceWindowStatus::Frozen { next, .. } => (false, None, *next),
        }
    }

    /// Returns the stable code for why an update cycle may not start, as used in the JSON output, and
    /// the state in words.
    fn describe_state(&self) -> (Option<&'static str>, String) {
        match &self.opening {
            MaintenanceWindowStatus::Open { .. } => {
                (None, "open: a cycle may begin now".to_owned())
            }
            MaintenanceWindowStatus::OpenButWaiting { why: WindowWaitReason::Spread, .. } => {
                let text = "open, but this machine's start time within the spread has not come yet";
                (Some("spread"), text.to_owned())
            }
            MaintenanceWindowStatus::OpenButWaiting { why: WindowWaitReason::TooShort, .. } => {
                let least =
                    text::format_duration(self.schedule.min_remaining, DurationPrecision::Exact);
                (Some("too-short"), format!("open, but less than {least} of it is left"))
            }
            MaintenanceWindowStatus::Closed { .. } => {
                (Some("window-closed"), "closed: outside every window".to_owned())
            }
            MaintenanceWindowStatus::Frozen { reason, .. } => {
                (Some("frozen"), format!("frozen: {reason}"))
            }
        }
    }

    fn to_json(&self) -> Value {
        let (open, closes, next) = self.open_state_and_next_times();
        let (reason, text) = self.describe_state();
        let openings: Vec<Value> = self
            .upcoming
            .iter()
            .map(|span| {
                json!({
                    "opens": utc_timestamp_json(span.opens),
                    "closes": utc_timestamp_json(span.closes),
                })
            })
            .collect();
        json!({
            "schema": 1,
            "at": utc_timestamp_json(Some(self.at)),
            "open": open,
            "may_begin": self.opening.may_begin_cycle(),
            "closes": utc_timestamp_json(closes),
            "next": utc_timestamp_json(next),
            "reason": reason,
            "text": text,
            "openings": openings,
        })
    }

    fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let (open, closes, next) = self.open_state_and_next_times();
        writeln!(out, "at      {}", self.format_time(self.at, self.at))?;
        writeln!(out, "state   {}", self.describe_state().1)?;
        if open {
            writeln!(out, "closes  {}", self.format_future_time(closes, self.at))?;
        }
        if !self.opening.may_begin_cycle() {
            writeln!(out, "next    {}", self.format_future_time(next, next.unwrap_or(self.at)))?;
        }
        if self.upcoming.is_empty() {
            return writeln!(out, "\nno other opening in the next 400 days");
        }
        writeln!(out, "\nnext openings")?;
        for span in &self.upcoming {
            self.print_open_period(span, out)?;
        }
        Ok(())
    }

    fn print_open_period(&self, span: &MaintenanceOpening, out: &mut dyn Write) -> io::Result<()> {
        let zone_reference = span.opens.unwrap_or(self.at);
        writeln!(out, "  opens   {}", self.format_future_time(span.opens, zone_reference))?;
        let length = match span.length() {
            Some(length) => {
                format!(", open for {}", text::format_duration(length, DurationPrecision::TwoUnits))
            }
            None => String::new(),
        };
        let short = match self.schedule.earliest_staggered_start(*span, self.spread_position) {
            Some(_) => String::new(),
            None => format!(
                ": too short to begin, min_remaining is {}",
                text::format_duration(self.schedule.min_remaining, DurationPrecision::Exact)
            ),
        };
        let closes = match span.closes {
            Some(closes) => self.format_time(closes, zone_reference),
            None => BEYOND_SCHEDULE_HORIZON_TEXT.to_owned(),
        };
        writeln!(out, "  closes  {closes}{length}{short}")
    }

    /// Formats a timestamp and the time remaining until it.
    fn format_future_time(&self, instant: Option<Timestamp>, zone_reference: Timestamp) -> String {
        let Some(instant) = instant else {
            return BEYOND_SCHEDULE_HORIZON_TEXT.to_owned();
        };
        let wait = Duration::try_from(instant.duration_since(self.at)).unwrap_or_default();
        format!(
            "{}, in {}",
            self.format_time(instant, zone_reference),
            text::format_duration(wait, DurationPrecision::TwoUnits)
        )
    }

    /// Formats a timestamp in UTC and in the time zone of the window that is open at
    /// `zone_reference`, or opens next.
    fn format_time(&self, instant: Timestamp, zone_reference: Timestamp) -> String {
        let zone = self.schedule.display_time_zone_at(zone_reference).unwrap_or(&self.system_zone);
        format!(
            "{}  ({})",
            text::format_local_time(instant, zone, TimeStyle::Calendar),
            text::format_utc(instant)
        )
    }
}

const BEYOND_SCHEDULE_HORIZON_TEXT: &str = "not in the next 400 days";

fn utc_timestamp_json(instant: Option<Timestamp>) -> Value {
    instant.map_or(Value::Null, |instant| Value::String(text::format_utc(instant)))
}
