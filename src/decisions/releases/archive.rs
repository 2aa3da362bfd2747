//! Extra apt archives that a release can name, such as a snapshot that keeps package versions which
//! the regular archives have replaced.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Keyring directories that only root can write. A keyring elsewhere could belong to any user.
const ROOT_ONLY_KEYRING_DIRS: [&str; 3] =
    ["/usr/share/keyrings/", "/etc/apt/keyrings/", "/etc/apt/trusted.gpg.d/"];
/// The maximum number of archives in one set of a release.
pub(super) const MAX_APT_ARCHIVES_PER_SET: usize = 16;

/// One apt archive in the terms of sources.list(5). Like any other archive, it is trusted only
/// through its own signature, verified with keys on the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AptArchive {
    /// The archive's base URI: `https://snapshot.example.com/debian/20260901T000000Z`.
    pub uri: String,
    /// The archive's suite, or for a flat repository a path that ends with `/`.
    pub suite: String,
    /// The archive's components. Empty if `suite` is a path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub components: Vec<String>,
    /// The keyring file on the node that verifies the archive. Without it, apt uses its trusted
    /// keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed_by: Option<String>,
    /// Accept the archive after its `Valid-Until` date, because a snapshot is never re-signed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_be_expired: bool,
}

/// A sources.list(5) line that is malformed or not allowed in a release.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0}; write it like \"deb [check-valid-until=no] https://snapshot.example.com/debian/2026 bookworm main\""
)]
pub struct AptArchiveParseError(InvalidAptArchive);

/// Why a release cannot contain an archive.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAptArchive {
    #[error("{0:?} does not start with \"deb\"")]
    NotDeb(String),
    #[error("{0:?} has no closing \"]\"")]
    UnclosedOptions(String),
    #[error("{line:?} has {option}, which is not allowed in a release")]
    Option {
        line: String,
        /// The forbidden option with its value: `trusted=yes`.
        option: String,
    },
    /// The archive's address is not a plain HTTP or HTTPS URL.
    #[error("{0:?} is not a valid archive URL (http:// or https://)")]
    Uri(String),
    /// The suite is malformed, or components are missing after a suite name or present after a
    /// path.
    #[error(
        "{0:?} is not a valid suite: use a name followed by components, or a path that ends with \"/\""
    )]
    Suite(String),
    #[error("{0:?} is not a valid component")]
    Component(String),
    /// `signed-by` names a file that users other than root may control.
    #[error("{0:?} is not a keyring file directly in one of {directories}", directories = ROOT_ONLY_KEYRING_DIRS.join(", "))]
    Keyring(String),
}

impl AptArchive {
    /// Parses a one-line sources.list(5) entry. Only the options `signed-by` and
    /// `check-valid-until=no` are allowed.
    pub fn parse_sources_line(line: &str) -> Result<Self, AptArchiveParseError> {
        let invalid = |variant: fn(String) -> InvalidAptArchive| {
            AptArchiveParseError(variant(line.to_owned()))
        };
        let rest =
            line.trim().strip_prefix("deb ").ok_or_else(|| invalid(InvalidAptArchive::NotDeb))?;
        let (options, rest) = match rest.trim_start().strip_prefix('[') {
            Some(rest) => {
                rest.split_once(']').ok_or_else(|| invalid(InvalidAptArchive::UnclosedOptions))?
            }
            None => ("", rest),
        };
        let mut words = rest.split_whitespace().map(str::to_owned);
        let (uri, suite) = (words.next(), words.next());
        let mut archive = Self {
            uri: uri.unwrap_or_default(),
            suite: suite.unwrap_or_default(),
            components: words.collect(),
            signed_by: None,
            may_be_expired: false,
        };
        for option in options.split_whitespace() {
            match option.split_once('=') {
                Some(("signed-by", path)) => archive.signed_by = Some(path.to_owned()),
                Some(("check-valid-until", "no")) => archive.may_be_expired = true,
                _ => {
                    let (line, option) = (line.to_owned(), option.to_owned());
                    return Err(AptArchiveParseError(InvalidAptArchive::Option { line, option }));
                }
            }
        }
        archive.validate().map_err(AptArchiveParseError)?;
        Ok(archive)
    }

    /// Returns the addresses of the archive's signed index. It has at least one of them.
    #[must_use]
    pub fn release_file_urls(&self) -> [String; 2] {
        let dists = if self.components.is_empty() { "" } else { "dists/" };
        let (base, suite) = (self.uri.trim_end_matches('/'), self.suite.trim_end_matches('/'));
        ["InRelease", "Release"].map(|name| format!("{base}/{dists}{suite}/{name}"))
    }

