//! Parses and compares container image references, such as `registry.example.com/shop/web:1`.

use crate::digest::encode_hex;

/// The number of hex digits in an abbreviated image id.
const SHORT_IMAGE_ID_LEN: usize = 12;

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
            let before = digest.split('@').next()?.strip_suffix(self.repository)?;
            Some(before.is_empty() || before.ends_with('/'))
        };
        digests.iter().any(|digest| from(digest).unwrap_or_default())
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
        let TaggedImageReference { repository, tag } = TaggedImageReference::parse(reference)?;
        let path = repository.strip_prefix("docker.io/").unwrap_or(repository);
        Some((path.strip_prefix("library/").unwrap_or(path), tag))
    };
    first == other || normalize(first).is_some_and(|one| Some(one) == normalize(other))
}

/// Abbreviates an image id the way Docker and Podman display it.
#[must_use]
pub fn short_image_id(id: &str) -> &str {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    digits.get(..SHORT_IMAGE_ID_LEN).unwrap_or(digits)
}
