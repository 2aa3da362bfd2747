//! Installs or rolls back a staged plan with dnf, without network access. rpm's database, before
//! and after, decides whether the transaction succeeded.

use std::{path::PathBuf, time::Duration};

use lockkeeper_core::{
    disturbance::DisturbanceKind,
    error::format_error_chain,
    packages::plan::{PackageChange, Plan, PlanId},
};
use lockkeeper_host::{boot::running_kernel_release, layout::SystemPathLayout};
use lockkeeper_packages::{
    PackageError, locks,
    log::TransactionLog,
    plans::{self, TransactionDirection, TransactionOutcome},
    quarantine::{self, BlamedPackages},
};
use tokio::time::{Instant, sleep};

use super::{
    changeset::{self, RpmChangeset, dnf_command},
    installed::{self, InstalledRpm},
    program, repair,
    stage::{self, DnfTestResult},
};

/// How often to check whether another dnf or rpm has released its lock.
const LOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of errors quoted in the reason for a failed transaction.
const MAX_QUOTED_ERRORS: usize = 4;

/// A dnf transaction that has passed all checks and may start.
struct PreparedDnfTransaction {
    plan: Plan,
    changes: RpmChangeset,
    /// Whether an earlier attempt may have been interrupted. See [`was_earlier_attempt_interrupted`].
    resumed: bool,
    log: TransactionLog,
}

/// Makes one attempt to install or roll back a plan. First finishes the work of an interrupted
/// attempt. Waits up to `lock_timeout` for another dnf.
pub async fn attempt_dnf_transaction(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
    lock_timeout: Duration,
) -> TransactionOutcome {
    let refused = |reason| TransactionOutcome::Refused { reason };
    let deadline = Instant::now() + lock_timeout;
    match prepare_dnf_transaction(layout, id, direction, deadline).await {
        Ok(Ok(prepared)) => {
            let outcome = run_transaction(layout, &prepared, deadline).await;
            outcome.unwrap_or_else(|error| TransactionOutcome::Failed {
                reason: format_error_chain(&error),
            })
        }
        Ok(Err(reason)) => refused(reason),
        Err(error) => refused(format_error_chain(&error)),
    }
}

/// Runs all checks that precede a transaction. Neither an error nor a refusal (the inner `Err`)
/// changes the system.
async fn prepare_dnf_transaction(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
    deadline: Instant,
) -> Result<Result<PreparedDnfTransaction, String>, PackageError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let changes = match direction {
        TransactionDirection::Apply if !plans::is_staged(layout, id) => {
            return Ok(Err(format!("plan {} is not staged", id.short())));
        }
        TransactionDirection::Apply => RpmChangeset::for_apply(layout, &plan),
        TransactionDirection::Rollback => match plans::load_rollback_plan(layout, id)?
            .filter(|rollback| rollback.matches_plan(&plan))
        {
            Some(rollback) => {
                RpmChangeset::for_rollback(layout, &plan, &rollback, &running_kernel_release())
            }
            None => return Ok(Err("the previous versions were not saved".to_owned())),
        },
    };
    stage::verify_rpms(layout, id, &changes).await?;
    let log = TransactionLog::open(layout.plan_dir(id).join(match direction {
        TransactionDirection::Apply => "apply.log",
        TransactionDirection::Rollback => "undo.log",
    }))?;
    if let Some(lock_holder) = wait_for_rpm_lock(layout, deadline).await? {
        return Ok(Err(lock_holder));
    }
    let current = installed::query_installed_rpms(layout).await?;
    if let Some(why) = describe_change_since_staging(&plan, &current) {
        return Ok(Err(format!("the system has changed since staging: {why}")));
    }
    for package in plan.packages.iter().filter(|_| direction == TransactionDirection::Rollback) {
        if changeset::belongs_to_kernel(package, &running_kernel_release()) {
            tracing::warn!(
                "keeping {}: it belongs to the running kernel",
                changeset::new_version_nevra(package)
            );
        }
    }
    if let Some(why) = missing_rollback_message(&plan, &changes, &current) {
        return Ok(Err(why));
    }
    let resumed = was_earlier_attempt_interrupted(layout, id, direction)?;
    Ok(Ok(PreparedDnfTransaction { plan, changes, resumed, log }))
}

/// Returns whether an earlier attempt stopped at an unknown point: either an attempt in the same
/// direction, or the incomplete installation that is being rolled back. It may have left a package
/// with files of both versions.
fn was_earlier_attempt_interrupted(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
) -> Result<bool, PackageError> {
    let apply_incomplete =
        plans::load_transaction_attempts(layout, id, TransactionDirection::Apply)? > 0
            && plans::load_transaction_outcome(layout, id, TransactionDirection::Apply)?
                != Some(TransactionOutcome::Complete);
    Ok(plans::load_transaction_attempts(layout, id, direction)? > 1
        || (direction == TransactionDirection::Rollback && apply_incomplete))
}

