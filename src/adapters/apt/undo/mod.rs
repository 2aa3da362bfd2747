//! The rollback: from a plan to exactly what was installed before, offline.
//!
//! apt goes it where it can, since it sees to the order. What it leaves is dpkg's, in rounds that
//! spare less and less. Nothing of the plan's versions is configured on the way: a script that has
//! not run yet must not convert data for a version that is about to go.

mod obstacle;
mod preview;
mod ready;
mod rounds;
mod running;

use std::time::Duration;

pub use self::{preview::preview, ready::Ready};
use super::{
    AptError, apt_get, faults,
    installed::{self, Installed},
    locks,
    plans::{self, Outcome},
    repair,
    repository::{self, Repository},
};
use crate::{
    adapters::{
        layout::Layout,
        packages::{
            log::Log,
            way_back::{Earlier, How, WayBack},
        },
    },
    core::packages::plan::{Plan, PlanId},
};

/// Verifies the rollback of a plan, waits for other package managers (for `lock_limit` in all),
/// and makes apt show where it leads, as far as the system's state lets apt say anything.
///
/// An error, or a refusal, means that no package has been changed.
pub async fn prepare(
    layout: &Layout,
    id: &PlanId,
    lock_limit: Duration,
) -> Result<Result<Ready, String>, AptError> {
    let plan = plans::load(layout, id)?;
    let Some(back) = plans::way_back(layout, id)? else {
        return Ok(Err("the earlier versions were not secured".to_owned()));
    };
    if !back.is_of(&plan) {
        return Ok(Err("what was secured is not what the plan has replaced".to_owned()));
    }
    let earlier = Repository::back(layout, id, back.changes());
    repository::verify(&earlier).await?;
    let log = Log::open(layout.plan(id).join("undo.log"))?;
    let lock = match locks::take(layout, lock_limit).await? {
        Ok(lock) => lock,
        Err(held) => return Ok(Err(held.text)),
    };
    repair::merge_journal(layout).await?;
    let missing = wanting(&plan, &back, &installed::query(layout).await?);
    if !missing.is_empty() {
        return Ok(Err(missing.join("; ")));
    }
    repository::build(layout, &earlier).await?;
    let stays = running::find(layout, &plan, &back).await?;
    let ready = Ready { plan, back, earlier, stays, log, _lock: Some(lock) };
    Ok(match obstacle::find(layout, &ready).await? {
        None => Ok(ready),
        Some(why) => Err(why),
    })
}

/// Goes back, however far the plan's own transaction has come.
pub async fn go(layout: &Layout, ready: &Ready) -> Result<Outcome, AptError> {
    let held = holds(layout, ready).await?;
    mark(layout, &ready.earlier, "unhold", &held).await?;
    rounds::by_apt(layout, ready).await?;
    rounds::by_dpkg(layout, ready).await?;
    // What triggers and dependants had to wait for.
    if repair::is_needed(layout).await? {
        repair::configure(layout, &ready.log.file).await?;
    }
    mark(layout, &ready.earlier, "hold", &held).await?;
    mark(layout, &ready.earlier, "auto", &ready.back.automatic).await?;
    let left = obstacle::left(layout, ready).await?;
    if left.is_empty() {
        return Ok(Outcome::Complete);
    }
    let said = faults::reasons(&ready.log.read()?);
    let said = if said.is_empty() { said } else { format!(" ({said})") };
    Ok(Outcome::Failed { reason: format!("{}{said}", left.join("; ")) })
}

/// The packages that go back and are held by the admin, written down before the first attempt. A hold
/// must not keep the node on what does not work: it is lifted, and put back at the end.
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

/// What cannot be had and is not as it was.
fn wanting(plan: &Plan, back: &WayBack, have: &[Installed]) -> Vec<String> {
    let mut wanting = Vec::new();
    let changed = plan.packages.iter().zip(&back.packages);
    let changed = changed.map(|(package, earlier)| (installed::find(have, package), earlier));
    let removed = plan.removes.iter().zip(&back.removed);
    let removed = removed.map(|(going, earlier)| (installed::there(have, going), earlier));
    for (now, Earlier { name, how }) in changed.chain(removed) {
        if let How::Missing { version, why } = how
            && now.is_none_or(|p| p.version != *version)
        {
            wanting.push(format!("{name} {version}: {why}"));
        }
    }
    wanting
}
