//! A machine with one service, and the packages that it may depend on.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::event::{EffectOutcome, InstallFailure},
    disturbance::{Disturbance, DisturbanceKind},
    health::HealthReport,
    packages::{unfinished::UnfinishedPackages, version::NamedVersion},
    quarantine::proof::RetryFacts,
};

const SERVICE: &str = "shop.service";

/// What the executor can find out about a package and the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tie {
    Program,
    Dependency,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quality {
    Good,
    Bad,
    /// The service uses up all memory.
    Leaks,
    DamagesData,
}

#[derive(Clone, Debug)]
pub struct Package {
    pub name: String,
    pub version: u32,
    pub tie: Tie,
    pub quality: Quality,
    pub is_security: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The service cannot start again, with any version.
    Outage,
    /// The same, until the rollback.
    ShortOutage,
    FullDisk,
    /// The script of the first package fails in every version.
    FailingScript,
}

#[derive(Default)]
pub struct Host {
    pub installed: BTreeMap<String, Package>,
    pub trouble: Option<Trouble>,
    pub is_damaged: bool,
    /// Only an update of its own package restarts the service.
    pub is_exempt: bool,
    /// What the service writes to its log when it fails.
    pub last_words: &'static str,
    /// In how many of the next updates somebody kills the service.
    pub kills: u32,
    /// Somebody kills a script of the next update.
    pub kills_script: bool,
    /// How many updates it has rolled back.
    pub failures: u32,
    pub has_had_a_bad_version: bool,

    /// The packages with which the service was last started.
    loaded: BTreeMap<String, Package>,
    started: Option<Timestamp>,
    is_killed: bool,
    before: BTreeMap<String, Package>,
    update: Vec<Package>,
    has_restarted: bool,
    was_down: bool,
    unconfigured: BTreeSet<String>,
}

impl Package {
    pub fn named(&self) -> NamedVersion {
        NamedVersion::new(&self.name, &self.version.to_string())
    }
}

impl Host {
    fn has_loaded(&self, quality: Quality) -> bool {
        self.loaded.values().any(|package| package.quality == quality)
    }

    pub fn is_down(&self) -> bool {
        let is_cut_off = matches!(self.trouble, Some(Trouble::Outage | Trouble::ShortOutage));
        (is_cut_off && self.started.is_some())
            || self.is_damaged
            || self.is_killed
            || self.has_loaded(Quality::Bad)
            || self.has_loaded(Quality::Leaks)
    }

    pub fn restart(&mut self, now: Timestamp) {
        (self.loaded, self.started) =
            (self.installed.clone(), Some(now + jiff::SignedDuration::from_secs(1)));
        (self.has_restarted, self.is_killed) = (true, false);
    }

    fn stopped_services(&self) -> BTreeSet<String> {
        self.is_down().then(|| SERVICE.to_owned()).into_iter().collect()
    }

    fn disk_faults(&self) -> Vec<Disturbance> {
        let is_full = self.trouble == Some(Trouble::FullDisk);
        Vec::from_iter(is_full.then(|| Disturbance::new(DisturbanceKind::DiskFull, "/")))
    }

    pub fn facts(&self) -> RetryFacts {
        RetryFacts {
            down: self.stopped_services(),
            started: [(SERVICE.to_owned(), self.started)].into(),
            installed: self.installed.values().map(Package::named).collect(),
            faults: self.disk_faults(),
        }
    }

    pub fn scan(&self) -> UnfinishedPackages {
        let broken =
            self.unconfigured.iter().map(|name| format!("{name} 1 is half-configured")).collect();
        UnfinishedPackages { broken, ..UnfinishedPackages::default() }
    }

    pub fn record(&mut self) {
        (self.was_down, self.before) = (self.is_down(), self.installed.clone());
        self.update.clear();
        self.has_restarted = false;
    }

    pub fn configure(&mut self) {
        self.unconfigured.retain(|_| self.trouble == Some(Trouble::FailingScript));
    }

    pub fn install(&mut self, update: Vec<Package>, now: Timestamp) -> EffectOutcome {
        if self.trouble == Some(Trouble::FullDisk) {
            return EffectOutcome::ApplyFailed(InstallFailure {
                disturbances: self.disk_faults(),
                .."dpkg failed".into()
            });
        }
        if std::mem::take(&mut self.kills_script) {
            let disturbances = vec![Disturbance::new(DisturbanceKind::Killed, "a script")];
            return EffectOutcome::ApplyFailed(InstallFailure {
                disturbances,
                .."dpkg failed".into()
            });
        }
        self.configure();
        self.installed.extend(update.iter().map(|package| (package.name.clone(), package.clone())));
        self.is_damaged |= update.iter().any(|package| package.quality == Quality::DamagesData);
        self.has_had_a_bad_version |= update.iter().any(|package| package.quality != Quality::Good);
        if !self.is_exempt || update.iter().any(|package| package.tie == Tie::Program) {
            self.restart(now);
            (self.is_killed, self.kills) = (self.kills > 0, self.kills.saturating_sub(1));
        }
        self.update = update;
        match self.update.iter().find(|package| {
            package.name == "package-0" && self.trouble == Some(Trouble::FailingScript)
        }) {
            Some(failed) => {
                self.unconfigured.insert(failed.name.clone());
                EffectOutcome::ApplyFailed(InstallFailure {
                    suspects: vec![failed.named()],
                    ..self.last_words.into()
                })
            }
            None => EffectOutcome::Applied,
        }
    }

    pub fn roll_back(&mut self, now: Timestamp) {
        self.installed = self.before.clone();
        if self.has_restarted {
            self.restart(now);
        }
        self.trouble.take_if(|trouble| *trouble == Trouble::ShortOutage);
    }

    pub fn verify(&self, is_rolled_back: bool) -> HealthReport {
        let mut report = HealthReport::default();
        report
            .details
            .unconfigured
            .extend(self.unconfigured.iter().filter(|_| is_rolled_back).cloned());
        if self.is_down() && !self.was_down {
            let tied = |tie| {
                self.update
                    .iter()
                    .filter(|package| package.tie == tie)
                    .map(Package::named)
                    .collect()
            };
            (report.failing, report.missing) = (
                vec![format!("{SERVICE} is failed: {}", self.last_words).into()],
                vec![SERVICE.to_owned()],
            );
            (report.suspects, report.details.dependencies) =
                (tied(Tie::Program), tied(Tie::Dependency));
            report.details.workloads = self.stopped_services();
            report.details.restarted = self.stopped_services();
            let kinds = [
                (self.is_killed, DisturbanceKind::Killed),
                (self.has_loaded(Quality::Leaks), DisturbanceKind::OutOfMemory),
            ];
            let measured = kinds.into_iter().filter(|(is_measured, _)| *is_measured);
            report
                .details
                .disturbances
                .extend(measured.map(|(_, kind)| Disturbance::new(kind, SERVICE)));
            report.details.changed.extend(report.suspects.first().map(|_| SERVICE.to_owned()));
        }
        report
    }
}
