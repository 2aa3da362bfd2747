//! The page and the fleet's metrics, on a listener of their own. No request here writes anything.

mod address;
mod clock;
mod pages;
mod routes;
mod viewer;

pub(super) use routes::serve;
pub use viewer::Viewer;
