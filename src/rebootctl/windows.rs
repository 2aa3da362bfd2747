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
    text::{self, Precision, TimeStyle},
    window::{NotYet, Opening, Schedule, Span},
};
use serde_json::{Value, json};

use super::config::complain;

/// Number of upcoming maintenance windows to list.
const LISTED: usize = 5;

/// Show whether a maintenance window is open, when it closes, and when the next ones open
#[derive(Args, Clone, Debug)]
pub struct WindowsArgs {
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
pub struct Here<'a> {
    /// Root directory of the machine.
    pub root: &'a Path,
    pub now: Timestamp,
    /// This node's position in the spread, which staggers start times within a window: 0.0 to 1.0,
    /// or 0.0 if unknown.
    pub place: f64,
}

/// Runs `rebootctl windows`. Results go to `out`, configuration errors to `err`.
///
/// # Returns
/// The exit code: 0 whether or not a window is open, or [`config::EXIT_CODE`].
pub fn run(
    args: &WindowsArgs,
    here: Here<'_>,
    out: &mut dyn Write,
    err: &mut dyn Write,
) -> io::Result<u8> {
    let loaded = match &args.config {
        Some(file) => config::load_file(file),
        None => config::load(here.root),
    };
    let loaded = match loaded {
        Ok(loaded) => loaded,
        Err(errors) => return complain(&errors, err),
    };
    let answer = Answer::new(&loaded.settings.schedule, args.at.unwrap_or(here.now), here);
    if args.json {
        writeln!(out, "{:#}", answer.json())?;
    } else {
        answer.print(out)?;
    }
    Ok(0)
}

fn parse_timestamp(text: &str) -> Result<Timestamp, String> {
    text.parse().map_err(|_| {
        "write a time with its UTC offset, such as 2026-12-24T02:30:00+01:00 or 2026-12-24T01:30:00Z"
            .to_owned()
    })
}

/// The state of the maintenance schedule at one point in time, and the upcoming windows.
struct Answer<'a> {
    schedule: &'a Schedule,
    at: Timestamp,
    place: f64,
    opening: Opening,
    coming: Vec<Span>,
    system: TimeZone,
}

impl<'a> Answer<'a> {
    fn new(schedule: &'a Schedule, at: Timestamp, here: Here<'_>) -> Self {
        let coming =
            schedule.openings(at).filter(|span| span.opens.is_some_and(|opens| opens > at));
        Self {
            schedule,
            at,
            place: here.place,
            opening: schedule.at(at, here.place),
            coming: coming.take(LISTED).collect(),
            system: config::system_zone(here.root).zone,
        }
    }

    /// Returns whether a window is open, when it closes, and when this node may next start a cycle
    /// if it may not now.
    fn facts(&self) -> (bool, Option<Timestamp>, Option<Timestamp>) {
        match &self.opening {
            Opening::Open { closes } => (true, *closes, None),
            Opening::OpenButWaiting { closes, next, .. } => (true, *closes, *next),
            Opening::Closed { next } | Opening::Frozen { next, .. } => (false, None, *next),
        }
    }

    /// Returns the stable code for why an update cycle may not start, as used in the JSON output.
    fn reason(&self) -> Option<&'static str> {
        match self.opening {
            Opening::Open { .. } => None,
            Opening::OpenButWaiting { why: NotYet::Spread, .. } => Some("spread"),
            Opening::OpenButWaiting { why: NotYet::TooShort, .. } => Some("too-short"),
            Opening::Closed { .. } => Some("window-closed"),
            Opening::Frozen { .. } => Some("frozen"),
        }
    }

    fn sentence(&self) -> String {
        match &self.opening {
            Opening::Open { .. } => "open: a cycle may begin now".to_owned(),
            Opening::OpenButWaiting { why: NotYet::Spread, .. } => {
                "open, but this node's start time within the spread has not come yet".to_owned()
            }
            Opening::OpenButWaiting { why: NotYet::TooShort, .. } => format!(
                "open, but less than {} of it is left",
                text::duration(self.schedule.min_remaining, Precision::Exact)
            ),
            Opening::Closed { .. } => "closed: outside every window".to_owned(),
            Opening::Frozen { reason, .. } => format!("frozen: {reason}"),
        }
    }

    fn json(&self) -> Value {
        let (open, closes, next) = self.facts();
        let openings: Vec<Value> = self
            .coming
            .iter()
            .map(|span| json!({ "opens": utc(span.opens), "closes": utc(span.closes) }))
            .collect();
        json!({
            "schema": 1,
            "at": utc(Some(self.at)),
            "open": open,
            "may_begin": self.opening.may_begin(),
            "closes": utc(closes),
            "next": utc(next),
            "reason": self.reason(),
            "text": self.sentence(),
            "openings": openings,
        })
    }

    fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let (open, closes, next) = self.facts();
        writeln!(out, "at      {}", self.moment(self.at, self.at))?;
        writeln!(out, "state   {}", self.sentence())?;
        if open {
            writeln!(out, "closes  {}", self.ahead(closes, self.at))?;
        }
        if !self.opening.may_begin() {
            writeln!(out, "next    {}", self.ahead(next, next.unwrap_or(self.at)))?;
        }
        if self.coming.is_empty() {
            return writeln!(out, "\nno other opening in the next 400 days");
        }
        writeln!(out, "\nnext openings")?;
        for span in &self.coming {
            self.print_span(span, out)?;
        }
        Ok(())
    }

    fn print_span(&self, span: &Span, out: &mut dyn Write) -> io::Result<()> {
        let seen_from = span.opens.unwrap_or(self.at);
        writeln!(out, "  opens   {}", self.ahead(span.opens, seen_from))?;
        let length = match span.length() {
            Some(length) => format!(", open for {}", text::duration(length, Precision::TwoUnits)),
            None => String::new(),
        };
        let short = match self.schedule.first_moment(*span, self.place) {
            Some(_) => String::new(),
            None => format!(
                ": too short to begin, min_remaining is {}",
                text::duration(self.schedule.min_remaining, Precision::Exact)
            ),
        };
        let closes = match span.closes {
            Some(closes) => self.moment(closes, seen_from),
            None => NOT_SOON.to_owned(),
        };
        writeln!(out, "  closes  {closes}{length}{short}")
    }

    /// Formats a timestamp and the time remaining until it.
    fn ahead(&self, instant: Option<Timestamp>, seen_from: Timestamp) -> String {
        let Some(instant) = instant else {
            return NOT_SOON.to_owned();
        };
        let wait = Duration::try_from(instant.duration_since(self.at)).unwrap_or_default();
        format!(
            "{}, in {}",
            self.moment(instant, seen_from),
            text::duration(wait, Precision::TwoUnits)
        )
    }

    /// Formats a timestamp in UTC and in the time zone of the window that is open at
    /// `zone_reference`, or opens next.
    fn moment(&self, instant: Timestamp, seen_from: Timestamp) -> String {
        let zone = self.schedule.zone_at(seen_from).unwrap_or(&self.system);
        format!("{}  ({})", text::time(instant, zone, TimeStyle::Calendar), text::utc(instant))
    }
}

const NOT_SOON: &str = "not in the next 400 days";

fn utc(instant: Option<Timestamp>) -> Value {
    instant.map_or(Value::Null, |instant| Value::String(text::utc(instant)))
}
