//! Reads and writes the state files in each plan's directory: the plan itself, whether it is
//! staged, its rollback, and the attempts and results of its transactions.

mod selection;

use std::{
    fmt, fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_config::settings::NoRollbackPolicy;
use lockkeeper_core::packages::plan::{Plan, PlanId};
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use serde::{Deserialize, Serialize};

pub use self::selection::{
    digest_of_pins_at_check, load_plan_channel_release, selection_rules_id, store_plan,
};
use super::{PackageError, durable, rollback_plan::RollbackPlan};

const PLAN_FILE_SCHEMA_VERSION: u32 = 1;
/// The subdirectory of a plan with the files that its rollback replaced in /etc. It is never deleted.
pub const REPLACED_ETC_FILES_DIR: &str = "replaced";

/// Wraps the content of a state file with the schema version that readers check first.
#[derive(Serialize, Deserialize)]
struct VersionedPlanFile<T> {
    schema: u32,
    #[serde(flatten)]
    content: T,
}

#[derive(Serialize, Deserialize)]
struct AttemptsFile {
    started: u32,
}

#[derive(Serialize, Deserialize)]
struct HeldPackagesFile {
    held: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct RollbackNotesFile {
    notes: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct PlanConfirmationFile {
    at: Timestamp,
}

pub(crate) const FAILING_MARKER: &str = "failing";

#[derive(Serialize, Deserialize)]
pub(crate) struct Marker {}

/// Selects one of a plan's two transactions: its installation or its rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionDirection {
    /// Install the plan.
    Apply,
    /// Restore the state from before the plan was installed.
    Rollback,
}

impl TransactionDirection {
    /// Returns the executor subcommand that runs this transaction in its transient unit.
    #[must_use]
    pub fn executor_subcommand(self) -> &'static str {
        match self {
            Self::Apply => "run-apply",
            Self::Rollback => "run-undo",
        }
    }

    fn attempts_file_name(self) -> &'static str {
        match self {
            Self::Apply => "attempts.json",
            Self::Rollback => "back-attempts.json",
        }
    }

    pub(crate) fn result_file_name(self) -> &'static str {
        match self {
            Self::Apply => "result.json",
            Self::Rollback => "back-result.json",
        }
    }
}

/// How the installation or the rollback of a plan ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum TransactionOutcome {
    /// Every package is in the intended state.
    #[serde(alias = "applied")]
    Complete,
    /// The transaction was refused, and nothing was changed.
    Refused { reason: String },
    /// The system may have been changed, and is not in the intended state.
    Failed { reason: String },
}

impl fmt::Display for TransactionOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Complete => f.write_str("complete"),
            Self::Refused { reason } => write!(f, "refused: {reason}"),
            Self::Failed { reason } => write!(f, "failed: {reason}"),
        }
    }
}

#[must_use]
pub fn plan_file_path(layout: &SystemPathLayout, id: &PlanId, name: &str) -> PathBuf {
    layout.plan_dir(id).join(name)
}

pub fn write_plan_file<T: Serialize>(path: &Path, content: T) -> Result<(), PackageError> {
    Ok(state_file::write_state_file(
        path,
        &VersionedPlanFile { schema: PLAN_FILE_SCHEMA_VERSION, content },
    )?)
}

pub fn read_plan_file<T: for<'a> Deserialize<'a>>(path: &Path) -> Result<Option<T>, PackageError> {
    Ok(state_file::read_state_file::<VersionedPlanFile<T>>(path, PLAN_FILE_SCHEMA_VERSION)?
        .map(|document| document.content))
}

/// Loads a stored plan, and verifies that its contents match its id.
pub fn load_stored_plan(layout: &SystemPathLayout, id: &PlanId) -> Result<Plan, PackageError> {
    let plan: Plan = read_plan_file(&plan_file_path(layout, id, "plan.json"))?
        .ok_or_else(|| PackageError::NoPlan(id.clone()))?;
    if plan.id != *id || !plan.has_valid_id() {
        let why = "the contents of plan.json do not match the plan's id".to_owned();
        return Err(PackageError::Damaged { id: id.clone(), why });
    }
    Ok(plan)
}

