//! Tests checking, staging, installing and rolling back with real apt and dpkg, on a minimal system
//! in a directory that uses a signed archive. Needs root, apt-utils, btrfs-progs and gnupg.

// The tests spawn the real package tools, and helpers fail a test by panicking.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::expect_used)]

mod applying;
mod archive;
mod broken_sources;
mod canary_followers;
mod channel_fixture;
mod checks;
mod common_setups;
mod conflicting_options;
mod data;
mod disk;
mod disk_faults;
mod distribution_upgrades;
mod duplicate_versions;
mod evidence;
mod exact_rollback;
mod hooks;
mod interruptions;
mod kept_packages;
mod kernel_modules;
mod kernels;
mod other_writers;
mod plan_details;
mod quarantine;
mod recalls;
mod releases;
mod removals;
mod requested_rollback;
mod rollback;
mod rollback_edge_cases;
mod rollouts;
mod routine;
mod selection;
mod small_disk;
mod snapshots;
mod space;
mod staging;
mod system;
mod ubuntu;
mod variants;
mod whole_releases;

use std::{fs, path::Path, time::Duration};

use archive::{Archive, Package};
use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_core::packages::plan::{PackageChange, Plan, PlanId};
use lockkeeper_executor::packages::{
    apply::install_outcome_to_report, stage::stage_plan_packages,
    transaction::run_and_record_package_transaction, undo::rollback_outcome_to_report,
};
use lockkeeper_host::clock;
use lockkeeper_packages::plans::{self, TransactionDirection, TransactionOutcome};
use system::System;

use crate::checking::{check, check_with};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until `condition` holds, and fails the test after `WAIT_TIMEOUT`.
async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = clock::time_since_boot() + WAIT_TIMEOUT;
    while !condition() {
        assert!(clock::time_since_boot() < deadline, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn check_for_plan(system: &System) -> Plan {
    check(&system.layout).await.unwrap().plan.expect("a plan")
}

async fn check_and_stage(system: &System) -> Plan {
    let plan = check_for_plan(system).await;
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    plan
}

/// Counts an attempt and installs the plan, as the executor and its transient unit do.
async fn apply(system: &System, id: &PlanId) -> InstallReport {
    install_outcome_to_report(run_attempt(system, id, TransactionDirection::Apply).await)
}

/// Counts an attempt and rolls the plan back, as the executor and its transient unit do.
async fn roll_back(system: &System, id: &PlanId) -> RollbackReport {
    rollback_outcome_to_report(run_attempt(system, id, TransactionDirection::Rollback).await)
}

async fn run_attempt(
    system: &System,
    id: &PlanId,
    direction: TransactionDirection,
) -> TransactionOutcome {
    let layout = &system.layout;
    let before = plans::load_transaction_attempts(layout, id, direction).unwrap();
    plans::store_transaction_attempts(layout, id, direction, before + 1).unwrap();
    run_and_record_package_transaction(layout, id, direction, Duration::from_secs(1)).await.unwrap()
}

fn refusal_reason(report: InstallReport) -> String {
    match report {
        InstallReport::Refused { reason } => reason,
        other => panic!("{other:?}"),
    }
}

fn failure_reason(report: InstallReport) -> String {
    match report {
        InstallReport::Failed { reason, .. } => reason,
        other => panic!("{other:?}"),
    }
}

/// Formats each package of a plan as `name old-version new-version`.
fn version_changes(plan: &Plan) -> Vec<String> {
    let from = |p: &PackageChange| p.from.clone().unwrap_or_default();
    plan.packages.iter().map(|p| format!("{} {} {}", p.name, from(p), p.to)).collect()
}

fn file_names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// Returns a system with alpha, beta and gamma at 1.0, and an archive that offers 1.1 of each. beta
/// 1.1 adds a dependency on delta.
fn system_with_updates() -> (Archive, System) {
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
