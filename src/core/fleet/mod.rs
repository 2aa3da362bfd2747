//! The machines that share a lock, as the others see them.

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
