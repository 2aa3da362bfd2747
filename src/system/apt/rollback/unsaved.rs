//! Finds the packages that a rollback must leave at their new versions. A package whose previous
//! version could not be saved stays, and so does every package whose rollback would then break a
//! dependency.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use lockkeeper_core::packages::deb_version;

use crate::control;

/// The `dpkg-query -f` format for stanzas with all fields that [`find_packages_excluded_from_rollback`] needs.
pub(super) const DPKG_RELATIONS_QUERY_FORMAT: &str = "Package: ${Package}\nState: ${db:Status-Status}\nVersion: ${Version}\n\
     Provides: ${Provides}\nPre-Depends: ${Pre-Depends}\nDepends: ${Depends}\nBreaks: ${Breaks}\n\
     Conflicts: ${Conflicts}\n\n";

/// Extends `unsaved` by the packages of `plan` that cannot be rolled back without them. `now` holds
/// the stanzas of the installed packages, and `previous` those of the saved packages.
pub(super) fn find_packages_excluded_from_rollback(
    plan: &BTreeSet<&str>,
    mut unsaved: BTreeSet<String>,
    now: &str,
    previous: &str,
) -> BTreeSet<String> {
    let is_absent = |stanza: &str| {
        matches!(stanza_field_value(stanza, "State"), "config-files" | "not-installed")
    };
    let now: Vec<&str> = control::stanzas(now).filter(|stanza| !is_absent(stanza)).collect();
    let previous: Vec<&str> = control::stanzas(previous).collect();
    let any_version = PackageProviders::from_stanzas(now.iter().chain(&previous).copied());
    loop {
        let is_rolled_back = |name: &str| plan.contains(name) && !unsaved.contains(name);
        let result = (now
            .iter()
            .filter(|stanza| !is_rolled_back(stanza_field_value(stanza, "Package"))))
        .chain(
            previous.iter().filter(|stanza| is_rolled_back(stanza_field_value(stanza, "Package"))),
        )
        .copied();
        let providers = PackageProviders::from_stanzas(result.clone());
        let mut more = BTreeSet::new();
        for stanza in result {
            let owner = stanza_field_value(stanza, "Package");
            for relation in providers.violated_relations(stanza) {
                if is_rolled_back(owner) {
                    more.insert(owner);
                } else {
                    let named = control::dependency_package_names(relation)
                        .flat_map(|name| any_version.find_providers(name, None));
                    more.extend(named.filter(|name| is_rolled_back(name)));
                }
            }
        }
        if more.is_empty() {
            return unsaved;
        }
        unsaved.extend(more.into_iter().map(str::to_owned));
    }
}

fn stanza_field_value<'a>(stanza: &'a str, name: &str) -> &'a str {
    control::stanza_field(stanza, name).unwrap_or_default()
}

/// Extracts the operator and the version from a relation such as `name (>= 1.0)`.
fn parse_version_constraint(relation: &str) -> Option<(&str, &str)> {
    let inside = relation.split_once('(')?.1.split_once(')')?.0.trim();
    let version = inside.trim_start_matches(['<', '=', '>']);
    Some((&inside[..inside.len() - version.len()], version.trim()))
}

/// Maps each real or virtual package name to the packages that provide it, each with the provided
/// version.
struct PackageProviders<'a>(BTreeMap<&'a str, Vec<(&'a str, Option<&'a str>)>>);

impl<'a> PackageProviders<'a> {
    fn from_stanzas(stanzas: impl Iterator<Item = &'a str>) -> Self {
        let mut providers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for stanza in stanzas {
            let package = stanza_field_value(stanza, "Package");
            providers
                .entry(package)
                .or_default()
                .push((package, Some(stanza_field_value(stanza, "Version"))));
            for provided in stanza_field_value(stanza, "Provides").split(',') {
                for name in control::dependency_package_names(provided) {
                    providers.entry(name).or_default().push((
                        package,
                        parse_version_constraint(provided).map(|(_, version)| version),
                    ));
                }
            }
        }
        Self(providers)
    }

    fn find_providers(&self, name: &str, constraint: Option<(&str, &str)>) -> Vec<&'a str> {
        let is_met = |version: Option<&str>| {
            let Some((operator, limit)) = constraint else { return true };
            version.is_some_and(|version| match deb_version::compare_deb_versions(version, limit) {
                Ordering::Less => operator.contains('<'),
                Ordering::Equal => operator.contains('='),
                Ordering::Greater => operator.contains('>'),
            })
        };
        let providers = self.0.get(name).into_iter().flatten();
        providers.filter(|(_, version)| is_met(*version)).map(|(package, _)| *package).collect()
    }

    /// Returns a package's unmet dependencies and active conflicts.
    fn violated_relations<'s>(&self, stanza: &'s str) -> Vec<&'s str> {
        let matching = |relation: &str| -> Vec<&str> {
            let providers_of = |alternative| {
                control::dependency_package_names(alternative).flat_map(move |name| {
                    self.find_providers(name, parse_version_constraint(alternative))
                })
            };
            relation.split('|').flat_map(providers_of).collect()
        };
        let relations = |fields: [&'static str; 2]| {
            let all =
                fields.into_iter().flat_map(|name| stanza_field_value(stanza, name).split(','));
            all.filter(|relation| !relation.trim().is_empty())
        };
        let unmet =
            relations(["Pre-Depends", "Depends"]).filter(|relation| matching(relation).is_empty());
        let is_other = |package: &&str| *package != stanza_field_value(stanza, "Package");
        let conflicting = relations(["Breaks", "Conflicts"])
            .filter(|relation| matching(relation).iter().any(is_other));
        unmet.chain(conflicting).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packages_tied_to_an_unsaved_package_are_retained() {
        // Columns: the relations of the new `a` (which is unsaved), of the new `b` and of the
        // previous `b`, then the packages expected to stay.
        for (new_a, new_b, old_b, expected) in [
            ("", "", "", "a"),
            ("Depends: b (>= 1)", "", "", "a"),
            ("Depends: b (>= 2)", "", "", "a b"),
            ("Depends: x | b:any (>> 1)", "Pre-Depends: new", "", "a b new"),
            ("", "", "Depends: a (= 1)", "a b"),
            ("Breaks: b (<< 2)", "", "", "a b"),
            ("", "", "Conflicts: a (>= 2)", "a b"),
            ("Depends: abi-2", "Provides: abi-2", "Provides: abi-1", "a b"),
            ("Depends: abi (>= 1)", "Provides: abi (= 2)", "Provides: abi (= 1)", "a"),
            ("", "", "Provides: mta\nConflicts: mta", "a"),
        ] {
            let stanza =
                |name, version, more| format!("Package: {name}\nVersion: {version}\n{more}\n\n");
            let now = [stanza("a", 2, new_a), stanza("b", 2, new_b), stanza("new", 2, "")].concat();
            let plan = BTreeSet::from(["a", "b", "new"]);
            let found = find_packages_excluded_from_rollback(
                &plan,
                BTreeSet::from(["a".to_owned()]),
                &now,
                &stanza("b", 1, old_b),
            );
            assert_eq!(Vec::from_iter(found).join(" "), expected, "{new_a} / {new_b} / {old_b}");
        }
    }
}
