//! The agent's latest knowledge of whether this machine is in service.

use std::collections::BTreeSet;

use lockkeeper_core::cycle::service::ServiceReport;
use lockkeeper_fleet::outage::{Availability, Outage, OutageKind};
use lockkeeper_host::clock;

#[derive(Clone, Debug, Default)]
pub struct ServiceStatus {
    pub(super) outage: Option<Outage>,
    pub(super) answered: BTreeSet<String>,
    /// `None` unless the executor's last answer was a report.
    pub(super) needs_polling: Option<bool>,
}

impl ServiceStatus {
    /// Takes over the executor's answer, which was asked for after the roll calls in `answered`, if any.
    pub(super) fn update(
        &mut self,
        report: Result<&ServiceReport, &str>,
        answered: Option<BTreeSet<String>>,
    ) {
        self.needs_polling = report.ok().map(|report| report.needs_polling);
        self.answered = answered.unwrap_or_else(|| std::mem::take(&mut self.answered));
        self.outage = match report {
            Ok(report) => Outage::of_report(report),
            Err(why) => self
                .outage
                .take()
                .or_else(|| Some(Outage::new(OutageKind::Unsure, why, clock::wall_clock_now()))),
        };
    }

    pub(super) fn availability(&self, keeps_majority: bool) -> Availability {
        let outage = self
            .outage
            .clone()
            .filter(|outage| keeps_majority || outage.kind == OutageKind::LateFailure);
        Availability { keeps_majority, outage, answered: self.answered.clone() }
    }
}
