//! Decisions about container image updates: which images to pull, which containers to recreate from
//! them, and when to roll back. The executor carries them out.

pub mod pull;
pub mod recreate;
pub mod related_services;
pub mod rollback;
