//! Recognizes the updates that convert a product's data, so that its previous version can no longer
//! use them. Such a *data step* waits for approval, and is never rolled back automatically.

use std::collections::BTreeMap;

use lockkeeper_core::{
    change::{ChangeItem, offer::OfferedItem},
    glob::matches_glob,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        plan::{DataStep, Plan},
        version::NamedVersion,
    },
};
use serde::Deserialize;

/// One table of `data-packages.toml`. docs/data.md describes the keys.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Product {
    packages: Vec<String>,
    #[serde(default)]
    variables: Vec<String>,
    series: usize,
    #[serde(default)]
    steps: Vec<String>,
    #[serde(default)]
    one_way_patches: bool,
    #[serde(default)]
    approved: bool,
    #[serde(default)]
    why: String,
    #[serde(default, rename = "source")]
    _source: String,
}

/// The products that keep data, by name.
#[derive(Clone, Debug, Default)]
pub struct DataPackages {
    products: BTreeMap<String, Product>,
    /// The tables as they were written, so that a later file can replace single keys.
    tables: BTreeMap<String, toml::Table>,
}

impl DataPackages {
    /// Adds the tables of a file. Its keys replace those of an earlier table with the same name.
    ///
    /// # Errors
    /// A sentence, if the text is not such a file.
    pub fn with_file(mut self, text: &str) -> Result<Self, String> {
        let tables: BTreeMap<String, toml::Table> =
            toml::from_str(text).map_err(|error| error.message().to_owned())?;
        for (name, keys) in tables {
            let table = self.tables.entry(name.clone()).or_default();
            // An empty list of packages takes the product off the list, with its images.
            if keys.get("packages").and_then(toml::Value::as_array).is_some_and(Vec::is_empty) {
                table.remove("variables");
            }
            table.extend(keys);
            let product: Product = (table.clone().try_into())
                .map_err(|error: toml::de::Error| format!("[{name}]: {}", error.message()))?;
            let is_numbers =
                |step: &String| join(&leading_numbers(step)) == *step && !step.is_empty();
            if let Some(step) = product.steps.iter().find(|step| !is_numbers(step)) {
                return Err(format!(
                    "[{name}]: write a step as numbers such as \"8.0.35\", not {step:?}"
                ));
            }
            if let Some(package) = product.packages.iter().find(|name| name.contains([' ', ','])) {
                return Err(format!("[{name}]: {package:?} is not the name of one package"));
            }

            if product.series == 0 && product.steps.is_empty() && !product.one_way_patches {
                return Err(format!(
                    "[{name}]: with series = 0 and no steps, no update would wait"
                ));
            }
            self.products.insert(name, product);
        }
        Ok(self)
    }

    /// Returns whether `package` belongs to a product that keeps data.
    pub(crate) fn includes(&self, package: &str) -> bool {
        self.products.values().any(|product| product.includes(package))
    }

    /// Returns the data step that installing `new` would be. A package that is not `installed` is
    /// compared with the others of its product, because some names contain the series.
    #[must_use]
    pub fn find_step(&self, new: &NamedVersion, installed: &[NamedVersion]) -> Option<DataStep> {
        let products = self.products.iter().filter(|(_, product)| product.includes(&new.name));
        let steps = products.filter_map(|(name, product)| product.find_step(name, new, installed));
        steps.max_by_key(|step| step.approval.is_some())
    }

    /// Returns the data step that an image or a snap would be, as an item of the change `owner`.
    pub(crate) fn find_step_within(&self, owner: &str, offered: &OfferedItem) -> Option<DataStep> {
        let steps = self.products.iter().filter_map(|(name, product)| {
            let [from, to] =
                offered.contents.each_ref().map(|contents| product.version_in(contents));
            let step = product.step(name, &offered.item.name, &from, &to)?;
            Some(DataStep {
                approval: step.approval.map(|id| approval_scope(owner, &offered.item) + &id),
                ..step
            })
        });
        steps.max_by_key(|step| step.approval.is_some())
    }

