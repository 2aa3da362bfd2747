//! The layout for a person at a terminal: the answer first, in colour, and wrapped to fit. Scripts get
//! the plain layout of [`crate::render`], which does not change.

mod args;
pub(crate) mod doctor;
pub(crate) mod fleet;
pub(crate) mod log;
pub(crate) mod plan;
mod screen;
pub(crate) mod status;
pub(crate) mod steps;

pub(crate) use self::screen::readers_time_zone;
pub use self::{args::LayoutArgs, screen::Screen};