    /// Returns where this archive has a package if it is a snapshot of the archive of `url`.
    #[must_use]
    pub fn snapshot_url(&self, url: &str) -> String {
        let path = url.rfind("/pool/").or_else(|| url.rfind('/')).map_or(url, |at| &url[at + 1..]);
        format!("{}/{path}", self.uri.trim_end_matches('/'))
    }

    /// Rejects values that could change the meaning of the line for apt, and keyrings outside the
    /// root-only directories.
    pub(super) fn validate(&self) -> Result<(), InvalidAptArchive> {
        let is_token = |text: &str, extra_chars: &str| {
            !text.is_empty()
                && text.len() <= 1000
                && text.chars().all(|c| c.is_ascii_alphanumeric() || extra_chars.contains(c))
        };
        let rest = self.uri.strip_prefix("https://").or_else(|| self.uri.strip_prefix("http://"));
        if !rest.is_some_and(|rest| is_token(rest, "._~-/:+%@=,")) {
            return Err(InvalidAptArchive::Uri(self.uri.clone()));
        }
        if !is_token(&self.suite, "._~-/+")
            || self.suite.ends_with('/') != self.components.is_empty()
        {
            return Err(InvalidAptArchive::Suite(self.suite.clone()));
        }
        if let Some(invalid) =
            self.components.iter().find(|component| !is_token(component, "._-/+"))
        {
            return Err(InvalidAptArchive::Component(invalid.clone()));
        }
        let is_trusted_keyring = |path: &String| {
            let rest = ROOT_ONLY_KEYRING_DIRS.iter().find_map(|dir| path.strip_prefix(dir));
            rest.is_some_and(|rest| is_token(rest, "._-+") && !rest.starts_with('.'))
        };
        match self.signed_by.as_ref().filter(|path| !is_trusted_keyring(path)) {
            Some(path) => Err(InvalidAptArchive::Keyring(path.clone())),
            None => Ok(()),
        }
    }
}

impl fmt::Display for AptArchive {
    /// Formats the archive as a sources.list(5) line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.signed_by.as_ref().map(|path| format!("signed-by={path}"));
        let expired = self.may_be_expired.then(|| "check-valid-until=no".to_owned());
        let options: Vec<String> = key.into_iter().chain(expired).collect();
        f.write_str("deb ")?;
        if !options.is_empty() {
            write!(f, "[{}] ", options.join(" "))?;
        }
        write!(f, "{} {}", self.uri, self.suite)?;
        self.components.iter().try_for_each(|component| write!(f, " {component}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_line_round_trips() {
        for line in [
            "deb https://snapshot.example.com/debian/20260901T000000Z bookworm main contrib",
            "deb [signed-by=/usr/share/keyrings/a.gpg check-valid-until=no] http://a.example.com/d ./",
        ] {
            assert_eq!(AptArchive::parse_sources_line(line).unwrap().to_string(), line);
        }
    }

    #[test]
    fn signature_bypasses_and_line_injection_are_rejected() {
        for (line, why) in [
            ("deb [trusted=yes] http://a.example.com ./", "has trusted=yes"),
            ("deb [allow-insecure=yes] http://a.example.com ./", "has allow-insecure=yes"),
            ("deb-src http://a.example.com ./", "does not start with"),
            ("deb file:/srv/archive ./", "is not a valid archive URL"),
            ("deb http://a.example.com bookworm", "is not a valid suite"),
            ("deb http://a.example.com ./ main", "is not a valid suite"),
            ("deb http://a.example.com/[x] ./", "is not a valid archive URL"),
            ("deb [signed-by=a.gpg] http://a.example.com ./", "is not a keyring file"),
            ("deb [signed-by=/tmp/a.gpg] http://a.example.com ./", "is not a keyring file"),
            (
                "deb [signed-by=/etc/apt/keyrings/../../tmp/a.gpg] http://a.example.com ./",
                "is not a keyring file",
            ),
            ("deb", "does not start with"),
        ] {
            let message = AptArchive::parse_sources_line(line).unwrap_err().to_string();
            assert!(message.contains(why), "{message}");
        }
        let mut archive = AptArchive::parse_sources_line("deb http://a.example.com ./").unwrap();
        archive.uri.push_str(" ./\ndeb http://b.example.com");
        assert!(archive.validate().is_err());
    }
}
