//! The kinds of reasons for keeping a package back.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

/// The kind of an [`Objection`](super::Objection). docs/packages.md lists the words.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Code {
    /// The canary group has not verified it, or not long enough ago.
    Canary,
    /// `packages.deny` names it.
    Denied,
    /// It is older than the installed version.
    Downgrade,
    /// Its installation has failed on this machine.
    Failed,
    /// The package is on hold.
    Held,
    /// It needs a package that is kept back.
    Needs,
    /// It is a new dependency, and those are not allowed.
    New,
    /// It belongs to a release that the machine is still being upgraded to.
    NewRelease,
    /// `packages.allow` does not name it.
    NotAllowed,
    /// `packages.origins` leaves its archive out.
    Origin,
    /// A phased update that has not reached this machine.
    Phased,
    /// apt's preferences choose another version.
    Pinned,
    /// A hook or the package manager refused to install it.
    Refused,
    /// The release channel does not allow it.
    Release,
    /// It would remove another package.
    Removes,
    /// An administrator has rolled it back on this machine.
    RolledBack,
    /// There is no room for it on the disk.
    Space,
    /// What it depends on is not available.
    Unmet,
    /// Another update would remove it. Its word is that of [`Self::Removes`].
    #[serde(skip)]
    Removed,
    /// A word that a newer version has stored.
    #[serde(untagged)]
    Other(String),
}

impl Code {
    /// The stable word.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Canary => "canary",
            Self::Denied => "denied",
            Self::Downgrade => "downgrade",
            Self::Failed => "failed",
            Self::Held => "held",
            Self::Needs => "needs",
            Self::New => "new",
            Self::NewRelease => "new-release",
            Self::NotAllowed => "not-allowed",
            Self::Origin => "origin",
            Self::Phased => "phased",
            Self::Pinned => "pinned",
            Self::Refused => "refused",
            Self::Release => "release",
            Self::Removes | Self::Removed => "removes",
            Self::RolledBack => "rolled-back",
            Self::Space => "space",
            Self::Unmet => "unmet",
            Self::Other(word) => word,
        }
    }

    /// Whether other packages are the cause.
    #[must_use]
    pub const fn is_about_others(&self) -> bool {
        matches!(self, Self::Needs | Self::Removes | Self::Removed | Self::Unmet)
    }

    /// Whether the machine's admin wants the package to stay as it is.
    #[must_use]
    pub const fn is_by_admin(&self) -> bool {
        matches!(self, Self::Held | Self::Pinned | Self::Denied | Self::NotAllowed)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_stored_word_is_read_and_written_unchanged() {
        let words = "canary denied downgrade failed held needs new new-release not-allowed \
                     origin phased pinned refused release removes rolled-back space unmet moon-phase";
        for word in words.split(' ') {
            let code: Code = from_value(json!(word)).unwrap();
            assert_eq!(matches!(code, Code::Other(_)), word == "moon-phase");
            assert_eq!(json!(code), word);
        }
    }
}
