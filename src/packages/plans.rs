//! Reads and writes the state files in each plan's directory: the plan itself, whether it is
//! staged, its rollback, and the attempts and results of its transactions.

use std::{
    fmt, fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_config::settings::WithoutWayBack;
use lockkeeper_core::{
    channel::followed::Source,
    packages::plan::{Plan, PlanId},
};
use lockkeeper_host::{layout::Layout, state_file};
use serde::{Deserialize, Serialize};

use super::{PackageError, durable, snapshot::Arranged, way_back::WayBack};

const SCHEMA: u32 = 1;
/// The subdirectory of a plan with the files that its rollback replaced in /etc. It is never deleted.
pub const REPLACED: &str = "replaced";

/// Wraps the content of a state file with the schema version that readers check first.
#[derive(Serialize, Deserialize)]
struct Document<T> {
    schema: u32,
    #[serde(flatten)]
    content: T,
}

#[derive(Serialize, Deserialize)]
struct Attempts {
    started: u32,
}

#[derive(Serialize, Deserialize)]
struct Holds {
    held: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Notes {
    notes: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Chosen {
    by: String,
}

#[derive(Serialize, Deserialize)]
struct Of {
    release: Source,
}

#[derive(Serialize, Deserialize)]
struct Confirmed {
    at: Timestamp,
}

#[derive(Serialize, Deserialize)]
struct Nothing {}

/// Selects one of a plan's two transactions: its installation or its rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Install the plan.
    There,
    /// Restore the state from before the plan was installed.
    Back,
}

impl Way {
    /// Returns the executor subcommand that runs this transaction in its transient unit.
    #[must_use]
    pub fn verb(self) -> &'static str {
        match self {
            Self::There => "run-apply",
            Self::Back => "run-undo",
        }
    }
}

impl Way {
    fn attempts(self) -> &'static str {
        match self {
            Self::There => "attempts.json",
            Self::Back => "back-attempts.json",
        }
    }

    fn result(self) -> &'static str {
        match self {
            Self::There => "result.json",
            Self::Back => "back-result.json",
        }
    }
}

/// How the installation or the rollback of a plan ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum Outcome {
    /// Every package is in the intended state.
    #[serde(alias = "applied")]
    Complete,
    /// The transaction was refused, and nothing was changed.
    Refused {
        reason: String,
    },
    /// The system may have been changed, and is not in the intended state.
    Failed {
        reason: String,
    },
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Complete => f.write_str("complete"),
            Self::Refused { reason } => write!(f, "refused: {reason}"),
            Self::Failed { reason } => write!(f, "failed: {reason}"),
        }
    }
}

fn file(layout: &Layout, id: &PlanId, name: &str) -> PathBuf {
    layout.plan(id).join(name)
}

fn write<T: Serialize>(path: &Path, content: T) -> Result<(), PackageError> {
    Ok(state_file::write(path, &Document { schema: SCHEMA, content })?)
}

fn read<T: for<'a> Deserialize<'a>>(path: &Path) -> Result<Option<T>, PackageError> {
    Ok(state_file::read::<Document<T>>(path, SCHEMA)?.map(|document| document.content))
}

/// Stores a plan so that it can be staged, together with the id of the rules that selected it
/// (`rules_id`) and its channel release, if any. Does nothing while a transaction of the plan is
/// under way, because the versions that it upgrades from must no longer change.
pub fn remember(
    layout: &Layout,
    plan: &Plan,
    choice: &str,
    release: Option<&Source>,
) -> Result<(), PackageError> {
    if is_under_way(layout, &plan.id)? {
        return Ok(());
    }
    let all = if plan.image.is_some() { layout.systems() } else { layout.plans() };
    let folder = all.join(plan.id.as_str());
    if !folder.exists() {
        durable::folder(&folder)?;
        durable::sync(&all)?;
    }
    set_source(layout, &plan.id, release)?;
    write(&folder.join("chosen.json"), Chosen { by: choice.to_owned() })?;
    write(&folder.join("plan.json"), plan)
}

/// Returns the id of the selection rules that last selected the plan, or `None` if none is stored.
pub fn choice(layout: &Layout, id: &PlanId) -> Result<Option<String>, PackageError> {
    Ok(read::<Chosen>(&file(layout, id, "chosen.json"))?.map(|chosen| chosen.by))
}

