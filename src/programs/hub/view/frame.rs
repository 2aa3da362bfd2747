//! What every page knows of its reader: the login, the time, and the time zone.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::text::{self, TimeStyle};
use lockkeeper_fleet::{
    overview::FleetMachine,
    wording::{Tone, name_next_window, name_time},
};

use super::sessions::Login;

pub(super) struct Frame {
    pub path: String,
    pub now: Timestamp,
    /// The reader's zone if the page's script has told it, or else the hub's.
    pub zone: TimeZone,
    pub hub_zone: TimeZone,
    pub login: Option<Login>,
    /// Somebody could log in and act.
    pub has_administrators: bool,
    pub notice: Option<String>,
}

impl Frame {
    pub(super) fn is_at(&self, relative_path: &str) -> bool {
        self.path.strip_prefix('/') == Some(relative_path)
    }

    pub(super) fn may_act(&self) -> bool {
        self.login.as_ref().is_some_and(Login::is_administrator)
    }

    /// Splits a sentence at its backticks. A part is paired with whether it is code.
    pub(super) fn sentence(&self, text: impl AsRef<str>) -> Vec<(bool, String)> {
        let line =
            text::localize_timestamps(&text::sanitize_to_one_line(text.as_ref()), &self.zone);
        if line.matches('`').count() % 2 == 1 {
            return vec![(false, line)];
        }
        [false, true].into_iter().cycle().zip(line.split('`').map(str::to_owned)).collect()
    }

    pub(super) fn zone_name(&self) -> &str {
        self.zone.iana_name().unwrap_or("the hub's zone")
    }

    pub(super) fn time(&self, at: &Timestamp) -> String {
        name_time(*at, self.now, &self.zone)
    }

    pub(super) fn hub_time(&self, at: &Timestamp) -> String {
        format!("{} on the hub", text::format_local_time(*at, &self.hub_zone, TimeStyle::Full))
    }

    /// Formats the time that has passed since `at`, such as `7 min`.
    pub(super) fn age(&self, at: &Timestamp) -> String {
        text::format_elapsed(*at, self.now)
    }

    /// `day` is the start of a day in UTC.
    pub(super) fn age_in_days(&self, day: &Timestamp) -> String {
        match self.now.duration_since(*day).as_hours() / 24 {
            ..=0 => "new".to_owned(),
            days => text::counted(days, "day"),
        }
    }

    pub(super) fn next_window(&self, machine: &FleetMachine) -> String {
        let report = machine.report().filter(|_| machine.silent_secs.is_none());
        report.map_or_default(|report| name_next_window(report, self.now, &self.zone))
    }

    pub(super) fn last_report(&self, machine: &FleetMachine) -> String {
        match (machine.heard, machine.silent_secs) {
            (Some(at), _) => format!("{} ago", self.age(&at)),
            (None, Some(secs)) => format!("over {} min ago", secs / 60),
            // It sends heartbeats to etcd.
            (None, None) => "current".to_owned(),
        }
    }
}

pub(super) fn css_class(tone: impl std::borrow::Borrow<Tone>) -> &'static str {
    match tone.borrow() {
        Tone::Good => "good",
        Tone::Plain => "plain",
        Tone::Warning => "warn",
        Tone::Bad => "bad",
    }
}
