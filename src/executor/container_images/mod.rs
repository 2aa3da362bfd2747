//! Pulling images, and recreating containers from them.

mod moving;
pub mod pull;
pub mod recreate;
