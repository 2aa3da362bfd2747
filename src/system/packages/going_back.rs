//! Stores what a recall needs: what each release has changed, and what a plan that goes back does besides its
//! changes of versions.

use std::{
    fs,
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use lockkeeper_core::{error::format_error_chain, packages::plan::PlanId};
use lockkeeper_host::{layout::SystemPathLayout, state_file};
use lockkeeper_releases::journal::{RELEASE_JOURNAL_SCHEMA, ReleaseJournal};
use serde::{Deserialize, Serialize};

use crate::{
    PackageError,
    plans::{self, TransactionDirection, TransactionOutcome},
};

const GOING_BACK_FILE: &str = "going-back.json";

/// Stored with a plan that undoes a recalled release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoingBack {
    /// The `name:arch` of the packages that return. Nothing need depend on them, so apt has to be told.
    pub restored: Vec<String>,
    /// The packages of the running kernel, if the release has brought it. They go once another kernel runs.
    pub kernel_packages: Vec<String>,
}

impl GoingBack {
    /// Returns `None` if the plan in `plan_dir` undoes no release.
    pub fn load(plan_dir: &Path) -> Result<Option<Self>, PackageError> {
        plans::read_plan_file(&plan_dir.join(GOING_BACK_FILE))
    }

    pub fn store(going_back: Option<&Self>, plan_dir: &Path) -> Result<(), PackageError> {
        let path = plan_dir.join(GOING_BACK_FILE);
        match going_back {
            Some(going_back) => plans::write_plan_file(&path, going_back),
            None => Ok(state_file::remove_state_file(&path)?),
        }
    }
}

fn journal_path(layout: &SystemPathLayout) -> PathBuf {
    layout.state_dir().join("channel/changes.json")
}

/// Adds the installations of the stored plans to the journal, applies `change`, and returns the result. A plan
/// stays on disk until after the next check, so each check calls this, and nothing is written during a cycle.
///
/// Errors are only logged: a recall can do without the journal, and an update does not need it.
pub fn update_journal(
    layout: &SystemPathLayout,
    change: impl FnOnce(&mut ReleaseJournal),
) -> ReleaseJournal {
    let warn = |error: PackageError| {
        tracing::warn!(
            "the record of what releases have changed is incomplete: {}",
            format_error_chain(&error)
        );
    };
    let path = journal_path(layout);
    let stored = state_file::read_state_file(&path, RELEASE_JOURNAL_SCHEMA);
    let stored: ReleaseJournal =
        stored.map_err(|error| warn(error.into())).ok().flatten().unwrap_or_default();
    let mut journal = stored.clone();
    let ids = plans::list_package_plans(layout).map_err(warn).unwrap_or_default();
    let mut ended: Vec<_> =
        ids.iter().filter_map(|id| Some((end_of_installation(layout, id)?, id))).collect();
    ended.sort();
    for (at, id) in ended {
        record_installation(layout, &mut journal, id, at).unwrap_or_else(warn);
    }
    change(&mut journal);
    if journal != stored {
        let _ = path.parent().map(fs::create_dir_all);
        state_file::write_state_file(&path, &journal).unwrap_or_else(|error| warn(error.into()));
    }
    journal
}

fn end_of_installation(layout: &SystemPathLayout, id: &PlanId) -> Option<Timestamp> {
    let result = plans::plan_file_path(layout, id, TransactionDirection::Apply.result_file_name());
    fs::metadata(result).and_then(|file| file.modified()).ok()?.try_into().ok()
}

fn record_installation(
    layout: &SystemPathLayout,
    journal: &mut ReleaseJournal,
    id: &PlanId,
    ended: Timestamp,
) -> Result<(), PackageError> {
    let outcome = |direction| plans::load_transaction_outcome(layout, id, direction);
    if outcome(TransactionDirection::Rollback)? == Some(TransactionOutcome::Complete) {
        journal.forget(id, ended);
    } else if !matches!(
        outcome(TransactionDirection::Apply)?,
        Some(TransactionOutcome::Refused { .. })
    ) && let Some(source) = plans::load_plan_channel_release(layout, id)?
    {
        journal.record(source.version, &plans::load_stored_plan(layout, id)?, ended);
    }
    Ok(())
}
