//! Archives, by what they say of themselves, and the distribution whose they are.

use std::fmt;

use crate::glob::matches;

/// What a signed archive says of itself in its Release file, and where it is (`apt_preferences(5)`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Release {
    /// `o`: Origin (`Debian`).
    pub origin: String,
    /// `l`: Label (`Debian-Security`).
    pub label: String,
    /// `a`: Suite (`stable`).
    pub suite: String,
    /// `n`: Codename (`bookworm`).
    pub codename: String,
    /// `c`: component (`main`).
    pub component: String,
    /// Host it is fetched from; of a list of mirrors all, with spaces between them.
    pub site: String,
    /// What the addresses of its files begin with (`http://deb.example.com/debian`).
    pub base: String,
}

impl Release {
    /// Does a file lie below its address? Then how long that address is.
    pub(super) fn reach(&self, uri: &str) -> Option<usize> {
        let base = self.base.trim_end_matches('/');
        let rest = uri.strip_prefix(base).filter(|_| !base.is_empty())?;
        rest.starts_with('/').then_some(base.len())
    }
}

impl fmt::Display for Release {
    /// `o=Debian,n=bookworm,l=Debian`, as a pattern would be written.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [("o", &self.origin), ("n", &self.codename), ("l", &self.label)];
        let named = parts.iter().filter(|(_, value)| !value.is_empty());
        let named: Vec<_> = named.map(|(key, value)| format!("{key}={value}")).collect();
        let site = || format!("site={}", self.site);
        f.write_str(&if named.is_empty() { site() } else { named.join(",") })
    }
}

/// One field of a [`Release`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Origin,
    Label,
    Suite,
    Codename,
    Component,
    Site,
}

impl Field {
    /// By the names that apt's own patterns have, short and long.
    fn named(name: &str) -> Option<Self> {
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

    fn of(self, release: &Release) -> &str {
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

/// Archives by what they say of themselves: `o=Debian,n=${codename}-security`. Every part must
/// match; `*` stands for anything, `\\,` for a comma.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern(Vec<(Field, String)>);

/// Why a text is not a [`Pattern`].
#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    #[error("{0:?} has no \"=\"")]
    NoEqualsSign(String),
    #[error("{0:?} is none of o, l, a, n, c and site")]
    UnknownField(String),
    #[error("{0:?} has no value")]
    NoValue(String),
    #[error("{0} is neither ${{codename}} nor ${{distro_id}}")]
    UnknownVariable(String),
}

impl Pattern {
    /// Reads one.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let part = |part: &str| {
            let (key, glob) =
                part.split_once('=').ok_or_else(|| PatternError::NoEqualsSign(part.to_owned()))?;
            let field = Field::named(key.trim());
            let field = field.ok_or_else(|| PatternError::UnknownField(key.trim().to_owned()))?;
            let glob = glob.trim();
            if glob.is_empty() {
                return Err(PatternError::NoValue(part.to_owned()));
            }
            if let Some(unknown) = unknown_variable(glob) {
                return Err(PatternError::UnknownVariable(unknown));
            }
            Ok((field, glob.to_owned()))
        };
        // No name has a NUL.
        let text = text.replace("\\,", "\0");
        let parts = text.split(',').map(|text| part(&text.replace('\0', ",")));
        parts.collect::<Result<_, _>>().map(Self)
    }

    /// Whether an archive of `distribution` is meant.
    #[must_use]
    pub fn matches(&self, release: &Release, distribution: &Distribution) -> bool {
        let part = |(field, glob): &(Field, String)| {
            let glob = distribution.fill_in(glob);
            match field {
                // A list of mirrors has several.
                Field::Site => release.site.split(' ').any(|site| matches(&glob, site)),
                _ => matches(&glob, field.of(release)),
            }
        };
        self.0.iter().all(part)
    }
}

/// The first `${…}` that does not stand for anything.
fn unknown_variable(text: &str) -> Option<String> {
    let mut parts = text.split("${");
    parts.next();
    let names = parts.map(|part| part.split_once('}').map_or(part, |(name, _)| name));
    let mut unknown = names.filter(|name| !VARIABLES.contains(name));
    unknown.next().map(|name| format!("${{{name}}}"))
}

/// What may stand in a pattern; the last is unattended-upgrades' word for the first.
const VARIABLES: [&str; 3] = ["codename", "distro_id", "distro_codename"];

/// The distribution that runs (os-release(5)).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// `ID`: `debian`, `ubuntu`; empty when it is not known.
    pub id: String,
    /// `ID_LIKE`: those it is made from, each a word.
    pub like: String,
    /// `VERSION_CODENAME`: `bookworm`.
    pub codename: String,
    /// `VERSION_ID`: `12`; Debian's testing and unstable have none.
    pub version: String,
    /// `UBUNTU_CODENAME` or `DEBIAN_CODENAME`: the release it is made from.
    pub base: String,
}

