//! Tests the fleet overview: node records, duplicate machine ids, forecasts, problems, notifications
//! and the update log.

mod at_a_glance;
mod availability;
pub(super) mod builders;
mod duplicates;
mod fixes;
mod forecast;
mod incidents;
mod messages;
mod problems;
mod record;
mod update_log;
