//! The fleet-wide view of the machines that share a lock. Each agent publishes a record; the web
//! page, `rebootctl nodes`, metrics, forecast and notifications are pure functions of these records
//! and the locks.

pub mod attention;
pub mod describe;
pub mod duplicates;
pub mod forecast;
pub mod listed;
pub mod messages;
pub mod metrics;
pub mod missed;
pub(crate) mod outage;
pub mod overview;
pub mod record;
pub mod select;
pub mod timeline;
