//! Container image updates: pulls newer images in the background, and recreates containers from
//! them during an update cycle.

pub(super) mod moving;
pub(crate) mod pull;
pub(crate) mod recreate;