/// Returns the lock files that programs hold while they change rpm's database.
pub(super) fn rpm_locks(layout: &SystemPathLayout) -> [PathBuf; 2] {
    ["var/lib/rpm/.rpm.lock", "usr/lib/sysimage/rpm/.rpm.lock"]
        .map(|path| layout.path_under_root(path))
}

/// Waits until rpm's database is unlocked. If it is still locked at `deadline`, returns a sentence
/// that names the holder.
async fn wait_for_rpm_lock(
    layout: &SystemPathLayout,
    deadline: Instant,
) -> Result<Option<String>, PackageError> {
    for path in rpm_locks(layout).iter().filter(|path| path.exists()) {
        while !locks::is_lock_file_free(path)? {
            if Instant::now() >= deadline {
                return Ok(Some(locks::identify_holder(path).to_string()));
            }
            sleep(LOCK_POLL_INTERVAL).await;
        }
    }
    Ok(None)
}

/// Describes the first package whose installed version is neither the plan's old version nor its
/// new one.
fn describe_change_since_staging(plan: &Plan, current: &[InstalledRpm]) -> Option<String> {
    plan.packages.iter().find_map(|package| {
        // A package without an old version may be a kernel, of which other versions stay installed.
        let before = package.from.as_deref()?;
        let now: Vec<&str> = installed::installed_versions_of(current, package).collect();
        match now.iter().find(|version| **version != package.to && **version != before) {
            Some(other) => Some(format!("{} is at {other}, and was {before}", package.name)),
            None if now.is_empty() => {
                Some(format!("{} {before} is not installed any more", package.name))
            }
            None => None,
        }
    })
}

/// Returns an error message if the plan has upgraded packages that the changeset cannot roll back.
fn missing_rollback_message(
    plan: &Plan,
    changes: &RpmChangeset,
    current: &[InstalledRpm],
) -> Option<String> {
    // A new package needs no saved version: it is removed, or kept as the running kernel.
    let is_covered = |p: &&PackageChange| {
        p.from.is_none() || changes.installs.iter().any(|other| other.name == p.name)
    };
    let stuck = plan
        .packages
        .iter()
        .filter(|package| !is_covered(package) && installed::has_planned_version(current, package));
    let names: Vec<String> = stuck.map(changeset::new_version_nevra).collect();
    (!names.is_empty()).then(|| format!("cannot roll back {}", names.join(", ")))
}

/// Repairs the remains of an earlier attempt, then carries out the changeset. After an error, the
/// system may have been changed.
async fn run_transaction(
    layout: &SystemPathLayout,
    prepared: &PreparedDnfTransaction,
    deadline: Instant,
) -> Result<TransactionOutcome, PackageError> {
    let PreparedDnfTransaction { plan, changes, log, .. } = prepared;
    let mut touched = repair_interrupted(layout, prepared, prepared.resumed).await?;
    let before = installed::query_installed_rpms(layout).await?;
    if let Some(reason) =
        transaction_blocker(layout, &changes.remaining_changes(&before), deadline).await?
    {
        let failed = TransactionOutcome::Failed { reason: reason.clone() };
        return Ok(if touched { failed } else { TransactionOutcome::Refused { reason } });
    }
    let mut after = before.clone();
    let mut killed = false;
    loop {
        let rest = changes.remaining_changes(&after);
        if rest.is_empty() {
            break;
        }
        let status = dnf_command(layout, &rest)?.run_detached(&log.file).await?;
        if status.code().is_none() && !killed {
            tracing::warn!(%status, "dnf was killed by a signal; finishing its interrupted transaction");
            killed = true;
            repair_interrupted(layout, prepared, true).await?;
        } else if status.code() == Some(program::DNF_LOCKED_EXIT_CODE) && Instant::now() < deadline
        {
            sleep(LOCK_POLL_INTERVAL).await;
        } else {
            after = installed::query_installed_rpms(layout).await?;
            break;
        }
        after = installed::query_installed_rpms(layout).await?;
    }
    let differences =
        installed::differences_from_expected_rpms(&changes.expected_packages(&before), &after);
    let output = log.read_attempt_or_empty();
    if changes.direction == TransactionDirection::Apply {
        quarantine::store_blamed_packages(layout, &plan.id, find_killed_scripts(&output))?;
    }
    // Files may have changed even if rpm's database has not.
    touched |= killed
        || output.is_empty()
        || output.lines().any(|line| line.trim() == "Running transaction");
    Ok(determine_transaction_outcome(
        changes.direction,
        differences,
        !touched && before == after,
        &output,
    ))
}

