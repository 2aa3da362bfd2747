//! Applies `packages.min_age` to an update check, and stores when each version was first found.

use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::{clock, layout::SystemPathLayout, state_file};
use lockkeeper_packages::{PackageError, PackageManager, ResolvedUpdates, SelectionCriteria};
use lockkeeper_selection::age::{MinimumAge, VERSION_AGES_SCHEMA, VersionAges};

/// Resolves the updates that are old enough, and starts the wait of those that are new.
pub(super) async fn resolve_old_enough_updates(
    manager: &dyn PackageManager,
    layout: &SystemPathLayout,
    criteria: &SelectionCriteria,
) -> Result<ResolvedUpdates, PackageError> {
    let minimum = criteria.packages.minimum_age();
    // A channel paces its releases itself, and a recall must not wait.
    if minimum == MinimumAge::default() || criteria.release.is_some() || !criteria.only.is_empty() {
        return manager.resolve_available_updates(criteria).await;
    }
    let (file, now) = (layout.version_ages_file(), clock::wall_clock_now());
    let stored = state_file::read_state_file::<VersionAges>(&file, VERSION_AGES_SCHEMA);
    let stored = stored.unwrap_or_else(|error| {
        tracing::warn!("all versions count as new again: {}", format_error_chain(&error));
        None
    });
    let mut ages = stored.unwrap_or_default();
    if let Ok(installed) = manager.installed_versions().await {
        ages.retain(|package, version| {
            installed.get(package).is_some_and(|current| manager.is_newer(version, current))
        });
    }
    let with_ages = |ages: &VersionAges| SelectionCriteria {
        min_age: Some(ages.rule(minimum, now)),
        ..criteria.clone()
    };
    let (found, before) =
        (manager.resolve_available_updates(&with_ages(&ages)).await?, ages.clone());
    ages.observe(&found.too_young, now);
    if ages == before {
        return Ok(found);
    }
    state_file::write_state_file(&file, &ages)?;
    // This saves the new versions, which the archive may replace before the next check.
    manager.resolve_available_updates(&with_ages(&ages)).await
}
