//! Inspects the recorded workloads that have stopped before the reboot, so that the record can be
//! updated according to who stopped them.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _};

use jiff::Timestamp;
use lockkeeper_containers as containers;
use lockkeeper_core::workloads::{
    meanwhile::Meanwhile,
    record::{Engine, Record},
};
use lockkeeper_host::layout::Layout;

use crate::{context::Context, error::WorkloadError};

/// The package databases of dpkg and rpm (two locations), which every package change modifies.
const PACKAGES: [&str; 3] =
    ["var/lib/dpkg/status", "var/lib/rpm/rpmdb.sqlite", "usr/lib/sysimage/rpm/rpmdb.sqlite"];

/// Inspects the workloads that are in `record` but not in `now`, and the services and sockets that
/// they depend on.
pub(crate) async fn look(
    context: &Context,
    record: &Record,
    now: &Record,
) -> Result<Meanwhile, WorkloadError> {
    let mut seen = Meanwhile { installed: last_installed(&context.layout), ..Meanwhile::default() };
    let runs = |name: &str| now.units.iter().any(|unit| unit.name == name);
    let ended = record.units.iter().map(|unit| &unit.name).filter(|name| !runs(name));
    let mut due: Vec<String> = ended.cloned().collect();
    while !due.is_empty() {
        let units = context.systemd.units(&due).await?;
        let needed = units.values().flat_map(|unit| unit.needs.clone());
        due =
            needed.filter(|name| name.ends_with(".service") || name.ends_with(".socket")).collect();
        seen.units.extend(units);
        due.retain(|name| !seen.units.contains_key(name));
    }
    let docker = containers::docker_service(&context.systemd).await?;
    seen.engines = BTreeMap::from_iter(docker.since.map(|since| (Engine::Docker, since)));
    for engine in record.engines() {
        let runs = |name: &str| now.containers.iter().any(|c| c.engine == engine && c.name == name);
        let own = record.containers.iter().filter(|c| c.engine == engine && !runs(&c.name));
        let names: Vec<&str> = own.map(|own| own.name.as_str()).collect();
        if names.is_empty() {
            continue;
        }
        let Some(client) = containers::connect(engine, &context.systemd).await? else { continue };
        let found = client.inspect_all(&names).await?;
        seen.asked.insert(engine);
        seen.containers.extend(found.into_iter().map(|c| ((engine, c.name.clone()), c)));
    }
    Ok(seen)
}

/// Returns the time of the last package change.
fn last_installed(layout: &Layout) -> Option<Timestamp> {
    let changed = PACKAGES.iter().filter_map(|path| fs::metadata(layout.at(path)).ok());
    let last = changed.map(|meta| meta.mtime()).max()?;
    // Round up to the next second, so that a stop within the same second counts as before the
    // change.
    Timestamp::from_second(last + 1).ok()
}
