//! The updates that are pending in a fleet, by source package. They are in the machines'
//! [documents](super::documents), which the caller reads one by one.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use jiff::Timestamp;
use lockkeeper_core::{
    packages::{kernel_name::is_kernel_package, version::NamedVersion},
    quarantine::QuarantineEntry,
};

use super::{
    documents::DocumentId,
    incidents::MachineName,
    overview::{Fleet, FleetMachine},
    pending::AvailableUpdate,
};

/// One new version of a source package.
#[derive(Debug)]
pub struct PendingSource<'a> {
    pub named: NamedVersion,
    pub packages: BTreeSet<String>,
    /// The versions that the machines have now.
    pub installed: BTreeSet<String>,
    pub security: bool,
    pub cves: BTreeSet<String>,
    /// The day on which the first machine found it. Agents of version 0.2 do not tell.
    pub found_on: Option<Timestamp>,
    /// The machines that need it, by what keeps each from having it.
    pub machines: BTreeMap<Obstacle, Vec<MachineName<'a>>>,
    pub entry: Option<&'a QuarantineEntry>,
    /// The machines of a list count once, however many packages of this source it has.
    last_list: Option<DocumentId>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// It is part of the machine's next update.
    None,
    /// It is installed, but the old code still runs.
    OldCode,
    /// With the code of the reason.
    KeptBack(String),
}

#[derive(Debug)]
pub struct Backlog<'a> {
    fleet: &'a Fleet,
    unread: BTreeMap<DocumentId, Vec<MachineName<'a>>>,
    /// The machines that publish no list, or whose checks do not work.
    unknown: Vec<MachineName<'a>>,
    sources: BTreeMap<NamedVersion, PendingSource<'a>>,
}

impl<'a> Backlog<'a> {
    #[must_use]
    pub fn new(fleet: &'a Fleet, machines: &[(&'a String, &'a FleetMachine)]) -> Self {
        let (mut unread, mut unknown) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (id, machine) in machines {
            let name = (id.as_str(), machine.record.name.as_str());
            let list = machine.report().and_then(|report| report.documents.pending);
            if let Some(list) = list {
                unread.entry(list).or_default().push(name);
            }
            if list.is_none() || !machine.are_checks_working() {
                unknown.push(name);
            }
        }
        Self { fleet, unread, unknown, sources: BTreeMap::new() }
    }

    #[must_use]
    pub fn missing(&self) -> Vec<DocumentId> {
        self.unread.keys().copied().collect()
    }

    pub fn add(&mut self, id: DocumentId, document: &str) {
        let Ok(updates) = serde_json::from_str::<Vec<AvailableUpdate>>(document) else { return };
        let Some(machines) = self.unread.remove(&id) else { return };
        for update in updates {
            let (named, entry) = self.source_of(&update);
            let obstacle = match update.installed_on {
                Some(_) => Obstacle::OldCode,
                None => update.kept_back.map_or(Obstacle::None, Obstacle::KeptBack),
            };
            let source = self
                .sources
                .entry(named)
                .or_insert_with_key(|named| PendingSource::new(named.clone(), entry));
            source.packages.insert(update.name);
            source.installed.extend(update.from);
            source.security |= update.security;
            source.cves.extend(update.cves);
            source.found_on = source.found_on.into_iter().chain(update.found_on).min();
            if source.last_list.replace(id) != Some(id) {
                source.machines.entry(obstacle).or_default().extend(&machines);
            }
        }
    }

    /// A kept-back package has no source, but the quarantine may know it.
    fn source_of(&self, update: &AvailableUpdate) -> (NamedVersion, Option<&'a QuarantineEntry>) {
        let named =
            update.source.clone().unwrap_or_else(|| NamedVersion::new(&update.name, &update.to));
        let quarantined = self.fleet.quarantine.entries.iter().find_map(|entry| {
            let version = entry.versions.iter().find(|version| version.covers(&named))?;
            Some((version.named.clone(), Some(entry)))
        });
        quarantined.unwrap_or((named, None))
    }

    /// Returns the sources, with security updates and the oldest first, and the machines whose updates
    /// are not known.
    #[must_use]
    pub fn finish(mut self) -> (Vec<PendingSource<'a>>, Vec<MachineName<'a>>) {
        for entry in &self.fleet.quarantine.entries {
            for version in &entry.versions {
                let new = || PendingSource::new(version.named.clone(), Some(entry));
                let source = self.sources.entry(version.named.clone()).or_insert_with(new);
                source.security |= version.security;
                source.cves.extend(version.cves.iter().cloned());
            }
        }
        let mut sources: Vec<_> = self.sources.into_values().collect();
        for machines in sources.iter_mut().flat_map(|source| source.machines.values_mut()) {
            machines.sort_by_key(|(_, name)| (name.len(), *name));
        }
        sources.sort_by_key(|source| (Reverse(source.security), source.found_on));
        self.unknown.extend(self.unread.into_values().flatten());
        self.unknown.sort_unstable();
        self.unknown.dedup();
        (sources, self.unknown)
    }
}

impl<'a> PendingSource<'a> {
    fn new(named: NamedVersion, entry: Option<&'a QuarantineEntry>) -> Self {
        let (packages, installed, security, cves, found_on, machines) = Default::default();
        Self {
            named,
            packages,
            installed,
            security,
            cves,
            found_on,
            machines,
            entry,
            last_list: None,
        }
    }

    /// Returns the name with which an order installs it.
    #[must_use]
    pub fn name_in_order(&self) -> &str {
        if self.packages.iter().any(|name| is_kernel_package(name)) {
            "linux"
        } else {
            &self.named.name
        }
    }

    /// Returns whether an order would install it anywhere. An order skips the waiting periods.
    #[must_use]
    pub fn can_be_ordered(&self) -> bool {
        let is_free = |obstacle: &Obstacle| match obstacle {
            Obstacle::None => true,
            Obstacle::OldCode => false,
            Obstacle::KeptBack(code) => ["age", "canary"].contains(&code.as_str()),
        };
        self.entry.is_none() && self.machines.keys().any(is_free)
    }

    #[must_use]
    pub fn is_named(&self, name: &str, version: &str) -> bool {
        self.named.version == version && (self.named.name == name || self.packages.contains(name))
    }

    /// Returns whether `word` is part of one of its names, or one of its CVEs.
    #[must_use]
    pub fn matches(&self, word: &str) -> bool {
        let mut names = self.packages.iter().chain([&self.named.name]);
        names.any(|name| name.contains(word)) || self.cves.contains(&word.to_uppercase())
    }
}
