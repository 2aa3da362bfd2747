//! A node's persistent record of the releases that are installed, allowed and denied.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use lockkeeper_core::packages::plan::PlanId;
use semver::Version;
use serde::{Deserialize, Serialize};

use super::{
    pacing::PacerResponse,
    pins::{ContainerImagePin, ImagePinPolicy},
    release::NodeSystem,
};

/// The schema version of [`NodeReleaseState`].
pub const RELEASE_STATE_SCHEMA_VERSION: u32 = 1;

/// A node's persistent record of which channel releases are installed, allowed and denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReleaseState {
    /// The format version, always [`RELEASE_STATE_SCHEMA_VERSION`].
    pub schema: u32,
    /// The running release: every package of the release that the node uses was found installed.
    pub current: Option<Version>,
    /// The release that ran before `current`, for a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Version>,
    /// A release that has been partly installed since `current`.
    #[serde(default)]
    pub partial: Option<Version>,
    /// Releases that failed on this node and were rolled back.
    pub denied: BTreeSet<Version>,
    /// Those of them that had passed the health checks first.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub taken_back: BTreeSet<Version>,
    /// The ids of the failed plans of each denied release.
    #[serde(default)]
    pub failed: BTreeMap<Version, BTreeSet<PlanId>>,
    /// The release whose packages may be installed, according to the last channel check.
    #[serde(default)]
    pub allowed: Option<Version>,
    /// The container image digests that the allowed release pins, by image name. `None` if the
    /// release has no list of images.
    #[serde(default)]
    pub images: Option<BTreeMap<String, String>>,
    /// The latest time at which the channel was verified. Used to detect a clock that was set back.
    #[serde(default)]
    #[serde(rename = "latest")]
    pub last_verified: Option<Timestamp>,
}

/// The facts about the node that the executor sends to the agent, so that both choose the same release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelNode {
    #[serde(flatten)]
    pub releases: NodeReleaseState,
    /// Determines the node's position in rollouts. An executor from before an upgrade sends none.
    #[serde(default)]
    pub rollout_id: Option<String>,
    #[serde(default)]
    pub system: Option<NodeSystem>,
}

/// Why a plan that was made from a channel release must not be started.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChannelPlanObstacle {
    #[error("release {0} failed on this machine (run `rebootctl allow {0}` to try it again)")]
    Denied(Version),
    /// The last check of the channel did not allow the release.
    #[error("release {0} is no longer offered to this machine: run `rebootctl check`")]
    NotOffered(Version),
    /// The channel was last verified at the given time, which is now in the future.
    #[error("this machine's clock went backwards: the channel was last verified at {0}")]
    ClockWentBack(Timestamp),
    /// The channel's signatures have expired.
    #[error(
        "the channel metadata for release {version} expired at {expired_at}: run `rebootctl check`"
    )]
    Expired { version: Version, expired_at: Timestamp },
}

/// Whether a plan was rolled back before or after its update was confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackTiming {
    /// The plan's update cycle was still running.
    BeforeConfirmation,
    /// The plan's release was already recorded as running on this node.
    AfterConfirmation,
}

/// How far the clock may step back before plans are refused.
const MAX_CLOCK_STEP_BACK: Duration = Duration::from_secs(60);

impl NodeReleaseState {
    /// Records that a release is installed, completely or in part, even if it needed no package
    /// changes. A denied release is never recorded. Returns whether the state changed.
    pub fn record_installed(&mut self, version: &Version, complete: bool) -> bool {
        if self.denied.contains(version) {
            return false;
        }
        let before = (self.current.clone(), self.partial.clone());
        if complete {
            if self.current.as_ref() != Some(version) {
                self.previous = self.current.take();
            }
            (self.current, self.partial) = (Some(version.clone()), None);
        } else {
            self.partial = (self.current.as_ref() != Some(version)).then(|| version.clone());
        }
        before != (self.current.clone(), self.partial.clone())
    }

    /// Records the release that the last channel check allows, and its container image pins.
    /// Returns whether the state changed.
    pub fn record_allowed(
        &mut self,
        allowed: Option<Version>,
        images: Option<&[ContainerImagePin]>,
    ) -> bool {
        let before = self.clone();
        let pinned = |pin: &ContainerImagePin| (pin.name.clone(), pin.digest.clone());
        self.images = images.map(|pins| pins.iter().map(pinned).collect());
        self.allowed = allowed;
        *self != before
    }

    /// Returns the condition that holds back all releases but the one that the last check allowed.
    #[must_use]
    pub fn only_allowed(&self) -> PacerResponse {
        PacerResponse {
            versions: self.allowed.iter().cloned().collect(),
            ..PacerResponse::default()
        }
    }

