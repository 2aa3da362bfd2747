//! Tracks which hooks have run in the current cycle and which are still due, in a root-owned state
//! file that survives reboots.

use std::path::Path;

use lockkeeper_api::executor::Cycle;
use lockkeeper_core::error::chain;
use lockkeeper_host::state_file::{self, StateFileError};
use serde::{Deserialize, Serialize};
use tracing::warn;

const SCHEMA: u32 = 1;

/// The stored progress of hooks in the current update cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    schema: u32,
    /// Whether a drain has started and has not yet been undone by the `in-service` hooks.
    pub(super) drained: bool,
    /// Whether the `post-boot` hooks still have to run.
    post_boot: bool,
    /// The key of the failure for which the `on-failure` hooks have already run.
    #[serde(rename = "told")] told: Option<String>,
}

impl Default for Mark {
    fn default() -> Self {
        Self { schema: SCHEMA, drained: false, post_boot: false, told: None }
    }
}

impl Mark {
    /// Reads the hook state. If the file is unreadable, all hooks count as due: running a hook once
    /// too often is acceptable.
    pub fn read(path: &Path) -> Self {
        match state_file::read(path, SCHEMA) {
            Ok(mark) => mark.unwrap_or_default(),
            Err(error) => {
                warn!("cannot determine which hooks have run: {}", chain(&error));
                Self { drained: true, post_boot: true, ..Self::default() }
            }
        }
    }

    pub fn write(&self, path: &Path) -> Result<(), StateFileError> {
        if path.exists() && *self == Self::read(path) {
            return Ok(());
        }
        state_file::write(path, self)
    }

    /// Returns the hook state at the start of a drain.
    pub(crate) fn of_a_drain() -> Self {
        Self { drained: true, ..Self::default() }
    }

    /// Marks the `post-boot` hooks as due, after workloads have been restored.
    pub(crate) fn after_a_boot(self) -> Self {
        Self { post_boot: true, ..self }
    }

    pub(crate) fn owes_post_boot(&self) -> bool {
        self.post_boot
    }

    /// Marks the `post-boot` hooks as completed.
    pub fn settled(self) -> Self {
        Self { post_boot: false, ..self }
    }

    pub(crate) fn has_told(&self, cycle: &Cycle) -> bool {
        self.told.as_deref() == Some(&*failure(cycle))
    }

    pub fn told(self, cycle: &Cycle) -> Self {
        Self { told: Some(failure(cycle)), ..self }
    }
}

/// Returns a key that identifies a cycle's failure. A rollback that fails too gets a different key.
fn failure(cycle: &Cycle) -> String {
    let plan = cycle.plan.as_ref().map_or("", |plan| plan.as_str());
    format!("{plan} {}", cycle.failing.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failing(words: &str) -> Cycle {
        Cycle {
            rollback: false,
            phase: "failed".to_owned(),
            plan: None,
            reason: String::new(),
            reboots: false,
            cause: None,
            failing: Some(words.to_owned()),
        }
    }

    #[test]
    fn a_drain_is_remembered_until_it_is_undone_and_each_failure_is_told_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hooks.json");
        assert_eq!(Mark::read(&path), Mark::default());
        Mark::of_a_drain().after_a_boot().told(&failing("a")).write(&path).unwrap();
        let mark = Mark::read(&path);
        assert!(mark.drained && mark.owes_post_boot());
        assert!(mark.has_told(&failing("a")) && !mark.has_told(&failing("b")));
        assert!(!mark.settled().owes_post_boot());
    }

    #[test]
    fn what_cannot_be_read_owes_everything() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hooks.json");
        for text in ["", "{\"schema\": 2}", "[]"] {
            std::fs::write(&path, text).unwrap();
            let mark = Mark::read(&path);
            assert!(mark.drained && mark.owes_post_boot(), "{text}");
        }
        Mark::default().write(&path).unwrap();
        assert_eq!(Mark::read(&path), Mark::default());
    }

    #[test]
    fn what_a_release_has_written_down_is_still_owed() {
        let released =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/released/cf58113");
        let read = |phase: &str| {
            Mark::read(&Path::new(released).join("bad").join(phase).join("executor/hooks.json"))
        };
        assert_eq!(read("recording"), Mark::of_a_drain());
        assert!(read("undoing").told.is_some());
    }
}
