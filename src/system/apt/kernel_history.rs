//! Stores which kernels have worked on this machine, and which kernel packages are being removed.
//! The cleanup of old kernels uses this to keep a working kernel and to resume after an
//! interruption.

use std::path::PathBuf;

use lockkeeper_core::packages::plan::Plan;
use lockkeeper_host::{boot::running_kernel_release, layout::SystemPathLayout, state_file};
use lockkeeper_packages::PackageError;
use lockkeeper_selection::old_kernels::updated_known_good_kernels;
use serde::{Deserialize, Serialize};

use super::kernel::is_needed_by_kernel;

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
    /// The packages of a kernel that a rollback had to leave installed, because it was running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rolled_back: Vec<String>,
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
            rolled_back: Vec::new(),
        }
    }

    /// Notes that the packages with which `plan` installed the `running` kernel are to be removed.
    #[must_use]
    pub fn with_rolled_back(self, plan: &Plan, running: &str) -> Self {
        let added = plan.packages.iter().filter(|package| package.from.is_none());
        let names =
            added.map(|package| &package.name).filter(|name| is_needed_by_kernel(name, running));
        self.with_unwanted(names.cloned().collect())
    }

    /// Notes that these packages of a kernel are to be removed once another kernel runs.
    #[must_use]
    pub fn with_unwanted(self, packages: Vec<String>) -> Self {
        Self { rolled_back: packages, tries: 0, ..self }
    }

    /// Returns whether the kernel `release` has been left, and only waits for its removal.
    #[must_use]
    pub fn is_about_to_remove(&self, release: &str) -> bool {
        self.should_resume_removal()
            && self.removable_after_rollback().iter().any(|name| is_needed_by_kernel(name, release))
    }

    /// Returns the packages of a rolled-back kernel, once another kernel runs.
    pub(crate) fn removable_after_rollback(&self) -> &[String] {
        let running = running_kernel_release();
        let is_running = self.rolled_back.iter().any(|name| is_needed_by_kernel(name, &running));
        if is_running { &[] } else { &self.rolled_back }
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

    /// Returns whether a kernel removal was interrupted, or completes a rollback.
    #[must_use]
    pub fn should_resume_removal(&self) -> bool {
        (!self.being_removed.is_empty() || !self.removable_after_rollback().is_empty())
            && self.tries < MAX_KERNEL_REMOVAL_ATTEMPTS
    }

    pub(crate) fn with_removal_finished(mut self) -> Self {
        self.being_removed.clear();
        if !self.removable_after_rollback().is_empty() {
            self.rolled_back.clear();
        }
        self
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
