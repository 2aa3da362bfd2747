//! Decides whether a machine has a fix, by what any machine of its release has seen.
//!
//! A machine is *fixed* if it has the fixing version and nothing runs the old code. It is *not fixed*
//! if its version is older, even if its own mirror offers nothing. All else is *unknown*.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::Timestamp;
use lockkeeper_core::{
    packages::{
        deb_version::compare_deb_versions,
        kernel_name::{is_same_kernel_series, release_of_kernel_part},
        named::without_rebuild,
    },
    text,
};

use super::{
    documents::{DocumentId, inventory_part_index, parse_inventory},
    overview::{Fleet, FleetMachine},
    pending::{AvailableUpdate, start_of_day},
    record::{NodeUpdateStatus, SecurityWait, WaitCause, WaitGroup},
    update_log::UpdateLogEntry,
};

const MAX_PUBLISHED_FIXES_BYTES: usize = 64 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FixStatus {
    /// Also if the machine has none of the packages.
    Fixed,
    /// Names the packages that are not.
    NotFixed(String),
    Unknown,
}

/// For one package, each update that has fixed something, with the time at which it became known.
type Steps<'a> = BTreeMap<(Option<&'a str>, &'a str), Option<Timestamp>>;
/// The steps by package, for each release of a distribution.
pub(super) type KnownFixes<'a> = BTreeMap<String, BTreeMap<&'a str, Steps<'a>>>;

/// The documents that have been read to judge the machines. Documents never change, so a hub keeps them.
#[derive(Debug, Default)]
pub struct FixDocuments {
    /// Only the updates that name this CVE count, or else all security updates.
    cve: Option<String>,
    /// With whether the changelogs of all security updates in the list have been read.
    lists: BTreeMap<DocumentId, (Vec<AvailableUpdate>, bool)>,
    /// The packages that the lists name.
    names: BTreeSet<String>,
    /// Only the lines of these packages, because each machine of a large fleet may have its own.
    inventories: BTreeMap<DocumentId, String>,
}

/// Returns the security updates that the log `entries` have installed, newest first.
#[must_use]
pub fn list_installed_fixes(entries: &[UpdateLogEntry]) -> Vec<AvailableUpdate> {
    let installed = entries.iter().filter(|entry| entry.is_installed_update());
    let packages = installed
        .flat_map(|entry| entry.packages.iter().map(move |package| (entry.began, package.clone())));
    let fixes = packages.filter(|(_, package)| package.security).filter_map(|(began, package)| {
        Some(AvailableUpdate {
            name: package.name,
            arch: package.arch,
            from: package.from,
            to: package.to?,
            security: true,
            cves: package.cves,
            changelog_read: true,
            installed_on: Some(start_of_day(began)),
            ..AvailableUpdate::default()
        })
    });
    let mut bytes = 0;
    let fits = |fix: &AvailableUpdate| {
        bytes += serde_json::to_vec(fix).map_or(0, |json| json.len());
        bytes <= MAX_PUBLISHED_FIXES_BYTES
    };
    fixes.take_while(fits).collect()
}

/// Names the release that a machine runs. Ubuntu's point releases share one archive.
#[must_use]
pub fn distribution_release(report: &NodeUpdateStatus) -> String {
    let system = &report.versions.system;
    match system.strip_prefix("Ubuntu ") {
        Some(version) => format!("Ubuntu {}", version.chars().take(5).collect::<String>()),
        None => system.clone(),
    }
}

pub(super) fn is_older(version: &str, than: &str) -> bool {
    compare_deb_versions(without_rebuild(version), without_rebuild(than)).is_lt()
}

/// Returns whether the update `from` → `to` is one that a machine at `version` lacks. Another
/// repository may have another series of the package, with fixes of its own.
fn lacks_step(version: &str, (from, to): (Option<&str>, &str)) -> bool {
    let is_same_series =
        |from: &str| version.split(['.', '-']).take(2).eq(from.split(['.', '-']).take(2));
    is_older(version, to)
        && from.is_some_and(|from| !is_older(version, from) || is_same_series(from))
}

