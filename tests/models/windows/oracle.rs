//! A slow but obviously correct reference implementation of `MaintenanceSchedule`, which evaluates each minute
//! of a few weeks separately.

use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    tz::TimeZone,
};
use lockkeeper_core::window::{
    MaintenanceFreeze, MaintenanceSchedule, MaintenanceWindow, MaintenanceWindowStatus,
    WindowWaitReason,
};

/// The status of a schedule in each minute of a range that starts at `first`.
pub struct MinuteOracle {
    first: Timestamp,
    /// For each minute, whether it is inside a window and outside every freeze.
    pub open: Vec<bool>,
    /// For each minute, whether it is inside a freeze.
    pub frozen: Vec<bool>,
}

impl MinuteOracle {
    pub fn new(schedule: &MaintenanceSchedule, first: Timestamp, count: usize) -> Self {
        let mut covered = vec![schedule.windows.is_empty(); count];
        let mut clocks: Vec<(TimeZone, Vec<DateTime>)> = Vec::new();
        for window in &schedule.windows {
            if !clocks.iter().any(|(zone, _)| *zone == window.zone) {
                clocks.push((window.zone.clone(), local_times(&window.zone, first, count)));
            }
            let (_, shown) = clocks.iter().find(|(zone, _)| *zone == window.zone).unwrap();
            mark_window(&mut covered, window, shown);
        }
        let mut frozen = vec![false; count];
        for freeze in &schedule.freezes {
            mark_freeze(&mut frozen, freeze, first);
        }
        let open = covered.iter().zip(&frozen).map(|(covered, frozen)| *covered && !frozen);
        Self { first, open: open.collect(), frozen }
    }

    /// Returns the status that [`MaintenanceSchedule::at`] must report for minute `now`, or `None` if the
    /// oracle's range is too short to determine it.
    pub fn expected_status(
        &self,
        schedule: &MaintenanceSchedule,
        now: usize,
        spread_position: f64,
    ) -> Option<ExpectedStatus> {
        if self.frozen[now] {
            return Some(ExpectedStatus::Frozen(self.next_start(schedule, now, spread_position)));
        }
        if !self.open[now] {
            return Some(ExpectedStatus::Closed(self.next_start(schedule, now, spread_position)));
        }
        let (begin, end) = self.opening_around(now);
        let closes = (end < self.open.len()).then(|| self.instant(end));
        let too_short = || {
            ExpectedStatus::Waiting(
                closes,
                WindowWaitReason::TooShort,
                self.next_start(schedule, end, spread_position),
            )
        };
        match self.earliest_start(schedule, begin, end, spread_position) {
            EarliestStart::TooShort => return Some(too_short()),
            EarliestStart::At(moment) if self.instant(now) < moment => {
                return Some(ExpectedStatus::Waiting(
                    closes,
                    WindowWaitReason::Spread,
                    Some(moment),
                ));
            }
            // The opening began before the oracle's range, but longer ago than the spread.
            EarliestStart::OutOfRange if 60 * (now as u64) >= schedule.spread.as_secs() => {}
            EarliestStart::OutOfRange => return None,
            EarliestStart::At(_) => {}
        }
        let left = 60 * (end - now) as u64;
        match (left < schedule.min_remaining.as_secs(), closes) {
            (true, Some(_)) => Some(too_short()),
            (true, None) => None,
            (false, _) => Some(ExpectedStatus::Open(closes)),
        }
    }

    pub fn instant(&self, minute: usize) -> Timestamp {
        instant(self.first, minute)
    }

    /// Returns the first minute and the exclusive end of the opening that contains the open minute
    /// `now`.
    fn opening_around(&self, now: usize) -> (usize, usize) {
        let begin =
            (0..now).rev().find(|minute| !self.open[*minute]).map_or(0, |closed| closed + 1);
        let end = (now..self.open.len()).find(|minute| !self.open[*minute]);
        (begin, end.unwrap_or(self.open.len()))
    }

    /// Returns the earliest time at which a node may start a cycle after `from`, which must be a
    /// minute outside every opening.
    fn next_start(
        &self,
        schedule: &MaintenanceSchedule,
        from: usize,
        spread_position: f64,
    ) -> Option<Timestamp> {
        let mut minute = from;
        loop {
            minute = (minute..self.open.len()).find(|minute| self.open[*minute])?;
            let (begin, end) = self.opening_around(minute);
            match self.earliest_start(schedule, begin, end, spread_position) {
                EarliestStart::At(moment) => return Some(moment),
                EarliestStart::OutOfRange => return None,
                EarliestStart::TooShort => minute = end,
            }
        }
    }

    /// Returns the node's earliest start in the opening from `begin` to `end`, given its position
    /// in the spread.
    fn earliest_start(
        &self,
        schedule: &MaintenanceSchedule,
        begin: usize,
        end: usize,
        spread_position: f64,
    ) -> EarliestStart {
        let (spread, min_remaining) = (schedule.spread.as_secs(), schedule.min_remaining.as_secs());
        let length = 60 * (end - begin) as u64;
        let ends_beyond_range = end == self.open.len();
        if begin == 0 || (ends_beyond_range && length <= spread + min_remaining) {
            return EarliestStart::OutOfRange;
        }
        if length < min_remaining {
            return EarliestStart::TooShort;
        }
        let usable_spread =
            if ends_beyond_range { spread } else { spread.min(length - min_remaining) };
        let wait = (usable_spread as f64 * spread_position).floor() as i64;
        EarliestStart::At(Timestamp::from_second(self.instant(begin).as_second() + wait).unwrap())
    }
}

