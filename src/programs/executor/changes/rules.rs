//! Loads the [`ChangeRules`] for images and snaps, and stores what the next search needs to know.

use std::time::Duration;

use lockkeeper_core::{
    change::{
        Change,
        offer::{Admission, Offer},
    },
    cycle::pending_changes::FoundChanges,
    packages::plan::{Plan, SystemImage},
};
use lockkeeper_host::{clock, layout::SystemPathLayout, state_file::StateFileError};
use lockkeeper_packages::{
    PackageError,
    data_steps::{Approvals, load_data_packages},
    faulty::{load_faulty_versions, store_faulty_versions},
    quarantine::load_quarantine,
};
use lockkeeper_selection::{
    age::{AgeRule, MinimumAge, VersionAges},
    canary::SoakedVersions,
    data_steps::DataStepRule,
    faulty::FaultyVersions,
    rules::ChangeRules,
};

use super::store::ChangeStore;
use crate::{context::ExecutorContext, error::WorkloadError, rules::UpdateSettings};

/// `min_age` is the setting of the kind, with its name.
pub(crate) fn load(
    context: &ExecutorContext,
    settings: &UpdateSettings,
    min_age: (&'static str, Duration),
) -> Result<ChangeRules, WorkloadError> {
    let (layout, ChangeStore { ages, installed, .. }) =
        (&context.layout, ChangeStore::load(context)?);

    Ok(ChangeRules {
        installed,
        faulty: load_faulty_versions(layout)?,
        min_age: Some(age_rule(&ages, min_age)),
        canary: canary(context, settings)?,
        quarantine: load_quarantine(layout)?,
        data_steps: DataStepRule {
            known: load_data_packages(layout.root())?,
            approved: Approvals::load(layout)?.approved,
            ..DataStepRule::default()
        },
    })
}

fn age_rule(ages: &VersionAges, (key, min_age): (&'static str, Duration)) -> AgeRule {
    let mut rule =
        ages.rule(MinimumAge { normal: min_age, security: min_age }, clock::wall_clock_now());
    rule.key = key;
    rule
}

/// Returns why a release's system `image` waits for its age or for the canaries. Its channel takes the place of
/// the other rules.
pub(crate) fn wait_of_image(
    context: &ExecutorContext,
    settings: &UpdateSettings,
    image: &SystemImage,
) -> Result<Option<String>, WorkloadError> {
    let change = Change::from(&Plan::from_image(image.clone()));
    let ages = ChangeStore::edit(context, |store| {
        store.system_image_age.note_offered(change.items.iter(), false, clock::wall_clock_now());
        store.system_image_age.clone()
    })?;
    let min_age = age_rule(&ages, ("slots.min_age", context.current_settings().slots.min_age));
    let rules = ChangeRules {
        min_age: Some(min_age),
        canary: canary(context, settings)?,
        ..ChangeRules::default()
    };
    let admission = rules.admit(Offer::from(change));
    Ok(admission
        .kept_back
        .into_iter()
        .next()
        .map(|(_, why)| format!("image {}: {}", image.version, why.text)))
}

fn canary(
    context: &ExecutorContext,
    settings: &UpdateSettings,
) -> Result<Option<(String, SoakedVersions)>, StateFileError> {
    let group =
        settings.canary_group.clone().filter(|_| context.current_settings().canary.all_kinds);
    group.map(|group| Ok((group, ChangeStore::load(context)?.verified))).transpose()
}

/// Keeps what the canaries have `verified` for the search that follows a check.
pub(crate) fn note_verified(
    context: &ExecutorContext,
    verified: Option<&SoakedVersions>,
) -> Result<(), StateFileError> {
    ChangeStore::edit(context, |store| {
        store.verified = verified.cloned().unwrap_or_default().of_images_and_snaps();
    })
}

/// Stores the result of a search, and adds it to `found`.
pub(super) fn note_search(
    context: &ExecutorContext,
    admissions: &[Admission],
    found: &mut FoundChanges,
) -> Result<(), WorkloadError> {
    found.ready = admissions.iter().filter_map(|admission| admission.ready.clone()).collect();
    for Admission { name, kept_back, .. } in admissions {
        let rows = kept_back.iter().filter_map(|(item, why)| item.kept_back(name, why));
        found.kept_back.extend(rows);
    }

    for undone in admissions.iter().filter_map(|admission| admission.undone.as_ref()) {
        tracing::info!("{} was undone by hand, and is not installed again", undone.summary());
        deny(&context.layout, undone)?;
        ChangeStore::edit(context, |store| store.forget(undone))?;
    }

    let offered = admissions.iter().flat_map(Admission::items);
    ChangeStore::edit(context, |store| {
        store.ready.clone_from(&found.ready);
        store.ages.note_offered(offered, found.pull_error.is_some(), clock::wall_clock_now());
    })?;
    let waiting = admissions.iter().flat_map(|admission| admission.waiting.clone()).collect();
    Ok(Approvals::update(&context.layout, |approvals| approvals.also_waiting = waiting)?)
}

/// Keeps the versions of `change` from being installed here again. Returns the denials from before.
pub(crate) fn deny(
    layout: &SystemPathLayout,
    change: &Change,
) -> Result<FaultyVersions, PackageError> {
    let before = load_faulty_versions(layout)?;
    store_faulty_versions(layout, &before.clone().with_rollback(change, clock::wall_clock_now()))?;
    Ok(before)
}
