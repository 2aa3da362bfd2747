//! `rebootctl init` and `rebootctl join`. Both validate and test everything first, and only then
//! change the machine.

pub(crate) mod agent;
pub(crate) mod args;
mod channel;
mod drop_in;
mod files;
mod fingerprint;
mod hub_tokens;
mod install;
mod join;
pub(crate) mod left;
mod plan;
mod questions;
mod run;
mod summary;
pub(crate) mod window;

pub(crate) use run::{run_init_command, run_join_command};
