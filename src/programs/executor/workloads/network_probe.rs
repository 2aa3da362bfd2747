//! Runs HTTP and TCP health probes. The executor has no network access and no HTTP client, so
//! `rebootctl probe` runs them in an unprivileged unit.
//!
//! The unit starts `lockkeeper-executor ask NAME`, which executes `rebootctl`. Every release understands that
//! command line, so probes also work when lockkeeper itself was just upgraded or rolled back.

use std::{
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use lockkeeper_api::{PROBE_FAILED_EXIT_CODE, PROBE_NOT_RUN_EXIT_CODE};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::command::own_executable;
use lockkeeper_systemd::{
    helper::{UserHelperSpec, run_helper_as_user},
    own_unit::ExecutorUnit,
    scripts::{ScriptExit, ScriptResult},
};
use lockkeeper_workloads::check::HealthCheckOutcome;
use serde::{Serialize, de::DeserializeOwned};

use crate::{context::ExecutorContext, error::AnyError};

/// The `lockkeeper-executor` subcommand that runs one network probe.
pub const NETWORK_PROBE_SUBCOMMAND: &str = "ask";
/// Extra time for the probe process to start and exit, on top of the probe's own timeout.
const PROBE_PROCESS_STARTUP_MARGIN: Duration = Duration::from_secs(5);

/// Runs the configured network probe named `probe`. Messages in the result refer to it as `label`.
pub(super) async fn run_network_probe(
    context: &ExecutorContext,
    label: &str,
    probe: &str,
    limit: Duration,
) -> HealthCheckOutcome {
    let program = match context.executor_binary_path() {
        Ok(program) => program,
        Err(error) => return unrunnable_probe_outcome(label, &format_error_chain(&error)),
    };
    let root = context.config_root.to_string_lossy();
    let arguments: &[&str] = if root == "/" {
        &[NETWORK_PROBE_SUBCOMMAND, probe]
    } else {
        &[NETWORK_PROBE_SUBCOMMAND, probe, &root]
    };
    let unit = ExecutorUnit {
        unit: &format!("lockkeeper-ask-{probe}.service"),
        description: "lockkeeper: network probe",
        arguments,
        limit: limit + PROBE_PROCESS_STARTUP_MARGIN,
    };
    match unit.run_program(&program, context.systemd.bus(), None).await {
        Ok(ended) => interpret_probe_exit(label, &ended),
        Err(error) => unrunnable_probe_outcome(label, &format_error_chain(&error)),
    }
}

fn interpret_probe_exit(label: &str, ended: &ScriptResult) -> HealthCheckOutcome {
    let output = ended.output.trim();
    match ended.exit {
        ScriptExit::Success => HealthCheckOutcome::Passed,
        ScriptExit::Status(status) if status == i32::from(PROBE_FAILED_EXIT_CODE) => {
            HealthCheckOutcome::Failed(format!("{label}: {output}"))
        }
        ScriptExit::Status(status) if status == i32::from(PROBE_NOT_RUN_EXIT_CODE) => {
            unrunnable_probe_outcome(label, output)
        }
        // The deadline shared by all checks can expire before the probe's own timeout.
        ScriptExit::TimedOut(_) => HealthCheckOutcome::Failed(format!("{label}: timed out")),
        _ => {
            unrunnable_probe_outcome(label, &ended.failure().map_or_default(|why| why.to_string()))
        }
    }
}

/// Returns the result for a probe that could not be run. It must not be `Bad`: a probe that fails
/// before the update is excused afterwards, and would then protect nothing.
fn unrunnable_probe_outcome(label: &str, reason: &str) -> HealthCheckOutcome {
    HealthCheckOutcome::CannotRun(format!("{label} cannot be run: {reason}"))
}

/// Runs `rebootctl SUBCOMMAND` in an unprivileged unit. The request and the response are JSON.
pub(crate) async fn ask_rebootctl<T: DeserializeOwned>(
    context: &ExecutorContext,
    (unit, description): (&str, &str),
    subcommand: &str,
    request: &impl Serialize,
    limit: Duration,
) -> Result<T, AnyError> {
    let rebootctl = rebootctl_beside(&context.executor_binary_path()?);
    let argv = &[&*rebootctl.to_string_lossy(), subcommand];
    let helper = UserHelperSpec { unit, description, argv, uid: None, state_dir: None, limit };
    let response =
        run_helper_as_user(context.systemd.bus(), &helper, &serde_json::to_vec(request)?).await?;
    Ok(serde_json::from_str(&response)?)
}

/// Returns the path of the `rebootctl` that belongs to the executor at `own`.
fn rebootctl_beside(own: &Path) -> PathBuf {
    let directory = own.parent().unwrap_or(Path::new("/"));
    // Cargo puts all binaries into one directory. When installed, the executor is in
    // `PREFIX/libexec/lockkeeper`.
    let beside = directory.join("rebootctl");
    if beside.exists() { beside } else { directory.join("../../bin/rebootctl") }
}

/// Replaces this process with `rebootctl probe`. Returns only if that fails.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "no child process is started")]
pub fn exec_rebootctl_probe(probe: &str, config_root: &str) -> io::Error {
    let own = match own_executable() {
        Ok(own) => own,
        Err(error) => return error,
    };
    Command::new(rebootctl_beside(&own))
        .args(["probe", "--config-root", config_root, "--", probe])
        .exec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timed_out_probe_fails_and_unstarted_probe_has_no_result() {
        let result = |end, output: &str| {
            interpret_probe_exit("probe", &ScriptResult { exit: end, output: output.to_owned() })
        };
        let failed = |why: &str| HealthCheckOutcome::Failed(format!("probe: {why}"));
        assert_eq!(result(ScriptExit::Success, ""), HealthCheckOutcome::Passed);
        assert_eq!(result(ScriptExit::Status(1), "status 500\n"), failed("status 500"));
        assert_eq!(result(ScriptExit::TimedOut(Duration::from_secs(9)), ""), failed("timed out"));
        for end in [
            ScriptExit::ExecFailed,
            ScriptExit::Status(203),
            ScriptExit::Status(PROBE_NOT_RUN_EXIT_CODE.into()),
        ] {
            assert!(matches!(result(end, ""), HealthCheckOutcome::CannotRun(_)));
        }
    }
}
