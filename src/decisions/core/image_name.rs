//! Parses and compares container image references, such as `registry.example.com/shop/web:1`.

use container_image_dist_ref::ImgRef;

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
    /// any registry: a digest, an image id, an image built by Podman, or no valid reference.
    #[must_use]
    pub fn parse(reference: &'a str) -> Option<Self> {
        let id = reference.len() >= SHORT_IMAGE_ID_LEN
            && reference.bytes().all(|b| b.is_ascii_hexdigit());
        let parsed = ImgRef::new(reference).ok().filter(|parsed| parsed.digest().is_none())?;
        if id || reference.starts_with("sha256:") || reference.starts_with("localhost/") {
            return None;
        }
        let (repository, tag) = reference.split_at_checked(parsed.name().to_str().len())?;
        Some(Self { repository, tag: tag.strip_prefix(':').unwrap_or("latest") })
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
        // A path has no capital letters.
        let is_host = |first: &str| {
            first == "localhost"
                || first.contains(|c: char| ".:".contains(c) || c.is_ascii_uppercase())
        };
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

/// Returns whether `word` is an abbreviated id, as the engines put into the names that they make up.
#[must_use]
pub fn is_short_id(word: &str) -> bool {
    word.len() == SHORT_IMAGE_ID_LEN && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Strips the `sha256:` prefix, which Podman includes in some responses and omits in others.
#[must_use]
pub fn strip_digest_prefix(id: &str) -> &str {
    id.strip_prefix("sha256:").unwrap_or(id)
}

/// Abbreviates an image id the way Docker and Podman display it.
#[must_use]
pub fn short_image_id(id: &str) -> &str {
    let digits = strip_digest_prefix(id);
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

    /// The kinds of spelling in the tests of Docker's `distribution/reference` and Podman's `containers/image`.
    #[test]
    fn references_name_their_registry() {
        let longest_tag = format!("web:{}", "a".repeat(128));
        for (reference, registry, path) in [
            ("redis:7", "docker.io", "library/redis"),
            ("docker.io/redis", "docker.io", "library/redis"),
            ("index.docker.io/library/redis", "docker.io", "library/redis"),
            ("gitlab/gitlab-ce", "docker.io", "gitlab/gitlab-ce"),
            ("library/a/b", "docker.io", "library/a/b"),
            ("test_com", "docker.io", "library/test_com"),
            ("test.com:5000", "docker.io", "library/test.com"),
            ("foo_bar.com:8080", "docker.io", "library/foo_bar.com"),
            ("localhost:5000", "docker.io", "library/localhost"),
            ("192.168.0.1:80", "docker.io", "library/192.168.0.1"),
            ("foo/foo_bar.com:8080", "docker.io", "foo/foo_bar.com"),
            ("docker---rules/a__b:V1.0_rc-1", "docker.io", "docker---rules/a__b"),
            ("lowercase:Uppercase", "docker.io", "library/lowercase"),
            (&longest_tag, "docker.io", "library/web"),
            ("localhost:5000/web", "localhost:5000", "web"),
            ("test:5000/repo:tag", "test:5000", "repo"),
            ("Foo/bar", "Foo", "bar"),
            ("xn--n3h.com/myimage:xn--n3h.com", "xn--n3h.com", "myimage"),
            ("sub-dom1.foo.com/bar/baz/quux:some-long-tag", "sub-dom1.foo.com", "bar/baz/quux"),
            ("[2001:db8::1]/repo", "[2001:db8::1]", "repo"),
            ("[2001:db8::1]:5000/repo:tag", "[2001:db8::1]:5000", "repo"),
        ] {
            let found =
                TaggedImageReference::parse(reference).map(|tagged| tagged.registry_and_path());
            assert_eq!(found, Some((registry, path.to_owned())), "{reference}");
        }
        let invalid = ":justtag Uppercase:tag test:5000/Uppercase/a aa/asdf$$^/aa -docker docker/-a docker./a \
            docker///a a/b/ _a/b a/b___c [2001:db8::1] [fe80::1%eth0]:5000/repo web:-x web:1?x=y ../web";
        for reference in
            invalid.split_whitespace().chain([&*format!("{longest_tag}a"), "a b", "wéb"])
        {
            assert_eq!(TaggedImageReference::parse(reference), None, "{reference}");
        }
    }
}
