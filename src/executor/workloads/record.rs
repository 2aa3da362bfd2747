//! `Record`: write down what is running, before it is disturbed.

use std::time::Duration;

use lockkeeper_containers as containers;
use lockkeeper_core::{
    error::chain,
    workloads::{
        boot::Boot,
        check,
        record::{Record, SCHEMA},
        rootless::sentences,
    },
};
use lockkeeper_host::{clock, state_file};
use tokio::time::timeout;
use tracing::{info, warn};

pub(crate) use super::users::Before;
use super::{checks, meanwhile, users};
use crate::{context::Context, error::WorkloadError, reboot::stale};

/// A second look, directly before a reboot, may take this long.
const RENEWING: Duration = Duration::from_secs(30);

/// Writes the record durably; it replaces the last one. Nothing is written unless everything could
/// be seen.
pub async fn record(context: &Context) -> Result<(), WorkloadError> {
    let record = users::record(context, observe(context).await?).await?;
    for machine in context.systemd.machines_by_hand().await? {
        warn!("machine {} does not come back after a reboot: {}", machine.name, machine.why);
    }
    let record = Record { checks: failing_checks(context).await?, ..record };
    // A cycle begins: what an earlier one has restarted may be restarted again.
    stale::forget(context)?;
    state_file::write(&context.record, &record)?;
    let own = |(user, own): (&String, &Record)| sentences(user, own.doubts.clone());
    for doubt in record.doubts.iter().cloned().chain(record.users.iter().flat_map(own)) {
        warn!("{doubt}");
    }
    for (user, own) in &record.users {
        info!(user, units = own.units.len(), containers = own.containers.len(), "recorded");
    }
    info!(
        units = record.units.len(),
        containers = record.containers.len(),
        failing = record.failing.len(),
        failing_checks = record.checks.len(),
        "recorded what is running"
    );
    Ok(())
}

/// Brings the record up to date that was taken in this boot: packages take their time, and people go on working
/// meanwhile. If that fails, the record stays as it was, and nothing waits for it.
pub(crate) async fn renew(context: &Context, before: Before) {
    let renewed = async {
        let Some(record) = state_file::read::<Record>(&context.record, SCHEMA)? else {
            return Ok(());
        };
        // What is stopped from the hooks before a reboot on is to come back.
        let due = before == Before::Reboot || !record.settled;
        if !due || record.boot_id != context.systemd.this_boot().await?.0 {
            return Ok(());
        }
        let record = users::renew(context, record, before).await?;
        state_file::write(&context.record, &renewed(context, record, before).await?)?;
        Ok::<(), WorkloadError>(())
    };
    match timeout(RENEWING, renewed).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            warn!("what was started and stopped since the update began: {}", chain(&error));
        }
        Err(_) => {
            warn!("what was started and stopped since the update began cannot be seen in time");
        }
    }
}

/// The record of the system, or of the user whose process this is, as it is now.
pub(crate) async fn renewed(
    context: &Context,
    record: Record,
    before: Before,
) -> Result<Record, WorkloadError> {
    let (now, boot) = look_around(context).await?;
    let seen = meanwhile::look(context, &record, &now).await?;
    let now = now.without_restarted(&record, &seen);
    let record = if record.settled { record } else { record.without_stopped(&now, &seen, &boot) };
    Ok(if before == Before::Reboot { record.with_news(now) } else { record.without_started(&now) })
}

/// What runs, of the system or of the user whose process this is.
pub(crate) async fn observe(context: &Context) -> Result<Record, WorkloadError> {
    Ok(look_around(context).await?.0)
}

async fn look_around(context: &Context) -> Result<(Record, Boot), WorkloadError> {
    // Units first: looking at Podman's containers starts its socket.
    let boot = context.systemd.boot().await?;
    let found = containers::all(&context.systemd).await?;
    for sentence in &found.without {
        warn!("{sentence}");
    }
    let this = context.systemd.this_boot().await?.0;
    let record = Record::of(this, clock::wall(), &boot.units, &found.running);
    Ok((record.with_starters(&boot).with_stopped(found.stopped), boot))
}

/// The names of the admin's checks that fail before anything is done.
async fn failing_checks(context: &Context) -> Result<Vec<String>, WorkloadError> {
    let findings = checks::look(context).await;
    let failing = check::beforehand(&findings)
        .map_err(|unable| WorkloadError::Checks(unable.into_iter().map(str::to_owned).collect()))?;
    for (_, sentence) in &failing {
        warn!("{sentence}; as it fails before the update, it is not held against it");
    }
    Ok(failing.into_iter().map(|(name, _)| name.to_owned()).collect())
}
