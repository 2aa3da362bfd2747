//! The number of waiting security updates over the last 90 days. Machines report only the present, so the
//! hub notes each day's highest number in a file.

use std::{collections::BTreeMap, path::PathBuf};

use jiff::{SignedDuration, Timestamp, civil::Date, tz::TimeZone};
use lockkeeper_fleet::overview::{Fleet, FleetMachine};
use lockkeeper_host::state_file::{read_state_file, write_state_file};
use serde::{Deserialize, Serialize};
use tracing::warn;

const TREND_SCHEMA: u32 = 1;
const DAYS: u8 = 90;

#[derive(Debug, Default, Serialize, Deserialize)]
struct StoredTrend {
    schema: u32,
    /// By day in UTC.
    days: BTreeMap<Date, u32>,
}

#[derive(Debug)]
pub(super) struct TrendFile {
    /// `None` if the file cannot be read, so that it is not overwritten.
    path: Option<PathBuf>,
    stored: StoredTrend,
}

/// A bar chart. Positions are percentages of its size.
#[derive(Debug, Default)]
pub(super) struct TrendChart {
    pub waiting_now: u32,
    pub highest: u32,
    /// Days on which the hub did not run have none.
    pub bars: Vec<TrendBar>,
}

#[derive(Debug)]
pub(super) struct TrendBar {
    pub day: Date,
    pub count: u32,
    pub left: f64,
    pub height: f64,
}

fn day_before(now: Timestamp, days: u8) -> Date {
    let at = now.checked_sub(SignedDuration::from_hours(24 * i64::from(days))).unwrap_or(now);
    at.to_zoned_datetime(TimeZone::UTC).date()
}

impl TrendFile {
    pub(super) fn open(path: PathBuf) -> Self {
        match read_state_file(&path, TREND_SCHEMA) {
            Ok(stored) => Self { path: Some(path), stored: stored.unwrap_or_default() },
            Err(error) => {
                warn!(
                    "the page's chart of security updates starts anew, and is not saved: {error}"
                );
                Self { path: None, stored: StoredTrend::default() }
            }
        }
    }

    /// Notes what waits in `fleet`, and returns the chart.
    pub(super) fn record(&mut self, fleet: &Fleet, now: Timestamp) -> TrendChart {
        let counts = fleet.machines.values().map(FleetMachine::security_updates);
        let waiting_now = u32::try_from(counts.fold(0, usize::saturating_add)).unwrap_or(u32::MAX);
        let (days, today) = (&mut self.stored.days, day_before(now, 0));
        if !fleet.machines.is_empty() && days.get(&today) < Some(&waiting_now) {
            days.insert(today, waiting_now);
            // By number, so that a wrong clock cannot erase the past.
            while days.len() > 2 * usize::from(DAYS) {
                days.pop_first();
            }
            self.save();
        }
        let counts = (0..DAYS).filter_map(|back| {
            Some((back, self.stored.days.get_key_value(&day_before(now, back))?))
        });
        let highest = counts.clone().map(|(_, (_, count))| *count).max().unwrap_or(0);
        let bar = |(back, (day, count)): (u8, (&Date, &u32))| TrendBar {
            day: *day,
            count: *count,
            left: f64::from(DAYS - 1 - back) * 100.0 / f64::from(DAYS),
            height: (f64::from(*count) * 100.0 / f64::from(highest.max(1))).max(2.0),
        };
        TrendChart { waiting_now, highest, bars: counts.map(bar).collect() }
    }

    fn save(&mut self) {
        self.stored.schema = TREND_SCHEMA;
        if let Some(Err(error)) =
            self.path.as_ref().map(|path| write_state_file(path, &self.stored))
        {
            warn!("cannot save the page's chart of security updates: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_fleet::record::{NodeRecord, NodeUpdateStatus, PackageCount};

    use super::*;

    #[test]
    fn each_day_keeps_its_highest_number_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let record = |day: i64, security| {
            let staged = PackageCount { all: 99, security };
            let report = Some(Box::new(NodeUpdateStatus { staged, ..NodeUpdateStatus::default() }));
            let machine =
                FleetMachine::new_reporting(NodeRecord { report, ..NodeRecord::default() });
            let machines = ["a", "b"].map(|id| (id.to_owned(), machine.clone())).into();
            let chart = TrendFile::open(dir.path().join("trend.json")).record(
                &Fleet { machines, ..Fleet::default() },
                Timestamp::from_second(day * 86_400).unwrap(),
            );
            (chart.waiting_now, chart.bars.iter().map(|bar| bar.count).collect::<Vec<_>>())
        };
        assert_eq!(record(100, 30), (60, vec![60]));
        assert_eq!(record(100, 1), (2, vec![60]));
        assert_eq!(record(189, 0), (0, vec![0, 60]));
        assert_eq!(record(190, 2), (4, vec![4, 0]));
    }
}