/// Stores which channel release a plan belongs to. `None` deletes that information.
fn set_source(layout: &Layout, id: &PlanId, release: Option<&Source>) -> Result<(), PackageError> {
    let path = file(layout, id, "release.json");
    match release {
        Some(release) => write(&path, Of { release: release.clone() }),
        None => Ok(state_file::remove(&path)?),
    }
}

/// Returns the channel release that a plan belongs to, if any.
pub fn source(layout: &Layout, id: &PlanId) -> Result<Option<Source>, PackageError> {
    Ok(read::<Of>(&file(layout, id, "release.json"))?.map(|of| of.release))
}

/// Loads a stored plan, and verifies that its contents match its id.
pub fn load(layout: &Layout, id: &PlanId) -> Result<Plan, PackageError> {
    let plan: Plan =
        read(&file(layout, id, "plan.json"))?.ok_or_else(|| PackageError::NoPlan(id.clone()))?;
    if plan.id != *id || !plan.is_itself() {
        let why = "the contents of plan.json do not match the plan's id".to_owned();
        return Err(PackageError::Damaged { id: id.clone(), why });
    }
    Ok(plan)
}

/// Returns whether an update check has stored the plan, and it has not been pruned since.
#[must_use]
pub fn exists(layout: &Layout, id: &PlanId) -> bool {
    file(layout, id, "plan.json").exists()
}

/// Returns whether the plan is marked as completely staged.
#[must_use]
pub fn is_staged(layout: &Layout, id: &PlanId) -> bool {
    file(layout, id, "staged").exists()
}

/// Durably marks the plan as completely staged.
pub fn publish(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    write(&file(layout, id, "staged"), Nothing {})
}

/// Removes the plan's "staged" marker. Call this before changing any staged file.
pub fn withdraw(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    Ok(state_file::remove(&file(layout, id, "staged"))?)
}

/// Returns a shell glob for the path of a transaction's log, if the log exists. The glob
/// abbreviates the plan id, which would otherwise fill a line.
#[must_use]
pub fn log_pattern(layout: &Layout, id: &PlanId, way: Way) -> Option<String> {
    let name = if way == Way::There { "apply.log" } else { "undo.log" };
    let pattern = || format!("{}/{}*/{name}", layout.plans().display(), id.short());
    file(layout, id, name).exists().then(pattern)
}

/// Returns how often the plan's installation or rollback has been started.
pub fn attempts(layout: &Layout, id: &PlanId, way: Way) -> Result<u32, PackageError> {
    Ok(read::<Attempts>(&file(layout, id, way.attempts()))?.map_or(0, |a| a.started))
}

/// Stores the number of attempts; call this before starting one. Also reserves disk space, so that
/// the result can be stored even if the transaction fills the disk.
pub fn count_attempts(
    layout: &Layout,
    id: &PlanId,
    way: Way,
    started: u32,
) -> Result<(), PackageError> {
    write(&file(layout, id, way.attempts()), Attempts { started })?;
    state_file::reserve(&layout.plan(id));
    Ok(())
}

/// Returns how the plan's installation or rollback ended, or `None` if it has not.
pub fn result(layout: &Layout, id: &PlanId, way: Way) -> Result<Option<Outcome>, PackageError> {
    read(&file(layout, id, way.result()))
}

/// Stores how a transaction ended, and releases the disk space that was reserved for that.
pub fn set_result(
    layout: &Layout,
    id: &PlanId,
    way: Way,
    outcome: &Outcome,
) -> Result<(), PackageError> {
    let path = file(layout, id, way.result());
    write(&path, outcome)?;
    let _ = state_file::give_way(&path);
    Ok(())
}

/// Deletes the result of a finished transaction, so that it can run again. The attempt count is
/// deleted first: after an interruption in between, the result is still valid.
pub fn forget_result(layout: &Layout, id: &PlanId, way: Way) -> Result<(), PackageError> {
    state_file::remove(&file(layout, id, way.attempts()))?;
    if way == Way::Back {
        state_file::remove(&file(layout, id, "holds.json"))?;
        state_file::remove(&file(layout, id, "back-notes.json"))?;
    }
    Ok(state_file::remove(&file(layout, id, way.result()))?)
}

/// Returns whether the plan's installation or rollback has started and not ended.
pub fn is_under_way(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    let open = |way| -> Result<bool, PackageError> {
        Ok(attempts(layout, id, way)? > 0 && result(layout, id, way)?.is_none())
    };
    Ok(open(Way::There)? || open(Way::Back)?)
}

