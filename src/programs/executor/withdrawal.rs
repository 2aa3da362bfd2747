//! The `RereadChannel` method: finds out whether the channel has withdrawn a release since it was staged.

use lockkeeper_config::settings::ChannelSettings;
use lockkeeper_core::packages::plan::PlanId;
use lockkeeper_host::layout::SystemPathLayout;

use crate::channel::{ChannelDirs, ChannelFollowError, evaluate_channel};

/// Returns why the release that the last check allowed may no longer be installed, and stores that. A newer release
/// is no reason: where releases are frequent, a machine would keep losing its turn.
pub async fn find_withdrawal(
    layout: &SystemPathLayout,
    dirs: &ChannelDirs,
    channel: &ChannelSettings,
    node: String,
    _plan: Option<&PlanId>,
) -> Result<Option<String>, ChannelFollowError> {
    let releases = dirs.load_release_history()?;
    let Some(allowed) = &releases.allowed else { return Ok(None) };
    let offer =
        evaluate_channel(layout, dirs, channel, node, Some(releases.only_allowed())).await?;
    offer.save_allowed_release(dirs)?;
    if offer.allowed_release().is_some_and(|release| release.version == *allowed) {
        return Ok(None);
    }
    let prefix = format!("{allowed} ");
    let held = offer.report.held.into_iter().find(|held| held.starts_with(&prefix));
    let withdrawn = || format!("{allowed} is no longer offered to this machine");
    Ok(Some(held.or(offer.report.problem).unwrap_or_else(withdrawn)))
}
