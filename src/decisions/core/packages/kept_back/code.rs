//! Stable codes for the reasons why a package update is kept back. They appear in state files and
//! JSON output.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};

/// The machine-readable code of a [`KeepBackReason`](super::KeepBackReason). docs/verdicts.md is
/// generated from the descriptions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeepBackCode {
    /// The version is younger than its [minimum age](urgent.md#a-minimum-age), or the last
    /// [batch](small-servers.md#batches) is younger than an hour.
    Age,
    /// The [canary](canaries.md) group has not verified the version, or its soak time has not passed.
    Canary,
    /// The update [converts data](data.md), and waits for an administrator's approval.
    ConvertsData,
    /// The package matches `packages.deny`.
    Denied,
    /// A pin demands an older version than the installed one.
    Downgrade,
    /// The version failed to install here before lockkeeper 0.3. `rebootctl allow NAME` tries it
    /// again.
    Failed,
    /// The package is on hold.
    Held,
    /// The update depends on a package that is kept back.
    Needs,
    /// The package is a new dependency, and `packages.new_dependencies` refuses those.
    New,
    /// The version belongs to the [next release](packages.md#an-upgrade-to-the-next-release) of the
    /// distribution.
    NewRelease,
    /// The package does not match `packages.allow`.
    NotAllowed,
    /// Other packages go first: an administrator has asked for them, this update converts data, or it
    /// is in a later [batch](small-servers.md#batches).
    NotRequested,
    /// `packages.origins` excludes the version's archive, or apt would take a different file with
    /// that version from an archive that is listed earlier.
    Origin,
    /// A phased update that has not reached this machine.
    Phased,
    /// apt's preferences choose another version.
    Pinned,
    /// The version is in the [quarantine](quarantine.md).
    Quarantined,
    /// A hook or the package manager refused to install the version, or it cannot be downloaded. It is tried again.
    Refused,
    /// The machine's [channel](channels.md#nodes) does not offer this file.
    Release,
    /// The update would remove a package that must stay, or would be removed for one.
    Removes,
    /// An administrator has rolled the version back here. `rebootctl allow NAME` tries it again.
    RolledBack,
    /// The update [does not fit on the disk](small-servers.md#batches).
    Space,
    /// A dependency, or a newly recommended package, is not available.
    Unmet,
    /// Another update would remove the package. Serialized with the same code as [`Self::Removes`].
    #[serde(skip)]
    Removed,
    /// The version is younger than `packages.min_security_age`. Serialized like [`Self::Age`].
    #[serde(skip)]
    SecurityAge,
    /// An unknown code that a newer version of lockkeeper has stored.
    #[serde(untagged)]
    Other(String),
}

impl KeepBackCode {
    /// Returns the stable code as it is stored and displayed.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Age | Self::SecurityAge => "age",
            Self::Canary => "canary",
            Self::ConvertsData => "converts-data",
            Self::Denied => "denied",
            Self::Downgrade => "downgrade",
            Self::Failed => "failed",
            Self::Held => "held",
            Self::Needs => "needs",
            Self::New => "new",
            Self::NewRelease => "new-release",
            Self::NotAllowed => "not-allowed",
            Self::NotRequested => "not-requested",
            Self::Origin => "origin",
            Self::Phased => "phased",
            Self::Pinned => "pinned",
            Self::Quarantined => "quarantined",
            Self::Refused => "refused",
            Self::Release => "release",
            Self::Removes | Self::Removed => "removes",
            Self::RolledBack => "rolled-back",
            Self::Space => "space",
            Self::Unmet => "unmet",
            Self::Other(code) => code,
        }
    }

    /// Returns whether the update is kept back because of other packages.
    #[must_use]
    pub const fn is_caused_by_other_packages(&self) -> bool {
        matches!(self, Self::Needs | Self::Removes | Self::Removed | Self::Unmet)
    }

    /// Returns whether a security update with this code is reported at once, because only a person ends its wait.
    #[must_use]
    pub const fn blocks_security_update(&self) -> bool {
        self.is_caused_by_other_packages()
            || matches!(self, Self::Held | Self::Pinned | Self::RolledBack)
    }

    /// Returns whether the version itself is kept back because it has failed.
    #[must_use]
    pub const fn is_bad_version(&self) -> bool {
        matches!(self, Self::Failed | Self::Quarantined | Self::RolledBack)
    }

    /// Returns whether the other packages of the same source are kept back too.
    #[must_use]
    pub const fn applies_to_source(&self) -> bool {
        self.is_bad_version() || matches!(self, Self::ConvertsData | Self::NotRequested)
    }

    /// Returns whether the update is wanted, but needs an administrator.
    #[must_use]
    pub const fn is_trouble(&self) -> bool {
        self.is_bad_version()
            || matches!(self, Self::ConvertsData | Self::NewRelease | Self::Refused | Self::Space)
    }

    /// Returns whether the administrator deliberately keeps the package at its version, by a hold,
    /// a pin or the configuration.
    #[must_use]
    pub const fn is_by_admin(&self) -> bool {
        matches!(self, Self::Held | Self::Pinned | Self::Denied | Self::NotAllowed)
    }
}

impl fmt::Display for KeepBackCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for KeepBackCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn known_and_unknown_codes_round_trip_through_json() {
        let words = "canary converts-data denied downgrade failed held needs new new-release not-allowed \
                     origin phased pinned quarantined refused release removes rolled-back space unmet moon-phase";
        for word in words.split(' ') {
            let code: KeepBackCode = from_value(json!(word)).unwrap();
            assert_eq!(matches!(code, KeepBackCode::Other(_)), word == "moon-phase");
            assert_eq!(json!(code), word);
        }
    }
}
