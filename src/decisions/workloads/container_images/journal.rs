//! The executor's stored data about container images: the last pulls, and the update that is under way.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use lockkeeper_core::{change::Change, image_name::is_same_image_reference};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    compose::{ComposeProject, ProjectChecks},
    newer_tags::TagLookup,
    standalone::StandaloneContainer,
};
use crate::container::ContainerEngine;

/// The schema version of the stored [`ContainerUpdateJournal`].
pub const UPDATE_JOURNAL_SCHEMA_VERSION: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUpdateJournal {
    /// The version of the stored format. See [`UPDATE_JOURNAL_SCHEMA_VERSION`].
    pub schema: u32,
    /// The time of the workload record that was taken for `started` or `changes`.
    pub cycle: Option<Timestamp>,
    /// The update that is under way. It is stored before each of its steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<StartedUpdate>,
    /// The last confirmed update of each group of units, by its name. A unit that has crashed leaves no
    /// container from which its rollback could be planned.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub confirmed: BTreeMap<String, StartedUpdate>,
    /// The changes of a cycle that version 0.2 has begun. They are only reported.
    pub changes: Vec<Value>,
    /// The most recent pull of each image reference.
    pub pulled: Vec<PulledImage>,
    /// Images that have failed here under version 0.2. Later failures go into the quarantine.
    pub denied: Vec<DeniedContainerImage>,
    /// The images that lockkeeper has pulled or replaced. Each is removed once it is unused.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub known_images: BTreeSet<(ContainerEngine, String)>,
    /// The last comparison of each Compose project with its files, by the project's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub projects: BTreeMap<String, ProjectChecks>,
    /// The last search for newer tags, by the pinned reference.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tag_lookups: BTreeMap<String, TagLookup>,
    /// The last search for the digest of each image's manifest, by the image's id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub manifests: BTreeMap<String, TagLookup>,
    /// When each registry last answered that it gets too many requests.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rate_limited: BTreeMap<String, Timestamp>,
}

/// The image that a registry returned for a reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PulledImage {
    pub engine: ContainerEngine,
    pub reference: String,
    /// The id of the pulled image.
    pub id: String,
    /// The id of the local image that the reference pointed to before the pull. If the reference
    /// points elsewhere later, a user has pulled in the meantime.
    #[serde(rename = "stood_for")]
    pub previous_id: String,
    /// The digest that a channel release specified, if the image was pulled by digest.
    #[serde(default)]
    pub digest: Option<String>,
    /// The start of the first and of the last check that has found this image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<(Timestamp, Timestamp)>,
    /// The last change to this image was a rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rolled_back: bool,
    /// Why the last attempt to pull the reference again has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A container image that was unhealthy on this machine and is not used again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedContainerImage {
    pub engine: ContainerEngine,
    /// The reference by which the image was pulled.
    pub reference: String,
    pub id: String,
    /// The failure that caused the image to be denied.
    pub why: String,
}

/// Everything that is needed to finish an update, or to roll it back, after a power cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartedUpdate {
    pub update: Change,
    pub engine: ContainerEngine,
    pub method: RecreateMethod,
    /// The containers that are checked afterwards.
    pub containers: Vec<ExpectedContainer>,
    /// The references that pointed to the new image already, because other containers run it.
    /// They do so again after a rollback.
    pub shared_references: Vec<String>,
    pub step: UpdateStep,
    /// The update had been confirmed before its rollback began.
    #[serde(default)]
    pub was_confirmed: bool,
    /// The references that keep their new images in a rollback, because they are not suspected. Their
    /// programs may have converted data without saying so.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub staying: Vec<String>,
}

/// How containers are recreated. They get the images that their references point to by then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecreateMethod {
    /// These units are restarted, in this order.
    Units(Vec<String>),
    /// The project, and the digest of its files.
    Compose(ComposeProject, String),
    Standalone(StandaloneContainer),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedContainer {
    pub name: String,
    pub reference: String,
    /// The container may exit with status 0.
    pub is_one_shot: bool,
    /// A rollback does not start it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unproven: bool,
    /// The published ports on which its predecessor listened.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open_ports: Vec<u16>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateStep {
    Installing,
    Installed,
    RollingBack,
    RolledBack,
}

