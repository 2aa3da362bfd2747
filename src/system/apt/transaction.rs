//! Installs a staged plan offline, and judges the result by dpkg's database.

use std::{io::Write as _, time::Duration};

use lockkeeper_core::{
    cycle::failure_reason,
    disturbance::DisturbanceKind,
    error::format_error_chain,
    packages::plan::{PackageChange, PackageRemoval, Plan, PlanId},
};
use lockkeeper_host::{clock, layout::SystemPathLayout};
use lockkeeper_packages::{
    TransactionRefusal,
    log::TransactionLog,
    plans::{self, TransactionOutcome},
    quarantine::{self, BlamedPackages},
    refusal::SimulationDifference,
};

use super::{
    AptError, apt_get,
    exact::{WriteWatcher, capture},
    installed,
    locks::{self, DailyLock},
    log_errors,
    repair::{self, DpkgState},
    repository::{self, LocalRepository},
    rollback,
    simulation::Simulation,
    space, stage,
    stopped_services::Services,
};

/// An installation that is ready to run: the stage is verified, and other package managers are
/// locked out.
#[derive(Debug)]
pub struct PreparedInstallation {
    plan: Plan,
    before: DpkgState,
    packages: Vec<installed::DpkgPackage>,
    log: TransactionLog,
    _lock: DailyLock,
    /// Records who writes to `/etc`, until the state after the installation is recorded.
    _watcher: Option<WriteWatcher>,
}

impl PreparedInstallation {
    /// Returns whether the packages `names` were broken beforehand, and are no part of the plan. apt configures
    /// such a package before it unpacks one that pre-depends on it, and stops if that fails.
    fn had_broken_all(&self, names: &[String]) -> bool {
        let was_broken = |name: &String| {
            self.packages.iter().any(|package| package.name == *name && package.is_broken())
                && self.plan.packages.iter().all(|package| package.name != *name)
        };
        !names.is_empty() && names.iter().all(was_broken)
    }
}

/// Prepares an installation: verifies the stage, waits up to `lock_timeout` for other package
/// managers, finishes an interrupted dpkg run, and checks with a simulation that apt would install
/// exactly the rest of the plan.
///
/// After an error or a refusal, the installation has not begun.
pub async fn prepare_installation(
    layout: &SystemPathLayout,
    id: &PlanId,
    lock_timeout: Duration,
) -> Result<Result<PreparedInstallation, TransactionRefusal>, AptError> {
    let plan = plans::load_stored_plan(layout, id)?;
    quarantine::store_blamed_packages(layout, id, BlamedPackages::default())?;
    if !plans::is_staged(layout, id) {
        return Ok(Err(TransactionRefusal::NotStaged(id.clone())));
    }
    let stage = LocalRepository::for_stage(layout, &plan);
    repository::verify_debs(&stage).await?;
    let lock = match locks::acquire_apt_daily_lock(layout, lock_timeout).await? {
        Ok(lock) => lock,
        Err(held) => return Ok(Err(TransactionRefusal::Locked(held))),
    };
    let mut watcher = capture::record_file_changes_before_retry(layout, id)?;
    let log = TransactionLog::open(layout.plan_dir(id).join("apply.log"))?;
    if repair::has_unfinished_dpkg_work(layout).await? {
        repair::unpack_damaged_packages_again(layout, &stage, &log.file).await?;
        repair::configure_pending(layout, &log.file).await?;
    }
    repository::build_local_repository_index(layout, &stage).await?;
    let simulation = repository::simulate_local_repository_install(layout, &stage).await?;
    let installed = installed::query_dpkg_packages(layout).await?;
    if let Some(why) = refuse_if_version_changed(&plan, &installed) {
        return Ok(Err(why));
    }
    if let Some(why) = compare_simulation_with_plan(&plan, &installed, simulation) {
        let held = refuse_if_held(layout, id).await?;
        return Ok(Err(
            held.unwrap_or_else(|| explain_simulation_difference(&plan, &installed, why))
        ));
    }
    let started = clock::time_since_boot();
    match capture::record_files_before_installation(layout, &plan, &installed, &mut watcher).await {
        Err(AptError::Full { .. }) if space::discard_rollbacks_for_space(layout)? => {
            capture::record_files_before_installation(layout, &plan, &installed, &mut watcher)
                .await?;
        }
        saved => saved?,
    }
    log_duration(&log, "saved the state before the update", started);
    rollback::booted::note_installation(layout, &plan)?;
    let before = repair::read_dpkg_state(layout).await?;
    Ok(Ok(PreparedInstallation {
        plan,
        before,
        packages: installed,
        log,
        _lock: lock,
        _watcher: watcher,
    }))
}

