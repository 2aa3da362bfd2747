//! Chooses the packages of a release for one system: the newest versions of the wanted packages and of their
//! dependencies, without the versions that are left out and those that cannot go without them.
//!
//! apt cannot do this, because a fleet's packages conflict with each other, as two mail servers do. Each node's
//! apt resolves its own upgrade within the set.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use lockkeeper_core::packages::{deb_version::compare_deb_versions, version::NamedVersion};
use lockkeeper_releases::package_index::IndexEntry;

use crate::{
    followers::{Follower, System, plain_packages},
    relations::{Relation, parse_relations},
};

const DEPENDS: [&str; 2] = ["Pre-Depends", "Depends"];

/// A package's name and architecture. One for `all` has the system's architecture.
pub type PackageKey<'a> = (&'a str, &'a str);
/// The packages that a release is to cover, each with the lowest version that a machine has.
pub type Wanted<'a> = BTreeMap<PackageKey<'a>, Option<&'a str>>;
/// Versions of source or binary packages that are not released, each with the reason.
pub type LeftOut = BTreeMap<NamedVersion, String>;

/// Returns the packages that `followers` have, for each of their systems.
#[must_use]
pub fn installed_packages<'a>(followers: &'a [Follower<'_>]) -> BTreeMap<System, Wanted<'a>> {
    let mut parts: BTreeMap<&System, BTreeSet<&str>> = BTreeMap::new();
    for (follower, system) in followers.iter().filter_map(|one| Some((one, one.system.as_ref()?))) {
        parts.entry(system).or_default().extend(&follower.inventory);
    }
    let wanted_for = |(system, parts): (&'a System, BTreeSet<&'a str>)| {
        let mut wanted = Wanted::new();
        for (name, arch, version) in parts.into_iter().flat_map(plain_packages) {
            let lowest = wanted.entry(package_key(name, arch, &system.arch)).or_default();
            if lowest.is_none_or(|lowest| compare_deb_versions(version, lowest).is_lt()) {
                *lowest = Some(version);
            }
        }
        (system.clone(), wanted)
    };
    parts.into_iter().map(wanted_for).collect()
}

#[must_use]
pub fn package_key<'a>(name: &'a str, arch: &'a str, native: &'a str) -> PackageKey<'a> {
    (name, if arch == "all" { native } else { arch })
}

/// All versions that a release for one system may have.
#[derive(Debug)]
pub struct Supply<'a> {
    native: &'a str,
    wanted: Wanted<'a>,
    /// The newest first.
    versions: BTreeMap<PackageKey<'a>, Vec<IndexEntry<'a>>>,
    providers: OnceCell<BTreeMap<&'a str, BTreeSet<PackageKey<'a>>>>,
}

#[derive(Debug, Default)]
pub struct Composition<'a> {
    pub set: Vec<IndexEntry<'a>>,
    /// The sources that have a newer version than the set, with the reason for each.
    pub held: LeftOut,
}

/// One attempt at a set.
struct Draft<'s, 'a> {
    supply: &'s Supply<'a>,
    left_out: &'s LeftOut,
    /// `None` for a package of which all versions are left out.
    chosen: BTreeMap<PackageKey<'a>, Option<IndexEntry<'a>>>,
    /// The versions of each virtual package that the chosen ones provide.
    provided: BTreeMap<&'a str, Vec<Option<&'a str>>>,
}

