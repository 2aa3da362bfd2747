//! Stores which kernels have worked on this machine, and which kernel packages are being removed.
//! The cleanup of old kernels uses this to keep a working kernel and to resume after an
//! interruption.

use std::path::PathBuf;

use lockkeeper_core::packages::old_kernels::worked;
use lockkeeper_host::{layout::Layout, state_file};
use serde::{Deserialize, Serialize};

use super::PackageError;

const SCHEMA: u32 = 1;

/// The contents of `kernels.json`: known good kernels, and the progress of a kernel removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kernels {
    schema: u32,
    /// Kernel releases with which this machine was healthy, the most recent first.
    #[serde(rename = "worked")] pub worked: Vec<String>,
    /// The kernel packages that are being removed, named as the package manager names them.
    #[serde(default)]
    #[serde(rename = "going")] pub going: Vec<String>,
    /// How often the removal of the old kernel packages has been started.
    #[serde(default)]
    pub tries: u32,
}

/// A kernel removal that was interrupted this many times is left until the next update.
const MOST_TRIES: u32 = 3;

fn file(layout: &Layout) -> PathBuf {
    layout.state().join("kernels.json")
}

impl Kernels {
    /// Creates a history in which only the `running` kernel is known to be good.
    #[must_use]
    pub fn first(running: &str) -> Self {
        Self { schema: SCHEMA, worked: vec![running.to_owned()], going: Vec::new(), tries: 0 }
    }

    /// Records the `running` kernel as known good, and resets the count of removal attempts.
    #[must_use]
    pub fn with(&self, running: &str) -> Self {
        Self { worked: worked(&self.worked, running), tries: 0, ..self.clone() }
    }

    /// Returns whether a kernel removal was interrupted and should be resumed.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        !self.going.is_empty() && self.tries < MOST_TRIES
    }

    /// Loads the kernel history, or returns `None` if none is stored.
    pub fn load(layout: &Layout) -> Result<Option<Self>, PackageError> {
        Ok(state_file::read(&file(layout), SCHEMA)?)
    }

    /// Writes the kernel history durably to disk.
    pub fn store(&self, layout: &Layout) -> Result<(), PackageError> {
        Ok(state_file::write(&file(layout), self)?)
    }
}
