//! Refreshes lockkeeper's private package lists from the system's sources, with the system's keys.
//!
//! A broken source does not hold up the others. The refresh fails only if no source works, or if
//! apt reports an error that belongs to no particular source.

use std::{collections::BTreeSet, time::Duration};

use lockkeeper_host::{
    command::{CommandOutput, HostCommand},
    layout::SystemPathLayout,
    mounts::mount_point,
};
use lockkeeper_packages::{durable, file_system::measure_room};

use super::{
    AptError, apt_get,
    broken_sources::{self, BrokenSources},
    config, hints,
    index_targets::{self, IndexTarget},
    release_info, source_entries, sources,
};

/// The timeout of one `apt-get update`. An update check usually runs one or two, and may take half
/// an hour in total.
const APT_GET_UPDATE_TIMEOUT: Duration = Duration::from_mins(12);

/// Refreshes the private lists, and returns the lists that could not be refreshed. Their old files
/// stay on disk, so the caller must [hide](super::stale_lists::hide_stale_lists) them before it
/// selects packages.
pub(super) async fn refresh_private_apt_lists(
    layout: &SystemPathLayout,
) -> Result<Vec<IndexTarget>, AptError> {
    // New lists are written beside the old ones.
    if measure_room(layout.state_dir())?.is_full() {
        return Err(AptError::Full { mount: mount_point(layout.state_dir()) });
    }
    for dir in [layout.package_lists_dir(), layout.empty_archives_dir()] {
        durable::create_dir(&dir)?;
    }
    durable::remove_file_or_dir(&layout.package_lists_without_broken_sources_dir())?;
    let mut broken = BrokenSources::default();
    let sources = read_valid_apt_sources(layout, &mut broken).await?;
    config::write_apt_config_files(layout, &sources).await?;
    let mut done = run_update(layout, apt_get_update_command(layout)).await?;
    if !done.status.success() {
        // The `Pre-Invoke` hooks have run once, and their failure does not affect our lists, so
        // retry without them.
        config::disable_pre_update_hooks(layout)?;
        let accepted =
            release_info::adopt_accepted_release_info(layout, &sources, &done.stderr).await?;
        if accepted || done.stderr.contains("APT::Update::Pre-Invoke") {
            done = run_update(layout, apt_get_update_command(layout)).await?;
        }
    }
    // Repeat without the broken sources until apt succeeds, so that no failure goes unnoticed.
    while !done.status.success() {
        let mut failures =
            broken_sources::find_failed_sources(&sources, &done.stderr, &done.stdout);
        failures.retain(|(target, _)| !broken.contains(target));
        if failures.is_empty() {
            return Err(AptError::Sources(
                explain_apt_update_errors(layout, done.error_output()).await,
            ));
        }
        for (target, errors) in failures {
            let file = source_entries::original_sources_file_name(layout, target.entry.0.as_ref());
            broken.add(
                &target.base_uri,
                (file, target.entry.1),
                explain_apt_update_errors(layout, &errors).await,
            );
        }
        let skipped = sources.iter().filter(|target| broken.contains(target));
        let skipped: BTreeSet<_> = skipped.map(|target| target.entry.clone()).collect();
        done = run_update(
            layout,
            source_entries::without_source_entries(
                layout,
                &skipped,
                apt_get_update_command(layout),
            )
            .await?,
        )
        .await?;
        source_entries::remove_filtered_sources(layout)?;
    }
    let (stale, current): (Vec<_>, Vec<_>) =
        sources.into_iter().partition(|target| broken.contains(target));
    broken.store(layout)?;
    match broken.error_summary() {
        Some(summary) if current.is_empty() => Err(AptError::Sources(summary)),
        _ => Ok(stale),
    }
}

/// Lists the package sources. apt reads no source at all while one file is invalid, so invalid
/// files in sources.list.d are hidden and added to `broken`.
async fn read_valid_apt_sources(
    layout: &SystemPathLayout,
    broken: &mut BrokenSources,
) -> Result<Vec<IndexTarget>, AptError> {
    durable::remove_file_or_dir(&layout.valid_sources_dir())?;
    loop {
        let errors = match index_targets::query_index_targets(layout).await? {
            Ok(sources) => return Ok(sources),
            Err(bad) => bad.stderr,
        };
        let files = source_entries::list_sources_files(layout).await?;
        let invalid = hints::find_invalid_sources_files(&files, &errors);
        let why = explain_apt_update_errors(layout, &errors).await;
        if invalid.is_empty() || invalid.first() == files.first() {
            return Err(AptError::Sources(why));
        }
        for file in &invalid {
            let name = source_entries::original_sources_file_name(layout, file);
            broken.add(&name, (name.clone(), 0), why.replace(&*file.to_string_lossy(), &name));
        }
        source_entries::hide_sources_files(layout, &invalid).await?;
    }
}

fn apt_get_update_command(layout: &SystemPathLayout) -> HostCommand {
    apt_get::apt_command_with_private_lists(layout, "apt-get")
        // Compressed lists take a tenth of the space.
        .args(["-o", "Acquire::GzipIndexes=true"])
        // Skip building the package cache: later apt calls parse the lists themselves.
        .args(["-o", "pkgCacheFile::Generate=false"])
}

async fn run_update(
    layout: &SystemPathLayout,
    apt_get: HostCommand,
) -> Result<CommandOutput, AptError> {
    let update = apt_get
        .args(["-q", "--error-on=any", "update"])
        .with_network()
        .with_timeout(APT_GET_UPDATE_TIMEOUT);
    let done = update.run_unchecked().await?;
    if !done.status.success() && done.error_output().contains("No space left on device") {
        return Err(AptError::Full { mount: mount_point(&layout.package_lists_dir()) });
    }
    Ok(done)
}

/// Summarizes apt's errors, and adds hints about their cause.
async fn explain_apt_update_errors(layout: &SystemPathLayout, errors: &str) -> String {
    let summary = sources::summarize_apt_errors(&index_targets::without_url_credentials(errors));
    [vec![summary], hints::hints_for_apt_errors(layout, errors).await].concat().join("; ")
}
