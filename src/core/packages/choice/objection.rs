//! Why a version is not installed.

use serde::{Deserialize, Serialize};

use super::code::Code;

/// Why a package is not updated.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Objection {
    /// Its kind.
    pub code: Code,
    /// The sentence.
    pub text: String,
    /// The archive that is left out, as a pattern for `packages.origins`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
}

impl Objection {
    /// A word and a sentence.
    #[must_use]
    pub fn new(code: Code, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), archive: None }
    }
}

/// A package that has a newer version and is left as it is.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeptBack {
    /// Package, without architecture.
    pub name: String,
    /// Debian architecture.
    pub arch: String,
    /// Version installed now; `None` for one that would have come along.
    pub installed: Option<String>,
    /// The version it is not updated to.
    pub version: String,
    /// Why.
    #[serde(flatten)]
    pub why: Objection,
    /// Is it a security update?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub security: bool,
}

impl KeptBack {
    /// A security update that does not come by itself some day: somebody has to do something for it.
    #[must_use]
    pub fn leaves_a_hole(&self) -> bool {
        let code = &self.why.code;
        self.security
            && (code.is_about_others()
                || matches!(code, Code::Held | Code::Pinned | Code::RolledBack))
    }
}
