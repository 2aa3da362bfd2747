//! The fleet's read-only web page and Prometheus metrics, served on a listener of their own.

mod address;
mod clock;
mod pages;
mod routes;
mod viewer;

pub(super) use routes::serve;
pub use viewer::Viewer;
