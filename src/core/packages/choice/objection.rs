//! Why a version is not installed.

use serde::{Deserialize, Serialize};

/// Why a package is not updated.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Objection {
    /// Stable word; docs/packages.md lists them all.
    pub code: String,
    /// The sentence.
    pub text: String,
}

impl Objection {
    /// A word and a sentence.
    #[must_use]
    pub fn new(code: &str, text: impl Into<String>) -> Self {
        Self { code: code.to_owned(), text: text.into() }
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
        self.security && ["held", "needs", "pinned", "removes", "unmet"].contains(&&*self.why.code)
    }
}