impl<'a> Supply<'a> {
    /// Takes the versions that the archives `offer`, each with its archive's pin priority, and those of `earlier`
    /// releases. As in apt, only the archives with the highest priority for a package count.
    pub fn new(
        native: &'a str,
        wanted: Wanted<'a>,
        offered: impl Iterator<Item = (i32, IndexEntry<'a>)>,
        earlier: impl Iterator<Item = IndexEntry<'a>>,
    ) -> Self {
        let mut by_priority: BTreeMap<_, (i32, Vec<_>)> = BTreeMap::new();
        for (priority, entry) in offered {
            let best = by_priority.entry(package_key(entry.name, entry.arch, native)).or_default();
            if priority > best.0 {
                *best = (priority, vec![entry]);
            } else if priority == best.0 {
                best.1.push(entry);
            }
        }
        let mut versions: BTreeMap<_, _> =
            by_priority.into_iter().map(|(key, (_, all))| (key, all)).collect();
        for entry in earlier {
            versions.entry(package_key(entry.name, entry.arch, native)).or_default().push(entry);
        }
        for all in versions.values_mut() {
            // A fix is often in two archives, and only the security archive's index labels it for the nodes.
            all.sort_by(|one, other| {
                let newer = compare_deb_versions(other.version, one.version);
                newer.then(other.is_security.cmp(&one.is_security))
            });
            all.dedup_by_key(|entry| entry.version);
        }
        Self { native, wanted, versions, providers: OnceCell::new() }
    }

    /// Returns the packages that provide each virtual one. Few releases need this.
    fn providers(&self) -> &BTreeMap<&'a str, BTreeSet<PackageKey<'a>>> {
        self.providers.get_or_init(|| {
            let mut providers: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
            for (key, all) in &self.versions {
                for provided in
                    all.iter().flat_map(|entry| relations(entry, &["Provides"])).flatten()
                {
                    providers.entry(provided.name).or_default().insert(*key);
                }
            }
            providers
        })
    }

    /// Returns whether any version of a package is known.
    #[must_use]
    pub fn has(&self, key: PackageKey<'_>) -> bool {
        self.versions.contains_key(&key)
    }

    /// Adds the sources of the binary packages in `left_out`, because the packages of one source go together.
    fn with_sources(&self, left_out: &LeftOut) -> LeftOut {
        let mut all = left_out.clone();
        for (named, why) in left_out {
            let versions = self.versions.iter().filter(|((name, _), _)| *name == named.name);
            let entries = versions.flat_map(|(_, entries)| entries);
            all.extend(
                entries
                    .filter(|entry| entry.binary() == *named)
                    .map(|entry| (entry.source(), why.clone())),
            );
        }
        all
    }

    #[must_use]
    pub fn compose(&self, left_out: &LeftOut) -> Composition<'a> {
        let mut left_out = self.with_sources(left_out);
        loop {
            let draft = Draft::new(self, &left_out);
            let dependents = draft.find_dependents_of_held();
            if dependents.is_empty() {
                return draft.into_composition();
            }
            left_out.extend(dependents);
        }
    }
}

fn relations<'a>(entry: &IndexEntry<'a>, fields: &[&str]) -> Vec<Vec<Relation<'a>>> {
    fields.iter().filter_map(|name| entry.field(name)).flat_map(parse_relations).collect()
}

fn provides(entry: &IndexEntry<'_>, wanted: &Relation<'_>) -> bool {
    let is_it = |one: &Relation<'_>| {
        one.name == wanted.name && wanted.accepts(one.limit.map(|(_, version)| version))
    };
    relations(entry, &["Provides"]).iter().flatten().any(is_it)
}

impl<'s, 'a> Draft<'s, 'a> {
    /// Chooses the wanted packages, and then whatever the chosen ones need.
    fn new(supply: &'s Supply<'a>, left_out: &'s LeftOut) -> Self {
        let mut draft =
            Self { supply, left_out, chosen: BTreeMap::new(), provided: BTreeMap::new() };
        let mut open: Vec<_> = supply.wanted.keys().filter_map(|key| draft.choose(*key)).collect();
        while let Some(entry) = open.pop() {
            for clause in relations(&entry, &DEPENDS) {
                if !clause.iter().any(|relation| draft.is_met(&entry, relation)) {
                    let key =
                        clause.iter().find_map(|relation| draft.find_package_for(&entry, relation));
                    open.extend(key.and_then(|key| draft.choose(key)));
                }
            }
        }
        draft
    }

