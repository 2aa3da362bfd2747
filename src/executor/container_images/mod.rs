//! Pulling images, and recreating containers from them.

pub(super) mod moving;
pub mod pull;
pub mod recreate;
