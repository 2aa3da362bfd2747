//! The description of a single configured health check. The `checks` module collects and runs the
//! checks.

use std::{fmt::Display, time::Duration};

use lockkeeper_config::probes::Probe;
use lockkeeper_core::workloads::check::{Answer, Finding};
use lockkeeper_systemd::scripts::Unrunnable;

/// Whether a failing health check makes the node unhealthy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Weight {
    /// A failure of the check makes the node unhealthy.
    Required,
    /// A failure of the check is only logged.
    Wanted,
}

/// A configured health check, ready to run.
pub(crate) enum Check {
    Program(Program),
    /// An HTTP, TCP or command probe from the configuration.
    Probe(Probe),
    /// Checks whether `boot-complete.target` is reached.
    BootComplete,
    /// A check that cannot be run, with the reason.
    Unable(Finding),
}

/// A health check program, which reports the node's health through its exit status.
pub(crate) struct Program {
    /// The check's name in reports, such as `check 10-disk.sh`.
    pub name: String,
    /// Whether a failure of this check makes the node unhealthy.
    pub required: bool,
    /// The transient unit that runs the check, such as `lockkeeper-check-10-disk.sh.service`.
    pub unit: String,
    /// The program's absolute path, followed by its arguments.
    pub argv: Vec<String>,
    pub limit: Duration,
}

/// Creates a health check that runs `argv`, or an unrunnable check if the program may not be
/// executed.
pub(crate) fn program_check(
    name: String,
    weight: Weight,
    unit: String,
    argv: Result<Vec<String>, Unrunnable>,
    limit: Duration,
) -> Check {
    let required = weight == Weight::Required;
    match argv {
        Ok(argv) => Check::Program(Program { name, required, unit, argv, limit }),
        Err(why) => cannot_run(name, weight, &why),
    }
}

/// Creates the health check for a program that may not be executed, which reports the reason.
pub(crate) fn cannot_run(name: String, weight: Weight, why: &dyn Display) -> Check {
    let text = format!("{name} cannot be run: {why}");
    unable(name, weight, text)
}

pub(super) fn unable(name: String, weight: Weight, text: String) -> Check {
    Check::Unable(Finding {
        name,
        required: weight == Weight::Required,
        answer: Answer::Unable(text),
    })
}