    /// Returns whether the allowed release is older than the installed one, as after a recall.
    #[must_use]
    pub fn is_going_back(&self) -> bool {
        self.allowed.is_some() && (self.allowed < self.current || self.allowed < self.partial)
    }

    /// Records that the channel was verified at `now`, with signatures valid until `until`. Returns
    /// whether the state changed.
    pub fn record_channel_verified(&mut self, now: Timestamp, until: Timestamp) -> bool {
        // A stored time after the signatures' expiry must have come from a wrong clock, so drop it.
        let before = self.last_verified.filter(|latest| *latest < until);
        let latest = before.max(Some(now));
        std::mem::replace(&mut self.last_verified, latest) != latest
    }

    /// Returns which container images this node may update to under its channel.
    #[must_use]
    pub fn container_image_policy(&self) -> ImagePinPolicy {
        match &self.images {
            _ if self.allowed.is_none() => ImagePinPolicy::Pinned(BTreeMap::new()),
            Some(pins) => ImagePinPolicy::Pinned(pins.clone()),
            None => ImagePinPolicy::ByTag,
        }
    }

    /// Returns why a plan that was made from a channel release must not be started now, if there is
    /// a reason.
    #[must_use]
    pub fn plan_obstacle(
        &self,
        source: &PlanSourceRelease,
        now: Timestamp,
    ) -> Option<ChannelPlanObstacle> {
        let PlanSourceRelease { version, until, .. } = source;
        if self.denied.contains(version) {
            return Some(ChannelPlanObstacle::Denied(version.clone()));
        }
        if self.allowed.as_ref() != Some(version) {
            return Some(ChannelPlanObstacle::NotOffered(version.clone()));
        }
        // If the clock were set back unnoticed, signatures would never expire.
        if let Some(latest) =
            self.last_verified.filter(|latest| now + MAX_CLOCK_STEP_BACK < *latest)
        {
            return Some(ChannelPlanObstacle::ClockWentBack(latest));
        }
        (*until <= now)
            .then(|| ChannelPlanObstacle::Expired { version: version.clone(), expired_at: *until })
    }

    /// Records the rollback of a release's plan, so that neither the release nor the plan is tried
    /// again. If the plan had been confirmed, the release no longer counts as running. Returns
    /// whether the state changed.
    pub fn deny_release_and_plan(
        &mut self,
        version: Version,
        plan: PlanId,
        timing: RollbackTiming,
    ) -> bool {
        if timing == RollbackTiming::AfterConfirmation {
            self.taken_back.insert(version.clone());
            self.partial.take_if(|partial| *partial == version);
            if self.current.as_ref() == Some(&version) {
                self.current = self.previous.take();
            }
        }
        let plan = self.failed.entry(version.clone()).or_default().insert(plan);
        self.denied.insert(version) || plan
    }

    /// Allows a denied release to be tried again. Returns whether it was denied.
    pub fn allow_denied_release(&mut self, version: &Version) -> bool {
        self.failed.remove(version);
        self.taken_back.remove(version);
        self.denied.remove(version)
    }

    /// Returns the denied releases, each with the ids of its failed plans.
    #[must_use]
    pub fn denied_releases_with_plans(&self) -> BTreeMap<Version, BTreeSet<PlanId>> {
        let failed = |version: &Version| self.failed.get(version).cloned().unwrap_or_default();
        self.denied.iter().map(|version| (version.clone(), failed(version))).collect()
    }
}

impl Default for NodeReleaseState {
    fn default() -> Self {
        Self {
            schema: RELEASE_STATE_SCHEMA_VERSION,
            current: None,
            previous: None,
            partial: None,
            denied: BTreeSet::new(),
            taken_back: BTreeSet::new(),
            failed: BTreeMap::new(),
            allowed: None,
            images: None,
            last_verified: None,
        }
    }
}

