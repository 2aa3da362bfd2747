//! The agent's view of container image updates: which are ready, and which wait.
//!
//! Each update is a job of its own. It follows the confirmed update of the packages in the same
//! cycle, so a failure of one never rolls back another. The refresh of a snap is such an
//! update too, with its revisions in the place of image ids.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::verdict::{Verdict, VerdictCode};
use crate::{
    image_name::short_image_id,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason, KeptBackPackage},
        version::NamedVersion,
    },
    quarantine::Quarantine,
    text,
};

/// How long an update that was refused, or has failed, is not tried again.
const RETRY_DELAY: SignedDuration = SignedDuration::from_hours(1);
const SNAP_PREFIX: &str = "snap:";

/// New images for containers that are updated together, such as those of a Compose project.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ContainerUpdate {
    /// What is updated: `Compose project shop`, `web.service (podman)` or `container web`.
    pub name: String,
    pub images: Vec<ImageChange>,
    /// Says which container converts its data, if any. The update is then never rolled back.
    pub converts: Option<String>,
}

/// An image reference, with the ids of the image that runs and of the one that replaces it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ImageChange {
    pub reference: String,
    pub old: String,
    pub new: String,
}

/// What the last pull of container images has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct AvailableContainerUpdates {
    /// The updates that can be installed, in the order in which they must be.
    pub ready: Vec<ContainerUpdate>,
    pub kept_back: Vec<KeptBackPackage>,
    /// Why there may be more updates: the first failure to pull an image that is to be updated.
    pub pull_error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingContainerUpdates {
    pub available: AvailableContainerUpdates,
    pub postponed: Vec<PostponedUpdate>,
}

/// The last attempt at a ready update, which was refused or has failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PostponedUpdate {
    pub update: ContainerUpdate,
    pub why: String,
    pub at: Timestamp,
    pub may_retry: bool,
}

impl ImageChange {
    #[must_use]
    pub fn new_version(&self) -> NamedVersion {
        NamedVersion::new(&self.reference, &self.new)
    }
}

impl ContainerUpdate {
    #[must_use]
    pub fn for_snap(name: &str, old: &str, new: &str) -> Self {
        let change = ImageChange {
            reference: format!("{SNAP_PREFIX}{name}"),
            old: old.to_owned(),
            new: new.to_owned(),
        };
        Self { name: format!("snap {name}"), images: vec![change], converts: None }
    }

    /// Returns the snap's name and revisions if this is the refresh of one.
    #[must_use]
    pub fn snap(&self) -> Option<(&str, &ImageChange)> {
        Some((self.name.strip_prefix("snap ")?, self.images.first()?))
    }

    #[must_use]
    pub fn is_snap(&self) -> bool {
        self.snap().is_some()
    }

    /// Describes the update: `Compose project shop: web:1, redis:7`.
    #[must_use]
    pub fn summary(&self) -> String {
        if let Some((_, change)) = self.snap() {
            return format!("{}: revision {}", self.name, change.new);
        }
        let references = self.images.iter().map(|image| image.reference.as_str());
        format!("{}: {}", self.name, text::abbreviated_list(references, 3))
    }

    #[must_use]
    pub fn new_versions(&self) -> Vec<NamedVersion> {
        self.images.iter().map(ImageChange::new_version).collect()
    }

    /// Returns why the update must not be installed, if any of its images is quarantined.
    #[must_use]
    pub fn quarantine_refusal(&self, quarantine: &Quarantine) -> Option<KeepBackReason> {
        self.images.iter().find_map(|image| quarantine.keep_back_reason(&image.new_version()))
    }

    pub fn as_kept_back(&self, why: &KeepBackReason) -> impl Iterator<Item = KeptBackPackage> {
        self.images.iter().map(|image| KeptBackPackage {
            installed: Some(short_image_id(&image.old).to_owned()),
            ..KeptBackPackage::for_image(&image.new_version(), why.clone())
        })
    }
}

impl PendingContainerUpdates {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the update to install next.
    #[must_use]
    pub fn next(&self) -> Option<&ContainerUpdate> {
        self.available.ready.iter().find(|update| !self.is_postponed(update))
    }

    pub(crate) fn is_postponed(&self, update: &ContainerUpdate) -> bool {
        self.postponed.iter().any(|last| last.update == *update && !last.may_retry)
    }

    pub(crate) fn postpone(&mut self, update: &ContainerUpdate, why: &str, at: Timestamp) {
        self.postponed.retain(|last| last.update != *update);
        let (update, why) = (update.clone(), why.to_owned());
        self.postponed.push(PostponedUpdate { update, why, at, may_retry: false });
    }

    pub(crate) fn allow_retries(&mut self) {
        self.postponed.iter_mut().for_each(|last| last.may_retry = true);
    }

    /// Forgets the attempts at updates that are gone, and ends the delays that have passed.
    pub(crate) fn expire_postponements(&mut self, now: Timestamp) {
        self.postponed.retain(|last| self.available.ready.contains(&last.update));
        for last in &mut self.postponed {
            last.may_retry |= now.duration_since(last.at).abs() >= RETRY_DELAY;
        }
    }

    /// Reports the updates that cannot be installed until an administrator acts.
    pub(crate) fn waiting_verdict(&self) -> Option<Verdict> {
        let kept_back = self.available.kept_back.iter().map(|kept| &kept.why);
        let refused = kept_back.filter(|why| why.code == KeepBackCode::Refused);
        let postponed =
            self.postponed.iter().map(|last| format!("{}: {}", last.update.name, last.why));
        let reasons: Vec<String> = postponed.chain(refused.map(|why| why.text.clone())).collect();
        let all = super::failure_reason::join_sentences_within_limit(&reasons, 1000);
        let text = format!("new container images or snaps cannot be installed: {all}");
        (!reasons.is_empty()).then(|| Verdict::new(VerdictCode::UpdateWaits, text))
    }

    pub(crate) fn pull_error_verdict(&self) -> Option<Verdict> {
        let why = self.available.pull_error.as_ref()?;
        let text = format!("whether there are new container images or snaps is unknown: {why}");
        Some(Verdict::new(VerdictCode::ImagesNotPulled, text))
    }

    /// Reports the ready updates of a machine on which they start no cycle.
    pub(crate) fn ready_verdict(&self) -> Option<Verdict> {
        let names = self.available.ready.iter().map(|update| update.name.as_str());
        let text = format!(
            "new container images wait for the next cycle, or for `rebootctl apply`: {}",
            text::abbreviated_list(names, 5)
        );
        self.next().map(|_| Verdict::new(VerdictCode::ImagesNewer, text))
    }
}
