//! The description of a single configured health check. The `checks` module collects and runs the
//! checks.

use std::time::Duration;

use lockkeeper_config::probes::HealthProbe;
use lockkeeper_systemd::scripts::UnrunnableScriptReason;
use lockkeeper_workloads::check::{HealthCheckOutcome, HealthCheckResult};

/// A configured health check, ready to run.
pub(crate) enum HealthCheck {
    Program(HealthCheckProgram),
    /// An HTTP or TCP probe from the configuration.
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
    /// The program's absolute path followed by its arguments, or why it may not be executed.
    pub argv: Result<Vec<String>, UnrunnableScriptReason>,
    pub timeout: Duration,
}

impl HealthCheck {
    pub(super) fn unrunnable(name: String, required: bool, text: String) -> Self {
        let outcome = HealthCheckOutcome::CannotRun(text);
        Self::Unrunnable(HealthCheckResult { name, required, outcome })
    }
}
