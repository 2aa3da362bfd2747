//! Finds the tags that are newer than a pinned one such as `1.4.2`. lockkeeper only names them.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// A registry is asked for a repository's tags at most this often.
const LOOKUP_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

/// A registry's last answer: the tags that are newer than a pinned one, or the digest of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagLookup {
    pub at: Timestamp,
    pub newer: Result<Vec<String>, String>,
}

/// The processor that an image is built for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    pub architecture: String,
    pub variant: String,
}

/// The request that `rebootctl list-tags` reads. It has no `Debug`, because of the password.
#[derive(Serialize, Deserialize)]
pub struct TagRequest {
    /// The registry's host, with its port.
    pub registry: String,
    pub path: String,
    /// The tags that are newer than this one are wanted.
    pub tag: String,
    /// If set, `tag` is a digest, and the digest of its manifest for this platform is wanted instead.
    #[serde(default)]
    pub platform: Option<Platform>,
    /// If set, the digest that `tag` has now is wanted instead. Docker Hub does not count that request.
    #[serde(default)]
    pub wants_head: bool,
    /// Whether the engine uses this registry without TLS, too.
    pub allows_http: bool,
    pub login: Option<RegistryLogin>,
}

#[derive(Serialize, Deserialize)]
pub struct RegistryLogin {
    #[serde(rename = "Username")]
    pub user: String,
    #[serde(rename = "Secret")]
    pub password: String,
}

impl TagLookup {
    #[must_use]
    pub fn is_due(&self, now: Timestamp) -> bool {
        now.duration_since(self.at).abs() >= LOOKUP_INTERVAL
    }

    /// Describes the result, unless there are no newer tags.
    #[must_use]
    pub fn describe(&self) -> Option<String> {
        match &self.newer {
            Ok(tags) if tags.is_empty() => None,
            Ok(tags) => {
                Some(format!("its tag is pinned, and the registry has {}", tags.join(" and ")))
            }
            Err(why) => Some(format!("whether it has newer tags is unknown: {why}")),
        }
    }
}

/// A tag such as `v1.4.2-alpine`. Only tags with the same prefix, suffix and number of parts compare.
struct VersionTag<'a> {
    prefix: &'a str,
    numbers: Vec<u64>,
    suffix: &'a str,
}

impl<'a> VersionTag<'a> {
    fn parse(tag: &'a str) -> Option<Self> {
        let (prefix, rest) = tag.split_at(usize::from(tag.starts_with('v')));
        let end = rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.');
        let (numbers, suffix) = rest.split_at(end.unwrap_or(rest.len()));
        let numbers: Vec<u64> =
            numbers.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        (numbers.len() > 1).then_some(Self { prefix, numbers, suffix })
    }
}

/// Returns whether `tag` is a version with at least two parts.
#[must_use]
pub fn is_pinned_tag(tag: &str) -> bool {
    VersionTag::parse(tag).is_some()
}

/// Returns the newest of `tags` with the major version of `pinned`, and the newest of all.
#[must_use]
pub fn find_newer_tags(pinned: &str, tags: &[String]) -> Vec<String> {
    let Some(own) = VersionTag::parse(pinned) else { return Vec::new() };
    let newer = tags.iter().filter_map(|tag| {
        let VersionTag { prefix, numbers, suffix } = VersionTag::parse(tag)?;
        let is_alike =
            (prefix, suffix, numbers.len()) == (own.prefix, own.suffix, own.numbers.len());
        (is_alike && numbers > own.numbers).then_some((numbers, tag))
    });
    let same_major = newer.clone().filter(|(numbers, _)| numbers.first() == own.numbers.first());
    let newest = same_major.max().into_iter().chain(newer.max());
    let mut found: Vec<String> = newest.map(|(_, tag)| tag.clone()).collect();
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_newer_tags_of_the_same_form_are_named() {
        let tags = "latest 1 1.4 1.5 1.4.1 1.4.2 1.4.10 1.4.9 1.4.11-rc1 2.0.0 v3.0.0 1.4.3-ce.0";
        let tags: Vec<String> = tags.split(' ').map(str::to_owned).collect();
        for (pinned, expected) in [
            ("1.4.2", &["1.4.10", "2.0.0"][..]),
            ("1.4", &["1.5"]),
            ("1.4.2-ce.0", &["1.4.3-ce.0"]),
            ("v1.0.0", &["v3.0.0"]),
            ("2.0.0", &[]),
            ("1", &[]),
            ("latest", &[]),
        ] {
            assert_eq!(find_newer_tags(pinned, &tags), expected, "{pinned}");
        }
    }

    proptest! {
        #![proptest_config(crate::container_images::seeded())]
        #[test]
        fn no_two_tags_are_newer_than_each_other(a in "v?[0-2.]{0,5}[-é]?", b in "v?[0-2.]{0,5}[-é]?") {
            let is_newer = |new: &String, old: &str| !find_newer_tags(old, std::slice::from_ref(new)).is_empty();
            prop_assert!(!(is_newer(&a, &b) && is_newer(&b, &a)));
        }
    }
}