/// The channel release that a plan was made from. Stored on disk with the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanSourceRelease {
    pub version: Version,
    /// When the channel's signatures expire. The plan is not started after that.
    pub until: Timestamp,
    /// Whether installing the plan completes the release.
    pub complete: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_release_is_recorded_until_a_release_is_complete() {
        let mut memory = NodeReleaseState::default();
        let [one, two] = [1, 2].map(|major| Version::new(major, 0, 0));
        assert!(memory.record_installed(&one, true) && !memory.record_installed(&one, true));
        assert!(memory.record_installed(&two, false));
        assert_eq!((&memory.current, &memory.partial), (&Some(one.clone()), &Some(two.clone())));
        assert!(memory.record_installed(&two, true));
        assert_eq!((&memory.current, &memory.partial), (&Some(two.clone()), &None));
        assert!(
            !memory.record_installed(&two, false),
            "another package of the running release changes nothing"
        );
        memory.denied.insert(one.clone());
        assert!(!memory.record_installed(&one, true), "a denied release is not recorded");
    }

    #[test]
    fn after_the_rollback_of_a_confirmed_release_the_previous_one_runs() {
        let mut memory = NodeReleaseState::default();
        let [one, two] = [1, 2].map(|major| Version::new(major, 0, 0));
        for version in [&one, &two, &two] {
            memory.record_installed(version, true);
        }
        let plan = PlanId::parse(&"a".repeat(64)).unwrap();
        for _ in 0..2 {
            memory.deny_release_and_plan(
                two.clone(),
                plan.clone(),
                RollbackTiming::AfterConfirmation,
            );
            assert_eq!(memory.current.as_ref(), Some(&one));
        }
    }

    #[test]
    fn failed_release_is_denied_until_allowed() {
        let (mut memory, version) = (NodeReleaseState::default(), Version::new(1, 0, 0));
        let plan = PlanId::from_packages(&[], &[]);
        for is_new in [true, false] {
            let timing = RollbackTiming::BeforeConfirmation;
            assert_eq!(memory.deny_release_and_plan(version.clone(), plan.clone(), timing), is_new);
        }
        assert!(!memory.record_installed(&version, true));
        assert_eq!(memory.denied_releases_with_plans(), [(version.clone(), [plan].into())].into());
        assert!(
            memory.allow_denied_release(&version)
                && !memory.allow_denied_release(&version)
                && memory == NodeReleaseState::default()
        );
        memory.denied.insert(version.clone());
        assert_eq!(
            memory.denied_releases_with_plans(),
            [(version, BTreeSet::new())].into(),
            "older versions stored no failed plans"
        );
    }

    #[test]
    fn plan_needs_an_offered_release_valid_signatures_and_a_sane_clock() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let (one, two) = (Version::new(1, 0, 0), Version::new(2, 0, 0));
        let source = PlanSourceRelease { version: one.clone(), until: at(10_000), complete: true };
        let obstacle = |memory: &NodeReleaseState, second| {
            memory.plan_obstacle(&source, at(second)).unwrap().to_string()
        };
        let mut memory = NodeReleaseState::default();
        assert!(obstacle(&memory, 0).contains("no longer offered"));
        assert!(
            memory.record_allowed(Some(one.clone()), None)
                && !memory.record_allowed(Some(one), None)
        );
        let until = at(10_000);
        assert!(
            memory.record_channel_verified(at(5000), until)
                && !memory.record_channel_verified(at(5000), until)
        );
        assert_eq!(memory.plan_obstacle(&source, at(5000)), None);
        assert_eq!(
            memory.plan_obstacle(&source, at(4970)),
            None,
            "small clock corrections are tolerated"
        );
        let clock_message = "this machine's clock went backwards: the channel was last verified at 1970-01-01T01:23:20Z";
        assert_eq!(obstacle(&memory, 4000), clock_message);
        assert!(!memory.record_channel_verified(at(4000), until), "the latest time is kept");
        assert!(obstacle(&memory, 10_000).contains("expired at"));
        memory.last_verified = Some(at(70_000));
        assert!(memory.plan_obstacle(&source, at(5000)).is_some());
        assert!(
            memory.record_channel_verified(at(5000), until),
            "a time from a wrong clock is dropped"
        );
        assert_eq!(memory.plan_obstacle(&source, at(5000)), None);
        assert!(memory.record_allowed(Some(two), None));
        assert!(obstacle(&memory, 5000).contains("no longer offered"));
    }

    #[test]
    fn image_policy_follows_the_allowed_release() {
        let mut memory = NodeReleaseState::default();
        assert_eq!(
            memory.container_image_policy(),
            ImagePinPolicy::Pinned(BTreeMap::new()),
            "the channel was not checked yet"
        );
        let one = Some(Version::new(1, 0, 0));
        assert!(memory.record_allowed(one.clone(), None));
        assert_eq!(memory.container_image_policy(), ImagePinPolicy::ByTag);
        let pin: ContainerImagePin = format!("web:1@sha256:{}", "0f".repeat(32)).parse().unwrap();
        assert!(memory.record_allowed(one.clone(), Some(std::slice::from_ref(&pin))));
        assert!(!memory.record_allowed(one, Some(std::slice::from_ref(&pin))));
        assert!(memory.container_image_policy().allows_image("web:1", Some(&pin.digest)));
        assert!(memory.record_allowed(None, None));
        assert_eq!(
            memory.container_image_policy(),
            ImagePinPolicy::Pinned(BTreeMap::new()),
            "the release was recalled"
        );
    }
}
