//! Is this machine in the middle of an upgrade to another release of its distribution?
//!
//! The sources are changed first, os-release by one of the first packages; whoever stops there has half
//! of each release. So what was there at the last look is remembered, and what takes its place is
//! installed when somebody says that the upgrade is done, or when nothing of it is left to do.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Distribution, Release, code::Code, objection::Objection};

/// Schema of [`Memory`].
pub const SCHEMA: u32 = 1;
/// apt upgrades by itself from archives of this priority on.
const AUTOMATIC: i32 = 101;
/// With fewer packages than this their versions tell nothing.
const ENOUGH: usize = 50;
/// One package in so many is of another release: a stable one changes far fewer in all its life.
const MANY: usize = 4;

/// An archive as apt knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// What it says of itself.
    pub release: Release,
    /// `v`: Version (`12.4`); testing and unstable have none.
    pub version: String,
    /// What apt gives its versions.
    pub priority: i32,
}

/// What the executor remembers. Durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    schema: u32,
    /// The codename in os-release.
    codename: String,
    /// os-release had no version: testing or unstable, which is another release by and by.
    #[serde(default)]
    rolls: bool,
    /// The releases of the distribution that packages came from.
    releases: BTreeSet<String>,
    /// What is under way since.
    #[serde(default)]
    upgrade: Option<Upgrade>,
    /// Who said last that an upgrade was done.
    #[serde(default)]
    confirmed: Option<Confirmed>,
}

/// An upgrade that was begun, and that nobody has said to be done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The release that was there; empty when nobody has seen it.
    pub from: String,
    /// Those that take its place, mostly one.
    pub to: BTreeSet<String>,
    /// The codename that os-release had; empty when nobody has seen it.
    #[serde(default)]
    pub home: String,
    /// No source has the release that runs here any more, and nothing is upgraded yet.
    #[serde(default)]
    pub stranded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Confirmed {
    release: String,
    by: String,
    at: Timestamp,
}

/// Of how many installed packages the archives of the new release have which version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ages {
    /// The one that is installed.
    pub current: usize,
    /// Only a newer one.
    pub older: usize,
    /// Among those: another one of the program itself, not only of its package.
    pub outdated: usize,
}

impl Ages {
    /// Counts a package that has a newer version there.
    pub fn add_older(&mut self, installed: &str, newer: &str) {
        self.older += 1;
        self.outdated += usize::from(program(installed) != program(newer));
    }
}

/// `1:9.18.28+dfsg-1~deb12u2` → `9.18.28`
fn program(version: &str) -> &str {
    let version = version.split_once(':').map_or(version, |(_, rest)| rest);
    let upstream = version.rsplit_once('-').map_or(version, |(upstream, _)| upstream);
    let upstream = upstream.split(['+', '~']).next().unwrap_or(upstream);
    upstream.split("ubuntu").next().unwrap_or(upstream)
}

/// `bookworm-security` → `bookworm`
fn plain(codename: &str) -> &str {
    codename.split(['-', '/']).next().unwrap_or(codename)
}

/// `12.4` → 12, 4
fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|part| part.split('-').next()?.parse().ok()).collect()
}

/// What os-release and the sources say, beside what is remembered.
#[derive(Debug)]
pub struct Look {
    before: Option<Memory>,
    now: Memory,
    /// The releases in question; none when everything is as it was.
    to: BTreeSet<String>,
    /// They were not there before. Otherwise only the packages can tell.
    is_news: bool,
}

