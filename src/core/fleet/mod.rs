//! The fleet-wide view of the machines that share a lock. Each agent publishes a record; the web
//! page, `rebootctl nodes`, metrics, forecast and notifications are pure functions of these records
//! and the locks.

pub mod attention;
pub mod balancer_list;
pub mod describe;
pub mod duplicates;
pub mod forecast;
pub mod messages;
pub mod metrics;
pub mod missing;
pub(crate) mod outage;
pub mod overview;
pub mod record;
pub mod select;
pub mod timeline;