/// The maximum number of apt runs in one attempt. A killed dpkg leaves a package half unpacked,
/// which only another installation of its .deb repairs.
const MAX_APT_RUNS: u32 = 2;

/// How long to wait for a dpkg that keeps running after its apt-get was killed, for example for
/// lack of memory.
const ORPHANED_DPKG_TIMEOUT: Duration = Duration::from_secs(3600);

/// Installs the prepared plan. The outcome is judged by dpkg's database, and apt's exit code is
/// only a hint.
pub async fn install_prepared_plan(
    layout: &SystemPathLayout,
    ready: PreparedInstallation,
) -> Result<TransactionOutcome, AptError> {
    let stage = LocalRepository::for_stage(layout, &ready.plan);
    let services = Services::measure(layout).await;
    for round in 1..=MAX_APT_RUNS {
        let upgrade = apt_get::with_install_options(
            repository::local_repository_install_command(layout, &stage).await?,
        );
        let status = upgrade.run_detached(&ready.log.file).await?;
        if !status.success()
            && let Some(held) = locks::wait_for_dpkg(layout, ORPHANED_DPKG_TIMEOUT).await?
        {
            tracing::warn!("apt-get has exited, but dpkg is still running: {held}");
        }
        if status.success() || repair::read_dpkg_state(layout).await? == ready.before {
            break;
        }
        // A maintainer script was killed because it hung, and another round would run it again.
        if log_errors::script_was_killed(&ready.log.read_attempt_or_empty()) {
            break;
        }
        tracing::warn!(%status, round, "apt-get failed; finishing the remaining work with dpkg");
        repair::unpack_damaged_packages_again(layout, &stage, &ready.log.file).await?;
        services.configure_pending(layout, &ready.log.file).await?;
        let next = repository::simulate_local_repository_install(layout, &stage).await;
        if next.is_ok_and(|next| next.installs.is_empty() && next.removes.is_empty()) {
            break;
        }
    }
    let packages = installed::query_dpkg_packages(layout).await?;
    let unapplied = installed::unapplied_changes(&ready.plan, &packages);
    let (after, log) = (repair::read_dpkg_state(layout).await?, ready.log.read_attempt_or_empty());
    let reasons = log_errors::summarize_apt_log_errors(&log);
    let mut blamed = log_errors::find_failed_packages(&log);
    let mut outcome = determine_install_outcome(unapplied, &ready.before, &after, &reasons);
    if matches!(outcome, TransactionOutcome::Failed { .. }) && ready.had_broken_all(&blamed.names) {
        blamed.disturbance = Some(DisturbanceKind::NotStarted);
        if packages == ready.packages && !after.is_interrupted {
            let names = blamed.names.join(", ");
            let reason =
                format!("the update needs {names}, which dpkg cannot configure ({reasons})");
            outcome = TransactionOutcome::Refused { reason };
        }
    }
    if matches!(outcome, TransactionOutcome::Complete) && !reasons.is_empty() {
        tracing::warn!("everything is installed, but there were errors: {reasons}");
    }
    if matches!(outcome, TransactionOutcome::Failed { .. })
        && let Err(error) = quarantine::store_blamed_packages(layout, &ready.plan.id, blamed)
    {
        tracing::warn!("cannot record which packages failed: {}", format_error_chain(&error));
    }
    // Writing this line also updates the log's mtime, which marks the end of the transaction for
    // the `after` manifest.
    let _ = writeln!(&ready.log.file, "lockkeeper: dpkg has finished");
    let started = clock::time_since_boot();
    match capture::record_files_after_installation(layout, &ready.plan.id) {
        Ok(()) => log_duration(&ready.log, "recorded the state after the update", started),
        // Not fatal: a rollback records the state itself if the manifest is missing.
        Err(error) => {
            tracing::warn!(
                "cannot record the state after the update: {}",
                format_error_chain(&error)
            );
        }
    }
    Ok(outcome)
}

