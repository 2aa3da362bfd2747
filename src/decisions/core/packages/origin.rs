//! Implements `packages.origins`: matches package archives against patterns, by the fields of their
//! Release files, and knows the default archives of each distribution.

use std::fmt;

use crate::glob::matches_glob;

/// The identifying fields of a signed archive's Release file, and the archive's location
/// (`apt_preferences(5)`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AptArchiveIdentity {
    /// `o`: Origin (`DebianSystem`).
    pub origin: String,
    /// `l`: Label (`Debian-Security`).
    pub label: String,
    /// `a`: Suite (`stable`).
    pub suite: String,
    /// `n`: Codename (`bookworm`).
    pub codename: String,
    /// `c`: component (`main`).
    pub component: String,
    /// The host that the archive is fetched from. For a mirror list, all hosts, separated by
    /// spaces.
    pub site: String,
    /// The URI prefix of the archive's files (`http://deb.example.com/debian`).
    pub base: String,
}

impl AptArchiveIdentity {
    /// Returns the length of the archive's base URI if `uri` lies below it.
    #[must_use]
    pub fn matching_base_len(&self, uri: &str) -> Option<usize> {
        let base = self.base.trim_end_matches('/');
        let rest = uri.strip_prefix(base).filter(|_| !base.is_empty())?;
        rest.starts_with('/').then_some(base.len())
    }
}

impl fmt::Display for AptArchiveIdentity {
    /// Formats the archive as an origin pattern: `o=Debian,n=bookworm,l=Debian`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [("o", &self.origin), ("n", &self.codename), ("l", &self.label)];
        let named = parts.iter().filter(|(_, value)| !value.is_empty());
        let named: Vec<_> = named.map(|(key, value)| format!("{key}={value}")).collect();
        let site = || format!("site={}", self.site);
        f.write_str(&if named.is_empty() { site() } else { named.join(",") })
    }
}

/// A field of an [`AptArchiveIdentity`] that an origin pattern can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AptReleaseField {
    Origin,
    Label,
    Suite,
    Codename,
    Component,
    Site,
}

impl AptReleaseField {
    /// Parses a field name, in the short or long form that apt's own patterns use.
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "o" | "origin" => Self::Origin,
            "l" | "label" => Self::Label,
            "a" | "suite" | "archive" => Self::Suite,
            "n" | "codename" => Self::Codename,
            "c" | "component" => Self::Component,
            "site" => Self::Site,
            _ => return None,
        })
    }

    fn value_in(self, release: &AptArchiveIdentity) -> &str {
        match self {
            Self::Origin => &release.origin,
            Self::Label => &release.label,
            Self::Suite => &release.suite,
            Self::Codename => &release.codename,
            Self::Component => &release.component,
            Self::Site => &release.site,
        }
    }
}

/// A pattern that selects archives by their Release fields: `o=Debian,n=${codename}-security`.
/// Every part must match. `*` is a wildcard, and `\\,` is a literal comma.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OriginPattern(Vec<(AptReleaseField, String)>);

/// Why a string is not a valid [`OriginPattern`].
#[derive(Debug, thiserror::Error)]
pub enum OriginPatternError {
    #[error("{0:?} has no \"=\"")]
    NoEqualsSign(String),
    #[error("{0:?} is none of o, l, a, n, c and site")]
    UnknownField(String),
    #[error("{0:?} has no value")]
    NoValue(String),
    #[error("{0} is neither ${{codename}} nor ${{distro_id}}")]
    UnknownVariable(String),
}

impl OriginPattern {
    /// Parses an origin pattern from comma-separated `key=glob` parts.
    pub fn parse(text: &str) -> Result<Self, OriginPatternError> {
        let part = |part: &str| {
            let (key, glob) = part
                .split_once('=')
                .ok_or_else(|| OriginPatternError::NoEqualsSign(part.to_owned()))?;
            let field = AptReleaseField::from_name(key.trim());
            let field =
                field.ok_or_else(|| OriginPatternError::UnknownField(key.trim().to_owned()))?;
            let glob = glob.trim();
            if glob.is_empty() {
                return Err(OriginPatternError::NoValue(part.to_owned()));
            }
            if let Some(unknown) = find_unknown_pattern_variable(glob) {
                return Err(OriginPatternError::UnknownVariable(unknown));
            }
            Ok((field, glob.to_owned()))
        };
        // NUL occurs in no archive name, so it can stand in for escaped commas.
        let text = text.replace("\\,", "\0");
        let parts = text.split(',').map(|text| part(&text.replace('\0', ",")));
        parts.collect::<Result<_, _>>().map(Self)
    }

    /// Names the archives as people do: `Debian bookworm-security`.
    #[must_use]
    pub fn describe(&self, distribution: &LinuxDistribution) -> String {
        let has_origin = self.0.iter().any(|(field, _)| *field == AptReleaseField::Origin);
        let parts =
            self.0.iter().filter(|(field, _)| !has_origin || *field != AptReleaseField::Label);
        parts.map(|(_, glob)| distribution.expand_variables(glob)).collect::<Vec<_>>().join(" ")
    }