/// Returns whether any package plan has a transaction that has started and not ended.
pub fn any_under_way(layout: &Layout) -> Result<bool, PackageError> {
    for id in all(layout)? {
        if is_under_way(layout, &id)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lists the package plans that have a directory on disk.
pub fn all(layout: &Layout) -> Result<Vec<PlanId>, PackageError> {
    named(&layout.plans())
}

/// Lists the image plans that have a directory on disk.
pub fn systems(layout: &Layout) -> Result<Vec<PlanId>, PackageError> {
    named(&layout.systems())
}

fn named(path: &Path) -> Result<Vec<PlanId>, PackageError> {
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
pub fn system_under_way(layout: &Layout) -> Result<Option<PlanId>, PackageError> {
    for id in systems(layout)? {
        if is_under_way(layout, &id)? {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Returns whether the plan's rollback was started and not refused.
pub fn is_gone_back_from(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    let refused = matches!(result(layout, id, Way::Back)?, Some(Outcome::Refused { .. }));
    Ok(attempts(layout, id, Way::Back)? > 0 && !refused)
}

/// Stores how to roll back a plan.
pub fn set_way_back(layout: &Layout, id: &PlanId, back: &WayBack) -> Result<(), PackageError> {
    write(&file(layout, id, "back.json"), back)
}

/// Makes the saved packages of all plans readable by root only. Version 0.1 let every user read them.
pub fn protect_saved_packages(layout: &Layout) -> Result<(), PackageError> {
    for directory in all(layout)?.iter().map(|id| layout.back(id)).filter(|path| path.is_dir()) {
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o700))
            .map_err(PackageError::io("protect", &directory))?;
    }
    Ok(())
}

/// Returns how to roll back a plan. This is available once the plan has been staged.
pub fn way_back(layout: &Layout, id: &PlanId) -> Result<Option<WayBack>, PackageError> {
    read(&file(layout, id, "back.json"))
}

/// Records that a snapshot is arranged for a plan, or that it has been taken.
pub(crate) fn set_snapshot(
    layout: &Layout,
    id: &PlanId,
    arranged: &Arranged,
) -> Result<(), PackageError> {
    write(&file(layout, id, "snapshot.json"), arranged)
}

/// Returns the snapshot that is arranged for a plan, if any.
pub fn snapshot(layout: &Layout, id: &PlanId) -> Result<Option<Arranged>, PackageError> {
    read(&file(layout, id, "snapshot.json"))
}

/// Deletes the record of a plan's snapshot, so that the plan is installed without one.
pub(crate) fn forget_snapshot(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    Ok(state_file::remove(&file(layout, id, "snapshot.json"))?)
}

/// Records which packages the administrator had on hold before the rollback started.
pub(crate) fn set_holds(layout: &Layout, id: &PlanId, held: &[String]) -> Result<(), PackageError> {
    write(&file(layout, id, "holds.json"), Holds { held: held.to_vec() })
}

/// Returns the packages that were on hold before the rollback started, or `None` if it has not
/// started.
pub fn holds(layout: &Layout, id: &PlanId) -> Result<Option<Vec<String>>, PackageError> {
    Ok(read::<Holds>(&file(layout, id, "holds.json"))?.map(|holds| holds.held))
}

/// Records the files, users and packages that the rollback left unchanged, one sentence each.
pub(crate) fn set_rollback_notes(
    layout: &Layout,
    id: &PlanId,
    notes: &[String],
) -> Result<(), PackageError> {
    write(&file(layout, id, "back-notes.json"), Notes { notes: notes.to_vec() })
}

/// Returns the notes on anything that the rollback left unchanged. If they are unreadable, returns
/// a note that says so: a finished rollback must neither fail nor appear exact because of that.
#[must_use]
pub fn rollback_notes(layout: &Layout, id: &PlanId) -> Vec<String> {
    match read::<Notes>(&file(layout, id, "back-notes.json")) {
        Ok(stored) => stored.map(|stored| stored.notes).unwrap_or_default(),
        Err(error) => vec![format!("cannot read the list of changes that were not rolled back: {error}")],
    }
}

/// Records that a plan is confirmed, and that its rollback is kept for `rebootctl rollback`.
pub fn keep_rollback(layout: &Layout, id: &PlanId, at: Timestamp) -> Result<(), PackageError> {
    write(&file(layout, id, "confirmed.json"), Confirmed { at })
}

/// Returns when a plan was confirmed, if its rollback is kept.
pub fn confirmed_at(layout: &Layout, id: &PlanId) -> Result<Option<Timestamp>, PackageError> {
    Ok(read::<Confirmed>(&file(layout, id, "confirmed.json"))?.map(|confirmed| confirmed.at))
}

/// Returns whether a confirmed plan's rollback is kept and has not been started. An unreadable
/// `confirmed.json` counts as kept, so that the rollback can be discarded.
fn is_kept(layout: &Layout, id: &PlanId) -> bool {
    file(layout, id, "confirmed.json").exists() && !is_gone_back_from(layout, id).unwrap_or(true)
}

/// Returns the confirmed plan whose rollback is kept. There is at most one.
pub fn kept(layout: &Layout) -> Result<Option<PlanId>, PackageError> {
    Ok(all(layout)?.into_iter().find(|id| is_kept(layout, id)))
}

/// Deletes the rollback of a plan. The order of deletions ensures that an interruption never makes
/// a confirmed plan look unconfirmed.
pub(crate) fn discard_rollback(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    state_file::remove(&file(layout, id, "back.json"))?;
    durable::remove(&layout.back(id))?;
    Ok(state_file::remove(&file(layout, id, "confirmed.json"))?)
}

/// Deletes the kept rollback, and logs the `reason`. Returns whether there was one.
pub fn discard_kept(layout: &Layout, reason: &str) -> Result<bool, PackageError> {
    let Some(id) = kept(layout)? else { return Ok(false) };
    discard_rollback(layout, &id)?;
    tracing::info!("update {} can no longer be rolled back: {reason}", id.short());
    Ok(true)
}

/// Returns whether the plan is fully or partly installed and not yet confirmed, so that its
/// rollback may be needed.
fn is_on_trial(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    let begun =
        matches!(result(layout, id, Way::There)?, Some(Outcome::Complete | Outcome::Failed { .. }));
    Ok(begun && !is_kept(layout, id) && way_back(layout, id)?.is_some())
}

/// Returns whether a plan's files must be kept: its transaction is under way, or its rollback may
/// be needed. Also true if its state files cannot be read.
#[must_use]
pub fn is_needed(layout: &Layout, id: &PlanId) -> bool {
    is_under_way(layout, id).unwrap_or(true) || is_on_trial(layout, id).unwrap_or(true)
}

/// Removes all image plans except `keep`, one that is under way, and failed ones, which an
/// administrator may still allow again.
pub fn prune_systems(layout: &Layout, keep: &PlanId) -> Result<(), PackageError> {
    for id in systems(layout)? {
        let failed = matches!(result(layout, &id, Way::There)?, Some(Outcome::Failed { .. }));
        if id != *keep && !failed && !is_under_way(layout, &id)? {
            durable::remove(&layout.plan(&id))?;
        }
    }
    Ok(())
}

/// Removes all plans of packages except `keep`, the one whose rollback is kept, and those that are under way or
/// on trial.
pub(crate) fn prune(layout: &Layout, keep: &PlanId) -> Result<(), PackageError> {
    for id in all(layout)? {
        if id != *keep && !is_needed(layout, &id) && !is_kept(layout, &id) {
            remove(layout, &id)?;
        }
    }
    Ok(())
}

/// Removes a plan's directory, except for [`REPLACED`].
fn remove(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    withdraw(layout, id)?;
    // A count of attempts without its result would look like a running transaction.
    forget_result(layout, id, Way::There)?;
    forget_result(layout, id, Way::Back)?;
    let directory = layout.plan(id);
    if !directory.join(REPLACED).exists() {
        return durable::remove(&directory);
    }
    for entry in fs::read_dir(&directory).map_err(PackageError::io("read", &directory))? {
        let entry = entry.map_err(PackageError::io("read", &directory))?;
        if entry.file_name() != REPLACED {
            durable::remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Fails if a package of the plan cannot be rolled back and `policy` refuses such plans.
pub fn judge(layout: &Layout, id: &PlanId, policy: WithoutWayBack) -> Result<(), PackageError> {
    let missing = match (policy, way_back(layout, id)?) {
        (WithoutWayBack::Allow, _) | (_, None) => return Ok(()),
        (WithoutWayBack::Refuse, Some(back)) => back.missing(),
    };
    if missing.is_empty() {
        return Ok(());
    }
    Err(PackageError::NoWayBack { packages: missing.join("; ") })
}
