//! The `RereadChannel` method: finds out whether the channel has withdrawn a release since it was staged.

use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{going_back::GoingBack, plans};
use lockkeeper_releases::journal::Undo;

use crate::channel::{ChannelDirs, ChannelFollowError, evaluate_channel};

/// Returns why the release that the last check allowed may no longer be installed, and stores that. A newer release
/// is no reason: where releases are frequent, a machine would keep losing its turn.
pub async fn find_withdrawal(
    layout: &SystemPathLayout,
    dirs: &ChannelDirs,
    channel: &ChannelSettings,
    node: String,
    plan: Option<&PlanId>,
) -> Result<Option<String>, ChannelFollowError> {
    let releases = dirs.load_release_history()?;
    let Some(allowed) = &releases.allowed else { return Ok(None) };
    let offer =
        evaluate_channel(layout, dirs, channel, node, Some(releases.only_allowed())).await?;
    offer.save_allowed_release(dirs)?;
    if offer.allowed_release().is_some_and(|release| release.version == *allowed) {
        // A plan from before the recall of the running release would leave parts of that release.
        let is_of_packages = |id: &&PlanId| {
            plans::load_stored_plan(layout, id).is_ok_and(|plan| plan.image.is_none())
        };
        let plan = plan.filter(|_| offer.allowed.undo != Undo::default()).filter(is_of_packages);
        let is_outdated =
            plan.map(|id| GoingBack::load(&layout.plan_dir(id))).transpose()? == Some(None);
        return Ok(is_outdated
            .then(|| "it was planned before the running release was recalled".to_owned()));
    }
    let prefix = format!("{allowed} ");
    let held = offer.report.held.into_iter().find(|held| held.starts_with(&prefix));
    let withdrawn = || format!("{allowed} is no longer offered to this machine");
    Ok(Some(held.or(offer.report.problem).unwrap_or_else(withdrawn)))
}