    /// Returns one data step for each product that `plan` converts, or was found to convert.
    #[must_use]
    pub fn steps_of(&self, plan: &Plan, installed: &[NamedVersion]) -> Vec<DataStep> {
        let replaced = plan.packages.iter().filter_map(|p| Some((&p.name, p.from.as_ref()?)));
        let removed = plan.removes.iter().map(|p| (&p.name, &p.version));
        let before =
            replaced.chain(removed).map(|(name, version)| NamedVersion::new(name, version));
        let before: Vec<NamedVersion> = before.chain(installed.iter().cloned()).collect();
        let new = plan.packages.iter().map(|package| NamedVersion::new(&package.name, &package.to));
        let found = new.filter_map(|new| self.find_step(&new, &before));
        one_for_each_product(found.chain(plan.converts.iter().cloned()).collect())
    }
}

/// Returns why a recall does not take `step`. No approval changes that: the older version cannot use the data.
pub(crate) fn no_way_back(DataStep { package, from, to, why, .. }: &DataStep) -> KeepBackReason {
    let why = if why.is_empty() { String::new() } else { format!(" ({why})") };
    let text = format!(
        "{package} {from} has converted its data, which {to} may be unable to use{why}; publish a later release \
         that keeps {from}, or restore a backup and install {to} by hand"
    );
    KeepBackReason::new(KeepBackCode::ConvertsData, text)
}

/// Keeps the first step of each product, and sorts the steps by product.
#[must_use]
pub fn one_for_each_product(mut steps: Vec<DataStep>) -> Vec<DataStep> {
    steps.sort_by_key(|step| step.product.clone());
    steps.dedup_by_key(|step| step.product.clone());
    steps
}

impl Product {
    fn find_step(
        &self,
        name: &str,
        new: &NamedVersion,
        installed: &[NamedVersion],
    ) -> Option<DataStep> {
        let installed = || installed.iter().filter(|old| self.includes(&old.name));
        let to = leading_numbers(&new.version);
        let closest = |old: &&NamedVersion| {
            let from = leading_numbers(&old.version);
            (old.name == new.name, self.series_of(&from) == self.series_of(&to), from)
        };
        let from = leading_numbers(&installed().max_by_key(closest)?.version);
        self.step(name, installed().map(|old| &old.name).min_by_key(|name| name.len())?, &from, &to)
    }

    fn series_of(&self, version: &[u64]) -> String {
        join(&version[..self.series.min(version.len())])
    }

    /// Returns no numbers if `contents` do not name the product's version.
    fn version_in(&self, contents: &[NamedVersion]) -> Vec<u64> {
        let by_variable = self
            .variables
            .iter()
            .find_map(|name| contents.iter().find(|content| content.name == *name));
        let found =
            by_variable.or_else(|| contents.iter().find(|content| self.includes(&content.name)));
        // A variable may hold the address of the source.
        let last_part =
            found.and_then(|content| content.version.rsplit('/').next()).unwrap_or_default();
        leading_numbers(last_part.trim_start_matches(|letter: char| !letter.is_ascii_digit()))
    }

    /// A version that is unknown on one side counts as another series.
    fn step(&self, name: &str, package: &str, from: &[u64], to: &[u64]) -> Option<DataStep> {
        let is_crossed =
            |step: &String| (from < &*leading_numbers(step)) != (to < &*leading_numbers(step));
        let (old, new) = (self.series_of(from), self.series_of(to));
        let is_major = old != new || self.steps.iter().any(is_crossed);
        let [from, to] = [from, to].map(|version| {
            if version.is_empty() { "an unknown version".to_owned() } else { join(version) }
        });
        (is_major || (self.one_way_patches && from != to)).then(|| DataStep {
            product: name.to_owned(),
            package: package.to_owned(),
            from,
            to,
            why: self.why.clone(),
            approval: (is_major && !self.approved).then(|| format!("{name} {old} {new}")),
        })
    }

