//! Names of container images.

use crate::digest::hex;

/// Least digits of an image id, as people write it.
pub(super) const SHORT_ID: usize = 12;

/// A name that may stand for another image tomorrow: a repository and a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag<'a> {
    /// `registry.example.com/shop/web`
    pub repository: &'a str,
    /// `1`; `latest` where nothing is said.
    pub tag: &'a str,
}

impl<'a> Tag<'a> {
    /// What a container names. `None` for what never moves or is in no registry: a digest, an image id,
    /// an image that Podman has built.
    #[must_use]
    pub fn of(reference: &'a str) -> Option<Self> {
        let id = reference.len() >= SHORT_ID && reference.bytes().all(|b| b.is_ascii_hexdigit());
        let fixed = reference.contains('@') || reference.starts_with("sha256:") || id;
        if fixed || reference.starts_with("localhost/") {
            return None;
        }
        // A colon before a slash is that of a port.
        let name = reference.rfind('/').map_or(0, |slash| slash + 1);
        let (repository, tag) = match reference[name..].find(':') {
            Some(colon) => (&reference[..name + colon], &reference[name + colon + 1..]),
            None => (reference, "latest"),
        };
        (!repository.is_empty() && !tag.is_empty()).then_some(Self { repository, tag })
    }

    /// Whether one of an image's digests says that it came from this repository. One that was built here
    /// has none, and a registry may have a stranger's image under its name.
    #[must_use]
    pub fn is_source(&self, digests: &[String]) -> bool {
        let from = |digest: &String| {
            let before = digest.split('@').next()?.strip_suffix(self.repository)?;
            Some(before.is_empty() || before.ends_with('/'))
        };
        digests.iter().any(|digest| from(digest).unwrap_or_default())
    }

    /// The tag under which the image that was pulled is kept until it is wanted.
    #[must_use]
    pub fn kept_as(&self) -> String {
        use sha2::Digest as _;
        let name = format!("{}:{}", self.repository, self.tag);
        hex(&sha2::Sha256::digest(name))[..32].to_owned()
    }
}

/// Whether two spellings are of one name: `web`, `web:latest` and `docker.io/library/web` are.
#[must_use]
pub fn is_same(one: &str, other: &str) -> bool {
    let whole = |reference| {
        let Tag { repository, tag } = Tag::of(reference)?;
        let own = repository.strip_prefix("docker.io/").unwrap_or(repository);
        Some((own.strip_prefix("library/").unwrap_or(own), tag))
    };
    one == other || whole(one).is_some_and(|one| Some(one) == whole(other))
}
