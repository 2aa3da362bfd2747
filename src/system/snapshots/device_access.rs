//! Runs the LVM and ZFS tools, which need device nodes that the executor's sandbox hides.

use std::path::Path;

use lockkeeper_host::command::HostCommand;

use super::error::SnapshotError;

/// Runs a program that needs `control_device`, and returns its standard output. If that device is
/// not visible, the program runs in a transient unit outside the executor's sandbox.
pub(super) async fn run_with_control_device(
    control_device: &str,
    program: &str,
    arguments: &[&str],
) -> Result<String, SnapshotError> {
    let command = HostCommand::new(program).args(arguments);
    let command =
        if Path::new(control_device).exists() { command } else { command.outside_sandbox() };
    Ok(command.output().await?)
}
