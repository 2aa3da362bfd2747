//! The description of a single configured health check. The `checks` module collects and runs the
//! checks.

use std::{fmt::Display, time::Duration};

use lockkeeper_config::probes::HealthProbe;
use lockkeeper_systemd::scripts::UnrunnableScriptReason;
use lockkeeper_workloads::check::{HealthCheckOutcome, HealthCheckResult};

/// Whether a failing health check makes the node unhealthy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthCheckImportance {
    /// A failure of the check makes the node unhealthy.
    Required,
    /// A failure of the check is only logged.
    Wanted,
}

/// A configured health check, ready to run.
pub(crate) enum HealthCheck {
    Program(HealthCheckProgram),
    /// An HTTP, TCP or command probe from the configuration.
    Probe(HealthProbe),
    /// Checks whether `boot-complete.target` is reached.
    BootComplete,
    /// A check that cannot be run, with the reason.
    Unrunnable(HealthCheckResult),
}

/// A health check program, which reports the node's health through its exit status.
pub(crate) struct HealthCheckProgram {
    /// The check's name in reports, such as `check 10-disk.sh`.
    pub name: String,
    /// Whether a failure of this check makes the node unhealthy.
    pub required: bool,
    /// The transient unit that runs the check, such as `lockkeeper-check-10-disk.sh.service`.
    pub unit: String,
    /// The program's absolute path, followed by its arguments.
    pub argv: Vec<String>,
    pub timeout: Duration,
}

/// Creates a health check that runs `argv`, or an unrunnable check if the program may not be
/// executed.
pub(crate) fn health_check_from_program(
    name: String,
    importance: HealthCheckImportance,
    unit: String,
    argv: Result<Vec<String>, UnrunnableScriptReason>,
    limit: Duration,
) -> HealthCheck {
    let required = importance == HealthCheckImportance::Required;
    match argv {
        Ok(argv) => {
            HealthCheck::Program(HealthCheckProgram { name, required, unit, argv, timeout: limit })
        }
        Err(why) => health_check_for_refused_program(name, importance, &why),
    }
}

/// Creates the health check for a program that may not be executed, which reports the reason.
pub(crate) fn health_check_for_refused_program(
    name: String,
    importance: HealthCheckImportance,
    why: &dyn Display,
) -> HealthCheck {
    let text = format!("{name} cannot be run: {why}");
    unrunnable_health_check(name, importance, text)
}

pub(super) fn unrunnable_health_check(
    name: String,
    importance: HealthCheckImportance,
    text: String,
) -> HealthCheck {
    HealthCheck::Unrunnable(HealthCheckResult {
        name,
        required: importance == HealthCheckImportance::Required,
        outcome: HealthCheckOutcome::CannotRun(text),
    })
}
