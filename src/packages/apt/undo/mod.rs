//! Rolls a plan back, offline: installs the saved packages, removes the new ones, and restores files.
//!
//! apt does the work where it can, because it finds the right order. dpkg does the rest, with
//! increasing force. The plan's versions are never configured meanwhile: a script that has not run
//! yet must not convert data for a version that is about to be removed.

mod consistent;
mod files;
mod obstacle;
mod preview;
mod ready;
mod rounds;
mod running;

use std::{collections::BTreeSet, time::Duration};

use self::files::Files;
pub use self::{preview::preview, ready::Ready};
use lockkeeper_core::{
    error::chain,
    packages::plan::{Plan, PlanId},
};
use lockkeeper_host::layout::Layout;

use super::{
    AptError, apt_get,
    exact::{Pass, Staying},
    faults,
    installed::{self, Installed},
    locks,
    plans::{self, Outcome},
    repair,
    repository::{self, Repository},
};
use crate::{
    Refusal,
    log::Log,
    way_back::{Earlier, How, WayBack},
};

/// Prepares a rollback: verifies the saved packages, waits up to `lock_timeout` for other package
/// managers, and simulates the rollback with apt, unless dpkg's state is too broken for that.
///
/// After an error or a refusal, no package has been changed.
pub async fn prepare(
    layout: &Layout,
    id: &PlanId,
    lock_limit: Duration,
) -> Result<Result<Ready, Refusal>, AptError> {
    let plan = plans::load(layout, id)?;
    let Some(back) = plans::way_back(layout, id)? else {
        return Ok(Err(Refusal::NotSaved));
    };
    if !back.is_of(&plan) {
        return Ok(Err(Refusal::SavedOthers));
    }
    let earlier = Repository::back(layout, id, back.changes());
    repository::verify(&earlier).await?;
    let log = Log::open(layout.plan(id).join("undo.log"))?;
    let lock = match locks::take(layout, lock_limit).await? {
        Ok(lock) => lock,
        Err(held) => return Ok(Err(Refusal::Locked(held))),
    };
    repair::merge_journal(layout).await?;
    repository::build(layout, &earlier).await?;
    let (earlier, unsaved) = without_unsaved(layout, &plan, &back, earlier).await?;
    if earlier.packages().is_empty() && !unsaved.is_empty() {
        return Ok(Err(Refusal::NoneSaved { missing: back.missing() }));
    }
    let staying = Staying { kernel: running::find(layout, &plan, &back).await?, unsaved };
    let ready = Ready { plan, back, earlier, staying, log, _lock: Some(lock) };
    Ok(match obstacle::find(layout, &ready).await? {
        None => Ok(ready),
        Some(why) => Err(why),
    })
}

/// Runs a prepared rollback, no matter how far the installation had progressed.
pub async fn go(layout: &Layout, ready: &Ready) -> Result<Outcome, AptError> {
    let files = match Files::begin(layout, ready) {
        Ok(files) => files,
        Err(error) => return Ok(Outcome::Refused { reason: chain(&error) }),
    };
    let held = holds(layout, ready).await?;
    mark(layout, &ready.earlier, "unhold", &held).await?;
    // Failures in this pass can be ignored, because the last pass tries those files again.
    files.restore(Pass::Configuration).await;
    rounds::by_apt(layout, ready).await?;
    rounds::by_dpkg(layout, ready).await?;
    if repair::is_needed(layout).await? {
        // A maintainer script may have failed because a file was missing, or because a new package
        // had left one behind.
        files.restore(Pass::Everything).await;
        repair::configure(layout, &ready.log.file).await?;
    }
    let not_restored = files.restore(Pass::Everything).await;
    mark(layout, &ready.earlier, "hold", &held).await?;
    if !files.are_recorded() || !ready.staying.unsaved.is_empty() {
        mark(layout, &ready.earlier, "auto", &ready.back.automatic).await?;
    }
    let left = [obstacle::left(layout, ready).await?, not_restored].concat();
    if left.is_empty() {
        files.discard();
        return Ok(Outcome::Complete);
    }
    let said = faults::reasons(&ready.log.read_for_errors());
    let said = if said.is_empty() { said } else { format!(" ({said})") };
    Ok(Outcome::Failed { reason: format!("{}{said}", left.join("; ")) })
}

/// Returns the held packages that the rollback changes, as recorded before its first attempt. A
/// hold must not keep the machine on a broken version, so holds are lifted, and set again at the
/// end.
async fn holds(layout: &Layout, ready: &Ready) -> Result<Vec<String>, AptError> {
    if let Some(held) = plans::holds(layout, &ready.plan.id)? {
        return Ok(held);
    }
    let mut held = installed::held(layout).await?;
    let goes_back = |name: &String| {
        ready.earlier.packages().iter().any(|p| format!("{}:{}", p.name, p.arch) == *name)
    };
    held.retain(goes_back);
    plans::set_holds(layout, &ready.plan.id, &held)?;
    Ok(held)
}

async fn mark(
    layout: &Layout,
    earlier: &Repository,
    how: &str,
    names: &[String],
) -> Result<(), AptError> {
    if names.is_empty() {
        return Ok(());
    }
    let mark = apt_get::with_stage(layout, earlier.dir(), "apt-mark").arg(how).args(names);
    Ok(mark.output().await.map(|_| ())?)
}

/// Removes the packages that must stay at their new versions from the rollback repository. Returns
/// the reduced repository and the names of those packages.
async fn without_unsaved(
    layout: &Layout,
    plan: &Plan,
    back: &WayBack,
    saved: Repository,
) -> Result<(Repository, BTreeSet<String>), AptError> {
    let unsaved = changed_and_unsaved(plan, back, &installed::query(layout).await?);
    if unsaved.is_empty() {
        return Ok((saved, unsaved));
    }
    let now = apt_get::dpkg_query(layout).args(["-W", "-f", consistent::FORMAT]).output().await?;
    let names = back.packages.iter().chain(&back.removed).map(|earlier| earlier.name.as_str());
    let staying = consistent::staying(&names.collect(), unsaved, &now, &saved.index()?);
    let mut packages = saved.packages().to_vec();
    packages.retain(|package| !staying.contains(&package.name));
    let rest = Repository::back(layout, &plan.id, packages);
    if !rest.packages().is_empty() {
        repository::build(layout, &rest).await?;
    }
    Ok((rest, staying))
}

fn changed_and_unsaved(plan: &Plan, back: &WayBack, have: &[Installed]) -> BTreeSet<String> {
    let changed = plan.packages.iter().map(|package| installed::find(have, package));
    let removed = plan.removes.iter().map(|package| installed::there(have, package));
    let all = changed.chain(removed).zip(back.packages.iter().chain(&back.removed));
    let lost = all.filter(|(now, Earlier { how, .. })| {
        matches!(how, How::Missing { version, .. } if now.is_none_or(|now| now.version != *version))
    });
    lost.map(|(_, earlier)| earlier.name.clone()).collect()
}