/// Returns whether an update check has stored the plan, and it has not been pruned since.
#[must_use]
pub fn is_plan_stored(layout: &SystemPathLayout, id: &PlanId) -> bool {
    plan_file_path(layout, id, "plan.json").exists()
}

/// Returns whether the plan is marked as completely staged.
#[must_use]
pub fn is_staged(layout: &SystemPathLayout, id: &PlanId) -> bool {
    plan_file_path(layout, id, "staged").exists()
}

/// Durably marks the plan as completely staged.
pub fn mark_staged(layout: &SystemPathLayout, id: &PlanId) -> Result<(), PackageError> {
    write_plan_file(&plan_file_path(layout, id, "staged"), Marker {})
}

/// Removes the plan's "staged" marker. Call this before changing any staged file.
pub fn unmark_staged(layout: &SystemPathLayout, id: &PlanId) -> Result<(), PackageError> {
    Ok(state_file::remove_state_file(&plan_file_path(layout, id, "staged"))?)
}

/// Returns a shell glob for the path of a transaction's log, if the log exists. The glob
/// abbreviates the plan id, which would otherwise fill a line.
#[must_use]
pub fn transaction_log_glob(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
) -> Option<String> {
    let name = if direction == TransactionDirection::Apply { "apply.log" } else { "undo.log" };
    let pattern = || format!("{}/{}*/{name}", layout.package_plans_dir().display(), id.short());
    plan_file_path(layout, id, name).exists().then(pattern)
}

/// Returns how often the plan's installation or rollback has been started.
pub fn load_transaction_attempts(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
) -> Result<u32, PackageError> {
    Ok(read_plan_file::<AttemptsFile>(&plan_file_path(layout, id, direction.attempts_file_name()))?
        .map_or(0, |a| a.started))
}

/// Stores the number of attempts; call this before starting one. Also reserves disk space, so that
/// the result can be stored even if the transaction fills the disk.
pub fn store_transaction_attempts(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
    started: u32,
) -> Result<(), PackageError> {
    write_plan_file(
        &plan_file_path(layout, id, direction.attempts_file_name()),
        AttemptsFile { started },
    )?;
    state_file::reserve_emergency_disk_space(&layout.plan_dir(id));
    Ok(())
}

/// Returns how the plan's installation or rollback ended, or `None` if it has not.
pub fn load_transaction_outcome(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
) -> Result<Option<TransactionOutcome>, PackageError> {
    read_plan_file(&plan_file_path(layout, id, direction.result_file_name()))
}

/// Stores how a transaction ended, and releases the disk space that was reserved for that.
pub fn store_transaction_outcome(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
    outcome: &TransactionOutcome,
) -> Result<(), PackageError> {
    let path = plan_file_path(layout, id, direction.result_file_name());
    write_plan_file(&path, outcome)?;
    let _ = state_file::free_reserved_disk_space(&path);
    Ok(())
}

/// Deletes the result of a finished transaction, so that it can run again. The attempt count is
/// deleted first: after an interruption in between, the result is still valid.
pub fn clear_transaction_outcome(
    layout: &SystemPathLayout,
    id: &PlanId,
    direction: TransactionDirection,
) -> Result<(), PackageError> {
    state_file::remove_state_file(&plan_file_path(layout, id, direction.attempts_file_name()))?;
    if direction == TransactionDirection::Rollback {
        state_file::remove_state_file(&plan_file_path(layout, id, "holds.json"))?;
        state_file::remove_state_file(&plan_file_path(layout, id, "back-notes.json"))?;
    }
    Ok(state_file::remove_state_file(&plan_file_path(layout, id, direction.result_file_name()))?)
}

