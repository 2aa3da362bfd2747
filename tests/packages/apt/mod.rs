//! Tests checking, staging, installing and rolling back with real apt and dpkg, on a minimal system
//! in a directory that uses a signed archive. Needs root, apt-utils, btrfs-progs and gnupg.

// The tests spawn the real package tools, and helpers fail a test by panicking.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::expect_used)]

mod admins;
mod applying;
mod archive;
mod broken_sources;
mod checks;
mod choosing;
mod descriptions;
mod disk;
mod evidence;
mod exact;
mod followers;
mod hardships;
mod hooks;
mod interruptions;
mod kernels;
mod people;
mod releases;
mod removals;
mod requested_rollback;
mod snapshots;
mod space;
mod staging;
mod system;
mod twins;
mod ubuntu;
mod undoing;
mod upgrades;
mod variants;

use std::{fs, path::Path, time::Duration};

use archive::{Archive, Package};
use lockkeeper_api::executor::{ApplyReport, UndoReport};
use lockkeeper_config::settings::WithoutWayBack;
use lockkeeper_core::packages::plan::{PackageChange, Plan, PlanId};
use lockkeeper_executor::packages::{apply::apply_report, undo::undo_report};
use lockkeeper_executor::packages::{run::transact, stage::stage};
use lockkeeper_host::clock;
use lockkeeper_packages::apt::plans::{self, Outcome, Way};
use system::System;

use crate::checking::{check, check_by};

const PATIENCE: Duration = Duration::from_secs(60);

/// Polls until `condition` holds, and fails the test after `WAIT_TIMEOUT`.
async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = clock::since_boot() + PATIENCE;
    while !condition() {
        assert!(clock::since_boot() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn plan(system: &System) -> Plan {
    check(&system.layout).await.unwrap().plan.expect("a plan")
}

async fn staged(system: &System) -> Plan {
    let plan = plan(system).await;
    stage(&system.layout, &plan.id, WithoutWayBack::Allow).await.unwrap();
    plan
}

/// Counts an attempt and installs the plan, as the executor and its transient unit do.
async fn apply(system: &System, id: &PlanId) -> ApplyReport {
    apply_report(attempt(system, id, Way::There).await)
}

/// Counts an attempt and rolls the plan back, as the executor and its transient unit do.
async fn undo(system: &System, id: &PlanId) -> UndoReport {
    undo_report(attempt(system, id, Way::Back).await)
}

async fn attempt(system: &System, id: &PlanId, way: Way) -> Outcome {
    let layout = &system.layout;
    let before = plans::attempts(layout, id, way).unwrap();
    plans::count_attempts(layout, id, way, before + 1).unwrap();
    transact(layout, id, way, Duration::from_secs(1)).await.unwrap()
}

fn refused(report: ApplyReport) -> String {
    match report {
        ApplyReport::Refused { reason } => reason,
        other => panic!("{other:?}"),
    }
}

fn failed(report: ApplyReport) -> String {
    match report {
        ApplyReport::Failed { reason, .. } => reason,
        other => panic!("{other:?}"),
    }
}

/// Formats each package of a plan as `name old-version new-version`.
fn changes(plan: &Plan) -> Vec<String> {
    let from = |p: &PackageChange| p.from.clone().unwrap_or_default();
    plan.packages.iter().map(|p| format!("{} {} {}", p.name, from(p), p.to)).collect()
}

fn files(folder: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Returns a system with alpha, beta and gamma at 1.0, and an archive that offers 1.1 of each. beta
/// 1.1 adds a dependency on delta.
fn updated() -> (Archive, System) {
    let beta = Package::new("beta", "1:1.0").arch("amd64");
    let archive =
        Archive::with(&[Package::new("alpha", "1.0"), beta.clone(), Package::new("gamma", "1.0")]);
    let system = System::with(&archive, &["alpha", "beta", "gamma"]);
    archive.publish(&[
        Package::new("alpha", "1.1"),
        Package::new("beta", "1:1.1").arch("amd64").field("Depends", "delta"),
        Package::new("delta", "0.1"),
        Package::new("gamma", "1.1"),
    ]);
    (archive, system)
}