impl Distribution {
    /// Reads an os-release file.
    #[must_use]
    pub fn parse(os_release: &str) -> Self {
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

    /// Is it this one, or made from it?
    #[must_use]
    pub fn is_like(&self, id: &str) -> bool {
        self.id == id || self.like.split_whitespace().any(|word| word == id)
    }

    /// Its name in Release files.
    fn origin(&self) -> &str {
        match self.id.as_str() {
            "debian" => "Debian",
            "ubuntu" => "Ubuntu",
            other => other,
        }
    }

    /// Its archives by patterns: first those of the release, then those of security updates. One that is made
    /// from another takes most from there, if it says from which release, and else has rebuilt everything.
    fn archives(&self) -> (Vec<String>, Vec<String>) {
        let of = |id: &str, codename: &str| {
            let fill = |patterns: &[&str]| -> Vec<String> {
                patterns.iter().map(|text| text.replace("${codename}", codename)).collect()
            };
            let (release, security) = known(id);
            (fill(release), fill(security))
        };
        let made_from = ["ubuntu", "debian"].into_iter().find(|id| self.is_like(id));
        let Some(made_from) = made_from else { return (Vec::new(), Vec::new()) };
        if ["ubuntu", "debian"].contains(&self.id.as_str()) {
            let (mut release, security) = of(&self.id, "${codename}");
            // Unstable has the os-release of testing, whose codename its archive does not have.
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
        let (release, security) =
            if self.base.is_empty() { (Vec::new(), Vec::new()) } else { of(made_from, &self.base) };
        (own.chain(release).collect(), security)
    }

    fn fill_in(&self, glob: &str) -> String {
        glob.replace("${distro_codename}", &self.codename)
            .replace("${codename}", &self.codename)
            .replace("${distro_id}", self.origin())
    }
}

/// The archives of those that others are made from: of the release, and of its security updates.
fn known(id: &str) -> (&'static [&'static str], &'static [&'static str]) {
    match id {
        "debian" => (
            &["o=Debian,n=${codename}", "o=Debian,n=${codename}-updates"],
            &["o=Debian,n=${codename}-security", "o=Debian,n=${codename},l=Debian-Security"],
        ),
        "ubuntu" => (
            &[
                "o=Ubuntu,a=${codename}",
                "o=Ubuntu,a=${codename}-updates",
                "o=UbuntuESM,a=${codename}-infra-updates",
                "o=UbuntuESMApps,a=${codename}-apps-updates",
            ],
            &[
                "o=Ubuntu,a=${codename}-security",
                "o=UbuntuESM,a=${codename}-infra-security",
                "o=UbuntuESMApps,a=${codename}-apps-security",
                // What they have is in no other archive as it was certified.
                "o=UbuntuFIPS*,n=${codename}*",
            ],
        ),
        _ => (&[], &[]),
    }
}

/// The archives that packages may come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Origins {
    /// The distribution's own: release, updates and security.
    #[default]
    Distribution,
    /// The distribution's security archives.
    Security,
    /// All that apt is told of.
    All,
    /// Those that match one of these.
    Patterns(Vec<String>),
}

/// Why [`Origins`] cannot be resolved to patterns.
#[derive(Debug, thiserror::Error)]
pub enum OriginsError {
    /// os-release does not name the release.
    #[error(
        "which release this is cannot be determined, since /etc/os-release has no VERSION_CODENAME: \
         name its archives in packages.origins (docs/packages.md)"
    )]
    NoCodename,
    /// We have no patterns for the distribution with this `ID`.
    #[error(
        "which archives are those of the distribution {0:?} is not known: name them in \
         packages.origins (docs/packages.md)"
    )]
    UnknownDistribution(String),
    /// A pattern is malformed.
    #[error(transparent)]
    Pattern(#[from] PatternError),
}

impl Origins {
    /// The word of those that have one.
    pub const WORDS: [(&'static str, Self); 3] =
        [("distribution", Self::Distribution), ("security", Self::Security), ("all", Self::All)];

    /// What `text` stands for in a list of patterns, if it is a word.
    #[must_use]
    pub fn in_list(text: &str) -> Option<Self> {
        let found = Self::WORDS.into_iter().find(|(word, _)| *word == text);
        found.map(|(_, origins)| origins).filter(|origins| *origins != Self::All)
    }

    /// The patterns meant; `None` for everything.
    ///
    /// # Errors
    /// When it is not known which archives are those of this distribution.
    pub(super) fn patterns(
        &self,
        distribution: &Distribution,
    ) -> Result<Option<Vec<Pattern>>, OriginsError> {
        let texts = self.texts(distribution)?;
        let patterns = texts.iter().flatten().map(|text| Pattern::parse(text));
        let patterns: Vec<Pattern> = patterns.collect::<Result<_, _>>()?;
        Ok(texts.is_some().then_some(patterns))
    }

    /// The same as an admin would write them.
    ///
    /// # Errors
    /// When it is not known which archives are those of this distribution.
    pub fn texts(&self, distribution: &Distribution) -> Result<Option<Vec<String>>, OriginsError> {
        let (release, security) = distribution.archives();
        let texts: Vec<String> = match self {
            Self::All => return Ok(None),
            Self::Patterns(patterns) => {
                let each = patterns.iter().map(|text| match Self::in_list(text) {
                    Some(word) => word.texts(distribution).map(Option::unwrap_or_default),
                    None => Ok(vec![text.clone()]),
                });
                each.collect::<Result<Vec<_>, _>>()?.concat()
            }
            Self::Distribution | Self::Security if distribution.codename.is_empty() => {
                return Err(OriginsError::NoCodename);
            }
            Self::Distribution if !release.is_empty() => [release, security].concat(),
            Self::Security if !security.is_empty() => security,
            Self::Distribution | Self::Security => {
                return Err(OriginsError::UnknownDistribution(distribution.id.clone()));
            }
        };
        Ok(Some(texts))
    }
}