    /// Returns whether the archive `release` matches the pattern. `distribution` supplies the
    /// values of variables.
    #[must_use]
    pub fn matches(&self, release: &AptArchiveIdentity, distribution: &LinuxDistribution) -> bool {
        let part = |(field, glob): &(AptReleaseField, String)| {
            let glob = distribution.expand_variables(glob);
            match field {
                // An archive with a mirror list has several sites.
                AptReleaseField::Site => {
                    release.site.split(' ').any(|site| matches_glob(&glob, site))
                }
                _ => matches_glob(&glob, field.value_in(release)),
            }
        };
        self.0.iter().all(part)
    }
}

/// Returns the first `${…}` in `text` that is not a known variable.
fn find_unknown_pattern_variable(text: &str) -> Option<String> {
    let mut parts = text.split("${");
    parts.next();
    let names = parts.map(|part| part.split_once('}').map_or(part, |(name, _)| name));
    let mut unknown = names.filter(|name| !ORIGIN_PATTERN_VARIABLES.contains(name));
    unknown.next().map(|name| format!("${{{name}}}"))
}

/// The variables that origin patterns may use. `distro_codename` is unattended-upgrades' name for
/// `codename`.
const ORIGIN_PATTERN_VARIABLES: [&str; 3] = ["codename", "distro_id", "distro_codename"];

/// The running distribution, as described by os-release(5).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinuxDistribution {
    /// `ID`, such as `debian` or `ubuntu`. Empty if unknown.
    pub id: String,
    /// `ID_LIKE`: the distributions that this one derives from, separated by spaces.
    pub like: String,
    /// `VERSION_CODENAME`: `bookworm`.
    pub codename: String,
    /// `VERSION_ID`: `12`; Debian's testing and unstable have none.
    pub version: String,
    /// `UBUNTU_CODENAME` or `DEBIAN_CODENAME`: the release that a derivative is based on.
    pub base: String,
}

impl LinuxDistribution {
    /// Parses the contents of an os-release file.
    #[must_use]
    pub fn parse_os_release(os_release: &str) -> Self {
        let value = |key: &str| {
            let mut values = os_release.lines().filter_map(|line| {
                let value = line.trim().strip_prefix(key)?.strip_prefix('=')?;
                Some(value.trim().trim_matches(['"', '\'']).to_owned())
            });
            values.next_back().unwrap_or_default()
        };
        let base = [value("UBUNTU_CODENAME"), value("DEBIAN_CODENAME")];
        Self {
            id: value("ID"),
            like: value("ID_LIKE"),
            codename: value("VERSION_CODENAME"),
            version: value("VERSION_ID"),
            base: base.into_iter().find(|name| !name.is_empty()).unwrap_or_default(),
        }
    }

    /// Returns whether this distribution is `id` or derives from it.
    #[must_use]
    pub fn is_or_derives_from(&self, id: &str) -> bool {
        self.id == id || self.like.split_whitespace().any(|word| word == id)
    }

    /// Returns the distribution's name as it appears in the `Origin` field of Release files.
    fn apt_origin_name(&self) -> &str {
        match self.id.as_str() {
            "debian" => "Debian",
            "ubuntu" => "Ubuntu",
            other => other,
        }
    }

    /// Returns patterns for the distribution's regular archives and for its security archives. A
    /// derivative also uses the archives of its base if os-release names the base release.
    /// Otherwise it is assumed to have rebuilt all packages.
    fn archive_patterns(&self) -> (Vec<String>, Vec<String>) {
        let patterns_for = |id: &str, codename: &str| {
            let fill = |patterns: &[&str]| -> Vec<String> {
                patterns.iter().map(|text| text.replace("${codename}", codename)).collect()
            };
            let (release, security) = builtin_archive_patterns(id);
            (fill(release), fill(security))
        };
        let base_id = ["ubuntu", "debian"].into_iter().find(|id| self.is_or_derives_from(id));
        let Some(base_id) = base_id else { return (Vec::new(), Vec::new()) };
        if ["ubuntu", "debian"].contains(&self.id.as_str()) {
            let (mut release, security) = patterns_for(&self.id, "${codename}");
            // Debian unstable ships the os-release of testing, but its archive has the codename
            // `sid`.
            if self.id == "debian" && self.version.is_empty() {
                release.push("o=Debian,n=sid".to_owned());
            }
            return (release, security);
        }
        let mut letters = self.id.chars();
        let capital = letters.next().map(|first| first.to_uppercase().chain(letters).collect());
        let names = [self.id.clone(), capital.unwrap_or_default()];
        let own = names.iter().flat_map(|name| {
            ["", "-updates", "-security"].map(|end| format!("o={name},n=${{codename}}{end}"))
        });
        let (release, security) = if self.base.is_empty() {
            (Vec::new(), Vec::new())
        } else {
            patterns_for(base_id, &self.base)
        };
        (own.chain(release).collect(), security)
    }

    fn expand_variables(&self, glob: &str) -> String {
        glob.replace("${distro_codename}", &self.codename)
            .replace("${codename}", &self.codename)
            .replace("${distro_id}", self.apt_origin_name())
    }
}