    /// In a name, `#` stands for a run of digits and dots.
    fn includes(&self, package: &str) -> bool {
        let mut numbered: Vec<char> =
            package.chars().map(|c| if c.is_ascii_digit() || c == '.' { '#' } else { c }).collect();
        numbered.dedup_by(|a, b| (*a, *b) == ('#', '#'));
        let numbered = String::from_iter(numbered);
        self.packages
            .iter()
            .any(|glob| matches_glob(glob, package) || matches_glob(glob, &numbered))
    }
}

/// Returns the beginning of the [`DataStep::approval`] of an `item` of the change `owner`. Each project has
/// its own data, and so its own approval.
#[must_use]
pub fn approval_scope(owner: &str, item: &ChangeItem) -> String {
    format!("{owner}, {}: ", item.name)
}

/// Returns the numbers with which the upstream version begins: `[10, 11, 6]` for `1:10.11.6-0+deb12u1`.
fn leading_numbers(version: &str) -> Vec<u64> {
    let upstream = version.split_once(':').map_or(version, |(_, rest)| rest);
    let upstream = upstream.rsplit("really").next().unwrap_or(upstream).trim_start_matches('.');
    let end = upstream.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(upstream.len());
    upstream[..end].split('.').map_while(|number| number.parse().ok()).collect()
}

fn join(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(".")
}

/// Which of the data steps that need no further approval a plan may contain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AdmittedSteps {
    #[default]
    None,
    OfProduct(String),
    All,
}

/// Keeps data steps out of a plan until they are approved and it is their turn.
#[derive(Clone, Debug, Default)]
pub struct DataStepRule {
    pub known: DataPackages,
    pub installed: Vec<NamedVersion>,
    /// The [`DataStep::approval`] of each step that an administrator has approved.
    pub approved: Vec<String>,
    pub admitted: AdmittedSteps,
}

impl DataStepRule {
    #[must_use]
    pub(crate) fn keep_back_reason(
        &self,
        step: &DataStep,
        admitted: &AdmittedSteps,
    ) -> Option<KeepBackReason> {
        if step.awaits_approval(&self.approved) {
            let text = format!(
                "{step}; make a backup, then approve it with `rebootctl allow {}`",
                step.package
            );
            return Some(KeepBackReason::new(KeepBackCode::ConvertsData, text));
        }
        let is_admitted = [AdmittedSteps::All, AdmittedSteps::OfProduct(step.product.clone())];
        let text = "it converts data, so it follows the other updates in a cycle of its own";
        (!is_admitted.contains(admitted))
            .then(|| KeepBackReason::new(KeepBackCode::NotRequested, text))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn shipped() -> DataPackages {
        let text = include_str!("../../../units/usr/share/lockkeeper/data-packages.toml");
        DataPackages::default().with_file(text).unwrap()
    }

    /// `versions` is `NAME=VERSION …`: the installed packages, then the new one.
    fn classify(known: &DataPackages, versions: &str) -> &'static str {
        let all = versions.split(' ').filter_map(|text| text.split_once('='));
        let mut all: Vec<_> = all.map(|(name, version)| NamedVersion::new(name, version)).collect();
        match known.find_step(&all.pop().unwrap(), &all) {
            None => "ordinary",
            Some(step) if step.awaits_approval(&[]) => "waits",
            Some(_) => "one way",
        }
    }

