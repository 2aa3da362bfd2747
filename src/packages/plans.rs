//! The folder of a plan: its document, how far its stage and its transaction have come.

use std::{
    fs, io,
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

/// A document with the schema its reader checks first.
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

/// Which of the two transactions of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// To the plan.
    There,
    /// Back to what was before.
    Back,
}

impl Way {
    /// The word the unit's main process is started with.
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

/// How a transaction ended: the plan's own, or the rollback of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "outcome")]
pub enum Outcome {
    /// Every package is as it should be.
    #[serde(alias = "applied")]
    Complete,
    /// Nothing was changed.
    Refused {
        /// Why.
        reason: String,
    },
    /// The system was, or may have been, changed, and is not as it should be.
    Failed {
        /// Why.
        reason: String,
    },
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

/// Writes a plan down, the identity of the rules it was chosen by, and the release it is of, if it is of
/// one; it can be staged from now on. One whose transaction is under way stays as it is: from which versions that goes is decided.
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

/// Identity of the rules that a plan was chosen by last; `None` when nobody has written it down.
pub fn choice(layout: &Layout, id: &PlanId) -> Result<Option<String>, PackageError> {
    Ok(read::<Chosen>(&file(layout, id, "chosen.json"))?.map(|chosen| chosen.by))
}

/// Writes down which release a plan is of; `None`: of none.
fn set_source(layout: &Layout, id: &PlanId, release: Option<&Source>) -> Result<(), PackageError> {
    let path = file(layout, id, "release.json");
    match release {
        Some(release) => write(&path, Of { release: release.clone() }),
        None => Ok(state_file::remove(&path)?),
    }
}

/// The release that a plan is of, if it is of one.
pub fn source(layout: &Layout, id: &PlanId) -> Result<Option<Source>, PackageError> {
    Ok(read::<Of>(&file(layout, id, "release.json"))?.map(|of| of.release))
}

/// Reads a plan back, and makes sure that it is the one its id names.
pub fn load(layout: &Layout, id: &PlanId) -> Result<Plan, PackageError> {
    let plan: Plan =
        read(&file(layout, id, "plan.json"))?.ok_or_else(|| PackageError::NoPlan(id.clone()))?;
    if plan.id != *id || !plan.is_itself() {
        let why = "plan.json does not have the digest it is named by".to_owned();
        return Err(PackageError::Damaged { id: id.clone(), why });
    }
    Ok(plan)
}

/// Whether a check has written the plan down, and it has not been pruned since.
#[must_use]
pub fn exists(layout: &Layout, id: &PlanId) -> bool {
    file(layout, id, "plan.json").exists()
}

/// Has the stage been published?
#[must_use]
pub fn is_staged(layout: &Layout, id: &PlanId) -> bool {
    file(layout, id, "staged").exists()
}

/// Publishes the stage, durably.
pub fn publish(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    write(&file(layout, id, "staged"), Nothing {})
}

/// Takes back the publication, before anything of the stage changes.
pub fn withdraw(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    Ok(state_file::remove(&file(layout, id, "staged"))?)
}

/// The log of a transaction as a shell pattern, if there is one. The whole plan id would fill a line.
#[must_use]
pub fn log_pattern(layout: &Layout, id: &PlanId, way: Way) -> Option<String> {
    let name = if way == Way::There { "apply.log" } else { "undo.log" };
    let pattern = || format!("{}/{}*/{name}", layout.plans().display(), id.short());
    file(layout, id, name).exists().then(pattern)
}

/// How often a transaction of the plan has been started.
pub fn attempts(layout: &Layout, id: &PlanId, way: Way) -> Result<u32, PackageError> {
    Ok(read::<Attempts>(&file(layout, id, way.attempts()))?.map_or(0, |a| a.started))
}

/// Writes down how often it has been started, before it is. Whatever it fills, how it ends can be written down, too.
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

/// How the transaction ended, if it has.
pub fn result(layout: &Layout, id: &PlanId, way: Way) -> Result<Option<Outcome>, PackageError> {
    read(&file(layout, id, way.result()))
}

/// Writes down how the transaction ended.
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

/// Forgets an ended transaction, so that it can be made afresh. The count goes first: cut off in
/// between, the result still stands.
pub fn forget_result(layout: &Layout, id: &PlanId, way: Way) -> Result<(), PackageError> {
    state_file::remove(&file(layout, id, way.attempts()))?;
    if way == Way::Back {
        state_file::remove(&file(layout, id, "holds.json"))?;
        state_file::remove(&file(layout, id, "back-notes.json"))?;
    }
    Ok(state_file::remove(&file(layout, id, way.result()))?)
}

/// Has a transaction of the plan begun, and not ended?
pub fn is_under_way(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    let open = |way| -> Result<bool, PackageError> {
        Ok(attempts(layout, id, way)? > 0 && result(layout, id, way)?.is_none())
    };
    Ok(open(Way::There)? || open(Way::Back)?)
}

/// Has a transaction of any plan of packages begun, and not ended?
pub fn any_under_way(layout: &Layout) -> Result<bool, PackageError> {
    for id in all(layout)? {
        if is_under_way(layout, &id)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The plans of packages that have a folder.
pub fn all(layout: &Layout) -> Result<Vec<PlanId>, PackageError> {
    named(&layout.plans())
}

/// The plans of whole systems that have a folder.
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

/// The whole system that is being tried, or that the next boot is to try, if there is one.
pub fn system_under_way(layout: &Layout) -> Result<Option<PlanId>, PackageError> {
    for id in systems(layout)? {
        if is_under_way(layout, &id)? {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Has the rollback of the plan been begun, and not refused?
pub fn is_gone_back_from(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    let refused = matches!(result(layout, id, Way::Back)?, Some(Outcome::Refused { .. }));
    Ok(attempts(layout, id, Way::Back)? > 0 && !refused)
}

/// Writes down what leads back from a plan.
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

/// What leads back from a plan, if it was staged.
pub fn way_back(layout: &Layout, id: &PlanId) -> Result<Option<WayBack>, PackageError> {
    read(&file(layout, id, "back.json"))
}

/// Writes down that a plan begins with a snapshot, or that it was taken.
pub(crate) fn set_snapshot(
    layout: &Layout,
    id: &PlanId,
    arranged: &Arranged,
) -> Result<(), PackageError> {
    write(&file(layout, id, "snapshot.json"), arranged)
}

/// The snapshot that a plan begins with, if that is arranged.
pub fn snapshot(layout: &Layout, id: &PlanId) -> Result<Option<Arranged>, PackageError> {
    read(&file(layout, id, "snapshot.json"))
}

/// A plan begins without a snapshot.
pub(crate) fn forget_snapshot(layout: &Layout, id: &PlanId) -> Result<(), PackageError> {
    Ok(state_file::remove(&file(layout, id, "snapshot.json"))?)
}

/// Writes down which packages the admin held before the rollback was begun.
pub(crate) fn set_holds(layout: &Layout, id: &PlanId, held: &[String]) -> Result<(), PackageError> {
    write(&file(layout, id, "holds.json"), Holds { held: held.to_vec() })
}

/// The packages the admin held before the rollback was begun, if it was.
pub fn holds(layout: &Layout, id: &PlanId) -> Result<Option<Vec<String>>, PackageError> {
    Ok(read::<Holds>(&file(layout, id, "holds.json"))?.map(|holds| holds.held))
}

/// Records what the rollback left as it was, one sentence for each file, user or package.
pub(crate) fn set_rollback_notes(
    layout: &Layout,
    id: &PlanId,
    notes: &[String],
) -> Result<(), PackageError> {
    write(&file(layout, id, "back-notes.json"), Notes { notes: notes.to_vec() })
}

/// What the rollback left as it was. An unreadable list becomes a note itself: it must neither
/// fail a finished rollback nor pass for an exact one.
#[must_use]
pub fn rollback_notes(layout: &Layout, id: &PlanId) -> Vec<String> {
    match read::<Notes>(&file(layout, id, "back-notes.json")) {
        Ok(stored) => stored.map(|stored| stored.notes).unwrap_or_default(),
        Err(error) => vec![format!("the list of what the rollback left is unreadable: {error}")],
    }
}

/// Records that a plan is confirmed, and that its rollback is kept for `rebootctl rollback`.
pub fn keep_rollback(layout: &Layout, id: &PlanId, at: Timestamp) -> Result<(), PackageError> {
    write(&file(layout, id, "confirmed.json"), Confirmed { at })
}

/// When a plan was confirmed, if its rollback is kept.
pub fn confirmed_at(layout: &Layout, id: &PlanId) -> Result<Option<Timestamp>, PackageError> {
    Ok(read::<Confirmed>(&file(layout, id, "confirmed.json"))?.map(|confirmed| confirmed.at))
}

/// Whether the rollback of a plan is kept, and has not been started. An unreadable record counts, so that it
/// can be discarded.
fn is_kept(layout: &Layout, id: &PlanId) -> bool {
    file(layout, id, "confirmed.json").exists() && !is_gone_back_from(layout, id).unwrap_or(true)
}

/// The confirmed plan whose rollback is kept. There is at most one.
pub fn kept(layout: &Layout) -> Result<Option<PlanId>, PackageError> {
    Ok(all(layout)?.into_iter().find(|id| is_kept(layout, id)))
}

/// Deletes the rollback of a plan. In this order, an interruption never puts a confirmed plan on trial again.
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

/// Is the plan installed, or half installed, and not confirmed? Its rollback may be needed.
fn is_on_trial(layout: &Layout, id: &PlanId) -> Result<bool, PackageError> {
    let begun =
        matches!(result(layout, id, Way::There)?, Some(Outcome::Complete | Outcome::Failed { .. }));
    Ok(begun && !is_kept(layout, id) && way_back(layout, id)?.is_some())
}

/// Is its transaction under way, or may its rollback be needed? One whose documents cannot be read
/// counts.
#[must_use]
pub fn is_needed(layout: &Layout, id: &PlanId) -> bool {
    is_under_way(layout, id).unwrap_or(true) || is_on_trial(layout, id).unwrap_or(true)
}

/// Removes all plans of whole systems but `keep`, one that is under way, and those that failed: an admin may
/// allow them yet.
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

/// Refuses a plan with a package that cannot roll back, when such plans are not wanted.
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
