//! Installs a staged plan offline, and judges the result by dpkg's database.

use std::{io::Write as _, time::Duration};

use lockkeeper_core::{
    cycle::reason,
    error::chain,
    packages::plan::{PackageChange, Plan, PlanId, Removal},
};
use lockkeeper_host::{clock, layout::Layout};

use super::{
    AptError, apt_get,
    exact::capture,
    faults, installed,
    locks::{self, DailyLock},
    plans::{self, Outcome},
    repair::{self, Snapshot},
    repository::{self, Repository},
    simulation::{Difference, Simulation},
    stage,
};
use crate::{Refusal, faulty, log::Log};

/// An installation that is ready to run: the stage is verified, and other package managers are
/// locked out.
#[derive(Debug)]
pub struct Ready {
    plan: Plan,
    before: Snapshot,
    log: Log,
    _lock: DailyLock,
}

/// Prepares an installation: verifies the stage, waits up to `lock_timeout` for other package
/// managers, finishes an interrupted dpkg run, and checks with a simulation that apt would install
/// exactly the rest of the plan.
///
/// After an error or a refusal, the installation has not begun.
pub async fn prepare(
    layout: &Layout,
    id: &PlanId,
    lock_limit: Duration,
) -> Result<Result<Ready, Refusal>, AptError> {
    let plan = plans::load(layout, id)?;
    if !plans::is_staged(layout, id) {
        return Ok(Err(Refusal::NotStaged(id.clone())));
    }
    let stage = Repository::stage(layout, &plan);
    repository::verify(&stage).await?;
    let lock = match locks::take(layout, lock_limit).await? {
        Ok(lock) => lock,
        Err(held) => return Ok(Err(Refusal::Locked(held))),
    };
    capture::before_another_attempt(layout, id)?;
    let log = Log::open(layout.plan(id).join("apply.log"))?;
    if repair::is_needed(layout).await? {
        repair::unpack_damaged(layout, &stage, &log.file).await?;
        repair::configure(layout, &log.file).await?;
    }
    repository::build(layout, &stage).await?;
    let simulation = repository::simulate(layout, &stage).await?;
    let have = installed::query(layout).await?;
    if let Some(why) = moved_on(&plan, &have) {
        return Ok(Err(why));
    }
    if let Some(why) = surprise(&plan, &have, simulation) {
        return Ok(Err(cause(&plan, &have, &installed::held(layout).await?, why)));
    }
    let started = clock::since_boot();
    match capture::before_installation(layout, &plan, &have).await {
        Err(AptError::Full { .. })
            if plans::discard_kept(layout, "the next update needs the space")? =>
        {
            capture::before_installation(layout, &plan, &have).await?;
        }
        saved => saved?,
    }
    log_duration(&log, "saved the state before the update", started);
    let before = repair::snapshot(layout).await?;
    Ok(Ok(Ready { plan, before, log, _lock: lock }))
}

/// The maximum number of apt runs in one attempt. A killed dpkg leaves a package half unpacked,
/// which only another installation of its .deb repairs.
const ROUNDS: u32 = 2;

/// How long to wait for a dpkg that keeps running after its apt-get was killed, for example for
/// lack of memory.
const ORPHAN: Duration = Duration::from_secs(3600);