impl ContainerUpdateJournal {
    /// Returns the update that was started after the workload record of the time `record`.
    #[must_use]
    pub fn started_after(&self, record: Timestamp) -> Option<&StartedUpdate> {
        self.started.as_ref().filter(|_| self.cycle == Some(record))
    }

    /// Records a pull by the check that began at `now`, in place of the reference's last one. Returns
    /// whether its image is an update that was not known yet.
    pub fn record_pull(&mut self, pulled: PulledImage, now: Timestamp) -> bool {
        let last = self.last_pull(pulled.engine, &pulled.reference);
        let last = last.filter(|last| last.id == pulled.id);
        let is_news = last.is_none() && pulled.id != pulled.previous_id;
        let (seen, is_rolled_back) =
            last.map_or((None, false), |last| (last.seen, last.is_rolled_back));
        let seen = Some((seen.map_or(now, |(first, _)| first.min(now)), now));
        if pulled.id != pulled.previous_id {
            self.known_images.insert((pulled.engine, pulled.id.clone()));
        }
        self.pulled.retain(|last| !last.is_of(pulled.engine, &pulled.reference));
        self.pulled.push(PulledImage { seen, is_rolled_back, ..pulled });
        is_news
    }

    pub fn record_failed_pull(&mut self, engine: ContainerEngine, reference: &str, why: &str) {
        if let Some(last) = self.pulled.iter_mut().find(|last| last.is_of(engine, reference)) {
            last.failure = Some(why.to_owned());
        }
    }

    /// Returns the digest by which the whole fleet knows the image `id`: that of its platform's manifest.
    /// The id itself differs between Docker's two image stores.
    #[must_use]
    pub fn manifest_of(&self, id: &str) -> Option<&String> {
        self.manifests.get(id)?.newer.as_ref().ok()?.first()
    }

    /// Returns whether two ids stand for one image. With containerd's store, the id also changes when only
    /// another platform's image does.
    pub(super) fn is_same_image(&self, id: &str, other: &str) -> bool {
        id == other
            || self
                .manifest_of(id)
                .is_some_and(|manifest| Some(manifest) == self.manifest_of(other))
    }

    /// Returns the most recent pull of `reference`.
    #[must_use]
    pub fn last_pull(&self, engine: ContainerEngine, reference: &str) -> Option<&PulledImage> {
        self.pulled.iter().find(|pulled| pulled.is_of(engine, reference))
    }

    /// Ends the cycle, and returns its update.
    pub fn finish_cycle(&mut self) -> Option<StartedUpdate> {
        self.cycle = None;
        self.changes.clear();
        self.started.take()
    }

    /// Describes the images that have failed in the cycle with the workload record of the time
    /// `record`, if version 0.2 has installed them.
    #[must_use]
    pub fn failures_of_older_version(&self, record: Timestamp) -> Vec<String> {
        let describe = |change: &Value| {
            let (reference, why) = (change["reference"].as_str()?, change["step"]["why"].as_str()?);
            Some(format!("the new image of {reference} failed ({why})"))
        };
        self.changes.iter().filter(|_| self.cycle == Some(record)).filter_map(describe).collect()
    }
}

impl PulledImage {
    fn is_of(&self, engine: ContainerEngine, reference: &str) -> bool {
        self.engine == engine && is_same_image_reference(&self.reference, reference)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn journal_of_an_unfinished_cycle_of_version_0_2_opens_whole() {
        let cycle = "2026-12-22T11:37:49Z";
        let stored = json!({
            "schema": 1,
            "cycle": cycle,
            "changes": [{
                "engine": "docker", "reference": "web:1", "old": "a", "new": "b",
                "containers": [{"name": "web", "maker": {"unit": "web.service"}}],
                "step": {"is": "going-back", "why": "web is unhealthy", "tries": 1},
            }],
            "pulled": [{"engine": "docker", "reference": "web:1", "id": "b", "stood_for": "a", "digest": null}],
            "denied": [{"engine": "docker", "reference": "web:1", "id": "b", "why": "web is unhealthy"}],
        });
        let journal: ContainerUpdateJournal = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(serde_json::to_value(&journal).unwrap(), stored);
        assert_eq!(
            journal.failures_of_older_version(cycle.parse().unwrap()),
            ["the new image of web:1 failed (web is unhealthy)"]
        );
        assert!(journal.failures_of_older_version(Timestamp::UNIX_EPOCH).is_empty());
    }
}
