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

use lockkeeper_config::settings::WithoutWayBack;
use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_executor::packages::{run::transact, stage::stage};
use lockkeeper_packages::plans::{self, Outcome, Way};
use system::System;
use tempfile::TempDir;

use crate::checking::{check, check_by};

fn run(command: &mut Command) -> String {
    let out = command.output().unwrap();
    let said = [&out.stderr, &out.stdout].map(|text| String::from_utf8_lossy(text).into_owned());
    assert!(out.status.success(), "{command:?}: {}", said.concat());
    String::from_utf8(out.stdout).unwrap()
}

/// Creates a world-readable temporary directory, on tmpfs if possible.
fn open_dir() -> TempDir {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    dir
}

async fn staged(system: &System) -> Plan {
    let plan = check(&system.layout).await.unwrap().plan.expect("a plan");
    stage(&system.layout, &plan.id, WithoutWayBack::Allow).await.unwrap();
    plan
}

async fn apply(system: &System, id: &PlanId) -> Outcome {
    attempt(system, id, Way::There).await
}

async fn undo(system: &System, id: &PlanId) -> Outcome {
    attempt(system, id, Way::Back).await
}

/// Counts an attempt and runs the transaction, as the executor and its transient unit do.
async fn attempt(system: &System, id: &PlanId, way: Way) -> Outcome {
    let layout = &system.layout;
    let before = plans::attempts(layout, id, way).unwrap();
    plans::count_attempts(layout, id, way, before + 1).unwrap();
    transact(layout, id, way, Duration::from_secs(1)).await.unwrap()
}

fn names<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Formats each package of a plan like `alpha 1-1 > 2-1`.
fn changes(plan: &Plan) -> Vec<String> {
    let change = |p: &lockkeeper_core::packages::plan::PackageChange| {
        format!("{} {} > {}", p.name, p.from.as_deref().unwrap_or("-"), p.to)
    };
    plan.packages.iter().map(change).collect()
}
