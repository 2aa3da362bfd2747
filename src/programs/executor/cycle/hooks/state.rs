//! Tracks which hooks have run in the current cycle and which are still due, in a root-owned state
//! file that survives reboots.

use std::path::Path;

use lockkeeper_api::executor::HookCycleInfo;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::state_file::{self, StateFileError};
use serde::{Deserialize, Serialize};
use tracing::warn;

const HOOK_STATE_SCHEMA_VERSION: u32 = 1;

/// The stored progress of hooks in the current update cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HookState {
    schema: u32,
    /// Whether a drain has started and has not yet been undone by the `in-service` hooks.
    pub(super) drained: bool,
    /// Whether the `post-boot` hooks still have to run.
    post_boot: bool,
    /// The key of the failure for which the `on-failure` hooks have already run.
    #[serde(rename = "told")]
    reported_failure: Option<String>,
}

impl Default for HookState {
    fn default() -> Self {
        Self {
            schema: HOOK_STATE_SCHEMA_VERSION,
            drained: false,
            post_boot: false,
            reported_failure: None,
        }
    }
}

impl HookState {
    /// Reads the hook state. If the file is unreadable, all hooks count as due: running a hook once
    /// too often is acceptable.
    pub fn read(path: &Path) -> Self {
        match state_file::read_state_file(path, HOOK_STATE_SCHEMA_VERSION) {
            Ok(mark) => mark.unwrap_or_default(),
            Err(error) => {
                warn!("cannot determine which hooks have run: {}", format_error_chain(&error));
                Self { drained: true, post_boot: true, ..Self::default() }
            }
        }
    }

    pub fn write(&self, path: &Path) -> Result<(), StateFileError> {
        if path.exists() && *self == Self::read(path) {
            return Ok(());
        }
        // A full disk must not keep a drained machine out of service.
        state_file::write_state_file_in_place(path, self)
    }

    /// Returns the hook state at the start of a drain.
    pub(crate) fn drain_started() -> Self {
        Self { drained: true, ..Self::default() }
    }

    /// Marks the `post-boot` hooks as due, after workloads have been restored.
    pub(crate) fn with_post_boot_due(self) -> Self {
        Self { post_boot: true, ..self }
    }

    pub(crate) fn is_post_boot_due(&self) -> bool {
        self.post_boot
    }

    /// Marks the `post-boot` hooks as completed.
    pub fn with_post_boot_done(self) -> Self {
        Self { post_boot: false, ..self }
    }

    pub(crate) fn has_reported_failure(&self, cycle: &HookCycleInfo) -> bool {
        self.reported_failure.as_deref() == Some(&*cycle_failure_key(cycle))
    }

    pub fn with_on_failure_hooks_done(self, cycle: &HookCycleInfo) -> Self {
        Self { reported_failure: Some(cycle_failure_key(cycle)), ..self }
    }
}

/// Returns a key that identifies a cycle's failure. A rollback that fails too gets a different key.
fn cycle_failure_key(cycle: &HookCycleInfo) -> String {
    let plan = cycle.plan.as_ref().map_or("", |plan| plan.as_str());
    format!("{plan} {}", cycle.failing.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_failed_cycle_info(message: &str) -> HookCycleInfo {
        let (phase, failing) = ("failed".to_owned(), Some(message.to_owned()));
        HookCycleInfo { phase, failing, ..HookCycleInfo::default() }
    }

    #[test]
    fn drain_is_persisted_and_each_failure_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hooks.json");
        assert_eq!(HookState::read(&path), HookState::default());
        HookState::drain_started()
            .with_post_boot_due()
            .with_on_failure_hooks_done(&sample_failed_cycle_info("a"))
            .write(&path)
            .unwrap();
        assert!(path.with_extension("json.spare").exists(), "the next write would need space");
        let mark = HookState::read(&path);
        assert!(mark.drained && mark.is_post_boot_due());
        assert!(
            mark.has_reported_failure(&sample_failed_cycle_info("a"))
                && !mark.has_reported_failure(&sample_failed_cycle_info("b"))
        );
        assert!(!mark.with_post_boot_done().is_post_boot_due());
    }

    #[test]
    fn unreadable_state_makes_all_hooks_due() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hooks.json");
        for text in ["", "{\"schema\": 2}", "[]"] {
            std::fs::write(&path, text).unwrap();
            let mark = HookState::read(&path);
            assert!(mark.drained && mark.is_post_boot_due(), "{text}");
        }
        HookState::default().write(&path).unwrap();
        assert_eq!(HookState::read(&path), HookState::default());
    }

    #[test]
    fn state_written_by_an_earlier_release_is_still_read() {
        let released =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/released/cf58113");
        let read = |phase: &str| {
            HookState::read(
                &Path::new(released).join("bad").join(phase).join("executor/hooks.json"),
            )
        };
        assert_eq!(read("recording"), HookState::drain_started());
        assert!(read("undoing").reported_failure.is_some());
    }
}