/// Installs the prepared plan. The outcome is judged by dpkg's database, and apt's exit code is
/// only a hint.
pub async fn install(layout: &Layout, ready: Ready) -> Result<Outcome, AptError> {
    let stage = Repository::stage(layout, &ready.plan);
    for round in 1..=ROUNDS {
        let upgrade = apt_get::for_real(repository::upgrade(layout, &stage).await?);
        let status = upgrade.run_apart(&ready.log.file).await?;
        if !status.success()
            && let Some(held) = locks::free(layout, ORPHAN).await?
        {
            tracing::warn!("apt-get has exited, but dpkg is still running: {held}");
        }
        if status.success() || repair::snapshot(layout).await? == ready.before {
            break;
        }
        // A maintainer script was killed because it hung, and another round would run it again.
        if faults::script_was_killed(&ready.log.read_for_errors()) {
            break;
        }
        tracing::warn!(%status, round, "apt-get failed; finishing the remaining work with dpkg");
        repair::unpack_damaged(layout, &stage, &ready.log.file).await?;
        repair::configure(layout, &ready.log.file).await?;
        let next = repository::simulate(layout, &stage).await;
        if next.is_ok_and(|next| next.installs.is_empty() && next.removes.is_empty()) {
            break;
        }
    }
    let lacks = installed::lacks(&ready.plan, &installed::query(layout).await?);
    let (after, log) = (repair::snapshot(layout).await?, ready.log.read_for_errors());
    let reasons = faults::reasons(&log);
    let outcome = judge(lacks, &ready.before, &after, &reasons);
    if matches!(outcome, Outcome::Complete) && !reasons.is_empty() {
        tracing::warn!("everything is installed, but there were errors: {reasons}");
    }
    if matches!(outcome, Outcome::Failed { .. }) {
        let blamed = faults::blamed(&log);
        let memory =
            faulty::recall(layout).map(|memory| memory.with(&ready.plan, &blamed, clock::wall()));
        if let Err(error) = memory.and_then(|memory| faulty::remember(layout, &memory)) {
            tracing::warn!("cannot record which packages failed: {}", chain(&error));
        }
    }
    // Writing this line also updates the log's mtime, which marks the end of the transaction for
    // the `after` manifest.
    let _ = writeln!(&ready.log.file, "lockkeeper: dpkg has finished");
    let started = clock::since_boot();
    match capture::after_installation(layout, &ready.plan.id) {
        Ok(()) => log_duration(&ready.log, "recorded the state after the update", started),
        // Not fatal: a rollback records the state itself if the manifest is missing.
        Err(error) => {
            tracing::warn!("cannot record the state after the update: {}", chain(&error));
        }
    }
    Ok(outcome)
}

fn log_duration(log: &Log, what: &str, started: Duration) {
    let milliseconds = clock::since_boot().saturating_sub(started).as_millis();
    let _ = writeln!(&log.file, "lockkeeper: {what} in {milliseconds} ms");
}

/// Refuses the plan if a package is at neither its version from planning time nor the planned
/// version, because a rollback would then not restore the previous state. Partly installed packages
/// are ignored.
fn moved_on(plan: &Plan, have: &[installed::Installed]) -> Option<Refusal> {
    let mut removes = plan.removes.iter().filter_map(|going| {
        let now = installed::there(have, going).filter(|have| have.is_complete())?;
        (now.version != going.version).then(|| Refusal::VersionChanged {
            name: now.name.clone(),
            now: now.version.clone(),
            before: Some(going.version.clone()),
        })
    });
    let changed = plan.packages.iter().find_map(|wanted| {
        let now = installed::find(have, wanted).filter(|have| have.is_complete())?;
        let expected = [Some(&wanted.to), wanted.from.as_ref()].contains(&Some(&now.version));
        (!expected).then(|| Refusal::VersionChanged {
            name: wanted.name.clone(),
            now: now.version.clone(),
            before: wanted.from.clone(),
        })
    });
    changed.or_else(|| removes.next())
}

/// Explains an unexpected simulation result by a change since staging, such as a removed or held
/// package, if dpkg's database shows one.
fn cause(
    plan: &Plan,
    have: &[installed::Installed],
    held: &[String],
    difference: Difference,
) -> Refusal {
    for package in plan.packages.iter().filter(|package| package.from.is_some()) {
        let found = installed::find(have, package).filter(|have| !have.is_gone());
        let is_held =
            found.is_some_and(|have| held.contains(&format!("{}:{}", have.name, have.arch)));
        if found.is_none() {
            return Refusal::Removed { name: package.name.clone(), difference };
        }
        if is_held {
            return Refusal::OnHold { name: package.name.clone(), difference };
        }
    }
    Refusal::Differs(difference)
}

/// Compares apt's simulation with the part of the plan that is not installed yet. Returns `None` if
/// they match.
fn surprise(
    plan: &Plan,
    have: &[installed::Installed],
    mut next: Simulation,
) -> Option<Difference> {
    let at_version = |p: &PackageChange| {
        installed::find(have, p).is_some_and(|have| have.version == p.to && !have.reinstall)
    };
    let (there, missing): (Vec<_>, Vec<_>) = plan.packages.iter().cloned().partition(at_version);
    // apt may unpack an already unpacked package again, which changes no version.
    next.installs.retain(|install| {
        !there
            .iter()
            .any(|p| (&p.name, &p.arch, &p.to) == (&install.name, &install.arch, &install.to))
    });
    let still = plan.removes.iter().filter(|going| installed::there(have, going).is_some());
    let still: Vec<Removal> = still.cloned().collect();
    stage::difference(&missing, &still, &next)
}

