//! The results of pulling container images, and the verdicts that they give the administrator.

use std::fmt;

use lockkeeper_core::{
    change::Change,
    cycle::{
        pending_changes::FoundChanges,
        verdict::{Verdict, VerdictCode},
    },
    image_name::short_image_id,
};
use serde::{Deserialize, Serialize};

use crate::container::ContainerEngine;

/// The results of pulling container images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePullReport {
    /// One result for each image reference that was selected for pulling.
    pub images: Vec<ImagePullResult>,
    /// The error that prevented pulling any image at all.
    #[serde(default)]
    pub problem: Option<String>,
    #[serde(default)]
    pub updates: FoundChanges,
    /// A sentence for each pinned tag of which the registry has a newer one.
    #[serde(default)]
    pub newer_tags: Vec<String>,
}

/// The result of pulling one image reference for one engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePullResult {
    pub engine: ContainerEngine,
    /// The image reference, exactly as the containers spell it.
    pub reference: String,
    pub pull: ImagePullOutcome,
}

/// The outcome of pulling one image reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "is")]
pub enum ImagePullOutcome {
    /// Every container already runs the registry's current image.
    Same,
    /// The registry has a different image, which has now been downloaded.
    Newer {
        /// The id of the new image.
        id: String,
        /// The digest of its manifest, if that is known.
        #[serde(default)]
        digest: Option<String>,
        /// The containers that still run another image.
        containers: Vec<OutdatedContainer>,
    },
    /// The image was not pulled, so it is unknown whether the registry has a newer one.
    #[serde(rename = "not")]
    NotPulled { why: String },
}

/// A container that runs an older image than the one in its registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutdatedContainer {
    pub name: String,
    /// The unit or Compose project through which the container would be recreated.
    pub owner: ContainerOwner,
    /// Whether lockkeeper will recreate the container.
    #[serde(default)]
    #[serde(rename = "fate")]
    pub decision: RecreateDecision,
}

/// Whether lockkeeper will recreate an outdated container from the newer image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecreateDecision {
    /// The configuration does not ask for the container to be recreated.
    #[default]
    #[serde(rename = "unasked")]
    NotRequested,
    /// The container will be recreated in the next update cycle.
    #[serde(rename = "next")]
    NextCycle,
    /// The container cannot or must not be recreated, for the given reason.
    #[serde(rename = "not")]
    Blocked(String),
}

/// The unit or Compose project that a container belongs to, and through which it can be recreated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerOwner {
    /// The name of the systemd unit that runs the container.
    Unit(String),
    /// The name of the container's Compose project.
    Project(String),
    /// The container comes from a plain `docker run` or `podman run`.
    Nobody,
}

impl fmt::Display for OutdatedContainer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, owner, decision: fate } = self;
        match owner {
            ContainerOwner::Unit(unit) => write!(f, "{name} (unit {unit}")?,
            ContainerOwner::Project(project) => write!(f, "{name} (Compose project {project}")?,
            ContainerOwner::Nobody => write!(f, "{name} (no unit or Compose project")?,
        }
        match fate {
            RecreateDecision::NotRequested => f.write_str(")"),
            RecreateDecision::NextCycle => f.write_str("; recreated in the next cycle)"),
            RecreateDecision::Blocked(why) => write!(f, "; not recreated: {why})"),
        }
    }
}

impl ImagePullReport {
    /// Drops the announcements of updates that are no longer `ready`: a cycle has taken them since.
    pub fn forget_finished(&mut self, ready: &[Change]) {
        self.images.retain_mut(|ImagePullResult { pull, .. }| {
            let ImagePullOutcome::Newer { id, containers, .. } = pull else { return true };
            let is_ready =
                ready.iter().flat_map(|update| &update.items).any(|image| image.new == *id);
            containers
                .retain(|container| is_ready || container.decision != RecreateDecision::NextCycle);
            !containers.is_empty()
        });
    }

    /// Returns verdicts that list the newer images and the images that could not be pulled.
    #[must_use]
    pub fn verdicts(&self) -> Vec<Verdict> {
        let (mut newer, mut not_pulled) = (Vec::new(), Vec::new());
        for ImagePullResult { engine, reference, pull } in &self.images {
            match pull {
                ImagePullOutcome::Same => {}
                ImagePullOutcome::Newer { id, digest, containers } => newer.push(format!(
                    "{reference} ({engine}): pulled the newer image {}; still using an older \
                     one: {}",
                    short_image_id(digest.as_ref().unwrap_or(id)),
                    containers
                        .iter()
                        .map(OutdatedContainer::to_string)
                        .collect::<Vec<_>>()
                        .join(", ")
                )),
                ImagePullOutcome::NotPulled { why } => {
                    not_pulled.push(format!("{reference} ({engine}): {why}"));
                }
            }
        }
        newer.extend(self.newer_tags.iter().cloned());
        not_pulled.extend(self.problem.clone());
        let newer =
            (!newer.is_empty()).then(|| Verdict::new(VerdictCode::ImagesNewer, newer.join("; ")));
        let not_pulled = (!not_pulled.is_empty())
            .then(|| Verdict::new(VerdictCode::ImagesNotPulled, not_pulled.join("; ")));
        newer.into_iter().chain(not_pulled).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts_report_only_newer_images_and_failed_pulls() {
        let image = |reference: &str, pull| ImagePullResult {
            engine: ContainerEngine::Docker,
            reference: reference.to_owned(),
            pull,
        };
        let newer = ImagePullOutcome::Newer {
            id: "id".to_owned(),
            digest: Some("0123456789abcdef".to_owned()),
            containers: [
                ("a", ContainerOwner::Unit("a.service".to_owned()), RecreateDecision::NextCycle),
                ("b", ContainerOwner::Project("shop".to_owned()), RecreateDecision::NotRequested),
                (
                    "c",
                    ContainerOwner::Nobody,
                    RecreateDecision::Blocked("nobody knows how".to_owned()),
                ),
            ]
            .map(|(name, owner, fate)| OutdatedContainer {
                name: name.to_owned(),
                owner,
                decision: fate,
            })
            .to_vec(),
        };
        let not_pulled = ImagePullOutcome::NotPulled { why: "connection refused".to_owned() };
        let images = vec![
            image("db:1", ImagePullOutcome::Same),
            image("web:1", newer),
            image("x:1", not_pulled),
        ];
        let mut report = ImagePullReport {
            images,
            problem: Some("podman does not answer".to_owned()),
            ..ImagePullReport::default()
        };
        let verdicts: Vec<_> = report.verdicts().into_iter().map(|v| (v.code, v.text)).collect();
        let expected = [
            (
                "images-newer",
                "web:1 (docker): pulled the newer image 0123456789ab; still using an older one: a (unit \
                    a.service; recreated in the next cycle), b (Compose project shop), c (no unit or Compose \
                    project; not recreated: nobody knows how)",
            ),
            ("images-not-pulled", "x:1 (docker): connection refused; podman does not answer"),
        ];
        assert_eq!(verdicts, expected.map(|(code, text)| (code.to_owned(), text.into())));
        report.forget_finished(&[]);
        assert!(!report.verdicts()[0].text.contains("next cycle"));
        let same = ImagePullReport {
            images: vec![image("db:1", ImagePullOutcome::Same)],
            ..ImagePullReport::default()
        };
        assert!(same.verdicts().is_empty());
    }
}