    #[test]
    fn a_new_series_waits_and_a_patch_release_does_not() {
        for (name, old, patch, next) in [
            ("mariadb-server", "1:10.11.6-0+deb12u1", "1:10.11.14-0+deb12u2", "1:11.8.3-0+deb13u1"),
            ("MariaDB-server", "10.6.1-1.el9", "10.6.20-1.el9", "10.11.1-1.el9"),
            (
                "mysql-server",
                "8.0.42-0ubuntu0.24.04.1",
                "8.0.43-0ubuntu0.24.04.2",
                "8.4.6-0ubuntu3",
            ),
            ("mysql-server-8.0", "8.0.28-0ubuntu4", "8.0.28-0ubuntu5", "8.0.43-0ubuntu0.22.04.1"),
            ("postgresql", "15+248", "15+248+deb12u1", "17+278"),
            ("redis-server", "5:7.0.11-1", "5:7.0.15-1~deb12u6", "5:8.0.2-3"),
            ("valkey-server", "7.2.7+dfsg1-0ubuntu0.1", "7.2.11+dfsg1-0ubuntu0.2", "8.1.1+dfsg1-3"),
            ("mongodb-org-server", "7.0.1", "7.0.14", "8.0.0"),
            ("rabbitmq-server", "3.12.1-1ubuntu1", "3.12.1-1ubuntu1.2", "4.0.5-6"),
            ("etcd-server", "3.4.23-4+b4", "3.4.30-1", "3.5.16-4"),
            ("influxdb2", "2.6.0-1", "2.6.1-1", "2.7.0-1"),
            ("grafana-enterprise", "11.2.0", "11.2.2+security-01", "12.0.0"),
            ("cassandra", "4.0.19", "4.0.20", "4.1.11"),
            ("ceph-osd", "16.2.11+ds-2", "16.2.15+ds-0+deb12u2", "18.2.7+ds-1"),
            ("consul", "1.20.1-1", "1.20.6-1", "1.21.0-1"),
            ("mysql-cluster-community-server", "8.0.41-1", "8.0.42-1", "8.4.5-1"),
            ("zabbix-server-pgsql", "1:7.0.9+dfsg-1", "1:7.0.10+dfsg-2", "1:7.2.1-1+debian12"),
        ] {
            let step = |to| classify(&shipped(), &format!("{name}={old} {name}={to}"));
            assert_eq!([step(patch), step(next)], ["ordinary", "waits"], "{name}");
        }
        for (versions, expected) in [
            ("elasticsearch=8.15.0 elasticsearch=8.15.1", "one way"),
            ("opensearch=2.19.0 opensearch=3.0.0", "waits"),
            ("gitlab-ce=17.0.1-ce.0 gitlab-ce=17.0.2-ce.0", "one way"),
            ("gitlab-ee=17.0.1-ee.0 gitlab-ee=17.1.0-ee.0", "waits"),
            ("gitlab-runner=17.0.1 gitlab-runner=18.0.0", "ordinary"),
            ("incus-base=6.0.4-2 incus-base=6.0.4-2+deb13u1", "ordinary"),
            ("incus=1:6.14-debian12 incus=1:6.15-debian12", "one way"),
            ("incus=6.0.4-2 incus=7.0.0-1", "waits"),
            ("neo4j=1:2025.09.0 neo4j=1:2025.10.1", "one way"),
            ("neo4j=1:5.26.9 neo4j=1:2025.01.0", "waits"),
            ("nomad=1.9.6-1 nomad=1.9.7-1", "one way"),
            ("nomad=1.9.7-1 nomad=1.10.0-1", "waits"),
            ("vault=1.19.4-1 vault=1.19.5-1", "one way"),
            ("vault=1.19.5-1 vault=1.20.0-1", "waits"),
            ("wazuh-indexer=4.11.2-1 wazuh-indexer=4.12.0-1", "waits"),
            ("wazuh-manager=4.12.0-1 wazuh-manager=4.13.0-1", "one way"),
            ("wazuh-agent=4.11.2-1 wazuh-agent=4.12.0-1", "ordinary"),
            ("zabbix-agent=1:6.0.14+dfsg-1 zabbix-agent=1:7.0.10+dfsg-2", "ordinary"),
            ("ceph-common=16.2.15+ds-0 ceph-common=18.2.7+ds-1", "ordinary"),
            ("postgresql-common=248 postgresql-common=278", "ordinary"),
            ("postgresql-15=15.4-1 postgresql-17=17.2-1 postgresql-15=15.8-1", "ordinary"),
            ("postgresql-15=15.4-1 postgresql-17=17.2-1", "waits"),
            ("postgresql-15=15.4-1 postgresql-15-postgis-3=3.3.2", "ordinary"),
            ("mysql-server-8.0=8.0.43-1 mysql-server-8.4=8.4.6-1", "waits"),
            ("redis-server=5:8.0.2-3 redis-server=5:8.2.0+really8.0.3-1", "ordinary"),
            ("redis-server=5:8.0.2-3 redis-server=5:7.0.15-1", "waits"),
            ("nginx=1 redis-server=5:8.0.2-3", "ordinary"),
        ] {
            assert_eq!(classify(&shipped(), versions), expected, "{versions}");
        }
    }

