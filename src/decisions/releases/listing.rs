//! A channel's listing: the signed document that names the channel's releases and the conditions
//! under which a node may install each.

use std::{collections::BTreeSet, ops::RangeInclusive};

use jiff::Timestamp;
use semver::{Version, VersionReq};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    document::{self, ChannelDocumentError, InvalidDocumentValue, UnknownFields},
    rollout::Rollout,
};

/// The schema version of [`ChannelListing`].
pub const LISTING_SCHEMA_VERSION: u32 = 1;

/// The intervals between two channel checks that a node accepts. It takes the nearest for any other.
pub const POLL_SECONDS: RangeInclusive<u64> = 10..=24 * 3600;

// Fields that start with `x-` are comments to version 0.1 agents. A publisher may have used the same
// names for something else, so a value of another type is ignored.
const ADDED_AFTER_FIELD: &str = "x-added-after";
const ENDED_FIELD: &str = "x-ended";
const INTERRUPTED_FIELD: &str = "x-interrupted";
const RENAMED_TO_FIELD: &str = "x-renamed-to";

/// The releases that a channel offers, with their rollouts and conditions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChannelListing {
    /// The format version, always [`LISTING_SCHEMA_VERSION`].
    pub schema: u32,
    /// The channel's name: `stable`.
    pub channel: String,
    /// How long nodes should wait between two channel checks, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poll_seconds: Option<u64>,
    /// The channel's releases, in any order.
    pub releases: Vec<ReleaseOffer>,
    #[serde(flatten)]
    unknown_fields: UnknownFields,
}

/// A release's entry in a channel listing: its rollout and the conditions for installing it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReleaseOffer {
    pub version: Version,
    /// Which fraction of the nodes is offered the release, and when.
    pub rollout: Rollout,
    /// If set, every node must run this release before any later one. The value is the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub barrier: Option<String>,
    /// If set, nodes that run this release get no further updates. The value is the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_end: Option<String>,
    /// If set, the release is withdrawn. The value is the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recalled: Option<String>,
    /// Whether nodes that run this release roll back after its recall, and to which release.
    /// Version 0.1 agents ignore the field as a comment.
    #[serde(rename = "x-back-to", default, skip_serializing_if = "Option::is_none")]
    pub recall_action: Option<RecallAction>,
    /// Legacy flag for version 0.1 agents, which roll back to this release from any newer recalled
    /// release. Newer agents use [`ChannelListing::rollback_target`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub downgrade: bool,
    /// If set, only nodes that run a matching release may update to this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<VersionReq>,
    /// The oldest lockkeeper version that may install the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_agent: Option<Version>,
    /// No node starts to install the release from this time on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    #[serde(flatten)]
    unknown_fields: UnknownFields,
}

impl ReleaseOffer {
    /// Creates an offer with no conditions other than its rollout.
    #[must_use]
    pub fn new(version: Version, rollout: Rollout) -> Self {
        Self {
            version,
            rollout,
            barrier: None,
            dead_end: None,
            recalled: None,
            recall_action: None,
            downgrade: false,
            from: None,
            min_agent: None,
            expires: None,
            unknown_fields: UnknownFields::new(),
        }
    }

    /// Returns the reason why nodes must run this release before a later one, if it is a barrier. A
    /// recalled release is never a barrier.
    #[must_use]
    pub fn active_barrier(&self) -> Option<&str> {
        self.barrier.as_deref().filter(|_| self.recalled.is_none())
    }

    /// Returns whether this release has a higher version than `other`, or was added after it.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        let earlier = self.unknown_fields.get(ADDED_AFTER_FIELD).and_then(Value::as_array);
        self.version > other.version
            || earlier.is_some_and(|earlier| earlier.contains(&other.version.to_string().into()))
    }

    /// Records the releases with a higher version that the listing had when this one was added.
    pub(super) fn set_added_after(&mut self, versions: Vec<String>) {
        self.unknown_fields.remove(ADDED_AFTER_FIELD);
        if !versions.is_empty() {
            self.unknown_fields.insert(ADDED_AFTER_FIELD.to_owned(), versions.into());
        }
    }

    /// Returns the rollout that a pause or a fixed share has replaced, if that is known.
    pub(super) fn interrupted_rollout(&self) -> Option<Rollout> {
        Rollout::deserialize(self.unknown_fields.get(INTERRUPTED_FIELD)?).ok()
    }

    /// Replaces the rollout, and records the `interrupted` one, whose pace it may return to.
    pub(super) fn replace_rollout(&mut self, rollout: Rollout, interrupted: Option<Rollout>) {
        self.rollout = rollout;
        self.unknown_fields.remove(INTERRUPTED_FIELD);
        let value = interrupted.and_then(|rollout| serde_json::to_value(rollout).ok());
        self.unknown_fields.extend(value.map(|value| (INTERRUPTED_FIELD.to_owned(), value)));
    }

    /// Returns whether every node may install this release, now and later.
    #[must_use]
    pub fn is_for_all_nodes(&self, now: Timestamp) -> bool {
        self.recalled.is_none()
            && self.rollout.node_share_at(now) >= 1.0
            && self.from.is_none()
            && self.min_agent.is_none()
            && self.expires.is_none()
    }
}

impl ChannelListing {
    /// Creates a listing without releases.
    #[must_use]
    pub fn new(channel: &str) -> Self {
        Self {
            schema: LISTING_SCHEMA_VERSION,
            channel: channel.to_owned(),
            poll_seconds: None,
            releases: Vec::new(),
            unknown_fields: UnknownFields::new(),
        }
    }

