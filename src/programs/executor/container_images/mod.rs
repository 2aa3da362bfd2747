//! Container image updates: pulls newer images in the background, and recreates containers from
//! them during an update cycle.

pub(crate) mod clean_up;
pub(crate) mod health;
pub(crate) mod journal;
mod prepare;
pub mod projects;
pub(crate) mod pull;
mod registry;
pub(super) mod retag;
pub(crate) mod rootless;
pub(crate) mod rootless_helper;
pub(crate) mod rootless_protocol;
pub(crate) mod survey;
pub(crate) mod update;
pub(crate) mod updater;
