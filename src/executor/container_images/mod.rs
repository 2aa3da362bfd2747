//! Pulling images, and recreating containers from them.

pub mod pull;
pub mod recreate;