async fn repair_interrupted(
    layout: &SystemPathLayout,
    prepared: &PreparedDnfTransaction,
    resumed: bool,
) -> Result<bool, PackageError> {
    let PreparedDnfTransaction { plan, changes, log, .. } = prepared;
    if resumed {
        let apply = RpmChangeset::for_apply(layout, plan);
        let files = apply.installs.iter().map(|package| apply.rpm_path(package));
        let files = files.chain(changes.installs.iter().map(|package| changes.rpm_path(package)));
        repair::remove_rpm_temp_files(layout, &files.collect::<Vec<_>>()).await?;
    }
    repair::reinstall_interrupted(
        layout,
        changes,
        &installed::query_installed_rpms(layout).await?,
        resumed,
        log,
    )
    .await
}

/// Returns why dnf would not carry out exactly the changeset, if it would not. Waits for another
/// dnf until `deadline`.
async fn transaction_blocker(
    layout: &SystemPathLayout,
    changes: &RpmChangeset,
    deadline: Instant,
) -> Result<Option<String>, PackageError> {
    loop {
        match stage::run_dnf_test_transaction(layout, changes).await? {
            DnfTestResult::Exact => return Ok(None),
            DnfTestResult::Differs(why) => {
                return Ok(Some(format!("the system has changed since staging: {why}")));
            }
            DnfTestResult::Locked if Instant::now() >= deadline => {
                return Ok(Some("another dnf is running".to_owned()));
            }
            DnfTestResult::Locked => sleep(LOCK_POLL_INTERVAL).await,
        }
    }
}

/// Derives a transaction's outcome from the `differences` to the expected packages and from its
/// log. `untouched` means that the transaction has changed nothing.
fn determine_transaction_outcome(
    direction: TransactionDirection,
    mut differences: Vec<String>,
    untouched: bool,
    log: &str,
) -> TransactionOutcome {
    let errors = extract_dnf_log_errors(log);
    if differences.is_empty() {
        let failed: Vec<&str> = log.lines().filter(|line| is_failed_script(line)).collect();
        // A rollback is judged only by rpm's database, so failed scriptlets of either version do
        // not count.
        if direction == TransactionDirection::Rollback || failed.is_empty() {
            return TransactionOutcome::Complete;
        }
        return TransactionOutcome::Failed { reason: errors };
    }
    if untouched {
        let reason = if errors.is_empty() { "dnf changed nothing".to_owned() } else { errors };
        return TransactionOutcome::Refused { reason };
    }
    differences.truncate(MAX_QUOTED_ERRORS);
    let mut reason = differences.join("; ");
    if !errors.is_empty() {
        reason = format!("{reason} ({errors})");
    }
    TransactionOutcome::Failed { reason }
}

/// Returns whether a log line reports a failed scriptlet: `Error in POSTIN scriptlet in rpm package
/// web` (dnf), or `warning: %post(web-2-1.noarch) scriptlet failed, exit status 1` (rpm).
fn is_failed_script(line: &str) -> bool {
    (line.starts_with("Error in ") && line.contains(" scriptlet in rpm package "))
        || line.contains(" scriptlet failed")
}

/// Returns the packages whose scriptlets were killed, unless a scriptlet has failed by itself. rpm reports
/// `%post(web-2-1.noarch) scriptlet failed, signal 9`.
fn find_killed_scripts(log: &str) -> BlamedPackages {
    let failures = log.lines().filter_map(|line| line.split_once(") scriptlet failed, "));
    let killed = failures.map(|(script, end)| {
        let name = script.split_once('(')?.1.rsplitn(3, '-').nth(2)?;
        ["signal 9", "signal 15"].contains(&end.trim()).then(|| name.to_owned())
    });
    let names = killed.collect::<Option<_>>().unwrap_or_default();
    BlamedPackages { names, disturbance: Some(DisturbanceKind::Killed) }
}

/// Extracts the first distinct error messages of dnf and rpm from a transaction log.
fn extract_dnf_log_errors(log: &str) -> String {
    let mut errors: Vec<&str> = Vec::new();
    for line in log.lines() {
        let error = line.strip_prefix("Error: ").or_else(|| line.strip_prefix("error: "));
        let text = error.or_else(|| is_failed_script(line).then_some(line));
        errors.extend(text.filter(|text| !errors.contains(text)));
    }
    errors.truncate(MAX_QUOTED_ERRORS);
    errors.join("; ")
}
