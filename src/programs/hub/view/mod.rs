//! The fleet's web page and Prometheus metrics, served on a listener of their own.

mod actions;
mod exports;
mod fleet_page;
mod frame;
mod groups;
mod machine_actions;
mod pages;
mod query;
mod responses;
mod routes;
mod sessions;
mod timeline;
mod trend;
mod viewer;

pub(super) use routes::serve_page_or_metrics;
pub use viewer::CachedFleetReader;
