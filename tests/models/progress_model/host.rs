//! A machine with one service, and the packages that it may depend on.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_core::{
    cycle::event::EffectOutcome,
    health::HealthReport,
    packages::{unfinished::UnfinishedPackages, version::NamedVersion},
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
    /// How many updates it has rolled back.
    pub failures: u32,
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
    fn is_down(&self) -> bool {
        let is_cut_off = matches!(self.trouble, Some(Trouble::Outage | Trouble::ShortOutage));
        (is_cut_off && self.has_restarted)
            || self.is_damaged
            || self.installed.values().any(|own| own.quality == Quality::Bad)
    }

    pub fn stopped_services(&self) -> BTreeSet<String> {
        self.is_down().then(|| SERVICE.to_owned()).into_iter().collect()
    }

    pub fn scan(&self) -> UnfinishedPackages {
        let broken =
            self.unconfigured.iter().map(|name| format!("{name} 1 is half-configured")).collect();
        UnfinishedPackages { broken, ..UnfinishedPackages::default() }
    }

    pub fn record(&mut self) {
        (self.was_down, self.before) = (self.is_down(), self.installed.clone());
        self.update.clear();
    }

    pub fn configure(&mut self) {
        self.unconfigured.retain(|_| self.trouble == Some(Trouble::FailingScript));
    }

    pub fn install(&mut self, update: Vec<Package>) -> EffectOutcome {
        if self.trouble == Some(Trouble::FullDisk) {
            return EffectOutcome::ApplyFailed("No space left on device".into());
        }
        self.configure();
        self.installed.extend(update.iter().map(|own| (own.name.clone(), own.clone())));
        self.is_damaged |= update.iter().any(|own| own.quality == Quality::DamagesData);
        (self.has_restarted, self.update) = (true, update);
        match self
            .update
            .iter()
            .find(|own| own.name == "package-0" && self.trouble == Some(Trouble::FailingScript))
        {
            Some(failed) => {
                self.unconfigured.insert(failed.name.clone());
                EffectOutcome::PackagesFailed {
                    reason: "its script fails".into(),
                    suspects: vec![failed.named()],
                }
            }
            None => EffectOutcome::Applied,
        }
    }

    pub fn roll_back(&mut self) {
        self.installed = self.before.clone();
        self.trouble.take_if(|trouble| *trouble == Trouble::ShortOutage);
    }

    pub fn verify(&self, is_rolled_back: bool) -> HealthReport {
        let mut report = HealthReport::default();
        report
            .details
            .unconfigured
            .extend(self.unconfigured.iter().filter(|_| is_rolled_back).cloned());
        if self.is_down() && !self.was_down {
            let tied =
                |tie| self.update.iter().filter(|own| own.tie == tie).map(Package::named).collect();
            (report.failing, report.missing) =
                (vec![format!("{SERVICE} is failed").into()], vec![SERVICE.to_owned()]);
            (report.suspects, report.details.dependencies) =
                (tied(Tie::Program), tied(Tie::Dependency));
            report.details.workloads = self.stopped_services();
            report.details.changed.extend(report.suspects.first().map(|_| SERVICE.to_owned()));
        }
        report
    }
}
