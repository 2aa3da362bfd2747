//! Follows what keeps a failed machine out of service, while a person repairs it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    cycle::failure_reason::{
        MAX_FAILURE_REASON_BYTES, join_reasons_within_limit, with_disturbances,
    },
    health::HealthReport,
    reason::Reason,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Obstacle {
    /// What the first health check after the failure has found, without the quoted errors.
    first: BTreeSet<String>,
    /// What fails now, unless the reason of the failure still describes that.
    pub now: Option<Reason>,
}

impl Obstacle {
    #[must_use]
    pub fn after_check(known: Option<&Self>, report: &HealthReport, reason: &Reason) -> Self {
        let disturbances = &report.details.disturbances;
        let heads = report.failing.iter().filter_map(|text| text.split(": ").next());
        let is_told = heads.clone().all(|head| reason.contains(head));
        let found: BTreeSet<String> =
            heads.map(str::to_owned).chain(disturbances.iter().map(ToString::to_string)).collect();
        let first = known.map_or_else(|| found.clone(), |known| known.first.clone());
        let is_news = !(report.failing.is_empty() || (is_told && found == first));
        let failing = join_reasons_within_limit(&report.failing, MAX_FAILURE_REASON_BYTES);
        Self { first, now: is_news.then(|| with_disturbances(&failing, disturbances)) }
    }
}
