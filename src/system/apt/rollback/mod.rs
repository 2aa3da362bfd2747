//! Rolls a plan back, offline: installs the saved packages, removes the new ones, and restores files.
//!
//! apt does the work where it can, because it finds the right order. dpkg does the rest, with
//! increasing force. The plan's versions are never configured meanwhile: a script that has not run
//! yet must not convert data for a version that is about to be removed.

pub mod booted;
mod checks;
mod data_directory;
mod data_users;
mod files;
mod foresight;
mod prepared;
mod preview;
mod rounds;
mod running_kernel;
pub mod service_data;
mod unsaved;

use std::{collections::BTreeSet, time::Duration};

use lockkeeper_core::{
    error::format_error_chain,
    packages::plan::{Plan, PlanId},
};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    TransactionRefusal,
    log::TransactionLog,
    plans::{self, TransactionOutcome},
    rollback_plan::{RestoreMethod, RollbackEntry, RollbackPlan},
};

use self::{files::FileRestorer, service_data::ServiceData};
pub use self::{
    foresight::foresee_rollback_refusal, prepared::PreparedRollback, preview::preview_rollback,
};
use super::{
    AptError, apt_get,
    exact::{PackagesKeptAtNewVersion, RestorePass},
    installed::{self, DpkgPackage},
    locks, log_errors, repair,
    repository::{self, LocalRepository},
    stopped_services::Services,
};

/// Prepares a rollback: verifies the saved packages, waits up to `lock_timeout` for other package
/// managers, and simulates the rollback with apt, unless dpkg's state is too broken for that.
///
/// After an error or a refusal, no package has been changed.
pub async fn prepare_rollback(
    layout: &SystemPathLayout,
    id: &PlanId,
    lock_timeout: Duration,
) -> Result<Result<PreparedRollback, TransactionRefusal>, AptError> {
    let plan = plans::load_stored_plan(layout, id)?;
    let Some(rollback_plan) = plans::load_rollback_plan(layout, id)? else {
        return Ok(Err(TransactionRefusal::NotSaved));
    };
    if !rollback_plan.matches_plan(&plan) {
        return Ok(Err(TransactionRefusal::SavedWrongVersions));
    }
    let saved = LocalRepository::for_rollback(layout, id, rollback_plan.saved_packages());
    repository::verify_debs(&saved).await?;
    let log = TransactionLog::open(layout.plan_dir(id).join("undo.log"))?;
    let lock = match locks::acquire_apt_daily_lock(layout, lock_timeout).await? {
        Ok(lock) => lock,
        Err(held) => return Ok(Err(TransactionRefusal::Locked(held))),
    };
    repair::merge_dpkg_journal(layout).await?;
    repository::build_local_repository_index(layout, &saved).await?;
    let (saved, retained) = match exclude_staying(layout, &plan, &rollback_plan, saved).await? {
        Ok(found) => found,
        Err(why) => return Ok(Err(why)),
    };
    booted::note_staying(layout, id, &retained.booted)?;
    let ready = PreparedRollback { plan, rollback_plan, saved, retained, log, _lock: Some(lock) };
    Ok(match checks::find_rollback_blocker(layout, &ready).await? {
        None => Ok(ready),
        Some(why) => Err(why),
    })
}

