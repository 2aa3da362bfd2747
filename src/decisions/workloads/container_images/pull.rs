//! Groups running containers by image reference, and turns the results of pulling those images into
//! verdicts for the administrator.

use std::fmt;

pub use lockkeeper_core::image_name::short_image_id;
use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    image_name::is_same_image_reference,
    packages::version::NamedVersion,
};
use serde::{Deserialize, Serialize};

use crate::{container::ContainerEngine, record::RecordedContainer};

/// An image reference and the running containers that were created from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerImageUsage {
    /// The image reference, exactly as the containers spell it.
    pub reference: String,
    /// The name and image id of each container.
    pub containers: Vec<(String, String)>,
}

impl ContainerImageUsage {
    /// Groups (container name, image reference, image id) triples by reference, sorted by
    /// reference.
    #[must_use]
    pub fn group_by_reference(mut seen: Vec<(String, String, String)>) -> Vec<Self> {
        seen.sort_by(|a, b| (&a.1, &a.0).cmp(&(&b.1, &b.0)));
        let mut all: Vec<Self> = Vec::new();
        for (container, reference, id) in seen {
            match all.last_mut() {
                Some(last) if last.reference == reference => last.containers.push((container, id)),
                _ => all.push(Self { reference, containers: vec![(container, id)] }),
            }
        }
        all
    }

    /// Returns a container in `all` that uses a different spelling of the same image reference.
    #[must_use]
    pub fn container_with_other_spelling<'a>(&self, all: &'a [Self]) -> Option<&'a str> {
        let otherwise = |other: &&Self| {
            other.reference != self.reference
                && is_same_image_reference(&other.reference, &self.reference)
        };
        let mut containers = all.iter().filter(otherwise).flat_map(|other| &other.containers);
        containers.next().map(|(name, _)| name.as_str())
    }

    /// Returns the names of the containers that run an image other than `id`.
    #[must_use]
    pub fn outdated_containers(&self, id: &str) -> Vec<String> {
        let outdated = self.containers.iter().filter(|(_, image_id)| image_id != id);
        outdated.map(|(name, _)| name.clone()).collect()
    }
}

/// The results of pulling container images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePullReport {
    /// One result for each image reference that was selected for pulling.
    pub images: Vec<ImagePullResult>,
    /// The error that prevented pulling any image at all.
    #[serde(default)]
    pub problem: Option<String>,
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
    /// The container belongs to no unit or project. Only the user who started it knows how to
    /// recreate it.
    Nobody,
}

impl ContainerOwner {
    /// Determines a container's owner from the workload record. A unit takes precedence over a
    /// Compose project, because the unit would otherwise bring the old container back.
    #[must_use]
    pub fn from_recorded(container: Option<&RecordedContainer>) -> Self {
        let unit = || Some(Self::Unit(container?.unit.clone()?));
        let project = || Some(Self::Project(container?.compose.as_ref()?.project.clone()));
        unit().or_else(project).unwrap_or(Self::Nobody)
    }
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
    /// Returns the pulled images that containers do not use yet.
    pub fn newer_images(&self) -> impl Iterator<Item = NamedVersion> {
        self.images.iter().filter_map(|ImagePullResult { reference, pull, .. }| match pull {
            ImagePullOutcome::Newer { id, .. } => Some(NamedVersion::new(reference, id)),
            ImagePullOutcome::Same | ImagePullOutcome::NotPulled { .. } => None,
        })
    }

