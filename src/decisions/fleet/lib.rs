//! The fleet-wide view of the machines that share a lock. Each agent publishes a record; the web
//! page, `rebootctl nodes`, metrics, forecast and notifications are pure functions of these records
//! and the locks.

pub mod audit_trail;
pub mod availability;
pub mod backlog;
pub mod balancer_list;
pub mod certificates;
pub mod cycle_recorder;
pub mod describe;
pub mod documents;
pub mod duplicates;
pub mod esm;
pub mod fixes;
pub mod forecast;
pub mod incidents;
pub mod messages;
pub mod metrics;
pub mod missing;
pub mod order_progress;
pub mod outage;
pub mod overview;
pub mod patch_state;
pub mod pending;
pub mod problems;
mod quarantine;
pub mod quorum;
pub mod record;
pub mod report;
pub mod search;
pub mod select;
pub mod shared_settings;
pub mod table;
pub mod timeline;
pub mod update_log;
pub mod wording;
