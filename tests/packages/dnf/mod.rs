//! Tests checking, staging, installing and rolling back with real dnf and rpm, on a minimal system
//! in a directory that uses a signed repository. Needs root, dnf, dnf-plugins-core, rpm,
//! createrepo-c and gnupg.

// The tests spawn the real package tools, and helpers fail a test by panicking.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::expect_used)]

mod checks;
mod repository;
mod server;
mod staging;
mod system;
mod transactions;

use std::{
    collections::BTreeSet, fs, os::unix::fs::PermissionsExt, process::Command, time::Duration,
};

use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_executor::packages::{
    stage::stage_plan_packages, transaction::run_and_record_package_transaction,
};
use lockkeeper_packages::plans::{self, TransactionDirection, TransactionOutcome};
use system::System;
use tempfile::TempDir;

use crate::checking::{check, check_with};

fn run(command: &mut Command) -> String {
    let out = command.output().unwrap();
    let streams = [&out.stderr, &out.stdout].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(out.status.success(), "{command:?}: {}", streams.concat());
    String::from_utf8(out.stdout).unwrap()
}

/// Creates a world-readable temporary directory, on tmpfs if possible.
fn readable_temp_dir() -> TempDir {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    dir
}

async fn check_and_stage(system: &System) -> Plan {
    let plan = check(&system.layout).await.unwrap().plan.expect("a plan");
    stage_plan_packages(&system.layout, &plan.id, NoRollbackPolicy::Allow).await.unwrap();
    plan
}

async fn apply(system: &System, id: &PlanId) -> TransactionOutcome {
    run_attempt(system, id, TransactionDirection::Apply).await
}

async fn roll_back(system: &System, id: &PlanId) -> TransactionOutcome {
    run_attempt(system, id, TransactionDirection::Rollback).await
}

/// Counts an attempt and runs the transaction, as the executor and its transient unit do.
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

fn name_set<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Formats each package of a plan like `alpha 1-1 > 2-1`.
fn version_changes(plan: &Plan) -> Vec<String> {
    let change = |p: &lockkeeper_core::packages::plan::PackageChange| {
        format!("{} {} > {}", p.name, p.from.as_deref().unwrap_or("-"), p.to)
    };
    plan.packages.iter().map(change).collect()
}
