//! Groups running containers by image reference, and turns the results of pulling those images into
//! verdicts for the administrator.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::name::{SHORT_ID, is_same};
use crate::{
    cycle::verdict::{Verdict, Word},
    workloads::{container::Engine, record::RecordedContainer},
};

/// An image reference and the running containers that were created from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// The image reference, exactly as the containers spell it.
    pub reference: String,
    /// The name and image id of each container.
    pub containers: Vec<(String, String)>,
}

impl Named {
    /// Groups (container name, image reference, image id) triples by reference, sorted by
    /// reference.
    #[must_use]
    pub fn group(mut seen: Vec<(String, String, String)>) -> Vec<Self> {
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
    pub fn spelled_otherwise<'a>(&self, all: &'a [Self]) -> Option<&'a str> {
        let otherwise = |other: &&Self| {
            other.reference != self.reference && is_same(&other.reference, &self.reference)
        };
        let mut containers = all.iter().filter(otherwise).flat_map(|other| &other.containers);
        containers.next().map(|(name, _)| name.as_str())
    }

    /// Returns the names of the containers that run an image other than `id`.
    #[must_use]
    pub fn behind(&self, id: &str) -> Vec<String> {
        let behind = self.containers.iter().filter(|(_, own)| own != id);
        behind.map(|(name, _)| name.clone()).collect()
    }
}

/// The results of pulling container images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// One result for each image reference that was selected for pulling.
    pub images: Vec<Image>,
    /// The error that prevented pulling any image at all.
    #[serde(default)]
    pub problem: Option<String>,
}

/// The result of pulling one image reference for one engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    pub engine: Engine,
    /// The image reference, exactly as the containers spell it.
    pub reference: String,
    pub pull: Pull,
}

/// The outcome of pulling one image reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "is")]
pub enum Pull {
    /// Every container already runs the registry's current image.
    Same,
    /// The registry has a different image, which has now been downloaded.
    Newer {
        /// The id of the new image.
        id: String,
        /// The containers that still run another image.
        containers: Vec<Behind>,
    },
    /// The image was not pulled, so it is unknown whether the registry has a newer one.
    #[serde(rename = "not")] Not {
        why: String,
    },
}

/// A container that runs an older image than the one in its registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Behind {
    pub name: String,
    /// The unit or Compose project through which the container would be recreated.
    pub owner: Owner,
    /// Whether lockkeeper will recreate the container.
    #[serde(default)]
    #[serde(rename = "fate")] pub fate: Fate,
}

/// Whether lockkeeper will recreate an outdated container from the newer image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fate {
    /// The configuration does not ask for the container to be recreated.
    #[default]
    #[serde(rename = "unasked")] Unasked,
    /// The container will be recreated in the next update cycle.
    #[serde(rename = "next")] Next,
    /// The container cannot or must not be recreated, for the given reason.
    #[serde(rename = "not")] Not(String),
}

/// The unit or Compose project that a container belongs to, and through which it can be recreated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Owner {
    /// The name of the systemd unit that runs the container.
    Unit(String),
    /// The name of the container's Compose project.
    Project(String),
    /// The container belongs to no unit or project. Only the user who started it knows how to
    /// recreate it.
    Nobody,
}

impl Owner {
    /// Determines a container's owner from the workload record. A unit takes precedence over a
    /// Compose project, because the unit would otherwise bring the old container back.
    #[must_use]
    pub fn of(container: Option<&RecordedContainer>) -> Self {
        let unit = || Some(Self::Unit(container?.unit.clone()?));
        let project = || Some(Self::Project(container?.compose.as_ref()?.project.clone()));
        unit().or_else(project).unwrap_or(Self::Nobody)
    }
}

impl fmt::Display for Behind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, owner, fate } = self;
        match owner {
            Owner::Unit(unit) => write!(f, "{name} (unit {unit}")?,
            Owner::Project(project) => write!(f, "{name} (Compose project {project}")?,
            Owner::Nobody => write!(f, "{name} (no unit or Compose project")?,
        }
        match fate {
            Fate::Unasked => f.write_str(")"),
            Fate::Next => f.write_str("; recreated in the next cycle)"),
            Fate::Not(why) => write!(f, "; not recreated: {why})"),
        }
    }
}

impl Report {
    /// Returns verdicts that list the newer images and the images that could not be pulled.
    #[must_use]
    pub fn verdicts(&self) -> Vec<Verdict> {
        let (mut newer, mut not) = (Vec::new(), Vec::new());
        for Image { engine, reference, pull } in &self.images {
            match pull {
                Pull::Same => {}
                Pull::Newer { id, containers } => newer.push(format!(
                    "{reference} ({engine}): pulled the newer image {}; still using an older one: {}",
                    short(id),
                    containers.iter().map(Behind::to_string).collect::<Vec<_>>().join(", ")
                )),
                Pull::Not { why } => not.push(format!("{reference} ({engine}): {why}")),
            }
        }
        not.extend(self.problem.clone());
        let newer = (!newer.is_empty()).then(|| Verdict::new(Word::ImagesNewer, newer.join("; ")));
        let not = (!not.is_empty()).then(|| Verdict::new(Word::ImagesNotPulled, not.join("; ")));
        newer.into_iter().chain(not).collect()
    }
}

