//! Stores which kernels have worked on this machine, and which kernel packages are being removed.
//! The cleanup of old kernels uses this to keep a working kernel and to resume after an
//! interruption.

use std::path::PathBuf;

use lockkeeper_core::packages::old_kernels::updated_known_good_kernels;
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use serde::{Deserialize, Serialize};

use super::PackageError;

const KERNEL_HISTORY_SCHEMA_VERSION: u32 = 1;

/// The contents of `kernels.json`: known good kernels, and the progress of a kernel removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelHistory {
    schema: u32,
    /// Kernel releases with which this machine was healthy, the most recent first.
    #[serde(rename = "worked")]
    pub known_good: Vec<String>,
    /// The kernel packages that are being removed, named as the package manager names them.
    #[serde(default)]
    #[serde(rename = "going")]
    pub being_removed: Vec<String>,
    /// How often the removal of the old kernel packages has been started.
    #[serde(default)]
    pub tries: u32,
}

/// A kernel removal that was interrupted this many times is left until the next update.
const MAX_KERNEL_REMOVAL_ATTEMPTS: u32 = 3;

fn kernel_history_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("kernels.json")
}

impl KernelHistory {
    /// Creates a history in which only the `running` kernel is known to be good.
    #[must_use]
    pub fn new(running: &str) -> Self {
        Self {
            schema: KERNEL_HISTORY_SCHEMA_VERSION,
            known_good: vec![running.to_owned()],
            being_removed: Vec::new(),
            tries: 0,
        }
    }

    /// Records the `running` kernel as known good, and resets the count of removal attempts.
    #[must_use]
    pub fn with_known_good(&self, running: &str) -> Self {
        Self {
            known_good: updated_known_good_kernels(&self.known_good, running),
            tries: 0,
            ..self.clone()
        }
    }

    /// Returns whether a kernel removal was interrupted and should be resumed.
    #[must_use]
    pub fn should_resume_removal(&self) -> bool {
        !self.being_removed.is_empty() && self.tries < MAX_KERNEL_REMOVAL_ATTEMPTS
    }

    /// Loads the kernel history, or returns `None` if none is stored.
    pub fn load(layout: &SystemPathLayout) -> Result<Option<Self>, PackageError> {
        Ok(state_file::read_state_file(
            &kernel_history_path(layout),
            KERNEL_HISTORY_SCHEMA_VERSION,
        )?)
    }

    /// Writes the kernel history durably to disk.
    pub fn store(&self, layout: &SystemPathLayout) -> Result<(), PackageError> {
        Ok(state_file::write_state_file(&kernel_history_path(layout), self)?)
    }
}
