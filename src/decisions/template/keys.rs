//! The etcd keys that a template is rendered with, and the lookups behind confd's key functions.

use std::collections::{BTreeMap, BTreeSet};

use super::error::TemplateErrorKind;

/// Selects the names that [`TemplateEtcdKeys::list_children`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChildKeyFilter {
    /// Both keys and directories.
    All,
    /// Only directories, which are names with keys under them.
    Directories,
}

/// The etcd keys and values that a template can read. Each key is a path, such as `/service/web-1`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TemplateEtcdKeys(BTreeMap<String, String>);

/// The characters, apart from ASCII letters and digits, that the values of lockkeeper's own keys
/// may contain. None of them ends a word, line or block in a load balancer's configuration.
const SAFE_ETCD_VALUE_PUNCTUATION: &str = "._:/@+,=[]-";

impl TemplateEtcdKeys {
    /// Selects the keys in `found` that are at or under one of the `wanted` paths, and strips
    /// `prefix` from them.
    #[must_use]
    pub fn select_under_prefix(
        prefix: &str,
        wanted: &[String],
        found: &BTreeMap<String, String>,
    ) -> Self {
        let roots: Vec<String> = wanted.iter().map(|key| absolute_etcd_key(prefix, key)).collect();
        let is_wanted = |key: &str| roots.iter().any(|top| is_key_at_or_below(top, key));
        let prefix = absolute_etcd_key(prefix, "");
        let relative =
            |key: &String| absolute_etcd_key("", key.strip_prefix(&prefix).unwrap_or(key));
        let wanted = found.iter().filter(|(key, _)| is_wanted(key));
        Self(wanted.map(|(key, value)| (relative(key), value.clone())).collect())
    }

    /// Removes the keys whose name or value contains special characters, and returns their names
    /// separately. Otherwise anyone who can write a key could inject text into a generated
    /// configuration.
    #[must_use]
    pub fn split_off_unsafe_keys(self) -> (Self, Vec<String>) {
        let is_safe = |text: &str| {
            text.chars().all(|letter| {
                letter.is_ascii_alphanumeric() || SAFE_ETCD_VALUE_PUNCTUATION.contains(letter)
            })
        };
        let (safe, rejected): (BTreeMap<_, _>, BTreeMap<_, _>) =
            self.0.into_iter().partition(|(key, value)| is_safe(key) && is_safe(value));
        (Self(safe), rejected.into_keys().collect())
    }

