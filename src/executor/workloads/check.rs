//! One of the admin's checks, ready to be run.

use std::{fmt::Display, time::Duration};

use lockkeeper_config::probes::Probe;
use lockkeeper_core::workloads::check::{Answer, Finding};
use lockkeeper_systemd::scripts::Unrunnable;

/// What the failure of a check means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Weight {
    /// The node is not healthy.
    Required,
    /// It is only reported.
    Wanted,
}

/// One check to be made.
pub(crate) enum Check {
    /// A program.
    Program(Program),
    /// A probe.
    Probe(Probe),
    /// Whether boot-complete.target is reached.
    BootComplete,
    /// One that cannot be made, and why.
    Unable(Finding),
}

/// A program that says by its exit status how the node is.
pub(crate) struct Program {
    /// `check 10-disk.sh`
    pub name: String,
    /// Whether it counts.
    pub required: bool,
    /// `lockkeeper-check-10-disk.sh.service`
    pub unit: String,
    /// The whole path, and arguments.
    pub argv: Vec<String>,
    /// It may take this long.
    pub limit: Duration,
}

/// A check by a program; by none, where it may not be executed.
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

/// A check that may not be executed.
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
