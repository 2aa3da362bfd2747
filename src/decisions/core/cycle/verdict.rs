//! A verdict says why the agent is acting or waiting. It has a stable code for scripts and a
//! sentence for administrators.

use jiff::Timestamp;
use lockkeeper_conditions::condition::Claim;
use serde::{Deserialize, Serialize};

use crate::reason::Reason;

pub use lockkeeper_conditions::verdicts::VerdictCode;

/// The text of `no-security-source` beside an `update-waits` that names the cause.
pub const NO_ALLOWED_ARCHIVE: &str = "this machine uses no allowed archive";

/// One reason why the agent is acting or waiting, as shown by the CLI, D-Bus and the journal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Verdict {
    /// The stable verdict code, such as `window-closed`. docs/verdicts.md lists all codes.
    pub code: String,
    /// The explanation for administrators.
    pub text: Reason,
    /// Since when the verdict has applied, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

impl Verdict {
    /// Creates a verdict without a start time.
    #[must_use]
    pub fn new(code: VerdictCode, text: impl Into<Reason>) -> Self {
        Self { code: code.code().to_owned(), text: text.into(), since: None }
    }

    /// Parses the verdict's code. Returns `None` for an unknown code, which comes from a newer
    /// version of lockkeeper.
    #[must_use]
    pub fn known_code(&self) -> Option<VerdictCode> {
        VerdictCode::parse(&self.code)
    }

    #[must_use]
    pub fn has_code(&self, code: VerdictCode) -> bool {
        self.code == code.code()
    }

    #[must_use]
    pub fn may_block_updates(&self) -> bool {
        self.known_code().is_some_and(|code| code.condition().level.delays().listed.is_some())
    }

    /// Returns whether this verdict takes the place of `up-to-date`, which would be misleading beside it.
    #[must_use]
    pub fn contradicts_up_to_date(&self) -> bool {
        self.known_code().is_some_and(|code| code.condition().rules_out.contains(&Claim::UpToDate))
    }

    /// Returns whether every update check reports this blocker too, and notices when it is gone.
    #[must_use]
    pub fn is_reported_by_checks(&self) -> bool {
        self.has_code(VerdictCode::ConfigTestFailed) || self.has_code(VerdictCode::KernelNotReady)
    }

    #[must_use]
    pub fn is_about_kernel_pin(&self) -> bool {
        self.has_code(VerdictCode::KernelPinned) || self.has_code(VerdictCode::KernelFailed)
    }

    /// Sets the time since which the verdict has applied.
    #[must_use]
    pub fn with_start_time(mut self, at: Timestamp) -> Self {
        self.since = Some(at);
        self
    }
}