/// The earliest time at which a node may start a cycle within one opening.
enum EarliestStart {
    At(Timestamp),
    /// The opening is shorter than `min_remaining`.
    TooShort,
    /// The opening extends beyond the oracle's range, so the start cannot be determined.
    OutOfRange,
}

/// The window status according to the oracle. A timestamp is `None` if it is beyond the oracle's
/// range.
#[derive(Debug, PartialEq)]
pub enum ExpectedStatus {
    Open(Option<Timestamp>),
    Waiting(Option<Timestamp>, WindowWaitReason, Option<Timestamp>),
    Closed(Option<Timestamp>),
    Frozen(Option<Timestamp>),
}

impl ExpectedStatus {
    /// Converts the schedule's result for comparison with the oracle. Instants from `last` on are
    /// beyond the oracle's range and become `None`.
    pub fn from_status(opening: &MaintenanceWindowStatus, last: Timestamp) -> Self {
        let in_range = |instant: Option<Timestamp>| instant.filter(|instant| *instant < last);
        match opening {
            MaintenanceWindowStatus::Open { closes } => Self::Open(in_range(*closes)),
            MaintenanceWindowStatus::OpenButWaiting { closes, why, next } => {
                Self::Waiting(in_range(*closes), *why, in_range(*next))
            }
            MaintenanceWindowStatus::Closed { next } => Self::Closed(in_range(*next)),
            MaintenanceWindowStatus::Frozen { next, .. } => Self::Frozen(in_range(*next)),
        }
    }
}

fn instant(first: Timestamp, minute: usize) -> Timestamp {
    Timestamp::from_second(first.as_second() + 60 * minute as i64).unwrap()
}

/// A window that opened up to this many minutes before the oracle's range may still be open within
/// it.
const LOOKBACK_MINUTES: usize = 8 * 24 * 60;

/// Returns the local time in `zone` for each minute, starting [`LOOKBACK_MINUTES`] before `first`.
fn local_times(zone: &TimeZone, first: Timestamp, count: usize) -> Vec<DateTime> {
    let begin = Timestamp::from_second(first.as_second() - 60 * LOOKBACK_MINUTES as i64).unwrap();
    (0..LOOKBACK_MINUTES + count).map(|minute| zone.to_datetime(instant(begin, minute))).collect()
}

/// Marks the minutes that `window` covers. A window opens in the first minute in which the local
/// time has reached its start on one of its days, and stays open for its length.
fn mark_window(covered: &mut [bool], window: &MaintenanceWindow, shown: &[DateTime]) {
    let length = window.length.as_secs() as usize / 60;
    let mut latest = shown[0];
    for (minute, now) in shown.iter().enumerate() {
        // Find the dates whose start time the clock first reaches, or jumps past, in this minute.
        let mut date = latest.date();
        while latest < *now && date <= now.date() {
            let start = date.to_datetime(window.start);
            if latest < start && start <= *now && opens_on(window, date) {
                let end = (minute + length).min(shown.len());
                covered[minute.max(LOOKBACK_MINUTES) - LOOKBACK_MINUTES
                    ..end.max(LOOKBACK_MINUTES) - LOOKBACK_MINUTES]
                    .fill(true);
            }
            date = date.tomorrow().unwrap();
        }
        latest = latest.max(*now);
    }
}

/// Returns whether `date` is one of the window's days, by counting days one at a time.
pub fn opens_on(window: &MaintenanceWindow, date: Date) -> bool {
    let is_in_months =
        |date: Date| window.months.is_empty() || window.months.contains(&date.month());
    let is_monthly = window.monthly.iter().any(|rule| {
        let start = (0..rule.days_after).fold(date, |date, _| date.yesterday().unwrap());
        let is_last = start.day() + 7 > start.days_in_month();
        let is_nth = (start.day() + 6) / 7 == rule.nth || (rule.nth == -1 && is_last);
        start.weekday() == rule.day && is_nth && is_in_months(start)
    });
    is_monthly || (window.days.contains(&date.weekday()) && is_in_months(date))
}

/// Marks as frozen all minutes from the first to the last one whose local date is within the
/// freeze.
fn mark_freeze(frozen: &mut [bool], freeze: &MaintenanceFreeze, first: Timestamp) {
    let has_date = |minute: &usize| {
        let date = freeze.zone.to_datetime(instant(first, *minute)).date();
        freeze.from <= date && date <= freeze.to
    };
    let begin = (0..frozen.len()).find(has_date);
    let end = (0..frozen.len()).rev().find(has_date);
    if let (Some(begin), Some(end)) = (begin, end) {
        frozen[begin..=end].fill(true);
    }
}
