//! The three signatures of a channel, their lifetimes, and when they must be renewed.

use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;

const DAY: Duration = Duration::from_hours(24);

/// The purpose of a channel's signing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SigningKeyRole {
    /// The keys that sign the root metadata.
    Root,
    /// The key that signs releases and listings.
    Release,
    /// The key that signs the snapshot and timestamp metadata, which prove that the channel is current.
    Online,
}

impl SigningKeyRole {
    pub const ALL: [Self; 3] = [Self::Root, Self::Release, Self::Online];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Release => "release",
            Self::Online => "online",
        }
    }

    /// Says how a signature of this key is renewed.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::Root => {
                "the publisher must run `rebootctl channel renew-root` with the root key, and publish"
            }
            Self::Release => {
                "the publisher must run `rebootctl channel refresh` with keys/release.pem, and publish"
            }
            Self::Online => "the publisher must run `rebootctl channel refresh`, and publish",
        }
    }
}

/// How long the signatures of each kind of key stay valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignatureLifetimes {
    /// Long, because the root keys are kept offline.
    pub root: Duration,
    pub release: Duration,
    /// Nodes stop trusting a channel that is not refreshed within this time.
    pub online: Duration,
}

impl Default for SignatureLifetimes {
    fn default() -> Self {
        Self { root: DAY * 730, release: DAY * 180, online: DAY * 14 }
    }
}

impl SignatureLifetimes {
    pub const fn of_role(&mut self, role: SigningKeyRole) -> &mut Duration {
        match role {
            SigningKeyRole::Root => &mut self.root,
            SigningKeyRole::Release => &mut self.release,
            SigningKeyRole::Online => &mut self.online,
        }
    }
}

/// The period for which one key has signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ChannelSignature {
    #[serde(rename = "key")]
    pub role: SigningKeyRole,
    pub expires: Timestamp,
    #[serde(skip)]
    pub lifetime: Duration,
}

impl ChannelSignature {
    /// Says when the signature expires and how to renew it, from the last third of its lifetime on.
    #[must_use]
    pub fn warning(&self, now: Timestamp) -> Option<String> {
        let Self { role, expires, lifetime } = *self;
        let verb = if expires <= now { "has expired" } else { "expires" };
        (expires.duration_since(now).as_secs_f64() < lifetime.as_secs_f64() / 3.0).then(|| {
            format!("the {} signature {verb} at {expires}: {}", role.name(), role.remedy())
        })
    }
}

/// Joins the warnings about `signatures`, if there are any.
#[must_use]
pub fn expiry_warning(signatures: &[ChannelSignature], now: Timestamp) -> Option<String> {
    let warnings: Vec<_> = signatures.iter().filter_map(|one| one.warning(now)).collect();
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_begins_with_the_last_third() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let (role, lifetime) = (SigningKeyRole::Root, Duration::from_secs(90));
        let signature = ChannelSignature { role, expires: at(90), lifetime };
        assert_eq!(signature.warning(at(60)), None);
        let warning = signature.warning(at(61)).unwrap();
        assert!(warning.contains("expires at") && warning.contains("renew-root"), "{warning}");
        assert!(signature.warning(at(90)).unwrap().contains("has expired"));
    }
}