/// Runs a prepared rollback, no matter how far the installation had progressed.
pub async fn run_rollback(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> Result<TransactionOutcome, AptError> {
    let files = match FileRestorer::begin_by_saving_changed_files(layout, ready) {
        Ok(files) => files,
        Err(error) => {
            return Ok(TransactionOutcome::Refused { reason: format_error_chain(&error) });
        }
    };
    let data = ServiceData::watch(layout, ready).await;
    let problems = roll_back_packages_and_files(layout, ready, &files).await;
    // Displaced data comes first, because a reason has a limited length.
    let problems = [
        data.finish(layout, ready).await,
        problems.unwrap_or_else(|error| vec![format_error_chain(&error)]),
    ]
    .concat();
    let errors = log_errors::summarize_apt_log_errors(&ready.log.read_attempt_or_empty());
    let errors = if errors.is_empty() { errors } else { format!(" ({errors})") };
    if problems.is_empty() {
        files.discard_copies();
        note_unconfigured_packages(layout, ready, &errors).await?;
        return Ok(TransactionOutcome::Complete);
    }
    Ok(TransactionOutcome::Failed { reason: format!("{}{errors}", problems.join("; ")) })
}

/// Makes it the first note of a complete rollback if a package's script fails in its old version too.
async fn note_unconfigured_packages(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
    errors: &str,
) -> Result<(), AptError> {
    let mut broken = installed::describe_broken(&installed::query_dpkg_packages(layout).await?);
    broken.retain(|text| !ready.rollback_plan.broken.contains(text));
    if broken.is_empty() {
        return Ok(());
    }
    let note = format!("the old version fails too: {}{errors}", broken.join(", "));
    let notes = [vec![note], plans::rollback_notes(layout, &ready.plan.id)].concat();
    plans::set_rollback_notes(layout, &ready.plan.id, &notes)
}

/// Returns a sentence for each way in which the system still differs from its state before the plan.
async fn roll_back_packages_and_files(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
    files: &FileRestorer<'_>,
) -> Result<Vec<String>, AptError> {
    let services = Services::measure(layout).await;
    let held = load_or_record_holds(layout, ready).await?;
    run_apt_mark(layout, &ready.saved, "unhold", &held).await?;
    // Failures in this pass can be ignored, because the last pass tries those files again.
    files.restore_files(RestorePass::Configuration).await;
    rounds::roll_back_with_apt(layout, ready).await?;
    rounds::roll_back_with_dpkg(layout, ready).await?;
    if repair::has_unfinished_dpkg_work(layout).await? {
        // A maintainer script may have failed because a file was missing, or because a new package
        // had left one behind.
        files.restore_files(RestorePass::Everything).await;
        services.configure_pending(layout, &ready.log.file).await?;
    }
    let not_restored = files.restore_files(RestorePass::Everything).await;
    run_apt_mark(layout, &ready.saved, "hold", &held).await?;
    if !files.has_manifest() || !ready.retained.unsaved.is_empty() {
        run_apt_mark(layout, &ready.saved, "auto", &ready.rollback_plan.automatic).await?;
    }
    Ok([checks::find_differences_after_rollback(layout, ready).await?, not_restored].concat())
}

/// Returns the held packages that the rollback changes, as recorded before its first attempt. A
/// hold must not keep the machine on a broken version, so holds are lifted, and set again at the
/// end.
async fn load_or_record_holds(
    layout: &SystemPathLayout,
    ready: &PreparedRollback,
) -> Result<Vec<String>, AptError> {
    if let Some(held) = plans::load_holds_before_rollback(layout, &ready.plan.id)? {
        return Ok(held);
    }
    let mut held = installed::query_held(layout).await?;
    let is_rolled_back =
        |name: &String| ready.saved.packages().iter().any(|p| p.name_arch_key() == *name);
    held.retain(is_rolled_back);
    plans::store_holds_before_rollback(layout, &ready.plan.id, &held)?;
    Ok(held)
}

async fn run_apt_mark(
    layout: &SystemPathLayout,
    saved: &LocalRepository,
    subcommand: &str,
    names: &[String],
) -> Result<(), AptError> {
    if names.is_empty() {
        return Ok(());
    }
    let mark = apt_get::apt_command_for_staged_repo(layout, saved.dir(), "apt-mark")
        .arg(subcommand)
        .args(names);
    Ok(mark.output().await.map(|_| ())?)
}

/// Finds the packages that must stay at their new versions, and removes them from the indexed repository `saved`.
/// Refuses if nothing is left to roll back.
async fn exclude_staying(
    layout: &SystemPathLayout,
    plan: &Plan,
    rollback_plan: &RollbackPlan,
    saved: LocalRepository,
) -> Result<Result<(LocalRepository, PackagesKeptAtNewVersion), TransactionRefusal>, AptError> {
    let names = rollback_plan.packages.iter().chain(&rollback_plan.removed);
    let names: BTreeSet<&str> = names.map(|earlier| earlier.name.as_str()).collect();
    let with_tied_packages = async |first: BTreeSet<String>| {
        if first.is_empty() {
            return Ok::<_, AptError>(first);
        }
        let now = apt_get::query_dpkg(layout, unsaved::DPKG_RELATIONS_QUERY_FORMAT).await?;
        Ok(unsaved::find_packages_excluded_from_rollback(
            &names,
            first,
            &now,
            &saved.read_packages_index()?,
        ))
    };
    let booted = with_tied_packages(booted::find_booted_packages(layout, plan).await?).await?;
    let unsaved = find_changed_unsaved_packages(
        plan,
        rollback_plan,
        &installed::query_dpkg_packages(layout).await?,
    );
    let unsaved = &with_tied_packages(&unsaved | &booted).await? - &booted;
    let kernel = running_kernel::find_running_kernel_packages(layout, plan, rollback_plan).await?;
    let mut packages = saved.packages().to_vec();
    packages.retain(|package| !unsaved.contains(&package.name) && !booted.contains(&package.name));
    if packages.is_empty() && !unsaved.is_empty() {
        return Ok(Err(TransactionRefusal::NoneSaved {
            missing: rollback_plan.unsaved_packages(),
        }));
    }
    if !booted.is_empty() && names.iter().all(|name| booted.contains(*name)) {
        return Ok(Err(TransactionRefusal::OnlyForward(booted)));
    }
    let is_reduced = packages.len() < saved.packages().len();
    let rest = LocalRepository::for_rollback(layout, &plan.id, packages);
    if is_reduced && !rest.packages().is_empty() {
        repository::build_local_repository_index(layout, &rest).await?;
    }
    Ok(Ok((rest, PackagesKeptAtNewVersion { kernel, unsaved, booted })))
}

fn find_changed_unsaved_packages(
    plan: &Plan,
    rollback_plan: &RollbackPlan,
    installed: &[DpkgPackage],
) -> BTreeSet<String> {
    let changed = plan
        .packages
        .iter()
        .map(|package| installed::find_dpkg_entry_for_change(installed, package));
    let removed = plan.removes.iter().map(|package| installed::find_unremoved(installed, package));
    let all =
        changed.chain(removed).zip(rollback_plan.packages.iter().chain(&rollback_plan.removed));
    let lost = all.filter(|(now, RollbackEntry { method: how, .. })| {
        matches!(how, RestoreMethod::Missing { version, .. }
            if now.is_none_or(|now| now.version != *version))
    });
    lost.map(|(_, earlier)| earlier.name.clone()).collect()
}
