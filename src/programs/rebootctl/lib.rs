//! `rebootctl`, lockkeeper's command line: its arguments, commands and output. Most commands call
//! the local agent over D-Bus; with `--endpoint`, the lock commands talk to etcd directly.

mod args;
mod audit_args;
pub mod brief;
mod channel;
mod commands;
pub mod confd;
pub mod config;
mod drains;
pub mod error;
mod etcd_args;
mod fleet;
mod fleet_args;
mod help;
mod hooks_args;
mod image_slots;
pub mod migrate;
pub mod neighbours;
mod output;
pub mod own_machine;
mod plans;
mod probe;
mod quarantine;
mod registry;
mod render;
mod request_args;
mod rollback;
mod setup;
mod shared_args;
mod terminal;
mod values;
pub mod windows;

use std::path::Path;

pub use args::Args;
pub use error::CliError;
pub use help::parse_args;
pub use output::format_for_terminal;
use setup::left::has_left_fleet;
pub use terminal::Screen;

/// Runs one command and returns its exit code.
///
/// # Errors
/// Returns a [`CliError`] if the command fails. The program then exits with
/// [`CliError::exit_code`]; [`error`] lists the codes.
pub async fn run_cli(args: Args) -> Result<u8, CliError> {
    args.layout.activate();
    commands::dispatch_subcommand(args).await.map_err(|error| match error {
        CliError::Agent(_) if has_left_fleet(Path::new("/")) => CliError::HasLeft,
        error => error,
    })
}
