//! Parses the relations between packages, such as `Depends` (Debian Policy, chapter 7).

use std::cmp::Ordering;

use lockkeeper_core::packages::deb_version::compare_deb_versions;

/// One package in a relation, with the versions that count: `libc6 (>= 2.36)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relation<'a> {
    /// Without an architecture.
    pub name: &'a str,
    /// The operator and the version.
    pub limit: Option<(&'a str, &'a str)>,
}

/// Returns the clauses of a field, each with its alternatives.
pub fn parse_relations(field: &str) -> impl Iterator<Item = Vec<Relation<'_>>> {
    let clauses =
        field.split(',').map(|clause| clause.split('|').filter_map(parse_relation).collect());
    clauses.filter(|clause: &Vec<_>| !clause.is_empty())
}

fn parse_relation(text: &str) -> Option<Relation<'_>> {
    let (name, limit) = text.split_once('(').unwrap_or((text, ""));
    let name = name.split_whitespace().next()?.split(':').next().filter(|name| !name.is_empty())?;
    let limit = limit.split(')').next().unwrap_or_default().trim();
    let version = limit.trim_start_matches(['<', '=', '>']);
    let operator = &limit[..limit.len() - version.len()];
    Some(Relation { name, limit: (!operator.is_empty()).then(|| (operator, version.trim())) })
}

impl Relation<'_> {
    /// Returns whether `version` counts. A virtual package may have none.
    #[must_use]
    pub fn accepts(&self, version: Option<&str>) -> bool {
        let Some((operator, limit)) = self.limit else { return true };
        version.is_some_and(|version| match compare_deb_versions(version, limit) {
            Ordering::Less => operator.starts_with('<'),
            Ordering::Equal => !["<<", ">>"].contains(&operator),
            Ordering::Greater => operator.starts_with('>'),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn operators_compare_as_in_dpkg() {
        for (operator, accepted) in
            [("<<", "1"), ("<=", "12"), ("=", "2"), (">=", "23"), (">>", "3")]
        {
            let relation = Relation { name: "a", limit: Some((operator, "2")) };
            let found =
                ["1", "2", "3"].into_iter().filter(|version| relation.accepts(Some(version)));
            assert_eq!(found.collect::<String>(), accepted, "{operator}");
            assert!(!relation.accepts(None));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(42), ..ProptestConfig::default() })]

        #[test]
        fn spacing_and_architectures_do_not_change_a_relation(
            name in "[a-z][a-z0-9.+-]{1,9}",
            arch in "(:any|:i386)?",
            gap in "( |\n |)",
            operator in "<<|<=|=|>=|>>",
            version in "([0-9]:)?[0-9][a-z0-9.+~-]{0,9}",
        ) {
            let field = format!("first,{gap}{name}{arch}{gap}({operator}{gap}{version}){gap}|{gap}other,");
            let plain = |name| Relation { name, limit: None };
            let limited = Relation { name: &name, limit: Some((&operator, &version)) };
            let expected = [vec![plain("first")], vec![limited, plain("other")]];
            prop_assert_eq!(parse_relations(&field).collect::<Vec<_>>(), expected);
        }
    }
}