    fn reason_to_leave_out(&self, entry: &IndexEntry<'_>) -> Option<&'s str> {
        let listed = self.left_out.get(&entry.source());
        let is_phased = entry.field("Phased-Update-Percentage").is_some_and(|share| share != "100");
        listed
            .map(String::as_str)
            .or((is_phased && !entry.is_security).then_some("its archive is still phasing it in"))
    }

    fn best_version(&self, key: PackageKey<'a>) -> Option<&'s IndexEntry<'a>> {
        self.supply
            .versions
            .get(&key)?
            .iter()
            .find(|entry| self.reason_to_leave_out(entry).is_none())
    }

    fn choose(&mut self, key: PackageKey<'a>) -> Option<IndexEntry<'a>> {
        let entry = self.best_version(key).copied();
        self.chosen.insert(key, entry);
        for relation in relations(entry.as_ref()?, &["Provides"]).into_iter().flatten() {
            self.provided
                .entry(relation.name)
                .or_default()
                .push(relation.limit.map(|(_, version)| version));
        }
        entry
    }

    /// Returns the package that `name` means in a relation of `of`.
    fn key_of(&self, of: &IndexEntry<'a>, name: &'a str) -> PackageKey<'a> {
        let own = package_key(name, of.arch, self.supply.native);
        let is_for_all = |key| {
            self.best_version(key).is_some_and(|entry| entry.field("Multi-Arch") == Some("foreign"))
        };
        let native = (name, self.supply.native);
        if own != native && self.supply.has(own) && !is_for_all(native) { own } else { native }
    }

    /// Returns the version that machines have after the release: the chosen one, or else their own.
    fn version_after(&self, key: PackageKey<'a>) -> Option<&'a str> {
        let chosen = self.chosen.get(&key)?.map(|entry| entry.version);
        chosen.or_else(|| *self.supply.wanted.get(&key)?)
    }

    fn is_met(&self, of: &IndexEntry<'a>, relation: &Relation<'a>) -> bool {
        let real = self.version_after(self.key_of(of, relation.name)).map(Some);
        let virtuals = self.provided.get(relation.name).into_iter().flatten().copied();
        real.into_iter().chain(virtuals).any(|version| relation.accepts(version))
    }

    /// Returns a package that is not chosen yet, and that would meet `relation`.
    fn find_package_for(
        &self,
        of: &IndexEntry<'a>,
        relation: &Relation<'a>,
    ) -> Option<PackageKey<'a>> {
        let key = self.key_of(of, relation.name);
        if self.supply.has(key) {
            let fits =
                self.best_version(key).is_some_and(|entry| relation.accepts(Some(entry.version)));
            return (fits && !self.chosen.contains_key(&key)).then_some(key);
        }
        let providers = self.supply.providers().get(relation.name)?.iter().copied();
        providers
            .filter(|other| other.1 == key.1 && !self.chosen.contains_key(other))
            .find(|other| self.best_version(*other).is_some_and(|entry| provides(entry, relation)))
    }

    /// Returns the newest version of a package, and why it is left out, if it is.
    fn held_version(&self, key: PackageKey<'a>) -> Option<(&'s IndexEntry<'a>, &'s str)> {
        let newest = self.supply.versions.get(&key)?.first()?;
        Some((newest, self.reason_to_leave_out(newest)?))
    }

    /// Returns the chosen versions that nodes could not install beside a package that stays behind.
    fn find_dependents_of_held(&self) -> LeftOut {
        let mut found = LeftOut::new();
        let mut wait_for = |entry: &IndexEntry<'_>, held: &IndexEntry<'_>| {
            found.insert(entry.source(), format!("it cannot go without {}", held.source()));
        };
        let held: Vec<_> = self
            .chosen
            .keys()
            .filter_map(|key| self.held_version(*key))
            .map(|(held, _)| held)
            .collect();
        for (key, entry) in
            self.chosen.iter().filter_map(|(key, entry)| Some((key, entry.as_ref()?)))
        {
            let mut unmet = relations(entry, &DEPENDS);
            unmet.retain(|clause| !clause.iter().any(|relation| self.is_met(entry, relation)));
            for relation in unmet.iter().flatten() {
                let other = self.key_of(entry, relation.name);
                let is_older = |version: &IndexEntry<'_>| {
                    relation.accepts(Some(version.version))
                        && self.version_after(other).is_some_and(|chosen| {
                            compare_deb_versions(version.version, chosen).is_lt()
                        })
                };
                if let Some((own, _)) = self.held_version(*key)
                    && let Some(Some(too_new)) = self.chosen.get(&other)
                    && self.supply.versions.get(&other).is_some_and(|all| all.iter().any(is_older))
                {
                    wait_for(too_new, own);
                } else if let Some((needed, _)) = self.held_version(other) {
                    wait_for(entry, needed);
                } else if let Some(provider) = held.iter().find(|held| provides(held, relation)) {
                    wait_for(entry, provider);
                }
            }
            for relation in relations(entry, &["Breaks", "Conflicts"]).iter().flatten() {
                let other = self.key_of(entry, relation.name);
                if let Some((repaired, _)) = self.held_version(other)
                    && !relation.accepts(Some(repaired.version))
                    && relation.accepts(self.version_after(other))
                {
                    wait_for(entry, repaired);
                }
            }
        }
        found
    }

    fn into_composition(self) -> Composition<'a> {
        let held = self.chosen.keys().filter_map(|key| self.held_version(*key));
        Composition {
            held: held.map(|(entry, why)| (entry.source(), why.to_owned())).collect(),
            set: self.chosen.values().flatten().copied().collect(),
        }
    }
}