impl Look {
    /// Compares.
    #[must_use]
    pub fn new(before: Option<Memory>, distribution: &Distribution, sources: &[Source]) -> Self {
        let codename = plain(&distribution.codename).to_owned();
        let rolls = distribution.version.is_empty();
        let home = before.as_ref().map_or(&codename, |memory| &memory.codename);
        let known =
            before.as_ref().map(|memory| &memory.releases).filter(|known| !known.is_empty());
        let is_known = |source: &Source| {
            let release = plain(&source.release.codename);
            match known {
                Some(known) => known.contains(release),
                None => distribution.expects(&source.release, home).is_none_or(|it| it == release),
            }
        };
        let release = |source: &Source| plain(&source.release.codename).to_owned();
        let own: Vec<&Source> = sources
            .iter()
            .filter(|source| distribution.is_base(&source.release) && !release(source).is_empty())
            .collect();
        let best = |of: &dyn Fn(&Source) -> bool| {
            own.iter().filter(|source| of(source)).map(|source| source.priority).max()
        };
        let at_home = own.iter().any(|source| release(source) == codename);
        let is_chosen = |source: &Source| {
            let same = |other: &Source| release(other) == release(source);
            let known =
                |other: &Source| is_known(other) && other.release.origin == source.release.origin;
            // Who gives another release less priority than his own wants some packages of it.
            best(&same) >= best(&known).max(Some(AUTOMATIC))
                && !(at_home && distribution.is_newer_than(source))
        };
        let offered: BTreeSet<(String, bool)> = own
            .iter()
            .filter(|source| is_known(source) || is_chosen(source))
            .map(|source| (release(source), is_known(source)))
            .collect();
        let mut to: BTreeSet<String> = offered
            .iter()
            .filter(|(_, known)| !known)
            .map(|(release, _)| release.clone())
            .collect();
        let releases: BTreeSet<String> = offered.into_iter().map(|(release, _)| release).collect();
        if *home != codename && !known.is_some_and(|known| known.contains(&codename)) {
            to.insert(codename.clone());
        }
        to.remove("");
        if rolls && before.as_ref().is_none_or(|memory| memory.rolls) {
            to.clear();
        }
        let is_news = !to.is_empty();
        if known.is_none() && !is_news && !rolls {
            to.clone_from(&releases);
        }
        let releases = match known {
            Some(known) if releases.is_empty() => known.clone(),
            _ => releases,
        };
        let now = Memory { schema: SCHEMA, codename, rolls, releases, ..Memory::default() };
        Self { before, now, to, is_news }
    }

    /// The releases that the installed packages have to be compared with; `None` when that is not needed.
    #[must_use]
    pub fn in_question(&self) -> Option<&BTreeSet<String>> {
        (!self.to.is_empty()).then_some(&self.to)
    }

    /// What is to be remembered now. `ages`: by the releases [in question](Self::in_question);
    /// `unfinished`: dpkg has something left to do.
    #[must_use]
    pub fn judge(self, ages: Ages, unfinished: bool) -> Memory {
        let Self { before, now, to, is_news } = self;
        let under_way = if is_news {
            // Where nothing is left of the old release there is nothing to wait for.
            ages.current == 0 || ages.older > 0 || unfinished
        } else {
            !to.is_empty()
                && ages.current + ages.older >= ENOUGH
                && ages.outdated * MANY >= ages.current + ages.older
        };
        let confirmed = before.as_ref().and_then(|memory| memory.confirmed.clone());
        if !under_way {
            return Memory { confirmed, ..now };
        }
        let home = match &before {
            Some(memory) => memory.codename.clone(),
            None if is_news => now.codename.clone(),
            None => String::new(),
        };
        // A distribution that is made from another one has a codename of its own.
        let known = before.as_ref().map(|memory| &memory.releases).filter(|it| !it.contains(&home));
        let gone = known.and_then(|known| known.difference(&now.releases).next());
        let from = gone.unwrap_or(&home).clone();
        let stranded = from == now.codename && !now.releases.contains(&from);
        let upgrade = Some(Upgrade { from, to, home, stranded });
        match before {
            Some(memory) => Memory { upgrade, ..memory },
            // What it was before is not known, and must not be taken for known the next time.
            None if is_news => Memory { releases: BTreeSet::new(), upgrade, ..now },
            None => Memory { codename: String::new(), releases: BTreeSet::new(), upgrade, ..now },
        }
    }
}