/// Returns the version that fixes a CVE, unless `version` is known to have the fix.
fn missing_fix<'a>(version: &str, steps: &Steps<'a>) -> Option<&'a str> {
    let has = |to: &&str| !is_older(version, to);
    let reached =
        steps.keys().map(|(_, to)| *to).filter(has).max_by(|a, b| compare_deb_versions(a, b));
    // A later update from a version that this one has reached fixes the CVE again, or in another series.
    let is_open = |from: Option<&str>| {
        reached
            .is_none_or(|reached| from.is_some_and(|from| has(&from) && !is_older(from, reached)))
    };
    let open = steps.keys().filter(|(from, to)| !has(to) && is_open(*from));
    open.map(|(_, to)| *to).min_by(|a, b| compare_deb_versions(a, b))
}

impl FixDocuments {
    pub const ROUNDS: usize = 2;

    #[must_use]
    pub fn for_cve(id: &str) -> Self {
        Self { cve: Some(id.to_owned()), ..Self::default() }
    }

    /// Returns the documents to read next. The lists of updates tell which inventories are needed, so
    /// this takes [`Self::ROUNDS`] calls.
    #[must_use]
    pub fn missing(&self, fleet: &Fleet) -> BTreeSet<DocumentId> {
        let parts_of = |updates: Vec<&AvailableUpdate>| {
            let mut names = BTreeSet::new();
            let new = updates.into_iter().filter(|update| names.insert(&update.name));
            new.map(|update| inventory_part_index(&update.name)).collect()
        };
        let parts: BTreeMap<String, BTreeSet<usize>> = self
            .updates_by_release(fleet)
            .into_iter()
            .map(|(release, updates)| (release, parts_of(updates)))
            .collect();
        let mut wanted = BTreeSet::new();
        for report in fleet.machines.values().filter_map(FleetMachine::report) {
            let (documents, indexes) =
                (&report.documents, parts.get(&distribution_release(report)));
            wanted.extend(documents.pending.into_iter().chain(documents.fixes));
            wanted.extend(
                indexes.into_iter().flatten().filter_map(|index| documents.inventory.get(*index)),
            );
        }
        wanted.retain(|id| !self.lists.contains_key(id) && !self.inventories.contains_key(id));
        wanted
    }

    pub fn add(&mut self, id: DocumentId, document: &str) {
        if !document.starts_with('[') {
            let named = parse_inventory(document).filter(|(name, ..)| self.names.contains(*name));
            let lines = named.flat_map(|(name, _, version)| [name, " ", version, "\n"]);
            self.inventories.insert(id, lines.collect());
        } else if let Ok(mut updates) = serde_json::from_str::<Vec<AvailableUpdate>>(document) {
            let is_complete =
                updates.iter().all(|update| update.changelog_read || !update.security);
            updates.retain_mut(|update| {
                let cves = std::mem::take(&mut update.cves);
                (update.source, update.kept_back) = (None, None);
                self.cve.as_ref().map_or(update.security, |cve| cves.contains(cve))
            });
            updates.shrink_to_fit();
            for update in &updates {
                if self.names.insert(update.name.clone()) {
                    self.inventories.clear();
                }
            }
            self.lists.insert(id, (updates, is_complete));
        }
    }

    /// Drops the documents that no machine refers to any more.
    pub fn forget_unused(&mut self, fleet: &Fleet) {
        let reports = fleet.machines.values().filter_map(FleetMachine::report);
        let used: BTreeSet<DocumentId> =
            reports.flat_map(|report| report.documents.ids()).collect();
        self.lists.retain(|id, _| used.contains(id));
        self.inventories.retain(|id, _| used.contains(id));
        let updates = self.lists.values().flat_map(|(updates, _)| updates);
        let named: BTreeSet<_> = updates.map(|update| &update.name).collect();
        self.names.retain(|name| named.contains(name));
    }

