//! Parses and compares container image references, such as `registry.example.com/shop/web:1`.

use crate::digest::encode_hex;

/// The number of hex digits in an abbreviated image id.
const SHORT_IMAGE_ID_LEN: usize = 12;

/// The registry of references that name none.
pub const DOCKER_HUB: &str = "docker.io";
const OLD_DOCKER_HUB: &str = "index.docker.io";

/// A mutable image reference, consisting of a repository and a tag. A registry may point it to
/// another image at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaggedImageReference<'a> {
    /// The repository, such as `registry.example.com/shop/web`.
    pub repository: &'a str,
    /// The tag, which is `latest` if the reference has none.
    pub tag: &'a str,
}

impl<'a> TaggedImageReference<'a> {
    /// Parses a container's image reference. Returns `None` if the reference is immutable or not in
    /// any registry: a digest, an image id, or an image built by Podman.
    #[must_use]
    pub fn parse(reference: &'a str) -> Option<Self> {
        let id = reference.len() >= SHORT_IMAGE_ID_LEN
            && reference.bytes().all(|b| b.is_ascii_hexdigit());
        let fixed = reference.contains('@') || reference.starts_with("sha256:") || id;
        if fixed || reference.starts_with("localhost/") {
            return None;
        }
        // A colon before a slash introduces the registry's port, not a tag.
        let name = reference.rfind('/').map_or(0, |slash| slash + 1);
        let (repository, tag) = match reference[name..].find(':') {
            Some(colon) => (&reference[..name + colon], &reference[name + colon + 1..]),
            None => (reference, "latest"),
        };
        (!repository.is_empty() && !tag.is_empty()).then_some(Self { repository, tag })
    }

    /// Returns whether one of an image's `digests` shows that the image was pulled from this
    /// repository. A locally built image has no digests, and a registry may hold an unrelated image
    /// under the same name.
    #[must_use]
    pub fn is_origin_of_digests(&self, digests: &[String]) -> bool {
        let from = |digest: &String| {
            let repository = digest.split('@').next().unwrap_or_default();
            // Docker shortens names on Docker Hub. Podman completes a short name with any registry.
            TaggedImageReference { repository, tag: "" }.registry_and_path()
                == self.registry_and_path()
                || repository.ends_with(&format!("/{}", self.repository))
        };
        digests.iter().any(from)
    }

    /// Splits the repository into the registry's host, with its port, and the path there.
    #[must_use]
    pub fn registry_and_path(&self) -> (&'a str, String) {
        let is_host = |first: &str| first.contains(['.', ':']) || first == "localhost";
        let split = self.repository.split_once('/').filter(|(first, _)| is_host(first));
        match split.unwrap_or((DOCKER_HUB, self.repository)) {
            (DOCKER_HUB | OLD_DOCKER_HUB, name) => (
                DOCKER_HUB,
                if name.contains('/') { name.to_owned() } else { format!("library/{name}") },
            ),
            (registry, path) => (registry, path.to_owned()),
        }
    }

    /// Returns the local tag under which a pulled image is kept until it is used. The tag is a hash
    /// of this reference.
    #[must_use]
    pub fn holding_tag_for_pulled_image(&self) -> String {
        use sha2::Digest as _;
        let name = format!("{}:{}", self.repository, self.tag);
        encode_hex(&sha2::Sha256::digest(name))[..32].to_owned()
    }
}

/// Returns whether two image references are equivalent, like `web`, `web:latest` and
/// `docker.io/library/web`.
#[must_use]
pub fn is_same_image_reference(first: &str, other: &str) -> bool {
    let normalize = |reference| {
        TaggedImageReference::parse(reference).map(|name| (name.registry_and_path(), name.tag))
    };
    first == other || normalize(first).is_some_and(|one| Some(one) == normalize(other))
}

/// Abbreviates an image id the way Docker and Podman display it.
#[must_use]
pub fn short_image_id(id: &str) -> &str {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    digits.get(..SHORT_IMAGE_ID_LEN).unwrap_or(digits)
}

#[cfg(test)]
mod tests {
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
    fn any_spelling_on_docker_hub_is_the_origin_of_any_other() {
        let spellings =
            ["web", "library/web", "docker.io/web", "docker.io/library/web", "index.docker.io/web"];
        for (reference, stored) in
            spellings.iter().flat_map(|one| spellings.map(|other| (one, other)))
        {
            let tag = TaggedImageReference::parse(reference).unwrap();
            assert!(
                tag.is_origin_of_digests(&[format!("{stored}@sha256:00")]),
                "{reference}, {stored}"
            );
            assert!(is_same_image_reference(reference, stored));
        }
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
    }

    #[test]
    fn references_name_their_registry() {
        for (reference, registry, path) in [
            ("redis:7", "docker.io", "library/redis"),
            ("docker.io/redis", "docker.io", "library/redis"),
            ("gitlab/gitlab-ce", "docker.io", "gitlab/gitlab-ce"),
            ("localhost:5000/web", "localhost:5000", "web"),
            ("registry.example.com/a/b:1", "registry.example.com", "a/b"),
        ] {
            let found = TaggedImageReference::parse(reference).unwrap().registry_and_path();
            assert_eq!(found, (registry, path.to_owned()));
        }
    }
}
