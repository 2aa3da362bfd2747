//! Progress reports for long operations, which the executor produces and `rebootctl` displays.

use serde::{Deserialize, Serialize};

/// The progress of staging, an installation or a rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateTaskProgress {
    /// The operation in progress, such as `staging` or `installing`.
    pub doing: String,
    pub percent: u8,
    /// The current step, such as `Unpacking bash (amd64)`.
    pub step: String,
}
