//! Runs a subcommand of the executor in a separate transient unit. This is for work that the
//! executor's own sandbox forbids, such as writing to an image slot.

use std::{io, os::fd::OwnedFd, path::Path, time::Duration};

use lockkeeper_host::command::own_executable;
use zbus::Connection;

use crate::{
    oneshot::OneshotError,
    scripts::{self, ScriptResult, ScriptSpec},
};

/// The executor's subcommand could not be run, or its result could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ExecutorUnitError {
    #[error("cannot find the executor's own executable")]
    Program(#[source] io::Error),
    #[error(transparent)]
    Unit(#[from] OneshotError),
}

/// A subcommand of `lockkeeper-executor` to run in its own transient unit.
#[derive(Clone, Copy, Debug)]
pub struct ExecutorUnit<'a> {
    /// The unit name. A second run with the same name waits for the first to end.
    pub unit: &'a str,
    /// The unit's `Description=`.
    pub description: &'a str,
    /// Arguments of `lockkeeper-executor`.
    pub arguments: &'a [&'a str],
    /// The unit is stopped after this long.
    pub limit: Duration,
}

impl ExecutorUnit<'_> {
    /// Runs the subcommand to completion, with `input` as its standard input if given.
    pub async fn run(
        self,
        bus: &Connection,
        input: Option<OwnedFd>,
    ) -> Result<ScriptResult, ExecutorUnitError> {
        self.run_program(&own_executable().map_err(ExecutorUnitError::Program)?, bus, input).await
    }

    /// Like [`Self::run`], for a caller that knows where the executor's `program` is.
    pub async fn run_program(
        self,
        program: &Path,
        bus: &Connection,
        input: Option<OwnedFd>,
    ) -> Result<ScriptResult, ExecutorUnitError> {
        let spec = ScriptSpec {
            unit: self.unit,
            description: self.description,
            program,
            arguments: self.arguments,
            environment: &[],
            input: &[],
            limit: self.limit,
        };
        Ok(scripts::run_script_with_stdin_fd(bus, &spec, input, Vec::new()).await?)
    }
}
