//! The fleet's read-only web page and Prometheus metrics, served on a listener of their own.

mod clock;
mod pages;
mod query;
mod routes;
mod viewer;

pub(super) use routes::serve;
pub use viewer::FleetViewer;
