//! Refreshes lockkeeper's private package lists from the system's sources, with the system's keys.
//!
//! A broken source does not hold up the others. The refresh fails only if no source works, or if
//! apt reports an error that belongs to no particular source.

use std::{collections::BTreeSet, time::Duration};

use lockkeeper_host::{
    command::{Command, Finished},
    layout::Layout,
    mounts::mount_point,
};

use super::{
    AptError, accepted, apt_get,
    broken::{self, Broken},
    config, durable, entries, hints, sources,
    targets::{self, Target},
};

/// The timeout of one `apt-get update`. An update check usually runs one or two, and may take half
/// an hour in total.
const LIMIT: Duration = Duration::from_secs(12 * 60);

/// Refreshes the private lists, and returns the lists that could not be refreshed. Their old files
/// stay on disk, so the caller must [hide](super::stale_lists::hide_stale_lists) them before it
/// selects packages.
pub(super) async fn refresh(layout: &Layout) -> Result<Vec<Target>, AptError> {
    for folder in [layout.lists(), layout.no_archives()] {
        durable::folder(&folder)?;
    }
    durable::remove(&layout.current_lists())?;
    let mut broken = Broken::default();
    let sources = read_sources(layout, &mut broken).await?;
    config::write(layout, &sources).await?;
    let mut done = update(layout, command(layout)).await?;
    if !done.status.success() {
        // The `Pre-Invoke` hooks have run once, and their failure does not affect our lists, so
        // retry without them.
        config::without_hooks(layout)?;
        let accepted = accepted::take_over(layout, &sources, &done.stderr).await?;
        if accepted || done.stderr.contains("APT::Update::Pre-Invoke") {
            done = update(layout, command(layout)).await?;
        }
    }
    // Repeat without the broken sources until apt succeeds, so that no failure goes unnoticed.
    while !done.status.success() {
        let mut failures = broken::failures(&sources, &done.stderr, &done.stdout);
        failures.retain(|(target, _)| !broken.contains(target));
        if failures.is_empty() {
            return Err(AptError::Sources(reason(layout, done.said()).await));
        }
        for (target, errors) in failures {
            let file = entries::original_name(layout, target.entry.0.as_ref());
            broken.add(&target.base, (file, target.entry.1), reason(layout, &errors).await);
        }
        let skipped = sources.iter().filter(|target| broken.contains(target));
        let skipped: BTreeSet<_> = skipped.map(|target| target.entry.clone()).collect();
        done = update(layout, entries::without(layout, &skipped, command(layout)).await?).await?;
        entries::forget(layout)?;
    }
    let (stale, current): (Vec<_>, Vec<_>) =
        sources.into_iter().partition(|target| broken.contains(target));
    broken.store(layout)?;
    match broken.summary() {
        Some(summary) if current.is_empty() => Err(AptError::Sources(summary)),
        _ => Ok(stale),
    }
}

/// Lists the package sources. apt reads no source at all while one file is invalid, so invalid
/// files in sources.list.d are hidden and added to `broken`.
async fn read_sources(layout: &Layout, broken: &mut Broken) -> Result<Vec<Target>, AptError> {
    durable::remove(&layout.valid_sources())?;
    loop {
        let errors = match targets::all(layout).await? {
            Ok(sources) => return Ok(sources),
            Err(bad) => bad.stderr,
        };
        let files = entries::files(layout).await?;
        let invalid = hints::invalid_files(&files, &errors);
        let why = reason(layout, &errors).await;
        if invalid.is_empty() || invalid.first() == files.first() {
            return Err(AptError::Sources(why));
        }
        for file in &invalid {
            let name = entries::original_name(layout, file);
            broken.add(&name, (name.clone(), 0), why.replace(&*file.to_string_lossy(), &name));
        }
        entries::leave_out_files(layout, &invalid).await?;
    }
}

fn command(layout: &Layout) -> Command {
    apt_get::with_our_lists(layout, "apt-get")
        // Compressed lists take a tenth of the space.
        .args(["-o", "Acquire::GzipIndexes=true"])
        // Skip building the package cache: later apt calls parse the lists themselves.
        .args(["-o", "pkgCacheFile::Generate=false"])
}

async fn update(layout: &Layout, apt_get: Command) -> Result<Finished, AptError> {
    let update = apt_get.args(["-q", "--error-on=any", "update"]).online().within(LIMIT);
    let done = update.finish().await?;
    if !done.status.success() && done.said().contains("No space left on device") {
        return Err(AptError::Full { mount: mount_point(&layout.lists()) });
    }
    Ok(done)
}

/// Summarizes apt's errors, and adds hints about their cause.
async fn reason(layout: &Layout, errors: &str) -> String {
    let complaint = sources::complaint(&targets::without_credentials(errors));
    [vec![complaint], hints::about(layout, errors).await].concat().join("; ")
}
