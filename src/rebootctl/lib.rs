//! `rebootctl`: local things through the agent's D-Bus; the lock also straight to etcd (`--endpoint`).

mod args;
mod brief;
mod channel;
mod commands;
pub mod confd;
pub mod config;
pub mod error;
mod fleet;
mod fleet_args;
mod help;
mod image_slots;
pub mod migrate;
pub mod neighbours;
mod output;
mod plans;
mod probe;
mod render;
mod rollback;
mod values;
pub mod windows;

pub use args::Args;
pub use error::CliError;
pub use help::parse_args;
pub use output::for_people;

/// Runs one command and returns the exit code (see [`error`] for the codes of failures).
///
/// # Errors
/// [`CliError`], whose [`CliError::exit_code`] is the program's.
pub async fn run(args: Args) -> Result<u8, CliError> {
    commands::run(args).await
}
