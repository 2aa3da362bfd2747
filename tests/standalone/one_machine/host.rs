//! The simulated machine: its archive, its packages and the code that it runs.

use std::collections::BTreeSet;

use lockkeeper_core::{
    cycle::blocker::BlockerProbeResult,
    health::{Evidence, HealthReport},
    packages::{
        kept_back::{KeepBackReason, KeptBackPackage},
        old_code::{self, OldCode},
        plan::{PackageChange, Plan},
        version::NamedVersion,
    },
    quarantine::Quarantine,
    reboot::{
        reason::RebootReason,
        stale::{
            ProcessRole, ServiceRestartFacts, StaleProcess, StaleProcessScan, StaleRestartMode,
            StaleRestartRules, StaleUnitAction, StaleUnitsReport, classify_stale_units,
        },
    },
};
use lockkeeper_fleet::pending::CvesByPackage;
use support::builders;

pub const MIRROR_IS_DOWN: &str = "Could not resolve 'mirror.example.com'";

/// A new version in the archive.
#[derive(Clone, Default)]
pub struct Offer {
    pub name: &'static str,
    pub version: &'static str,
    /// It is a security update if it has any.
    pub cves: &'static [&'static str],
    /// The processes that have its files open.
    pub users: Vec<(&'static str, ProcessRole)>,
    pub kept_back: Option<KeepBackReason>,
    /// Its service does not start.
    pub is_bad: bool,
}

#[derive(Default)]
pub struct Host {
    pub archive: Vec<Offer>,
    pub mirror_error: Option<String>,
    /// A check does not end.
    pub is_mirror_slow: bool,
    pub blockers: Vec<BlockerProbeResult>,
    pub inhibitor: Option<&'static str>,
    /// The setting `services.never`.
    pub never: Vec<String>,
    pub stale: Vec<StaleProcess>,
    installed: BTreeSet<NamedVersion>,
    last_update: Vec<Offer>,
    reboot_reasons: Vec<String>,
    restarted: Vec<String>,
}

impl Offer {
    fn named(&self) -> NamedVersion {
        NamedVersion::new(self.name, self.version)
    }
}

impl Host {
    /// `named` are the packages of `rebootctl apply`, which do not wait for an age or a canary.
    pub fn check(
        &self,
        quarantine: &Quarantine,
        named: &[String],
    ) -> (Option<Plan>, Vec<KeptBackPackage>) {
        let (mut planned, mut kept_back) = (Vec::new(), Vec::new());
        for offer in self.archive.iter().filter(|offer| !self.installed.contains(&offer.named())) {
            let (name, version) = (offer.name.to_owned(), offer.version.to_owned());
            let (security, from) = (!offer.cves.is_empty(), Some("1.0".to_owned()));
            let is_urgent = |why: &KeepBackReason| {
                named.contains(&name) && ["age", "canary"].contains(&why.code.as_str())
            };
            let own = offer.kept_back.clone().filter(|why| !is_urgent(why));
            if let Some(why) = own.or_else(|| quarantine.keep_back_reason(&offer.named())) {
                let arch = "all".to_owned();
                kept_back.push(KeptBackPackage {
                    name,
                    arch,
                    installed: from,
                    version,
                    why,
                    security,
                });
            } else {
                let origin = if security { "Debian-Security" } else { "Debian" }.to_owned();
                let template = builders::plan(0).packages.remove(0);
                planned.push(PackageChange { name, from, to: version, origin, ..template });
            }
        }
        (Plan::new(planned), kept_back)
    }

    pub fn has_newer(&self, named: &NamedVersion) -> bool {
        self.installed.iter().any(|own| own.name == named.name && own.version > named.version)
    }

    pub fn cves(&self) -> CvesByPackage {
        let cves = |offer: &Offer| offer.cves.iter().map(|id| (*id).to_owned()).collect();
        self.archive.iter().map(|offer| (offer.name.to_owned(), cves(offer))).collect()
    }

    pub fn install(&mut self, plan: &Plan) {
        self.last_update.clone_from(&self.archive);
        self.last_update.retain(|offer| plan.packages.iter().any(|one| one.name == offer.name));
        self.restarted.clear();
        for offer in &self.last_update {
            self.installed.insert(offer.named());
            self.stale.extend(offer.users.iter().map(|(unit, role)| StaleProcess {
                pid: 812,
                name: "node".to_owned(),
                unit: Some((*unit).to_owned()),
                role: role.clone(),
                files: vec![offer.name.to_owned()],
            }));
            if offer.name == "dbus" || offer.name.starts_with("linux-image-") {
                self.reboot_reasons.push(RebootReason::Package(offer.name).to_string());
            }
            if let Some(next) = offer.name.strip_prefix("linux-image-") {
                let kernel =
                    RebootReason::Kernel { next, version: None, running: "6.1.0-30-amd64" };
                self.reboot_reasons.push(kernel.to_string());
            }
        }
    }

    pub fn roll_back(&mut self) {
        for offer in std::mem::take(&mut self.last_update) {
            self.installed.remove(&offer.named());
        }
    }

    pub fn stale_units(&self) -> StaleUnitsReport {
        let loaded = ServiceRestartFacts { load_state: "loaded".to_owned(), ..Default::default() };
        let units = self.stale.iter().filter_map(|process| process.unit.clone());
        let facts = units.map(|unit| (unit, loaded.clone())).collect();
        let (by_reboot, ignore, users) = Default::default();
        let (mode, never) = (StaleRestartMode::Auto, self.never.clone());
        let rules = StaleRestartRules { mode, never, by_reboot, ignore, users };
        let scan = StaleProcessScan { stale: self.stale.clone(), ..StaleProcessScan::default() };
        classify_stale_units(&scan, &facts, &rules, &self.restarted)
    }

    pub fn restart_stale_services(&mut self) {
        let report = self.stale_units();
        for unit in report.units_with_action(StaleUnitAction::Restart) {
            self.restart(unit);
            self.restarted.push(unit.to_owned());
        }
    }

    pub fn restart(&mut self, unit: &str) {
        self.stale.retain(|process| process.unit_to_restart().as_deref() != Some(unit));
    }

    pub fn reboot(&mut self) {
        (self.stale, self.reboot_reasons, self.restarted) = Default::default();
    }

    pub fn reboot_evidence(&self) -> Evidence {
        let reasons = [self.reboot_reasons.clone(), self.stale_units().reboot_reasons()].concat();
        if reasons.is_empty() { Evidence::No } else { Evidence::Yes { reasons } }
    }

    /// Each package has one file, with its own name.
    pub fn old_code(&self) -> OldCode {
        let files = old_code::users_by_replaced_file(&self.stale);
        let owners = files.keys().map(|file| (file.clone(), vec![file.clone()])).collect();
        old_code::of_replaced_files(&files, &owners)
    }

    pub fn verify(&self) -> HealthReport {
        let mut report = HealthReport::default();
        for offer in self.last_update.iter().filter(|offer| offer.is_bad) {
            let unit = format!("{}.service", offer.name);
            report.failing.push(format!("{unit} is failed (exit-code)").into());
            report.missing.push(unit.clone());
            report.suspects.push(offer.named());
            report.details.workloads.insert(unit.clone());
            report.details.restarted.insert(unit.clone());
            report.details.changed.extend([unit]);
        }
        report
    }
}