/// How many bytes of a failure reason may be used for the states of packages.
const PACKAGES_BYTES: usize = 140;

fn judge(lacks: Vec<String>, before: &Snapshot, after: &Snapshot, said: &str) -> Outcome {
    let mut wrong = lacks;
    let newly = |text: &&String| !before.broken.contains(text) && !wrong.contains(text);
    let newly: Vec<String> = after.broken.iter().filter(newly).cloned().collect();
    wrong.extend(newly);
    if after.journal {
        wrong.push("dpkg was interrupted".to_owned());
    }
    if wrong.is_empty() {
        return Outcome::Complete;
    }
    if before == after {
        let reason = if said.is_empty() { "apt changed nothing" } else { said };
        return Outcome::Refused { reason: reason.to_owned() };
    }
    // List the failed packages before the packages that only wait for them.
    wrong.sort_by_key(|sentence| !sentence.contains(" is half-"));
    let mut reason = reason::list(&wrong, PACKAGES_BYTES);
    if !said.is_empty() {
        reason = format!("{reason} ({said})");
    }
    Outcome::Failed { reason }
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::plan::testing::plan;

    use super::*;
    use crate::apt::simulation;

    fn snapshot(mark: u64, broken: &[&str]) -> Snapshot {
        Snapshot::of((mark, 0, 0), false, broken.iter().map(|s| (*s).to_owned()).collect())
    }

    #[test]
    fn complete_is_applied_whatever_else_was_broken_before() {
        let broken = snapshot(1, &["old 1 is half-configured"]);
        let after = snapshot(2, &["old 1 is half-configured"]);
        assert_eq!(judge(vec![], &broken, &after, "old fails"), Outcome::Complete);
    }

    #[test]
    fn a_package_outside_the_plan_that_broke_is_a_failure() {
        let after = snapshot(2, &["other 1 is triggers-pending"]);
        let Outcome::Failed { reason } = judge(vec![], &snapshot(1, &[]), &after, "") else {
            panic!("expected a failed outcome");
        };
        assert_eq!(reason, "other 1 is triggers-pending");
    }

    #[test]
    fn only_an_untouched_dpkg_makes_a_refusal() {
        let lacks = || vec!["a is at 1, not 2".to_owned()];
        let same = judge(lacks(), &snapshot(1, &[]), &snapshot(1, &[]), "locked");
        assert_eq!(same, Outcome::Refused { reason: "locked".into() });
        let touched = judge(lacks(), &snapshot(1, &[]), &snapshot(2, &[]), "preinst failed");
        assert_eq!(touched, Outcome::Failed { reason: "a is at 1, not 2 (preinst failed)".into() });
    }

    #[test]
    fn an_interrupted_dpkg_is_never_a_success() {
        let after = Snapshot::of((2, 0, 0), true, vec![]);
        assert!(matches!(judge(vec![], &snapshot(1, &[]), &after, ""), Outcome::Failed { .. }));
    }

    #[test]
    fn a_resumed_plan_expects_only_its_rest() {
        let plan = plan(&["a", "b"]);
        let have = "a\tall\t2\tinstalled\tok\t1\nb\tall\t1\tinstalled\tok\t1\n";
        let have = installed::parse(have).unwrap();
        let next = |text| simulation::parse(text).unwrap();
        assert!(surprise(&plan, &have, next("Inst b [1] (2 s [all])")).is_none());
        let twice = "Inst b [1] (2 s [all])\nInst a [2] (2 s [all])";
        assert!(surprise(&plan, &have, next(twice)).is_none());
        let nothing = surprise(&plan, &have, next("")).unwrap();
        assert_eq!(nothing.to_string(), "without b:all=2");
        let more = surprise(&plan, &have, next("Inst b [1] (2 s [all])\nRemv c [1]")).unwrap();
        assert_eq!(more.to_string(), "removing c");
    }
}