/// Abbreviates an image id the way Docker and Podman display it.
#[must_use]
pub fn short(id: &str) -> &str {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    digits.get(..SHORT_ID).unwrap_or(digits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container_images::name::Tag;

    #[test]
    fn only_a_name_that_a_registry_can_move_is_a_tag() {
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
            let found = Tag::of(reference).map(|tag| (tag.repository, tag.tag));
            assert_eq!(found, expected, "{reference}");
        }
    }

    #[test]
    fn an_image_that_was_built_here_came_from_no_registry() {
        let tag = Tag::of("library/web:1").unwrap();
        let from = |digest: &str| tag.is_source(&[digest.to_owned()]);
        assert!(from("library/web@sha256:00") && from("docker.io/library/web@sha256:00"));
        assert!(!from("my-library/web@sha256:00") && !from("library/web2@sha256:00"));
        assert!(!tag.is_source(&[]));
    }

    #[test]
    fn each_name_is_kept_under_a_tag_of_its_own() {
        let kept = |reference| Tag::of(reference).unwrap().kept_as();
        assert_eq!(kept("web"), kept("web:latest"));
        assert_ne!(kept("web:1"), kept("web:2"));
        assert_eq!(kept("web").len(), 32);
    }

    #[test]
    fn containers_of_one_name_are_one_and_those_behind_are_named() {
        let seen = [("b", "web:1", "old"), ("c", "db:1", "new"), ("a", "web:1", "new")];
        let seen = seen.map(|(a, b, c)| (a.to_owned(), b.to_owned(), c.to_owned()));
        let all = Named::group(seen.to_vec());
        let names: Vec<_> = all.iter().map(|named| named.reference.as_str()).collect();
        assert_eq!(names, ["db:1", "web:1"]);
        assert_eq!(all[1].behind("new"), ["b"]);
        assert!(all[0].behind("new").is_empty());
    }

    #[test]
    fn one_name_has_several_spellings() {
        for other in ["web:latest", "library/web", "docker.io/library/web:latest"] {
            assert!(is_same("web", other) && is_same(other, "web"), "{other}");
        }
        assert!(is_same("shop/web:1", "docker.io/shop/web:1"));
        for other in ["web:1", "shop/web", "registry.example.com/library/web", "localhost/web"] {
            assert!(!is_same("web", other), "{other}");
        }
        let named = |reference: &str, container: &str| Named {
            reference: reference.to_owned(),
            containers: vec![(container.to_owned(), "id".to_owned())],
        };
        let all = [named("web", "a"), named("web:latest", "b"), named("web:1", "c")];
        let found = all.iter().map(|own| own.spelled_otherwise(&all)).collect::<Vec<_>>();
        assert_eq!(found, [Some("b"), Some("a"), None]);
    }

    #[test]
    fn what_is_newer_and_what_could_not_be_pulled_is_said_and_nothing_else() {
        let image = |reference: &str, pull| Image {
            engine: Engine::Docker,
            reference: reference.to_owned(),
            pull,
        };
        let newer = Pull::Newer {
            id: "sha256:0123456789abcdef".to_owned(),
            containers: [
                ("a", Owner::Unit("a.service".to_owned()), Fate::Next),
                ("b", Owner::Project("shop".to_owned()), Fate::Unasked),
                ("c", Owner::of(None), Fate::Not("nobody knows how".to_owned())),
            ]
            .map(|(name, owner, fate)| Behind { name: name.to_owned(), owner, fate })
            .to_vec(),
        };
        let not = Pull::Not { why: "connection refused".to_owned() };
        let images = vec![image("db:1", Pull::Same), image("web:1", newer), image("x:1", not)];
        let report = Report { images, problem: Some("podman does not answer".to_owned()) };
        let said: Vec<_> = report.verdicts().into_iter().map(|v| (v.code, v.text)).collect();
        let expected = [
            (
                "images-newer",
                "web:1 (docker): pulled the newer image 0123456789ab; still using an older one: a (unit \
                    a.service; recreated in the next cycle), b (Compose project shop), c (no unit or Compose \
                    project; not recreated: nobody knows how)",
            ),
            ("images-not-pulled", "x:1 (docker): connection refused; podman does not answer"),
        ];
        assert_eq!(said, expected.map(|(code, text)| (code.to_owned(), text.to_owned())));
        let same = Report { images: vec![image("db:1", Pull::Same)], problem: None };
        assert!(same.verdicts().is_empty());
    }
}
