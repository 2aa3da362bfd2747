//! Pulling images, and recreating containers from them.

pub(super) mod moving;
pub(crate) mod pull;
pub(crate) mod recreate;