    /// Parses and validates the listing of `channel`. A single unknown field rejects the whole
    /// listing, because skipping one release could let a node bypass a barrier.
    pub fn parse(text: &[u8], channel: &str) -> Result<Self, ChannelDocumentError> {
        let listing: Self = serde_json::from_slice(text)?;
        document::ensure_supported_schema(listing.schema, LISTING_SCHEMA_VERSION)?;
        document::reject_unknown_fields("the listing", &listing.unknown_fields)?;
        if listing.channel != channel {
            let (found, expected) = (listing.channel, channel.to_owned());
            return Err(InvalidDocumentValue::WrongChannel { found, expected }.into());
        }
        let mut seen = BTreeSet::new();
        for offer in &listing.releases {
            document::reject_unknown_fields(
                &format!("release {}", offer.version),
                &offer.unknown_fields,
            )?;
            if let Err(source) = offer.rollout.validate() {
                return Err(InvalidDocumentValue::Rollout {
                    release: offer.version.clone(),
                    source,
                }
                .into());
            }
            if !seen.insert(&offer.version) {
                return Err(InvalidDocumentValue::DuplicateRelease(offer.version.clone()).into());
            }
        }
        Ok(listing)
    }

    /// Returns why the channel gets no more releases, if it has ended.
    #[must_use]
    pub fn end_reason(&self) -> Option<&str> {
        self.unknown_fields.get(ENDED_FIELD)?.as_str()
    }

    /// Ends the channel for a reason, or with `None` opens it again.
    pub fn set_end_reason(&mut self, reason: Option<&str>) {
        self.unknown_fields.remove(ENDED_FIELD);
        self.unknown_fields.extend(reason.map(|reason| (ENDED_FIELD.to_owned(), reason.into())));
    }

    /// Returns the channel's new name, if this listing is its copy under a former name.
    #[must_use]
    pub fn renamed_to(&self) -> Option<&str> {
        self.unknown_fields.get(RENAMED_TO_FIELD)?.as_str()
    }

    /// Returns the copy of this listing that the followers of a former name read.
    #[must_use]
    pub fn under_former_name(&self, name: &str) -> Self {
        let mut copy = Self { channel: name.to_owned(), ..self.clone() };
        copy.unknown_fields.insert(RENAMED_TO_FIELD.to_owned(), self.channel.clone().into());
        copy
    }

    /// Returns the offer for the release with the given version.
    #[must_use]
    pub fn find_offer(&self, version: &Version) -> Option<&ReleaseOffer> {
        self.releases.iter().find(|offer| offer.version == *version)
    }

    pub(crate) fn find_offer_mut(&mut self, version: &Version) -> Option<&mut ReleaseOffer> {
        self.releases.iter_mut().find(|offer| offer.version == *version)
    }
}

/// The action that nodes take when the release that they run is recalled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Value", into = "String")]
pub enum RecallAction {
    /// Roll back to the given older release.
    RollBackTo(Version),
    /// Stay on the recalled release until a newer one is offered.
    Stay,
}

/// Any value that is not a version string means [`RecallAction::Stay`].
impl From<Value> for RecallAction {
    fn from(value: Value) -> Self {
        let version = value.as_str().and_then(|text| Version::parse(text).ok());
        version.map_or(Self::Stay, Self::RollBackTo)
    }
}

impl From<RecallAction> for String {
    fn from(action: RecallAction) -> Self {
        match action {
            RecallAction::RollBackTo(version) => version.to_string(),
            RecallAction::Stay => "stay".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_channel_listing() -> ChannelListing {
        let mut listing = ChannelListing::new("stable");
        listing.releases.push(ReleaseOffer::new(Version::new(2026, 9, 0), Rollout::ALL_NODES));
        listing
    }

    #[test]
    fn listing_round_trips() {
        let text = serde_json::to_string(&sample_channel_listing()).unwrap();
        assert_eq!(
            ChannelListing::parse(text.as_bytes(), "stable").unwrap(),
            sample_channel_listing()
        );
    }

    #[test]
    fn unknown_fields_and_invalid_values_are_rejected() {
        let error_for =
            |text: &str| ChannelListing::parse(text.as_bytes(), "stable").unwrap_err().to_string();
        let text = serde_json::to_string(&sample_channel_listing()).unwrap();
        assert_eq!(
            error_for(&text.replace("\"rollout\"", "\"moon\":1,\"rollout\"")),
            "release 2026.9.0 has the field \"moon\", which this version of lockkeeper does not know"
        );
        assert!(error_for(&text.replace("share", "phase")).contains("`phase`"));
        let error_after = |change: fn(&mut ChannelListing)| {
            let mut listing = sample_channel_listing();
            change(&mut listing);
            error_for(&serde_json::to_string(&listing).unwrap())
        };
        let wrong = error_after(|listing| listing.releases[0].rollout = Rollout::Share(1.5));
        assert!(wrong.starts_with("the rollout of 2026.9.0: 1.5 is not a valid share"), "{wrong}");
        assert_eq!(
            error_after(|listing| listing.channel = "alpha".to_owned()),
            "the listing is for channel \"alpha\", not \"stable\""
        );
        assert_eq!(
            error_after(|listing| listing.releases.push(listing.releases[0].clone())),
            "release 2026.9.0 is listed twice"
        );
    }
}
