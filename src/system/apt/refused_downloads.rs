//! Keeps a package that cannot be downloaded, as behind a filtering proxy, from holding the other updates up.

use std::{collections::BTreeSet, path::PathBuf};

use lockkeeper_config::settings::PhasedUpdatePolicy;
use lockkeeper_core::{
    change::Change,
    error::format_error_chain,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        plan::{PackageChange, Plan},
    },
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{ResolvedUpdates, durable, plans};
use serde::{Deserialize, Serialize};

use super::{
    AptError,
    batches::group_by_source,
    download::download_packages,
    named::part_of_plan,
    repository::{self, LocalRepository},
};

#[derive(Default, Serialize, Deserialize)]
struct MissedDownloads {
    sha256: BTreeSet<String>,
}

fn path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("missed-downloads.json")
}

/// Downloads the packages of `destination`, and notes those that have not arrived.
pub(super) async fn download_and_note_missed(
    layout: &SystemPathLayout,
    destination: &LocalRepository,
) -> Result<(), AptError> {
    let result = download_packages(layout, destination).await;
    if let Err(AptError::Failed { .. }) = result {
        let packages = destination.packages().iter();
        let missed = packages.filter(|one| !repository::deb_path(destination.dir(), one).exists());
        let sha256 = missed.map(|package| package.sha256.clone()).collect();
        plans::write_plan_file(&path(layout), MissedDownloads { sha256 })?;
    }
    result
}

fn is_missed(layout: &SystemPathLayout) -> impl Fn(&PackageChange) -> bool + use<> {
    let stored = plans::read_plan_file::<MissedDownloads>(&path(layout));
    let missed = stored.ok().flatten().unwrap_or_default();
    move |package| missed.sha256.contains(&package.sha256)
}

/// Takes the packages out of the plan whose download has failed, and fails again now. If nothing else would be left,
/// the plan stays, and its staging reports the failure.
pub(super) async fn keep_back_refused_downloads(
    layout: &SystemPathLayout,
    mut found: ResolvedUpdates,
    phased: PhasedUpdatePolicy,
) -> Result<ResolvedUpdates, AptError> {
    let Some(whole) = found.plan.clone() else { return Ok(found) };
    let others = || {
        let is_missed = is_missed(layout);
        let mut groups = group_by_source(&whole);
        groups.retain(|group| !group.packages.iter().any(&is_missed));
        Vec::from_iter(groups.into_iter().flat_map(|group| group.packages))
    };
    let mut missed = whole.packages.clone();
    missed.retain(is_missed(layout));
    let Some(missed) = Plan::new(missed).filter(|_| !others().is_empty()) else { return Ok(found) };
    let trial = LocalRepository::for_trial_download(layout, &missed);
    let result = download_and_note_missed(layout, &trial).await;
    durable::remove_file_or_dir(trial.dir())?;
    let Err(error) = result else {
        durable::remove_file_or_dir(&path(layout))?;
        return Ok(found);
    };
    // The others may need a missed package.
    let Ok(Some(rest)) = part_of_plan(layout, &whole, &others(), phased).await else {
        return Ok(found);
    };
    let why = KeepBackReason::new(KeepBackCode::Refused, format_error_chain(&error));
    let mut left = Change::from(&whole).kept_back(&why);
    left.retain(|kept| rest.packages.iter().all(|package| package.name != kept.name));
    found.kept_back.extend(left);
    Ok(ResolvedUpdates { plan: Some(rest), ..found })
}
