//! Lets a node that follows a canary group keep its staged plan when the repository publishes newer
//! versions.
//!
//! Most repositories offer only the newest version of a package. Until that version has passed its
//! soak time, the staged files are the only source of the version that the node may install.

use lockkeeper_core::{
    error::chain,
    packages::{
        canary::Ripe,
        choice::{Code, KeptBack},
        plan::{PackageChange, Plan},
    },
};
use lockkeeper_host::layout::Layout;
use lockkeeper_packages::{PackageError, PackageManager, Resolved, plans};
use tracing::warn;

/// Returns the staged plan if it has a version that `found` lacks and may still be installed.
/// `choice` is the fingerprint of the current selection settings.
pub(super) async fn plan_to_keep(
    manager: &dyn PackageManager,
    layout: &Layout,
    choice: &str,
    (group, ripe): &(String, Ripe),
    found: &Resolved,
) -> Result<Option<Plan>, PackageError> {
    let is_offered = |staged: &PackageChange| {
        found.plan.iter().flat_map(|plan| &plan.packages).any(|offered| {
            key(offered) == key(staged) && !manager.is_newer(&staged.to, &offered.to)
        })
    };
    let is_allowed = |staged: &PackageChange| {
        ripe.objection(group, &key(staged), &staged.to).is_none()
            && !found.kept_back.iter().any(|kept| forbids(kept, staged))
    };
    for id in plans::all(layout)? {
        if !plans::is_staged(layout, &id) || plans::is_needed(layout, &id) {
            continue;
        }
        let Ok(plan) = plans::load(layout, &id) else { continue };
        if plans::choice(layout, &id)?.as_deref() != Some(choice)
            || plan.packages.iter().all(is_offered)
            || !plan.packages.iter().all(is_allowed)
        {
            continue;
        }
        match is_installable(manager, &plan).await {
            Ok(true) => return Ok(Some(plan)),
            Ok(false) => {}
            Err(error) => warn!("discarding staged plan {}: {}", id.short(), chain(&error)),
        }
    }
    Ok(None)
}

/// Returns whether the reason for keeping a package back also applies to its staged version.
fn forbids(kept: &KeptBack, staged: &PackageChange) -> bool {
    (&kept.name, &kept.arch) == (&staged.name, &staged.arch)
        && (kept.why.code.is_by_admin() || kept.why.code == Code::NewRelease)
}

/// Returns whether a staged plan is intact and still fits the installed packages. Its rollback
/// restores the versions installed at staging time, so those must not have changed.
async fn is_installable(manager: &dyn PackageManager, plan: &Plan) -> Result<bool, PackageError> {
    let installed = manager.installed().await?;
    let unchanged = |staged: &PackageChange| {
        staged.from.is_none() || installed.get(&key(staged)) == staged.from.as_ref()
    };
    if !plan.packages.iter().all(unchanged) || !manager.is_good(plan).await {
        return Ok(false);
    }
    manager.prove(plan).await.map(|()| true)
}

fn key(package: &PackageChange) -> String {
    format!("{}:{}", package.name, package.arch)
}