fn log_duration(log: &TransactionLog, action: &str, started: Duration) {
    let milliseconds = clock::time_since_boot().saturating_sub(started).as_millis();
    let _ = writeln!(&log.file, "lockkeeper: {action} in {milliseconds} ms");
}

/// Refuses the plan if a package is at neither its version from planning time nor the planned
/// version, because a rollback would then not restore the previous state. Partly installed packages
/// are ignored.
fn refuse_if_version_changed(
    plan: &Plan,
    installed: &[installed::DpkgPackage],
) -> Option<TransactionRefusal> {
    let mut removes = plan.removes.iter().filter_map(|removal| {
        let now = installed::find_unremoved(installed, removal)
            .filter(|current| current.is_complete())?;
        (now.version != removal.version).then(|| TransactionRefusal::VersionChanged {
            name: now.name.clone(),
            now: now.version.clone(),
            before: Some(removal.version.clone()),
        })
    });
    let changed = plan.packages.iter().find_map(|wanted| {
        let now = installed::find_dpkg_entry_for_change(installed, wanted)
            .filter(|current| current.is_complete())?;
        let expected = [Some(&wanted.to), wanted.from.as_ref()].contains(&Some(&now.version));
        (!expected).then(|| TransactionRefusal::VersionChanged {
            name: wanted.name.clone(),
            now: now.version.clone(),
            before: wanted.from.clone(),
        })
    });
    changed.or_else(|| removes.next())
}

/// Refuses the plan if a package that it upgrades has been put on hold.
pub(super) async fn refuse_if_held(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<TransactionRefusal>, AptError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let (installed, held) =
        (installed::query_dpkg_packages(layout).await?, installed::query_held(layout).await?);
    let is_held = |package: &PackageChange| {
        installed::find_dpkg_entry_for_change(&installed, package).is_some_and(|now| {
            package.from.as_ref() == Some(&now.version)
                && held.contains(&format!("{}:{}", now.name, now.arch))
        })
    };
    Ok(plan.packages.into_iter().find(is_held).map(|held| TransactionRefusal::OnHold(held.name)))
}

/// Explains an unexpected simulation result by a package that was removed since staging, if dpkg's
/// database shows one.
fn explain_simulation_difference(
    plan: &Plan,
    installed: &[installed::DpkgPackage],
    difference: SimulationDifference,
) -> TransactionRefusal {
    let removed = plan.packages.iter().filter(|package| package.from.is_some()).find(|package| {
        installed::find_dpkg_entry_for_change(installed, package)
            .is_none_or(installed::DpkgPackage::is_absent)
    });
    match removed {
        Some(package) => TransactionRefusal::Removed { name: package.name.clone(), difference },
        None => TransactionRefusal::Differs(difference),
    }
}

/// Compares apt's simulation with the part of the plan that is not installed yet. Returns `None` if
/// they match.
fn compare_simulation_with_plan(
    plan: &Plan,
    installed: &[installed::DpkgPackage],
    mut next: Simulation,
) -> Option<SimulationDifference> {
    let at_version = |p: &PackageChange| {
        installed::find_dpkg_entry_for_change(installed, p)
            .is_some_and(|current| current.version == p.to && !current.needs_reinstall)
    };
    let (unpacked, missing): (Vec<_>, Vec<_>) = plan.packages.iter().cloned().partition(at_version);
    // apt may unpack an already unpacked package again, which changes no version.
    next.installs.retain(|install| {
        !unpacked
            .iter()
            .any(|p| (&p.name, &p.arch, &p.to) == (&install.name, &install.arch, &install.to))
    });
    let pending_removals = plan
        .removes
        .iter()
        .filter(|removal| installed::find_unremoved(installed, removal).is_some());
    let pending_removals: Vec<PackageRemoval> = pending_removals.cloned().collect();
    stage::compare_simulation_with_changes(&missing, &pending_removals, &next)
}

/// How many bytes of a failure reason may be used for the states of packages.
const MAX_PACKAGE_SUMMARY_BYTES: usize = 140;