    /// Returns the updates in the lists of each release's machines. A list that several share counts once.
    fn updates_by_release(&self, fleet: &Fleet) -> BTreeMap<String, Vec<&AvailableUpdate>> {
        let mut lists = BTreeMap::<_, BTreeSet<_>>::new();
        for report in fleet.machines.values().filter_map(FleetMachine::report) {
            let own = report.documents.pending.into_iter().chain(report.documents.fixes);
            lists.entry(distribution_release(report)).or_default().extend(own);
        }
        let read = |ids: BTreeSet<DocumentId>| {
            let found = ids.into_iter().filter_map(|id| self.lists.get(&id));
            found.flat_map(|(updates, _)| updates).collect()
        };
        lists.into_iter().map(|(release, ids)| (release, read(ids))).collect()
    }

    /// Returns the fixes among the updates that are `wanted`.
    pub(super) fn known_fixes(
        &self,
        fleet: &Fleet,
        wanted: fn(&AvailableUpdate) -> bool,
    ) -> KnownFixes<'_> {
        let mut known = KnownFixes::new();
        for (release, updates) in self.updates_by_release(fleet) {
            let mut fixes = BTreeMap::<_, Steps<'_>>::new();
            for update in updates.into_iter().filter(|update| wanted(update)) {
                let steps = fixes.entry(update.name.as_str()).or_default();
                let since = steps.entry((update.from.as_deref(), &update.to)).or_default();
                *since = since.iter().copied().chain(update.installed_on).min();
            }
            if !fixes.is_empty() {
                known.insert(release, fixes);
            }
        }
        known
    }

    /// Judges `machine` for the CVE.
    pub(super) fn status(&self, machine: &FleetMachine, known: &KnownFixes<'_>) -> FixStatus {
        let Some(report) = machine.report() else { return FixStatus::Unknown };
        let own = report.documents.pending.and_then(|id| self.lists.get(&id));
        let fixes = known.get(&distribution_release(report));
        let describe = |update: &AvailableUpdate| {
            let installed = update.installed_on.map(|_| " is installed, but old code runs");
            format!("{} {}{}", update.name, update.to, installed.unwrap_or_default())
        };
        let mut open: Vec<String> =
            own.iter().flat_map(|(updates, _)| updates).map(describe).collect();
        let mut is_certain = fixes.is_some()
            && machine.are_checks_working()
            && own.is_some_and(|(_, is_complete)| *is_complete);
        if let Some(fixes) = fixes.filter(|_| open.is_empty()) {
            let (kernels, packages): (Vec<_>, Vec<_>) = fixes.iter().partition(|(name, steps)| {
                release_of_kernel_part(name).is_some()
                    && steps.keys().all(|(from, _)| from.is_none())
            });
            let kernel = kernel_status(report, kernels.into_iter().map(|(name, _)| *name));
            for status in packages
                .into_iter()
                .map(|(name, steps)| self.package_status(report, name, steps))
                .chain(kernel)
            {
                match status {
                    FixStatus::NotFixed(what) => open.push(what),
                    status => is_certain &= status == FixStatus::Fixed,
                }
            }
        }
        match (open.is_empty(), is_certain) {
            (false, _) => {
                FixStatus::NotFixed(text::abbreviated_list(open.iter().map(String::as_str), 5))
            }
            (true, true) => FixStatus::Fixed,
            (true, false) => FixStatus::Unknown,
        }
    }

    fn package_status(
        &self,
        report: &NodeUpdateStatus,
        name: &str,
        steps: &Steps<'_>,
    ) -> FixStatus {
        let part =
            report.documents.inventory_part_of(name).and_then(|id| self.inventories.get(&id));
        let Some(part) = part else { return FixStatus::Unknown };
        let versions = parse_inventory(part)
            .filter(|(package, ..)| *package == name)
            .map(|(.., version)| version);
        let Some(version) = versions.min_by(|a, b| compare_deb_versions(a, b)) else {
            return FixStatus::Fixed;
        };
        match (missing_fix(version, steps), report.runs_old_code(name)) {
            (Some(fix), _) if report.esm_fixes.packages.contains(name) => {
                FixStatus::NotFixed(format!("needs Ubuntu Pro for {name} {fix}"))
            }
            (Some(fix), _) => {
                FixStatus::NotFixed(format!("{name} {version} is older than the fix {fix}"))
            }
            (None, Some(true)) => {
                FixStatus::NotFixed(format!("{name} {version} is installed, but old code runs"))
            }
            (None, Some(false)) => FixStatus::Fixed,
            (None, None) => FixStatus::Unknown,
        }
    }

    /// Gives each machine that knows of no pending security update those that it lacks although others
    /// have installed them. So the report, the page and the metrics count it.
    pub fn mark_lagging_machines(&self, fleet: &mut Fleet) {
        let known = self.known_fixes(fleet, |update| update.installed_on.is_some());
        let mut lacks_by_part = BTreeMap::new();
        for machine in fleet.machines.values_mut() {
            let Some(report) = machine.report().filter(|report| report.security_wait().is_none())
            else {
                continue;
            };
            let release = distribution_release(report);
            let Some(fixes) = known.get(&release) else { continue };
            let mut lacking = BTreeMap::new();
            for (id, part) in report
                .documents
                .inventory
                .iter()
                .filter_map(|id| self.inventories.get_key_value(id))
            {
                let lacks = lacks_by_part
                    .entry((release.clone(), id))
                    .or_insert_with(|| find_lacking(part, fixes));
                lacking.extend(lacks.iter().copied());
            }
            // The others may have Ubuntu Pro.
            lacking.retain(|name, _| !report.esm_fixes.packages.contains(*name));
            let Some(since) = lacking.values().copied().min() else { continue };
            let packages = format!(
                "{}, which other machines have",
                text::abbreviated_list(lacking.keys().copied(), 5)
            );
            let groups =
                vec![WaitGroup { packages: packages.clone(), cause: WaitCause::NotOffered }];
            if let Some(report) = &mut Arc::make_mut(&mut machine.record).report {
                report.security =
                    Some(SecurityWait { since, count: lacking.len(), packages, groups });
            }
        }
    }
}

