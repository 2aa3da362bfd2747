//! The fleet's read-only web page and Prometheus metrics, served on a listener of their own.

mod clock;
mod exports;
mod pages;
mod query;
mod routes;
mod viewer;

pub(super) use routes::serve_page_or_metrics;
pub use viewer::CachedFleetReader;
