//! Our own program in a unit of its own, without the fences of the service, which may write to no slot.

use std::{io, os::fd::OwnedFd, time::Duration};

use lockkeeper_host::command::own_program;
use zbus::Connection;

use crate::{
    oneshot::OneshotError,
    scripts::{self, Ended, Order},
};

/// The unit did not run to an end that could be seen.
#[derive(Debug, thiserror::Error)]
pub enum OwnUnitError {
    /// Our own program.
    #[error("our own program is not to be found")]
    Program(#[source] io::Error),
    /// The unit.
    #[error(transparent)]
    Unit(#[from] OneshotError),
}

/// What it is to do.
#[derive(Clone, Copy, Debug)]
pub struct OwnUnit<'a> {
    /// Whoever does it a second time meets the unit.
    pub unit: &'a str,
    /// For people.
    pub description: &'a str,
    /// Arguments of `lockkeeper-executor`.
    pub arguments: &'a [&'a str],
    /// So long it may take.
    pub limit: Duration,
}

impl OwnUnit<'_> {
    /// Has it done, with something open to read, if it reads anything.
    pub async fn run(
        self,
        bus: &Connection,
        input: Option<OwnedFd>,
    ) -> Result<Ended, OwnUnitError> {
        let program = own_program().map_err(OwnUnitError::Program)?;
        let order = Order {
            unit: self.unit,
            description: self.description,
            program: &program,
            arguments: self.arguments,
            environment: &[],
            input: &[],
            limit: self.limit,
        };
        Ok(scripts::run_with(bus, &order, input).await?)
    }
}
