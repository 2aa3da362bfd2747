//! Installs or rolls back a staged plan with dnf, without network access. rpm's database, before
//! and after, decides whether the transaction succeeded.

use std::{path::PathBuf, time::Duration};

use lockkeeper_core::{
    error::chain,
    packages::plan::{PackageChange, Plan, PlanId},
};
use lockkeeper_host::layout::Layout;
use tokio::time::{Instant, sleep};

use super::{
    course::{self, Course, command},
    installed::{self, Installed},
    program, repair,
    stage::{self, Test},
};
use crate::{
    PackageError, kernel, locks,
    log::Log,
    plans::{self, Outcome, Way},
};

/// How often to check whether another dnf or rpm has released its lock.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of errors quoted in the reason for a failed transaction.
const QUOTED: usize = 4;

/// A dnf transaction that has passed all checks and may start.
struct Ready {
    plan: Plan,
    course: Course,
    /// Whether an earlier attempt may have been interrupted. See [`is_resumed`].
    resumed: bool,
    log: Log,
}

/// Makes one attempt to install or roll back a plan. First finishes the work of an interrupted
/// attempt. Waits up to `lock_timeout` for another dnf.
pub async fn attempt(layout: &Layout, id: &PlanId, way: Way, lock_limit: Duration) -> Outcome {
    let refused = |reason| Outcome::Refused { reason };
    let deadline = Instant::now() + lock_limit;
    match prepare(layout, id, way, deadline).await {
        Ok(Ok(ready)) => {
            let outcome = go(layout, &ready, deadline).await;
            outcome.unwrap_or_else(|error| Outcome::Failed { reason: chain(&error) })
        }
        Ok(Err(reason)) => refused(reason),
        Err(error) => refused(chain(&error)),
    }
}

/// Runs all checks that precede a transaction. Neither an error nor a refusal (the inner `Err`)
/// changes the system.
async fn prepare(
    layout: &Layout,
    id: &PlanId,
    way: Way,
    deadline: Instant,
) -> Result<Result<Ready, String>, PackageError> {
    let plan = plans::load(layout, id)?;
    let course = match way {
        Way::There if !plans::is_staged(layout, id) => {
            return Ok(Err(format!("plan {} is not staged", id.short())));
        }
        Way::There => Course::there(layout, &plan),
        Way::Back => match plans::way_back(layout, id)?.filter(|back| back.is_of(&plan)) {
            Some(back) => Course::back(layout, &plan, &back, &kernel::running_release()),
            None => return Ok(Err("the previous versions were not saved".to_owned())),
        },
    };
    stage::verify(layout, id, &course).await?;
    let log = Log::open(layout.plan(id).join(match way {
        Way::There => "apply.log",
        Way::Back => "undo.log",
    }))?;
    if let Some(held) = await_rpm(layout, deadline).await? {
        return Ok(Err(held));
    }
    let have = installed::query(layout).await?;
    if let Some(why) = moved_on(&plan, &have) {
        return Ok(Err(format!("the system has changed since staging: {why}")));
    }
    for package in plan.packages.iter().filter(|_| way == Way::Back) {
        if course::is_kernel(package, &kernel::running_release()) {
            tracing::warn!("keeping {}: it belongs to the running kernel", course::name(package));
        }
    }
    if let Some(why) = no_way(&plan, &course, &have) {
        return Ok(Err(why));
    }
    let resumed = is_resumed(layout, id, way)?;
    Ok(Ok(Ready { plan, course, resumed, log }))
}

/// Returns whether an earlier attempt stopped at an unknown point: either an attempt in the same
/// direction, or the incomplete installation that is being rolled back. It may have left a package
/// with files of both versions.
fn is_resumed(layout: &Layout, id: &PlanId, way: Way) -> Result<bool, PackageError> {
    let there = plans::attempts(layout, id, Way::There)? > 0
        && plans::result(layout, id, Way::There)? != Some(Outcome::Complete);
    Ok(plans::attempts(layout, id, way)? > 1 || (way == Way::Back && there))
}

/// Returns the lock files that programs hold while they change rpm's database.
pub(super) fn rpm_locks(layout: &Layout) -> [PathBuf; 2] {
    ["var/lib/rpm/.rpm.lock", "usr/lib/sysimage/rpm/.rpm.lock"].map(|path| layout.at(path))
}

/// Waits until rpm's database is unlocked. If it is still locked at `deadline`, returns a sentence
/// that names the holder.
async fn await_rpm(layout: &Layout, deadline: Instant) -> Result<Option<String>, PackageError> {
    for path in rpm_locks(layout).iter().filter(|path| path.exists()) {
        while !locks::is_free(path)? {
            if Instant::now() >= deadline {
                return Ok(Some(locks::who_holds(path).to_string()));
            }
            sleep(PAUSE).await;
        }
    }
    Ok(None)
}

/// Describes the first package whose installed version is neither the plan's old version nor its
/// new one.
fn moved_on(plan: &Plan, have: &[Installed]) -> Option<String> {
    plan.packages.iter().find_map(|package| {
        let other =
            |version: &&str| *version != package.to && Some(*version) != package.from.as_deref();
        // A package without an old version may be a kernel, of which other versions stay installed.
        let other =
            installed::versions(have, package).find(other).filter(|_| package.from.is_some());
        let before = package.from.as_deref().unwrap_or_default();
        if let Some(other) = other {
            return Some(format!("{} is at {other}, and was {before}", package.name));
        }
        let gone = package.from.is_some() && installed::versions(have, package).next().is_none();
        gone.then(|| format!("{} {before} is not installed any more", package.name))
    })
}