    /// Returns verdicts that list the newer images and the images that could not be pulled.
    #[must_use]
    pub fn verdicts(&self) -> Vec<Verdict> {
        let (mut newer, mut not_pulled) = (Vec::new(), Vec::new());
        for ImagePullResult { engine, reference, pull } in &self.images {
            match pull {
                ImagePullOutcome::Same => {}
                ImagePullOutcome::Newer { id, containers } => newer.push(format!(
                    "{reference} ({engine}): pulled the newer image {}; still using an older one: {}",
                    short_image_id(id),
                    containers.iter().map(OutdatedContainer::to_string).collect::<Vec<_>>().join(", ")
                )),
                ImagePullOutcome::NotPulled { why } => not_pulled.push(format!("{reference} ({engine}): {why}")),
            }
        }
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
    use lockkeeper_core::image_name::TaggedImageReference;

    use super::*;

    #[test]
    fn only_mutable_registry_references_parse_as_tags() {
        let cases = [
            ("web", Some(("web", "latest"))),
            ("web:1.2", Some(("web", "1.2"))),
            ("docker.io/library/web:1", Some(("docker.io/library/web", "1"))),
            ("localhost:5000/web", Some(("localhost:5000/web", "latest"))),
            ("192.0.2.1:5000/a/web:x", Some(("192.0.2.1:5000/a/web", "x"))),
            ("localhost/web:latest", None),
            ("web@sha256:00", None),
            ("web:1@sha256:00", None),
            ("sha256:0123456789ab", None),
            ("0123456789ab", None),
            ("web:", None),
            ("", None),
        ];
        for (reference, expected) in cases {
            let found = TaggedImageReference::parse(reference).map(|tag| (tag.repository, tag.tag));
            assert_eq!(found, expected, "{reference}");
        }
    }

    #[test]
    fn image_origin_requires_a_digest_from_the_same_repository() {
        let tag = TaggedImageReference::parse("library/web:1").unwrap();
        let from = |digest: &str| tag.is_origin_of_digests(&[digest.to_owned()]);
        assert!(from("library/web@sha256:00") && from("docker.io/library/web@sha256:00"));
        assert!(!from("my-library/web@sha256:00") && !from("library/web2@sha256:00"));
        assert!(!tag.is_origin_of_digests(&[]));
    }

    #[test]
    fn each_reference_has_its_own_holding_tag() {
        let kept = |reference| {
            TaggedImageReference::parse(reference).unwrap().holding_tag_for_pulled_image()
        };
        assert_eq!(kept("web"), kept("web:latest"));
        assert_ne!(kept("web:1"), kept("web:2"));
        assert_eq!(kept("web").len(), 32);
    }

    #[test]
    fn containers_are_grouped_by_reference_and_outdated_ones_are_listed() {
        let seen = [("b", "web:1", "old"), ("c", "db:1", "new"), ("a", "web:1", "new")];
        let seen = seen.map(|(a, b, c)| (a.to_owned(), b.to_owned(), c.to_owned()));
        let all = ContainerImageUsage::group_by_reference(seen.to_vec());
        let names: Vec<_> = all.iter().map(|named| named.reference.as_str()).collect();
        assert_eq!(names, ["db:1", "web:1"]);
        assert_eq!(all[1].outdated_containers("new"), ["b"]);
        assert!(all[0].outdated_containers("new").is_empty());
    }

    #[test]
    fn equivalent_spellings_of_a_reference_are_recognised() {
        for other in ["web:latest", "library/web", "docker.io/library/web:latest"] {
            assert!(
                is_same_image_reference("web", other) && is_same_image_reference(other, "web"),
                "{other}"
            );
        }
        assert!(is_same_image_reference("shop/web:1", "docker.io/shop/web:1"));
        for other in ["web:1", "shop/web", "registry.example.com/library/web", "localhost/web"] {
            assert!(!is_same_image_reference("web", other), "{other}");
        }
        let named = |reference: &str, container: &str| ContainerImageUsage {
            reference: reference.to_owned(),
            containers: vec![(container.to_owned(), "id".to_owned())],
        };
        let all = [named("web", "a"), named("web:latest", "b"), named("web:1", "c")];
        let found =
            all.iter().map(|usage| usage.container_with_other_spelling(&all)).collect::<Vec<_>>();
        assert_eq!(found, [Some("b"), Some("a"), None]);
    }

    #[test]
    fn verdicts_report_only_newer_images_and_failed_pulls() {
        let image = |reference: &str, pull| ImagePullResult {
            engine: ContainerEngine::Docker,
            reference: reference.to_owned(),
            pull,
        };
        let newer = ImagePullOutcome::Newer {
            id: "sha256:0123456789abcdef".to_owned(),
            containers: [
                ("a", ContainerOwner::Unit("a.service".to_owned()), RecreateDecision::NextCycle),
                ("b", ContainerOwner::Project("shop".to_owned()), RecreateDecision::NotRequested),
                (
                    "c",
                    ContainerOwner::from_recorded(None),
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
        let report = ImagePullReport { images, problem: Some("podman does not answer".to_owned()) };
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
        assert_eq!(verdicts, expected.map(|(code, text)| (code.to_owned(), text.to_owned())));
        let same =
            ImagePullReport { images: vec![image("db:1", ImagePullOutcome::Same)], problem: None };
        assert!(same.verdicts().is_empty());
    }
}