/// Returns patterns for the regular archives and the security archives of Debian or Ubuntu.
fn builtin_archive_patterns(id: &str) -> (&'static [&'static str], &'static [&'static str]) {
    match id {
        "debian" => (
            &["o=Debian,n=${codename}", "o=Debian,n=${codename}-updates"],
            &["o=Debian,n=${codename}-security", "o=Debian,n=${codename},l=Debian-Security"],
        ),
        "ubuntu" => (
            &[
                "o=Ubuntu,a=${codename}",
                "o=Ubuntu,a=${codename}-updates",
                // The origins of Pro's services are in ubuntu-pro-client's uaclient/entitlements.
                "o=UbuntuESM,a=${codename}-infra*-updates",
                "o=UbuntuESMApps,a=${codename}-apps*-updates",
                "o=UbuntuROSUpdates,n=${codename}*",
                "o=UbuntuCIS,n=${codename}*",
                "o=UbuntuCC,n=${codename}*",
                "o=Anbox,n=${codename}*",
            ],
            &[
                "o=Ubuntu,a=${codename}-security",
                "o=UbuntuESM,a=${codename}-infra*-security",
                "o=UbuntuESMApps,a=${codename}-apps*-security",
                "o=UbuntuROS,n=${codename}*",
                // The certified builds of FIPS packages and the real-time kernels get their fixes in no other archive.
                "o=UbuntuFIPS*,n=${codename}*",
                "o=UbuntuRealtimeKernel,n=${codename}*",
            ],
        ),
        _ => (&[], &[]),
    }
}

/// The archives that packages may come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedOrigins {
    /// The distribution's own release, updates and security archives.
    #[default]
    Distribution,
    /// The distribution's security archives.
    Security,
    /// All archives that apt is configured with.
    All,
    /// Archives that match any of these patterns.
    Patterns(Vec<String>),
}

/// Why [`AllowedOrigins`] cannot be resolved to patterns.
#[derive(Debug, thiserror::Error)]
pub enum AllowedOriginsError {
    /// os-release does not name the release.
    #[error(
        "cannot determine the distribution's release, because /etc/os-release has no VERSION_CODENAME: list \
            its archives in packages.origins (docs/packages.md)"
    )]
    NoCodename,
    /// lockkeeper has no built-in archive patterns for the distribution with this `ID`.
    #[error(
        "the archives of the distribution {0:?} are unknown: list them in packages.origins (docs/packages.md)"
    )]
    UnknownDistribution(String),
    /// A pattern is malformed.
    #[error(transparent)]
    Pattern(#[from] OriginPatternError),
}

impl AllowedOrigins {
    /// The keywords that `packages.origins` accepts, each with its value.
    pub const KEYWORDS: [(&'static str, Self); 3] =
        [("distribution", Self::Distribution), ("security", Self::Security), ("all", Self::All)];

    /// Parses a keyword that appears in a list of patterns. `all` is not valid there.
    #[must_use]
    pub fn from_list_keyword(text: &str) -> Option<Self> {
        let found = Self::KEYWORDS.into_iter().find(|(word, _)| *word == text);
        found.map(|(_, origins)| origins).filter(|origins| *origins != Self::All)
    }

    /// Returns the parsed patterns for the allowed archives, or `None` if all archives are allowed.
    ///
    /// # Errors
    /// If the distribution's archives are unknown, or a pattern is malformed.
    pub fn patterns(
        &self,
        distribution: &LinuxDistribution,
    ) -> Result<Option<Vec<OriginPattern>>, AllowedOriginsError> {
        let texts = self.pattern_strings(distribution)?;
        let patterns = texts.iter().flatten().map(|text| OriginPattern::parse(text));
        let patterns: Vec<OriginPattern> = patterns.collect::<Result<_, _>>()?;
        Ok(texts.is_some().then_some(patterns))
    }

    /// Returns the patterns for the allowed archives as an administrator would write them, or
    /// `None` if all archives are allowed.
    ///
    /// # Errors
    /// If the distribution's archives are unknown.
    pub fn pattern_strings(
        &self,
        distribution: &LinuxDistribution,
    ) -> Result<Option<Vec<String>>, AllowedOriginsError> {
        let (release, security) = distribution.archive_patterns();
        let texts: Vec<String> = match self {
            Self::All => return Ok(None),
            Self::Patterns(patterns) => {
                let each = patterns.iter().map(|text| match Self::from_list_keyword(text) {
                    Some(keyword) => {
                        keyword.pattern_strings(distribution).map(Option::unwrap_or_default)
                    }
                    None => Ok(vec![text.clone()]),
                });
                each.collect::<Result<Vec<_>, _>>()?.concat()
            }
            Self::Distribution | Self::Security if distribution.codename.is_empty() => {
                return Err(AllowedOriginsError::NoCodename);
            }
            Self::Distribution if !release.is_empty() => [release, security].concat(),
            Self::Security if !security.is_empty() => security,
            Self::Distribution | Self::Security => {
                return Err(AllowedOriginsError::UnknownDistribution(distribution.id.clone()));
            }
        };
        Ok(Some(texts))
    }
}
