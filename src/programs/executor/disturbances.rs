//! Measures what else than a bad version can explain a failure: the disks, the memory, and kills.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use futures_util::future::join_all;
use jiff::Timestamp;
use lockkeeper_api::executor::InstallReport;
use lockkeeper_containers as containers;
use lockkeeper_core::disturbance::{Disturbance, DisturbanceKind as Kind};
use lockkeeper_host::{
    disks::{DiskState, hangs, list_shares, measure_disks},
    state_file::{self, StateFileError},
};
use lockkeeper_systemd::{lingering::LingeringUser, unit_failures::UnitFailure};
use lockkeeper_workloads::{
    container::ContainerEngine,
    rootless::{prefix_with_user, split_user_prefix},
};
use serde::{Deserialize, Serialize};

use crate::{
    context::ExecutorContext,
    workloads::{record_file, users},
};

const DISKS_SCHEMA: u32 = 1;
/// Each health check that fails waits this long for a share that hangs.
const SHARE_TIMEOUT: Duration = Duration::from_secs(3);
const EXIT_BY_SIGKILL: i64 = 137;

/// The file systems as they were when the last job began.
#[derive(Default, Serialize, Deserialize)]
struct DisksBefore {
    schema: u32,
    disks: BTreeMap<String, DiskState>,
}

fn disks_path(context: &ExecutorContext) -> PathBuf {
    context.record_file.with_file_name("disks.json")
}

pub(crate) fn record_disks(context: &ExecutorContext) -> Result<(), StateFileError> {
    let before = DisksBefore { schema: DISKS_SCHEMA, disks: measure_disks(&context.layout) };
    state_file::write_state_file(&disks_path(context), &before)
}

/// Returns the faults that the file systems have now. Without `before`, each read-only one counts.
pub(crate) fn find_disk_faults(
    context: &ExecutorContext,
    before: Option<&BTreeMap<String, DiskState>>,
) -> Vec<Disturbance> {
    let mut found = Vec::new();
    for (mount, now) in measure_disks(&context.layout) {
        // One that was read-only all along is meant to be, and old errors stay counted after a repair.
        let was = before.map_or_default(|before| *before.get(&mount).unwrap_or(&now));
        let faults = [
            (Kind::DiskFull, now.is_full, was.is_full),
            (Kind::NoInodes, now.lacks_inodes, was.lacks_inodes),
            (Kind::ReadOnly, now.is_read_only && !was.is_read_only, false),
            (Kind::IoErrors, now.errors > was.errors, false),
        ];
        let present = faults.into_iter().filter(|(_, is_present, _)| *is_present);
        found.extend(present.map(|(kind, _, is_old)| Disturbance {
            kind,
            subject: mount.clone(),
            is_old,
        }));
    }
    found
}

/// Returns the file systems that hang, and the optional ones of the record that are missing.
async fn find_absent_mounts(context: &ExecutorContext) -> Vec<Disturbance> {
    let questions = list_shares(&context.layout).into_iter().map(|share| async move {
        hangs(&share, SHARE_TIMEOUT).await.then(|| share.display().to_string())
    });
    let mut absent = Vec::from_iter(join_all(questions).await.into_iter().flatten());
    if let Ok(Some(record)) = record_file::load_workload_record(context)
        && let Ok(units) = context.systemd.read_units(&record.mount_unit_names()).await
    {
        absent.extend(record.missing_mount_points(&units));
    }
    absent.iter().map(|mount| Disturbance::new(Kind::Away, mount)).collect()
}

/// Returns what has disturbed the machine, lockkeeper's own units or the `failing` workloads since `since`.
pub(crate) async fn find(
    context: &ExecutorContext,
    since: Timestamp,
    failing: &[&String],
) -> Vec<Disturbance> {
    let before: DisksBefore = state_file::read_state_file(&disks_path(context), DISKS_SCHEMA)
        .ok()
        .flatten()
        .unwrap_or_default();
    let mut found = find_disk_faults(context, Some(&before.disks));
    found.extend(find_absent_mounts(context).await);
    let mut by_user: BTreeMap<Option<&str>, Vec<&str>> = [(None, Vec::new())].into();
    for name in failing {
        let (user, local) = split_user_prefix(name).unzip();
        by_user.entry(user).or_default().push(local.unwrap_or(name));
    }
    let lingering = if by_user.len() > 1 {
        context.systemd.lingering_users().await.unwrap_or_default()
    } else {
        Vec::new()
    };
    for (owner, names) in by_user {
        let user = lingering.iter().find(|user| Some(&*user.name) == owner);
        if user.is_some() == owner.is_some() {
            found.extend(find_in_workloads(context, since, user, &names).await);
        }
    }
    found
}

/// Looks at the `failing` workloads of one `user`, or at those of the system and at lockkeeper's own units.
async fn find_in_workloads(
    context: &ExecutorContext,
    since: Timestamp,
    user: Option<&LingeringUser>,
    failing: &[&str],
) -> Vec<Disturbance> {
    let units = context.systemd.unit_failures_since(since, user.map(|user| user.uid)).await;
    let is_ours = |unit: &str| user.is_none() && unit.starts_with("lockkeeper-");
    let starved = units
        .out_of_memory
        .iter()
        .map(String::as_str)
        .filter(|unit| is_ours(unit) || failing.contains(unit));
    let mut found: Vec<_> = starved.map(|unit| (Kind::OutOfMemory, unit)).collect();
    for &name in failing.iter().filter(|name| !units.out_of_memory.contains(**name)) {
        let kind = match (units.last.get(name), user) {
            (Some(UnitFailure::Killed), _) => Some(Kind::Killed),
            (Some(UnitFailure::TimedOut), _) => Some(Kind::TimedOut),
            (Some(UnitFailure::NotLoadable | UnitFailure::Other), _) => None,
            (None, None) => find_kill_of_container(context, name).await,
            (None, Some(user)) => users::find_kill_of_container(context, user, name).await,
        };
        found.extend(kind.zip(Some(name)));
    }
    let subject =
        |name: &str| user.map_or(name.to_owned(), |user| prefix_with_user(&user.name, name));
    found.into_iter().map(|(kind, name)| Disturbance::new(kind, &subject(name))).collect()
}

pub(crate) async fn find_kill_of_container(
    context: &ExecutorContext,
    workload: &str,
) -> Option<Kind> {
    let (engine, name) = ContainerEngine::parse_workload_name(workload)?;
    let client = containers::connect_engine(engine, &context.systemd).await.ok()??;
    let container = client.inspect_container(name).await.ok()??;
    let is_killed = container.exit_code == EXIT_BY_SIGKILL
        && !container.running
        && !container.has_ended_unhealthy();
    if container.was_out_of_memory {
        Some(Kind::OutOfMemory)
    } else {
        is_killed.then_some(Kind::Killed)
    }
}

/// Like [`find`], since the current job began.
pub(crate) async fn find_in_job(
    context: &ExecutorContext,
    failing: &[&String],
) -> Vec<Disturbance> {
    match record_file::load_workload_record(context) {
        Ok(Some(record)) => find(context, record.taken, failing).await,
        Ok(None) | Err(_) => Vec::new(),
    }
}

/// Completes the report of an installation that has failed.
pub(crate) async fn add_to_report(
    context: &ExecutorContext,
    mut report: InstallReport,
) -> InstallReport {
    if let InstallReport::Failed { disturbances, .. } = &mut report {
        disturbances.extend(find_in_job(context, &[]).await);
    }
    report
}
