//! Container image updates: pulls newer images in the background, and recreates containers from
//! them during an update cycle.

pub(crate) mod pull;
pub(crate) mod recreate;
pub(super) mod retag;