    #[test]
    fn images_and_snaps_are_known_by_what_they_contain() {
        let waits = |known: &DataPackages, versions: [&str; 2]| {
            let contents = versions.map(|text| {
                text.split_once('=')
                    .map(|(name, version)| NamedVersion::new(name, version))
                    .into_iter()
                    .collect()
            });
            known
                .find_step_within("shop", &OfferedItem { contents, ..OfferedItem::default() })
                .is_some_and(|step| step.awaits_approval(&[]))
        };
        for (old, patch, next) in [
            ("PG_MAJOR=17", "PG_MAJOR=17", "PG_MAJOR=18"),
            (
                "MARIADB_VERSION=1:11.4.5+maria~ubu2404",
                "MARIADB_VERSION=1:11.4.7+maria~ubu2404",
                "MARIADB_VERSION=1:11.8.2+maria~ubu2404",
            ),
            ("MYSQL_VERSION=8.4.5-1.el9", "MYSQL_VERSION=8.4.6-1.el9", "MYSQL_VERSION=9.4.0-1.el9"),
            ("MONGO_VERSION=7.0.1", "MONGO_VERSION=7.0.14", "MONGO_VERSION=8.0.0"),
            ("CASSANDRA_VERSION=4.1.10", "CASSANDRA_VERSION=4.1.11", "CASSANDRA_VERSION=5.0.8"),
            ("REDIS_VERSION=8.0.1", "REDIS_DOWNLOAD_URL=https://example.com/tags/8.0.3.tar.gz", ""),
            ("lxd=5.21.2-2f4ba6b", "lxd=5.21.3-c5ae129", "lxd=6.3-d704dcb"),
        ] {
            assert_eq!(
                [patch, next].map(|new| waits(&shipped(), [old, new])),
                [false, true],
                "{old}"
            );
        }
        let without =
            shipped().with_file("[postgresql]\npackages = []\n[etcd]\npackages = []").unwrap();
        assert!(!waits(&without, ["PG_MAJOR=17", "PG_MAJOR=18"]));
    }

    #[test]
    fn an_administrators_file_adds_products_and_replaces_single_keys() {
        let own = "[shop]\npackages = [\"shop\"]\nseries = 1\n[redis]\napproved = true";
        let known = shipped().with_file(own).unwrap();
        assert_eq!(classify(&known, "shop=1.9 shop=2.0"), "waits");
        assert_eq!(classify(&known, "redis-server=7.0.1 redis-server=8.0.0"), "one way");
        for (text, error) in [
            ("[shop]\nseries = 1", "[shop]: missing field `packages`"),
            ("[redis]\naproved = true", "[redis]: unknown field `aproved`"),
            ("[redis]\nsteps = [\"v8\"]", "[redis]: write a step as numbers"),
            ("[redis]\nseries = 0", "[redis]: with series = 0"),
            ("[redis]\npackages = [\"a, b\"]", "[redis]: \"a, b\" is not the name"),
            ("series = 1", "invalid type"),
        ] {
            let found = shipped().with_file(text).unwrap_err();
            assert!(found.starts_with(error), "{found}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(42), ..ProptestConfig::default() })]

        #[test]
        fn epoch_and_revision_do_not_change_the_numbers(numbers in prop::collection::vec(any::<u64>(), 1..4), rest in "[-+~][a-z0-9.]{0,5}") {
            prop_assert_eq!(leading_numbers(&format!("5:{}{rest}", join(&numbers))), numbers);
        }
    }
}
