//! Makes a node that follows a channel install all of its release, or none of it.

use lockkeeper_core::{
    cycle::verdict::{Verdict, VerdictCode},
    packages::{
        kept_back::{KeepBackCode, KeepBackReason, KeptBackPackage},
        plan::{PackageInclusionReason, Plan},
    },
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    PackageError, PackageManager, ResolvedUpdates, going_back::update_journal, plans,
};

use super::{going_back, staged_plan::staged_plan_to_keep};
use crate::channel::ChannelOffer;

/// Replaces a plan that covers only a part of the release: by the staged plan if that covers all of it, or else
/// by none. `choice` is the fingerprint of the selection settings.
pub(super) async fn plan_all_or_nothing(
    manager: &dyn PackageManager,
    layout: &SystemPathLayout,
    choice: &str,
    offer: &mut ChannelOffer,
    found: &mut ResolvedUpdates,
) -> Result<(), PackageError> {
    let installed = manager.installed_versions().await?;
    let cover =
        |plan: Option<&Plan>| offer.allowed.coverage(installed.clone(), plan, &found.kept_back);
    let mut coverage = cover(found.plan.as_ref());
    if !coverage.missing.is_empty() {
        let version = offer.allowed_release().map(|release| &release.version);
        let is_whole_release = |plan: &Plan| {
            let source = plans::load_plan_channel_release(layout, &plan.id).ok().flatten();
            source.is_some_and(|source| Some(&source.version) == version)
                && cover(Some(plan)).missing.is_empty()
        };
        let staged = staged_plan_to_keep(manager, layout, choice, found, is_whole_release).await?;
        if staged.is_some() {
            coverage = cover(staged.as_ref());
            found.plan = staged;
        } else {
            keep_back_whole_plan(found);
        }
    }
    let journal = update_journal(layout, |_| ());
    let repeated = found.plan.as_ref().and_then(|plan| journal.release_repeated_by(plan));
    if let Some(release) = repeated.filter(|release| offer.report.taken_back.contains(release)) {
        let why = format!(
            "it has all the updates of {release}, which an administrator has rolled back here \
             (`rebootctl allow {release}` allows them again)"
        );
        let text = format!("{} is not installed, because {why}", offer.allowed.description());
        coverage.concerns.push(Verdict::new(VerdictCode::ReleaseIncomplete, text));
        coverage.missing.push(why);
        keep_back_whole_plan(found);
    }
    // For the channel's timer, a downgrade by hand says the same as a rollback.
    let current = offer.report.current.clone();
    offer.report.taken_back.extend(current.filter(|it| journal.is_downgraded(it, &installed)));
    offer.record_coverage(coverage);
    found.going_back = going_back::complete_plan(layout, offer, found, &installed);
    Ok(())
}

fn keep_back_whole_plan(found: &mut ResolvedUpdates) {
    let packages = found.plan.take().into_iter().flat_map(|plan| plan.packages);
    found.kept_back.extend(packages.map(|package| KeptBackPackage {
        security: package.inclusion_reason() == PackageInclusionReason::Security,
        name: package.name,
        arch: package.arch,
        installed: package.from,
        version: package.to,
        why: KeepBackReason::new(
            KeepBackCode::Release,
            "other packages of its release cannot be installed",
        ),
    }));
    found.kept_back.sort_by(|one, other| one.name.cmp(&other.name));
}
