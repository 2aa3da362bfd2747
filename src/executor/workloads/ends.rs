//! Finds the recorded workloads that are legitimately down: a user stopped or removed them since
//! the boot, they finished their work, or they had already failed before the update.

use jiff::Timestamp;
use lockkeeper_containers as containers;
use lockkeeper_core::{
    error::chain,
    workloads::{
        ends::{self, End, failed_before},
        record::{Engine, Record, SCHEMA},
        restore_policy::Restore,
    },
};
use lockkeeper_host::{clock, state_file};
use tracing::{info, warn};

use super::seen::Seen;
use crate::{context::Context, error::WorkloadError};

/// Adds to `snapshot` how each stopped workload ended, and which units had already failed before
/// the update.
pub(crate) async fn explain(
    context: &Context,
    record: &Record,
    seen: &mut Seen,
) -> Result<(), WorkloadError> {
    let new: Vec<String> =
        seen.observed.new_failures(record).map(|unit| unit.name.clone()).collect();
    let notes = context.systemd.notes(Some(&record.boot_id), &new).await;
    seen.observed.failed_before = failed_before(&notes, record.taken);
    let Some(since) = since(context, record).await? else { return Ok(()) };
    of_units(context, seen, since).await?;
    for (engine, client) in &seen.clients {
        let since = since.max(awake_since(context, *engine).await?.unwrap_or(since));
        seen.observed.since.insert(*engine, since);
        let is_down = |name: &String| {
            let now = seen.observed.containers.get(&(*engine, name.clone()));
            !now.is_some_and(|now| now.running || now.restarting)
        };
        if record.containers.iter().any(|own| own.engine == *engine && is_down(&own.name)) {
            let notes = client.notes(since, clock::wall()).await;
            let ends = ends::ends(&notes, since).into_iter();
            seen.observed.ends.extend(ends.map(|(name, (end, _))| (name, end)));
        }
    }
    dismiss(context, record, seen);
    Ok(())
}

async fn of_units(
    context: &Context,
    seen: &mut Seen,
    since: Timestamp,
) -> Result<(), WorkloadError> {
    let down = seen.observed.units.values().filter(|unit| {
        matches!(unit.active.as_str(), "inactive" | "failed") && unit.load == "loaded"
    });
    let down: Vec<String> = down.map(|unit| unit.name.clone()).collect();
    let notes = context.systemd.notes(None, &down).await;
    for (name, (end, at)) in ends::ends(&notes, since) {
        // A unit that was stopped only because it is bound to another unit should run again with
        // that unit.
        if end != End::Stopped || !context.systemd.was_stopped_with_another(&name, at).await? {
            seen.observed.ends.insert(name, end);
        }
    }
    Ok(())
}

/// Returns the time after which a stop counts as a user's decision: when the boot reached
/// `basic.target`, or, without a reboot, when workloads were restored. Returns `None` if that time
/// is unknown.
async fn since(context: &Context, record: &Record) -> Result<Option<Timestamp>, WorkloadError> {
    let restored = if context.systemd.this_boot().await?.0 == record.boot_id {
        context.restored()
    } else {
        context.systemd.unit("basic.target").await?.since
    };
    Ok(ends::since(record.taken, restored))
}

/// Returns when a container engine was started. Containers that stopped earlier went down with the
/// engine, not by a user's decision.
async fn awake_since(
    context: &Context,
    engine: Engine,
) -> Result<Option<Timestamp>, WorkloadError> {
    Ok(match engine {
        Engine::Docker => containers::docker_service(&context.systemd).await?.since,
        Engine::Podman => None,
    })
}

/// Marks the workloads that a user stopped or removed in the workload record, so that they also
/// stay down after another reboot.
fn dismiss(context: &Context, record: &Record, seen: &Seen) {
    let is_over = |name: &str| {
        let end = seen.observed.ends.get(name);
        end.is_some_and(|end| matches!(end, End::Stopped | End::Removed))
    };
    let units = record.units.iter().any(|unit| is_over(&unit.name));
    if !units && !record.containers.iter().any(|own| is_over(&own.to_string())) {
        return;
    }
    let written = state_file::read::<Record>(&context.record, SCHEMA).and_then(|stored| {
        let mut news = Vec::new();
        let Some(mut stored) = stored else { return Ok(news) };
        let units = stored.units.iter_mut().map(|unit| (unit.name.clone(), &mut unit.restore));
        let containers = stored.containers.iter_mut();
        let containers = containers.map(|own| (own.to_string(), &mut own.restore));
        for (name, wish) in units.chain(containers).filter(|(name, _)| is_over(name)) {
            if *wish != Restore::No {
                *wish = Restore::No;
                news.push(name);
            }
        }
        if !news.is_empty() {
            state_file::write(&context.record, &stored)?;
        }
        Ok(news)
    });
    match written {
        Ok(news) if news.is_empty() => {}
        Ok(news) => {
            info!("{}: stopped or removed manually since the boot, so it stays down", news.join(", "));
        }
        Err(error) => warn!("{}", chain(&error)),
    }
}