    /// Iterates over all keys and their values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Returns the keys that match a glob pattern, with their values, sorted by key.
    pub(super) fn entries_matching_glob(
        &self,
        pattern: &str,
    ) -> Result<Vec<(String, String)>, TemplateErrorKind> {
        if pattern.contains(['[', '\\']) {
            return Err(TemplateErrorKind::InvalidPattern(pattern.to_owned()));
        }
        let pattern: Vec<char> = pattern.chars().collect();
        let fits = |key: &str| key_matches_glob(&pattern, &key.chars().collect::<Vec<_>>());
        let found = self.0.iter().filter(|(key, _)| fits(key));
        Ok(found.map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    /// Returns the names directly under `path`, sorted and without duplicates.
    pub(super) fn list_children(&self, path: &str, filter: ChildKeyFilter) -> Vec<String> {
        let path = path.trim_end_matches('/');
        let below = self.0.keys().filter_map(|key| {
            if key == path && filter == ChildKeyFilter::All {
                return key.rsplit('/').next();
            }
            let rest = key.strip_prefix(path)?.strip_prefix('/')?;
            match rest.split_once('/') {
                Some((dir, _)) => Some(dir),
                None => (filter == ChildKeyFilter::All).then_some(rest),
            }
        });
        below.map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

impl FromIterator<(String, String)> for TemplateEtcdKeys {
    fn from_iter<T: IntoIterator<Item = (String, String)>>(keys: T) -> Self {
        Self(keys.into_iter().collect())
    }
}

/// Joins `prefix` and `key` into the path used in the store: `/a/b`, without a trailing slash. The
/// root is the empty string.
#[must_use]
pub fn absolute_etcd_key(prefix: &str, key: &str) -> String {
    let parts = prefix.split('/').chain(key.split('/')).filter(|part| !part.is_empty());
    parts.fold(String::new(), |path, part| path + "/" + part)
}

fn is_key_at_or_below(top: &str, key: &str) -> bool {
    key.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Matches `text` against a glob pattern. `*` matches any characters within one path component, and
/// `?` matches one.
fn key_matches_glob(pattern: &[char], text: &[char]) -> bool {
    match pattern.split_first() {
        None => text.is_empty(),
        Some(('*', rest)) => {
            let part = text.iter().take_while(|letter| **letter != '/').count();
            (0..=part).any(|taken| key_matches_glob(rest, &text[taken..]))
        }
        Some(('?', rest)) => {
            text.first().is_some_and(|letter| *letter != '/') && key_matches_glob(rest, &text[1..])
        }
        Some((letter, rest)) => text.first() == Some(letter) && key_matches_glob(rest, &text[1..]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_stored_keys(keys: &[&str]) -> BTreeMap<String, String> {
        keys.iter().map(|key| ((*key).to_owned(), format!("v{key}"))).collect()
    }

    #[test]
    fn resource_sees_only_its_keys_without_the_prefix() {
        let found = sample_stored_keys(&[
            "/l/v1/service/a",
            "/l/v1/services/a",
            "/l/v1/name",
            "/l/v1/x/y",
            "/service/b",
        ]);
        let wanted = ["/service".to_owned(), "name".to_owned()];
        let keys = TemplateEtcdKeys::select_under_prefix("/l/v1/", &wanted, &found);
        assert_eq!(keys.0.keys().collect::<Vec<_>>(), ["/name", "/service/a"]);
        let all = TemplateEtcdKeys::select_under_prefix("", &["/".to_owned()], &found);
        assert_eq!(all.0.len(), 5, "an empty prefix with the key / selects everything");
    }

    #[test]
    fn wildcards_stay_within_one_path_component() {
        let keys: TemplateEtcdKeys =
            sample_stored_keys(&["/a/b", "/a/b/c", "/a/bc", "/b"]).into_iter().collect();
        let names = |pattern: &str| -> Vec<String> {
            keys.entries_matching_glob(pattern).unwrap().into_iter().map(|(key, _)| key).collect()
        };
        assert_eq!(names("/a/*"), ["/a/b", "/a/bc"]);
        assert_eq!(names("/*/b*"), ["/a/b", "/a/bc"]);
        assert_eq!(names("/a/b?"), ["/a/bc"]);
        assert_eq!(names("/a/*/*"), ["/a/b/c"]);
        assert_eq!(names("*"), [""; 0]);
        assert!(keys.entries_matching_glob("/a/[bc]").is_err());
    }

    #[test]
    fn names_below_a_path_are_listed_once() {
        let keys: TemplateEtcdKeys =
            sample_stored_keys(&["/a/b/x", "/a/b/y", "/a/c", "/ab/d"]).into_iter().collect();
        assert_eq!(keys.list_children("/a", ChildKeyFilter::All), ["b", "c"]);
        assert_eq!(keys.list_children("/a/", ChildKeyFilter::Directories), ["b"]);
        assert_eq!(keys.list_children("/a/c", ChildKeyFilter::All), ["c"]);
        assert_eq!(keys.list_children("/", ChildKeyFilter::All), ["a", "ab"]);
    }

    #[test]
    fn values_with_configuration_syntax_are_rejected() {
        for odd in ["a;", "a b", "a\nb", "{", "}", "a#", "\"", "'", "$x", "\\", "(", "ü", "`", "\0"]
        {
            let keys: TemplateEtcdKeys = [("/a".to_owned(), odd.to_owned())].into_iter().collect();
            let (good, out) = keys.split_off_unsafe_keys();
            assert_eq!(
                (good, out),
                (TemplateEtcdKeys::default(), vec!["/a".to_owned()]),
                "{odd:?}"
            );
        }
        let words = ["in-service", "192.0.2.1", "[2001:db8::1]", "web-1.example.com", ""];
        let keys: TemplateEtcdKeys =
            words.map(|word| (format!("/k/{word}"), word.to_owned())).into_iter().collect();
        assert_eq!(keys.clone().split_off_unsafe_keys(), (keys, vec![]));
    }
}
