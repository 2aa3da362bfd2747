//! Container images that a release pins to exact digests, and the resulting policy for image
//! updates on a node.

use std::{collections::BTreeMap, str::FromStr};

use lockkeeper_core::{digest::is_sha256, image_name::TaggedImageReference};
use serde::{Deserialize, Serialize};

/// The maximum number of container images that one release may pin.
pub const MAX_CONTAINER_IMAGE_PINS: usize = 10_000;

/// A container image name pinned to a digest: `registry.example.com/shop/web:1@sha256:…`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ContainerImagePin {
    /// The image name with its tag, as containers refer to it: `registry.example.com/shop/web:1`.
    pub name: String,
    /// The digest of the image's manifest (OCI image specification, "Digests"): `sha256:` and 64
    /// hex digits.
    pub digest: String,
}

/// A string that is not a valid [`ContainerImagePin`].
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a pinned image: write NAME:TAG@sha256:DIGEST")]
pub struct InvalidContainerImagePin(String);

impl FromStr for ContainerImagePin {
    type Err = InvalidContainerImagePin;

    fn from_str(text: &str) -> Result<Self, InvalidContainerImagePin> {
        let invalid = || InvalidContainerImagePin(text.to_owned());
        let (name, digest) = text.split_once('@').ok_or_else(invalid)?;
        let is_valid_digest = digest.strip_prefix("sha256:").is_some_and(is_sha256);
        let plain = |c: char| c.is_ascii_alphanumeric() || "._-/:".contains(c);
        let tagged = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
        let is_valid_name = name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.len() <= 400
            && name.chars().all(plain)
            && tagged
            && TaggedImageReference::parse(name).is_some();
        if is_valid_digest && is_valid_name {
            Ok(Self { name: name.to_owned(), digest: digest.to_owned() })
        } else {
            Err(invalid())
        }
    }
}

impl TryFrom<String> for ContainerImagePin {
    type Error = InvalidContainerImagePin;

    fn try_from(text: String) -> Result<Self, InvalidContainerImagePin> {
        text.parse()
    }
}

impl From<ContainerImagePin> for String {
    fn from(ContainerImagePin { name, digest }: ContainerImagePin) -> Self {
        format!("{name}@{digest}")
    }
}

/// Which images a node may update its containers to.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ImagePinPolicy {
    /// No channel restricts the images: each tag follows its registry.
    #[default]
    ByTag,
    /// Only the listed digests are allowed, by image name. Other images are not updated.
    Pinned(BTreeMap<String, String>),
}

impl ImagePinPolicy {
    /// Returns whether a pulled image may now be used under `name`. `digest` is set if the image
    /// was pulled by digest.
    #[must_use]
    pub fn allows_image(&self, name: &str, digest: Option<&str>) -> bool {
        match self {
            Self::ByTag => digest.is_none(),
            Self::Pinned(pins) => digest.is_some() && pins.get(name).map(String::as_str) == digest,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_needs_a_name_a_tag_and_a_digest() {
        let hex = "0f".repeat(32);
        let text = format!("registry.example.com:5000/shop/web:1@sha256:{hex}");
        let pin: ContainerImagePin = text.parse().unwrap();
        assert_eq!(pin.name, "registry.example.com:5000/shop/web:1");
        assert_eq!(String::from(pin), text);
        for wrong in [
            "registry.example.com/web:1".to_owned(),
            format!("registry.example.com/web@sha256:{hex}"),
            format!("registry.example.com:5000/web@sha256:{hex}"),
            format!("web:1@sha256:{}", &hex[1..]),
            format!("web:1@sha256:{}", hex.to_uppercase()),
            format!("web 1:1@sha256:{hex}"),
            format!("-web:1@sha256:{hex}"),
            format!("localhost/web:1@sha256:{hex}"),
        ] {
            assert!(
                wrong
                    .parse::<ContainerImagePin>()
                    .unwrap_err()
                    .to_string()
                    .contains("is not a pinned image"),
                "{wrong}"
            );
        }
    }

    #[test]
    fn pinned_policy_allows_only_the_listed_digests() {
        let only = ImagePinPolicy::Pinned([("web:1".to_owned(), "sha256:a".to_owned())].into());
        for (images, name, digest, expected) in [
            (&ImagePinPolicy::ByTag, "web:1", None, true),
            (&ImagePinPolicy::ByTag, "web:1", Some("sha256:a"), false),
            (&only, "web:1", Some("sha256:a"), true),
            (&only, "web:1", Some("sha256:b"), false),
            (&only, "web:1", None, false),
            (&only, "db:1", None, false),
        ] {
            assert_eq!(images.allows_image(name, digest), expected, "{images:?} {name} {digest:?}");
        }
    }
}