/// Returns an error message if the plan has upgraded packages that the changeset cannot roll back.
fn no_way(plan: &Plan, course: &Course, have: &[Installed]) -> Option<String> {
    // A new package needs no saved version: it is removed, or kept as the running kernel.
    let led = |p: &&PackageChange| {
        p.from.is_none() || course.comes.iter().any(|other| other.name == p.name)
    };
    let changed = |package: &&PackageChange| {
        installed::versions(have, package).any(|version| version == package.to)
    };
    let stuck = plan.packages.iter().filter(|package| !led(package)).filter(changed);
    let names: Vec<String> = stuck.map(course::name).collect();
    (!names.is_empty()).then(|| format!("cannot roll back {}", names.join(", ")))
}

/// Repairs the remains of an earlier attempt, then carries out the changeset. After an error, the
/// system may have been changed.
async fn go(layout: &Layout, ready: &Ready, deadline: Instant) -> Result<Outcome, PackageError> {
    let Ready { course, log, .. } = ready;
    let mut touched = finish(layout, ready, ready.resumed).await?;
    let before = installed::query(layout).await?;
    if let Some(reason) = obstacle(layout, &course.rest(&before), deadline).await? {
        let failed = Outcome::Failed { reason: reason.clone() };
        return Ok(if touched { failed } else { Outcome::Refused { reason } });
    }
    let mut after = before.clone();
    let mut killed = false;
    loop {
        let rest = course.rest(&after);
        if rest.is_empty() {
            break;
        }
        let status = command(layout, &rest)?.run_apart(&log.file).await?;
        if status.code().is_none() && !killed {
            tracing::warn!(%status, "dnf was killed by a signal; finishing its interrupted transaction");
            killed = true;
            finish(layout, ready, true).await?;
        } else if status.code() == Some(program::LOCKED) && Instant::now() < deadline {
            sleep(PAUSE).await;
        } else {
            after = installed::query(layout).await?;
            break;
        }
        after = installed::query(layout).await?;
    }
    let wrong = installed::differences(&course.expected(&before), &after);
    let said = log.read_for_errors();
    // Files may have changed even if rpm's database has not.
    touched |=
        killed || said.is_empty() || said.lines().any(|line| line.trim() == "Running transaction");
    Ok(judge(course.way, wrong, !touched && before == after, &said))
}

async fn finish(layout: &Layout, ready: &Ready, resumed: bool) -> Result<bool, PackageError> {
    let Ready { plan, course, log, .. } = ready;
    if resumed {
        let there = Course::there(layout, plan);
        let files = there.comes.iter().map(|package| there.file(package));
        let files = files.chain(course.comes.iter().map(|package| course.file(package)));
        repair::sweep(layout, &files.collect::<Vec<_>>()).await?;
    }
    repair::repair(layout, course, &installed::query(layout).await?, resumed, log).await
}

/// Returns why dnf would not carry out exactly the changeset, if it would not. Waits for another
/// dnf until `deadline`.
async fn obstacle(
    layout: &Layout,
    course: &Course,
    deadline: Instant,
) -> Result<Option<String>, PackageError> {
    loop {
        match stage::test(layout, course).await? {
            Test::Exact => return Ok(None),
            Test::Differs(why) => {
                return Ok(Some(format!("the system has changed since staging: {why}")));
            }
            Test::Locked if Instant::now() >= deadline => {
                return Ok(Some("another dnf is running".to_owned()));
            }
            Test::Locked => sleep(PAUSE).await,
        }
    }
}

/// Derives a transaction's outcome from the `differences` to the expected packages and from its
/// log. `untouched` means that the transaction has changed nothing.
fn judge(way: Way, mut wrong: Vec<String>, untouched: bool, log: &str) -> Outcome {
    let said = complaints(log);
    if wrong.is_empty() {
        let failed: Vec<&str> = log.lines().filter(|line| is_failed_script(line)).collect();
        // A rollback is judged only by rpm's database, so failed scriptlets of either version do
        // not count.
        if way == Way::Back || failed.is_empty() {
            return Outcome::Complete;
        }
        return Outcome::Failed { reason: said };
    }
    if untouched {
        let reason = if said.is_empty() { "dnf changed nothing".to_owned() } else { said };
        return Outcome::Refused { reason };
    }
    wrong.truncate(QUOTED);
    let mut reason = wrong.join("; ");
    if !said.is_empty() {
        reason = format!("{reason} ({said})");
    }
    Outcome::Failed { reason }
}

/// Returns whether a log line reports a failed scriptlet: `Error in POSTIN scriptlet in rpm package
/// web` (dnf), or `warning: %post(web-2-1.noarch) scriptlet failed, exit status 1` (rpm).
fn is_failed_script(line: &str) -> bool {
    (line.starts_with("Error in ") && line.contains(" scriptlet in rpm package "))
        || line.contains(" scriptlet failed")
}

/// Extracts the first distinct error messages of dnf and rpm from a transaction log.
fn complaints(log: &str) -> String {
    let mut said: Vec<&str> = Vec::new();
    for line in log.lines() {
        let error = line.strip_prefix("Error: ").or_else(|| line.strip_prefix("error: "));
        let text = error.or_else(|| is_failed_script(line).then_some(line));
        said.extend(text.filter(|text| !said.contains(text)));
    }
    said.truncate(QUOTED);
    said.join("; ")
}
