//! Inspects the recorded workloads that have stopped before the reboot, so that the record can be
//! updated according to who stopped them.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _};

use jiff::Timestamp;
use lockkeeper_containers as containers;
use lockkeeper_host::{clock, layout::SystemPathLayout};
use lockkeeper_workloads::{
    during_install::PostInstallSnapshot,
    record::{ContainerEngine, WorkloadRecord},
    stop_reason,
};

use crate::{context::ExecutorContext, error::WorkloadError};

/// The package databases of dpkg and rpm (two locations), which every package change modifies.
const PACKAGE_DATABASES: [&str; 3] =
    ["var/lib/dpkg/status", "var/lib/rpm/rpmdb.sqlite", "usr/lib/sysimage/rpm/rpmdb.sqlite"];

/// Inspects the workloads that are in `record` but not in `now`, and the services and sockets that
/// they depend on.
pub(crate) async fn inspect_stopped_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    now: &WorkloadRecord,
) -> Result<PostInstallSnapshot, WorkloadError> {
    let mut seen = PostInstallSnapshot {
        is_podman_replaced: fs::metadata(context.layout.path_under_root("usr/bin/podman"))
            .is_ok_and(|program| program.ctime() >= record.taken.as_second()),
        last_package_change: last_package_change(&context.layout),
        ..PostInstallSnapshot::default()
    };
    let runs = |name: &str| now.units.iter().any(|unit| unit.name == name);
    let ended = record.units.iter().map(|unit| &unit.name).filter(|name| !runs(name));
    let mut pending: Vec<String> = ended.cloned().collect();
    let mut events = context.systemd.unit_journal_events(None, &pending).await;
    while !pending.is_empty() {
        let units = context.systemd.read_units(&pending).await?;
        let needed = units.values().flat_map(|unit| unit.requires.clone());
        pending =
            needed.filter(|name| name.ends_with(".service") || name.ends_with(".socket")).collect();
        seen.units.extend(units);
        pending.retain(|name| !seen.units.contains_key(name));
    }
    let docker = containers::read_docker_service_unit(&context.systemd).await?;
    seen.engine_start_times =
        BTreeMap::from_iter(docker.since.map(|since| (ContainerEngine::Docker, since)));
    for engine in record.engines() {
        let runs = |name: &str| now.containers.iter().any(|c| c.engine == engine && c.name == name);
        let own = record.containers.iter().filter(|c| c.engine == engine && !runs(&c.name));
        let names: Vec<&str> = own.map(|container| container.name.as_str()).collect();
        if names.is_empty() {
            continue;
        }
        let Some(client) = containers::connect_engine(engine, &context.systemd).await? else {
            continue;
        };
        let found = client.inspect_named_containers(&names).await?;
        seen.queried_engines.insert(engine);
        events.extend(client.container_events(record.taken, clock::wall_clock_now()).await);
        seen.containers.extend(found.into_iter().map(|c| ((engine, c.name.clone()), c)));
    }
    let reasons = stop_reason::stop_reasons(&events, record.taken).into_iter();
    seen.stop_reasons = reasons.map(|(name, (reason, _))| (name, reason)).collect();
    Ok(seen)
}

/// Returns the time of the last package change. A rollback restores the database's modification time,
/// so that cannot tell.
pub(crate) fn last_package_change(layout: &SystemPathLayout) -> Option<Timestamp> {
    let changed =
        PACKAGE_DATABASES.iter().filter_map(|path| fs::metadata(layout.path_under_root(path)).ok());
    let last = changed.map(|meta| meta.ctime()).max()?;
    // Round up to the next second, so that a stop within the same second counts as before the
    // change.
    Timestamp::from_second(last + 1).ok()
}