fn determine_install_outcome(
    unapplied: Vec<String>,
    before: &DpkgState,
    after: &DpkgState,
    errors: &str,
) -> TransactionOutcome {
    let mut problems = unapplied;
    let is_new = |text: &&String| !before.broken.contains(text) && !problems.contains(text);
    let newly_broken: Vec<String> = after.broken.iter().filter(is_new).cloned().collect();
    problems.extend(newly_broken);
    if after.is_interrupted {
        problems.push("dpkg was interrupted".to_owned());
    }
    if problems.is_empty() {
        return TransactionOutcome::Complete;
    }
    if before == after {
        let reason = if errors.is_empty() { "apt changed nothing" } else { errors };
        return TransactionOutcome::Refused { reason: reason.to_owned() };
    }
    let has_failed = |sentence: &String| {
        let name = sentence.split(' ').next().unwrap_or_default();
        sentence.contains(" is half-") || errors.contains(&format!("processing archive {name}_"))
    };
    if problems.iter().any(has_failed) {
        // The packages that dpkg has not reached would push its error out of a short message.
        problems.retain(|sentence| has_failed(sentence) || after.broken.contains(sentence));
        problems.sort_by_key(|sentence| !has_failed(sentence));
    }
    let mut reason =
        failure_reason::join_sentences_within_limit(&problems, MAX_PACKAGE_SUMMARY_BYTES);
    if !errors.is_empty() {
        reason = format!("{reason} ({errors})");
    }
    TransactionOutcome::Failed { reason }
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::packages::plan::testing::sample_update_plan;

    use super::*;
    use crate::simulation;

    /// Returns the state after `writes` changes to dpkg's status file.
    fn dpkg_state(writes: u64, broken: &[&str]) -> DpkgState {
        let broken = broken.iter().map(|s| (*s).to_owned()).collect();
        DpkgState { status_file: Some((writes, 0, 0)), is_interrupted: false, broken }
    }

    #[test]
    fn installation_is_complete_despite_previously_broken_packages() {
        let [before, after] =
            [0, 1].map(|writes| dpkg_state(writes, &["old 1 is half-configured"]));
        let outcome = determine_install_outcome(vec![], &before, &after, "old fails");
        assert_eq!(outcome, TransactionOutcome::Complete);
    }

    #[test]
    fn an_incomplete_installation_has_failed_unless_dpkg_changed_nothing() {
        let unapplied = || vec!["a is at 1, not 2".to_owned()];
        let broken = dpkg_state(1, &["other 1 is triggers-pending"]);
        let half = dpkg_state(1, &["b 2 is half-configured"]);
        let interrupted = DpkgState { is_interrupted: true, ..dpkg_state(1, &[]) };
        for (unapplied, after, errors, expected) in [
            (unapplied(), dpkg_state(0, &[]), "locked", "refused: locked"),
            (unapplied(), dpkg_state(1, &[]), "preinst", "failed: a is at 1, not 2 (preinst)"),
            (unapplied(), half, "postinst", "failed: b 2 is half-configured (postinst)"),
            (
                vec!["b is at 1, not 2".to_owned(), "a is at 1, not 2".to_owned()],
                dpkg_state(1, &[]),
                "processing archive a_all.deb",
                "failed: a is at 1, not 2 (processing archive a_all.deb)",
            ),
            (vec![], broken, "", "failed: other 1 is triggers-pending"),
            (vec![], interrupted, "", "failed: dpkg was interrupted"),
        ] {
            let outcome = determine_install_outcome(unapplied, &dpkg_state(0, &[]), &after, errors);
            assert_eq!(outcome.to_string(), expected);
        }
    }

    #[test]
    fn resumed_plan_expects_only_the_remaining_packages() {
        let plan = sample_update_plan(&["a", "b"]);
        let have = "a\tall\t2\tinstalled\tok\t1\nb\tall\t1\tinstalled\tok\t1\n";
        let have = installed::parse_dpkg_query_output(have).unwrap();
        let next = |text| simulation::parse_apt_simulation(text).unwrap();
        assert!(
            compare_simulation_with_plan(&plan, &have, next("Inst b [1] (2 s [all])")).is_none()
        );
        let twice = "Inst b [1] (2 s [all])\nInst a [2] (2 s [all])";
        assert!(compare_simulation_with_plan(&plan, &have, next(twice)).is_none());
        let nothing = compare_simulation_with_plan(&plan, &have, next("")).unwrap();
        assert_eq!(nothing.to_string(), "without b:all=2");
        let more =
            compare_simulation_with_plan(&plan, &have, next("Inst b [1] (2 s [all])\nRemv c [1]"))
                .unwrap();
        assert_eq!(more.to_string(), "removing c");
    }
}