/// Returns the packages in an inventory `part` that lack a fix, with the day on which a machine first
/// installed it.
fn find_lacking<'a>(part: &'a str, fixes: &BTreeMap<&str, Steps<'_>>) -> Vec<(&'a str, Timestamp)> {
    let lacks = |(name, _, version): (&'a str, &str, &str)| {
        let steps = fixes.get(name)?.iter().filter(|(step, _)| lacks_step(version, **step));
        Some((name, steps.filter_map(|(_, since)| *since).min()?))
    };
    parse_inventory(part).filter_map(lacks).collect()
}

/// A machine may skip a kernel, so what counts is the release that runs. `packages` have the fix.
fn kernel_status<'a>(
    report: &NodeUpdateStatus,
    packages: impl Iterator<Item = &'a str>,
) -> Option<FixStatus> {
    let mut releases = packages.filter_map(release_of_kernel_part).peekable();
    releases.peek()?;
    let running = &report.versions.kernel;
    let first = releases
        .filter(|release| is_same_kernel_series(release, running))
        .min_by(|a, b| compare_deb_versions(a, b));
    Some(match first {
        Some(fix) if is_older(running, fix) => {
            FixStatus::NotFixed(format!("kernel {running} runs, and the fix is in {fix}"))
        }
        Some(_) => FixStatus::Fixed,
        None => FixStatus::Unknown,
    })
}