/// Returns whether the plan's installation or rollback has started and not ended.
pub fn is_transaction_under_way(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<bool, PackageError> {
    let is_unfinished = |direction| -> Result<bool, PackageError> {
        Ok(load_transaction_attempts(layout, id, direction)? > 0
            && load_transaction_outcome(layout, id, direction)?.is_none())
    };
    Ok(is_unfinished(TransactionDirection::Apply)?
        || is_unfinished(TransactionDirection::Rollback)?)
}

/// Returns whether any package plan has a transaction that has started and not ended.
pub fn any_transaction_under_way(layout: &SystemPathLayout) -> Result<bool, PackageError> {
    for id in list_package_plans(layout)? {
        if is_transaction_under_way(layout, &id)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lists the package plans that have a directory on disk.
pub fn list_package_plans(layout: &SystemPathLayout) -> Result<Vec<PlanId>, PackageError> {
    list_plan_dirs(&layout.package_plans_dir())
}

/// Lists the image plans that have a directory on disk.
pub fn list_image_plans(layout: &SystemPathLayout) -> Result<Vec<PlanId>, PackageError> {
    list_plan_dirs(&layout.image_plans_dir())
}

fn list_plan_dirs(path: &Path) -> Result<Vec<PlanId>, PackageError> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(PackageError::io("read", path))?,
    };
    let mut ids = Vec::new();
    for entry in entries {
        let name = entry.map_err(PackageError::io("read", path))?.file_name();
        ids.extend(name.to_str().and_then(|name| PlanId::parse(name).ok()));
    }
    Ok(ids)
}

/// Returns the image plan that is on trial, or that the next boot will try, if any.
pub fn image_plan_under_way(layout: &SystemPathLayout) -> Result<Option<PlanId>, PackageError> {
    for id in list_image_plans(layout)? {
        if is_transaction_under_way(layout, &id)? {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Returns whether the plan's rollback was started and not refused.
pub fn has_rollback_started(layout: &SystemPathLayout, id: &PlanId) -> Result<bool, PackageError> {
    let refused = matches!(
        load_transaction_outcome(layout, id, TransactionDirection::Rollback)?,
        Some(TransactionOutcome::Refused { .. })
    );
    Ok(load_transaction_attempts(layout, id, TransactionDirection::Rollback)? > 0 && !refused)
}

/// Stores how to roll back a plan.
pub fn set_rollback_plan(
    layout: &SystemPathLayout,
    id: &PlanId,
    rollback: &RollbackPlan,
) -> Result<(), PackageError> {
    write_plan_file(&plan_file_path(layout, id, "back.json"), rollback)
}

/// Makes the saved packages of all plans readable by root only. Version 0.1 let every user read them.
pub fn make_saved_packages_root_only(layout: &SystemPathLayout) -> Result<(), PackageError> {
    for directory in list_package_plans(layout)?
        .iter()
        .map(|id| layout.rollback_dir(id))
        .filter(|path| path.is_dir())
    {
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o700))
            .map_err(PackageError::io("protect", &directory))?;
    }
    Ok(())
}

/// Returns how to roll back a plan. This is available once the plan has been staged.
pub fn load_rollback_plan(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<RollbackPlan>, PackageError> {
    read_plan_file(&plan_file_path(layout, id, "back.json"))
}

/// Records which packages the administrator had on hold before the rollback started.
pub fn store_holds_before_rollback(
    layout: &SystemPathLayout,
    id: &PlanId,
    held: &[String],
) -> Result<(), PackageError> {
    write_plan_file(
        &plan_file_path(layout, id, "holds.json"),
        HeldPackagesFile { held: held.to_vec() },
    )
}

/// Returns the packages that were on hold before the rollback started, or `None` if it has not
/// started.
pub fn load_holds_before_rollback(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<Vec<String>>, PackageError> {
    Ok(read_plan_file::<HeldPackagesFile>(&plan_file_path(layout, id, "holds.json"))?
        .map(|holds| holds.held))
}

/// Records the files, users and packages that the rollback left unchanged, one sentence each.
pub fn set_rollback_notes(
    layout: &SystemPathLayout,
    id: &PlanId,
    notes: &[String],
) -> Result<(), PackageError> {
    write_plan_file(
        &plan_file_path(layout, id, "back-notes.json"),
        RollbackNotesFile { notes: notes.to_vec() },
    )
}

/// Returns the notes on anything that the rollback left unchanged. If they are unreadable, returns
/// a note that says so: a finished rollback must neither fail nor appear exact because of that.
#[must_use]
pub fn rollback_notes(layout: &SystemPathLayout, id: &PlanId) -> Vec<String> {
    match read_plan_file::<RollbackNotesFile>(&plan_file_path(layout, id, "back-notes.json")) {
        Ok(stored) => stored.map_or_default(|stored| stored.notes),
        Err(error) => {
            vec![format!("cannot read the list of changes that were not rolled back: {error}")]
        }
    }
}

/// Records that a plan is confirmed, and that its rollback is kept for `rebootctl rollback`.
pub fn confirm_plan_keeping_rollback(
    layout: &SystemPathLayout,
    id: &PlanId,
    at: Timestamp,
) -> Result<(), PackageError> {
    write_plan_file(&plan_file_path(layout, id, "confirmed.json"), PlanConfirmationFile { at })
}

/// Returns when a plan was confirmed, if its rollback is kept.
pub fn plan_confirmed_at(
    layout: &SystemPathLayout,
    id: &PlanId,
) -> Result<Option<Timestamp>, PackageError> {
    Ok(read_plan_file::<PlanConfirmationFile>(&plan_file_path(layout, id, "confirmed.json"))?
        .map(|confirmed| confirmed.at))
}

/// Returns whether a confirmed plan's rollback is kept and has not been started. An unreadable
/// `confirmed.json` counts as kept, so that the rollback can be discarded.
fn has_kept_rollback(layout: &SystemPathLayout, id: &PlanId) -> bool {
    plan_file_path(layout, id, "confirmed.json").exists()
        && !has_rollback_started(layout, id).unwrap_or(true)
}

/// Returns the confirmed plans whose rollbacks are kept, the newest first. There are several only if
/// they are [unbooted](crate::unbooted).
pub fn plans_with_kept_rollback(layout: &SystemPathLayout) -> Result<Vec<PlanId>, PackageError> {
    let mut kept = list_package_plans(layout)?;
    kept.retain(|id| has_kept_rollback(layout, id));
    kept.sort_by_cached_key(|id| std::cmp::Reverse(plan_confirmed_at(layout, id).ok().flatten()));
    Ok(kept)
}

/// Returns the last confirmed plan, if its rollback is kept.
pub fn plan_with_kept_rollback(layout: &SystemPathLayout) -> Result<Option<PlanId>, PackageError> {
    Ok(plans_with_kept_rollback(layout)?.into_iter().next())
}

/// Deletes the rollback of a plan. The order of deletions ensures that an interruption never makes
/// a confirmed plan look unconfirmed.
pub fn discard_rollback(layout: &SystemPathLayout, id: &PlanId) -> Result<(), PackageError> {
    state_file::remove_state_file(&plan_file_path(layout, id, FAILING_MARKER))?;
    state_file::remove_state_file(&plan_file_path(layout, id, "back.json"))?;
    durable::remove_file_or_dir(&layout.rollback_dir(id))?;
    Ok(state_file::remove_state_file(&plan_file_path(layout, id, "confirmed.json"))?)
}

/// Deletes the kept rollbacks that `is_over` selects, and logs the `reason`. It is asked about the oldest first, and
/// after each deletion anew. Returns whether there were any.
pub fn discard_kept_rollbacks(
    layout: &SystemPathLayout,
    reason: &str,
    is_over: impl Fn(&PlanId) -> bool,
) -> Result<bool, PackageError> {
    let mut has_discarded = false;
    for id in plans_with_kept_rollback(layout)?.iter().rev().filter(|id| is_over(id)) {
        discard_rollback(layout, id)?;
        tracing::info!("update {} can no longer be rolled back: {reason}", id.short());
        has_discarded = true;
    }
    Ok(has_discarded)
}

/// Returns whether the plan is fully or partly installed and not yet confirmed, so that its
/// rollback may be needed.
fn is_plan_on_trial(layout: &SystemPathLayout, id: &PlanId) -> Result<bool, PackageError> {
    let begun = matches!(
        load_transaction_outcome(layout, id, TransactionDirection::Apply)?,
        Some(TransactionOutcome::Complete | TransactionOutcome::Failed { .. })
    );
    Ok(begun && !has_kept_rollback(layout, id) && load_rollback_plan(layout, id)?.is_some())
}

/// Returns whether a plan's files must be kept: its transaction is under way, or its rollback may
/// be needed. Also true if its state files cannot be read.
#[must_use]
pub fn is_plan_in_use(layout: &SystemPathLayout, id: &PlanId) -> bool {
    is_transaction_under_way(layout, id).unwrap_or(true)
        || is_plan_on_trial(layout, id).unwrap_or(true)
}

/// Removes all image plans except `keep`, one that is under way, and failed ones, which an
/// administrator may still allow again.
pub fn prune_image_plans(layout: &SystemPathLayout, keep: &PlanId) -> Result<(), PackageError> {
    for id in list_image_plans(layout)? {
        let failed = matches!(
            load_transaction_outcome(layout, &id, TransactionDirection::Apply)?,
            Some(TransactionOutcome::Failed { .. })
        );
        if id != *keep && !failed && !is_transaction_under_way(layout, &id)? {
            durable::remove_file_or_dir(&layout.plan_dir(&id))?;
        }
    }
    Ok(())
}

/// Removes all plans of packages except `keep`, the one whose rollback is kept, and those that are under way or
/// on trial.
pub fn prune_package_plans(layout: &SystemPathLayout, keep: &PlanId) -> Result<(), PackageError> {
    for id in list_package_plans(layout)? {
        if id != *keep && !is_plan_in_use(layout, &id) && !has_kept_rollback(layout, &id) {
            remove_plan_dir(layout, &id)?;
        }
    }
    Ok(())
}

/// Removes a plan's directory, except for [`REPLACED_ETC_FILES_DIR`].
fn remove_plan_dir(layout: &SystemPathLayout, id: &PlanId) -> Result<(), PackageError> {
    unmark_staged(layout, id)?;
    // A count of attempts without its result would look like a running transaction.
    clear_transaction_outcome(layout, id, TransactionDirection::Apply)?;
    clear_transaction_outcome(layout, id, TransactionDirection::Rollback)?;
    let directory = layout.plan_dir(id);
    if !directory.join(REPLACED_ETC_FILES_DIR).exists() {
        return durable::remove_file_or_dir(&directory);
    }
    for entry in fs::read_dir(&directory).map_err(PackageError::io("read", &directory))? {
        let entry = entry.map_err(PackageError::io("read", &directory))?;
        if entry.file_name() != REPLACED_ETC_FILES_DIR {
            durable::remove_file_or_dir(&entry.path())?;
        }
    }
    Ok(())
}

/// Fails if a package of the plan cannot be rolled back and `policy` refuses such plans.
pub fn enforce_rollback_policy(
    layout: &SystemPathLayout,
    id: &PlanId,
    policy: NoRollbackPolicy,
) -> Result<(), PackageError> {
    let missing = match (policy, load_rollback_plan(layout, id)?) {
        (NoRollbackPolicy::Allow, _) | (_, None) => return Ok(()),
        (NoRollbackPolicy::Refuse, Some(rollback)) => rollback.obstacles(),
    };
    if missing.is_empty() {
        return Ok(());
    }
    Err(PackageError::NoRollback { packages: missing.join("; ") })
}

/// Returns the staged plans that can be read.
#[must_use]
pub fn load_staged_plans(layout: &SystemPathLayout) -> Vec<Plan> {
    let ids = list_package_plans(layout).unwrap_or_default();
    let staged = ids.iter().filter(|id| is_staged(layout, id));
    staged.filter_map(|id| load_stored_plan(layout, id).ok()).collect()
}
