//! The picture of the last and the next 24 hours: each machine's windows, freezes and turns. Positions
//! are percentages of its width.

use std::collections::BTreeMap;

use jiff::Timestamp;
use lockkeeper_fleet::{
    documents::DocumentId,
    forecast::{DAY, ExpectedOutage, OutageForecast, forecast_fleet_outages},
    overview::{Fleet, FleetMachine},
    update_log::PublishedLog,
    wording::Tone,
};

use super::frame::{Frame, css_class};

const DAY_SECS: i32 = 24 * 3600;
/// A turn of a few minutes must stay visible.
const NARROWEST_BAR: f64 = 0.7;

pub(super) struct Bar {
    pub class: &'static str,
    pub left: f64,
    pub width: f64,
}

pub(super) struct TimelineRow<'a> {
    pub id: &'a str,
    pub name: &'a str,
    pub bars: Vec<Bar>,
    /// The turns in words, oldest first.
    pub turns: Vec<String>,
    log: Option<DocumentId>,
}

pub(super) struct Timeline<'a> {
    pub forecast: OutageForecast,
    pub rows: Vec<TimelineRow<'a>>,
    /// How many more machines have a turn.
    pub more: usize,
    /// The position and the label of each noon and midnight.
    pub ticks: Vec<(f64, String)>,
}

fn position(second: i64, now: Timestamp) -> f64 {
    let offset = second.saturating_sub(now.as_second()).clamp((-DAY_SECS).into(), DAY_SECS.into());
    50.0 + 50.0 * f64::from(i32::try_from(offset).unwrap_or(0)) / f64::from(DAY_SECS)
}

fn bar(class: &'static str, (start, end): (i64, i64), now: Timestamp) -> Option<Bar> {
    let (left, right) = (position(start, now), position(end, now));
    (right > 0.0 && left < 100.0).then(|| Bar {
        class,
        left,
        width: (right - left).max(NARROWEST_BAR),
    })
}

impl<'a> Timeline<'a> {
    /// Shows at most `limit` of the `machines`: first those with a turn, in its order.
    pub(super) fn new(
        fleet: &Fleet,
        group: Option<&str>,
        (machines, limit): (&[(&'a String, &'a FleetMachine)], usize),
        frame: &Frame,
    ) -> Self {
        let now = frame.now;
        let forecast =
            forecast_fleet_outages(fleet, group, now, now.checked_add(DAY).unwrap_or(now));
        let expected: BTreeMap<_, _> =
            forecast.outages.iter().map(|outage| (&outage.node, outage)).collect();
        let turn = |(id, machine): &(&String, &FleetMachine)| {
            let last = machine.report().and_then(|report| Some(report.last_cycle.as_ref()?.at));
            last.filter(|at| position(at.as_second(), now) > 0.0)
                .or(expected.get(id).map(|outage| outage.from))
        };
        let mut machines: Vec<_> =
            machines.iter().map(|machine| (turn(machine), *machine)).collect();
        machines.sort_by_key(|(turn, _)| turn.unwrap_or(Timestamp::MAX));
        let more = machines.iter().skip(limit).filter(|(turn, _)| turn.is_some()).count();
        let rows = machines
            .into_iter()
            .take(limit)
            .map(|(_, (id, machine))| {
                TimelineRow::new(id, machine, expected.get(id).copied(), frame)
            })
            .collect();
        Self { forecast, rows, more, ticks: ticks(frame) }
    }

    pub(super) fn logs(&self) -> Vec<DocumentId> {
        self.rows.iter().filter_map(|row| row.log).collect()
    }

    /// Adds the past turns from one of the [`Self::logs`].
    pub(super) fn add_log(&mut self, id: DocumentId, document: &str, frame: &Frame) {
        let entries = PublishedLog::parse(document).unwrap_or_default().entries;
        for row in self.rows.iter_mut().filter(|row| row.log == Some(id)) {
            let expected = row.turns.pop();
            for entry in entries.iter().rev() {
                let (tone, outcome) = entry.label();
                let Some(ended) = entry.ended.or((tone == Tone::Bad).then_some(frame.now)) else {
                    continue;
                };
                if let Some(bar) =
                    bar(css_class(tone), (entry.began.as_second(), ended.as_second()), frame.now)
                {
                    row.bars.push(bar);
                    row.turns.push(format!("{} {outcome}", frame.time(&entry.began)));
                }
            }
            row.turns.extend(expected);
        }
    }
}

impl<'a> TimelineRow<'a> {
    fn new(
        id: &'a str,
        machine: &'a FleetMachine,
        expected: Option<&ExpectedOutage>,
        frame: &Frame,
    ) -> Self {
        let (report, mut bars, mut turns) = (machine.report(), Vec::new(), Vec::new());
        if let Some(schedule) = report.and_then(|report| report.schedule.as_ref()) {
            for (class, periods) in [("window", &schedule.windows), ("freeze", &schedule.freezes)] {
                bars.extend(periods.iter().filter_map(|period| bar(class, *period, frame.now)));
            }
        }
        if let Some(outage) = expected {
            bars.extend(bar(
                "expected",
                (outage.from.as_second(), outage.to.as_second()),
                frame.now,
            ));
            let when = if outage.begun {
                "under way".to_owned()
            } else {
                format!("{} expected", frame.time(&outage.from))
            };
            turns.push(when);
        }
        Self {
            id,
            name: &machine.record.name,
            bars,
            turns,
            log: report.and_then(|report| report.documents.log),
        }
    }
}

fn ticks(frame: &Frame) -> Vec<(f64, String)> {
    // Every zone's offset is a multiple of a quarter of an hour.
    let quarters = (-96..=96).map(|count| (frame.now.as_second() / 900 + count) * 900);
    let tick = |second| {
        let local = Timestamp::from_second(second).ok()?.to_zoned_datetime(frame.zone.clone());
        let label = match (local.hour(), local.minute()) {
            (0, 0) => local.strftime("%a").to_string(),
            (12, 0) => "12:00".to_owned(),
            _ => return None,
        };
        Some((position(second, frame.now), label))
    };
    quarters.filter_map(tick).filter(|(left, _)| *left > 0.0).collect()
}
