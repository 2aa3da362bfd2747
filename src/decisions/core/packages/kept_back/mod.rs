//! Types that report which package updates are kept back, and why.

use serde::{Deserialize, Serialize};

use crate::reason::Reason;

pub use self::code::KeepBackCode;

mod code;

/// Stands for the architecture where an image is listed among packages.
pub const IMAGE_ARCH: &str = "image";

/// Why a package is not updated.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeepBackReason {
    pub code: KeepBackCode,
    /// The explanation that is shown to the administrator.
    pub text: Reason,
    /// If the version's archive is excluded, a pattern for `packages.origins` that would allow it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// If the version is quarantined, the id of its entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quarantine: Option<String>,
    /// The wait cannot end by itself, although others with this code do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_person: bool,
}

impl KeepBackReason {
    #[must_use]
    pub fn new(code: KeepBackCode, text: impl Into<Reason>) -> Self {
        Self { code, text: text.into(), archive: None, quarantine: None, needs_person: false }
    }
}

/// A package that is not updated although a newer version is available.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeptBackPackage {
    /// Package name, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// The installed version, or `None` for a new dependency.
    pub installed: Option<String>,
    /// The available version that is kept back.
    pub version: String,
    #[serde(flatten)]
    pub why: KeepBackReason,
    /// Whether the kept-back version is a security update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub security: bool,
}

impl KeptBackPackage {
    /// Returns whether this is a security update that stays kept back until an administrator acts.
    #[must_use]
    pub fn is_blocked_security_update(&self) -> bool {
        self.security && self.why.code.blocks_security_update()
    }
}