/// Why an upgrade cannot be confirmed as done.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfirmError {
    /// No upgrade to this release is under way.
    #[error("no upgrade to {0} is known")]
    Unknown(String),
    /// Only the sources have changed.
    #[error(
        "this machine still is {from} (/etc/os-release): upgrade it to {to} first, or name {from} in \
         the sources again"
    )]
    NotBegun {
        /// The release that runs.
        from: String,
        /// The release that was to be confirmed.
        to: String,
    },
}

impl Memory {
    /// The upgrade that is under way.
    #[must_use]
    pub fn upgrade(&self) -> Option<&Upgrade> {
        self.upgrade.as_ref()
    }

    /// The releases that are this machine's own.
    #[must_use]
    pub fn releases(&self) -> &BTreeSet<String> {
        &self.releases
    }

    /// Somebody says that the upgrade to a release is done; whether that is news.
    ///
    /// # Errors
    /// When there is none, or it has not even begun.
    pub fn confirm(
        &mut self,
        release: &str,
        by: &str,
        at: Timestamp,
        distribution: &Distribution,
    ) -> Result<bool, ConfirmError> {
        let Some(upgrade) = self.upgrade.as_ref().filter(|it| it.to.contains(release)) else {
            let known = self.releases.contains(release);
            return if known { Ok(false) } else { Err(ConfirmError::Unknown(release.to_owned())) };
        };
        let codename = plain(&distribution.codename);
        if codename == upgrade.from {
            return Err(ConfirmError::NotBegun {
                from: upgrade.from.clone(),
                to: release.to_owned(),
            });
        }
        self.releases.extend(upgrade.to.iter().cloned());
        codename.clone_into(&mut self.codename);
        self.rolls = distribution.version.is_empty();
        self.upgrade = None;
        self.confirmed = Some(Confirmed { release: release.to_owned(), by: by.to_owned(), at });
        Ok(true)
    }
}

impl Upgrade {
    /// Is it an archive of the new release, the distribution's or one that somebody else makes for it?
    #[must_use]
    pub fn brings(&self, release: &Release) -> bool {
        [&release.codename, &release.suite].iter().any(|name| self.to.contains(plain(name)))
    }

    /// Why nothing of it is installed.
    #[must_use]
    pub fn objection(&self) -> Objection {
        let Self { from, to, stranded, .. } = self;
        let to = to.iter().map(String::as_str).collect::<Vec<_>>();
        let confirm = format!("`rebootctl allow {}`", to.first().unwrap_or(&""));
        let to = to.join(" and ");
        let text = if *stranded {
            format!(
                "the sources name {to} and no longer {from}, which runs here: no update comes any more, \
                 not even for security; upgrade the machine and say so ({confirm}), or name {from} again"
            )
        } else {
            let from = if from.is_empty() { String::new() } else { format!(" from {from}") };
            format!(
                "this machine is in the middle of an upgrade{from} to {to}: nothing of {to} is installed \
                 until somebody says that it is done ({confirm})"
            )
        };
        Objection::new(Code::NewRelease, text)
    }
}

impl Distribution {
    /// Is it an archive of the distribution itself, or of one that it is made from?
    fn is_base(&self, release: &Release) -> bool {
        let same = |name: &str| name.eq_ignore_ascii_case(&release.origin);
        !release.origin.is_empty() && (same(&self.id) || self.like.split_whitespace().any(same))
    }

    /// The release that an archive should be of, if os-release says so.
    fn expects<'a>(&'a self, release: &Release, home: &'a str) -> Option<&'a str> {
        let own = self.id.eq_ignore_ascii_case(&release.origin);
        Some(if own { home } else { plain(&self.base) }).filter(|name| !name.is_empty())
    }

    /// Is it an archive of an earlier release of this very distribution? One that was forgotten in the
    /// sources does no harm.
    fn is_newer_than(&self, source: &Source) -> bool {
        let (own, other) = (numbers(&self.version), numbers(&source.version));
        let is_own = self.id.eq_ignore_ascii_case(&source.release.origin);
        is_own && !other.is_empty() && own > other
    }
}

#[cfg(test)]
mod tests;
