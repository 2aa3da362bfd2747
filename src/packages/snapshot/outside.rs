//! Programs that need devices, which the executor's own service has none of.

use std::path::Path;

use lockkeeper_host::command::Command;

use super::error::SnapshotError;

/// Runs a program that works on the device at `door`; answers what it printed. Where the door cannot
/// be seen it runs in a transient unit, which is not fenced off as the executor's service is.
pub(super) async fn run(
    door: &str,
    program: &str,
    arguments: &[&str],
) -> Result<String, SnapshotError> {
    let command = Command::new(program).args(arguments);
    let command = if Path::new(door).exists() { command } else { command.outside() };
    Ok(command.output().await?)
}
