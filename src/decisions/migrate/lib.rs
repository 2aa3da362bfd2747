//! Plans the import of another program's reboot lock, for `rebootctl migrate`. Compares the
//! semaphores of locksmith or airlock with lockkeeper's groups, and returns the changes to make.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
};

use lockkeeper_core::{
    lock::semaphore::{GroupSemaphore, LockGroupView},
    text::sanitize_to_one_line,
};
use serde::Serialize;

pub use self::foreign::{
    ForeignLockHolder, ForeignLockProgram, ForeignSemaphore, ForeignSemaphores,
};

mod foreign;
pub mod unattended;

/// The current state of a lock group in lockkeeper's store, before the migration.
#[derive(Clone, Debug, Default)]
pub struct LockGroupBeforeImport {
    /// Whether the group exists in the store.
    pub exists: bool,
    /// The group's slots and queue, or the defaults if the group does not exist yet.
    pub view: LockGroupView,
    /// Whether an administrator has set the group's `max` manually.
    pub max_set_manually: bool,
}

/// The changes that a lock migration makes, for each group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LockImportPlan {
    /// The program whose lock is imported.
    pub source: ForeignLockProgram,
    /// The outcome for each group, by group name.
    pub groups: BTreeMap<String, LockImportGroupOutcome>,
}

/// The planned or actual outcome of migrating one lock group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum LockImportGroupOutcome {
    /// The group can be migrated with these changes, which may be empty.
    Go(LockImportGroupChanges),
    /// The group is left unchanged, for the given reason.
    Refused(String),
    /// The group was only partly migrated, because of a concurrent change. Running the migration
    /// again finishes it, or reports why it cannot.
    Stopped(String),
}

/// The changes that a migration makes to one lock group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LockImportGroupChanges {
    /// Whether the migration creates the group in lockkeeper's store.
    pub created: bool,
    /// The group's `max` before and after, if it changes.
    pub max: Option<(u32, u32)>,
    /// The holders that get a slot in lockkeeper's lock.
    pub take: Vec<ForeignLockHolder>,
    /// The holders that already have a slot in lockkeeper's lock.
    pub present: Vec<ForeignLockHolder>,
    /// How many holders of `take` fit before `max` is raised. They are locked first, so that no
    /// other node takes their slots.
    #[serde(skip)]
    pub locks_before_max_change: usize,
}

/// Plans the migration of the groups in `found`. `local_groups` holds the state of the groups with
/// the same names in lockkeeper's store.
#[must_use]
pub fn plan_lock_import(
    source: ForeignLockProgram,
    found: &ForeignSemaphores,
    local_groups: &BTreeMap<String, LockGroupBeforeImport>,
) -> LockImportPlan {
    let none = LockGroupBeforeImport::default();
    let step =
        |(group, theirs): (&String, &Result<ForeignSemaphore, foreign::LockImportGroupError>)| {
            let ours = local_groups.get(group).unwrap_or(&none);
            let theirs = theirs.as_ref().map_err(ToString::to_string);
            let changes =
                theirs.and_then(|theirs| plan_lock_group_import(source, group, theirs, ours));
            (
                group.clone(),
                changes.map_or_else(LockImportGroupOutcome::Refused, LockImportGroupOutcome::Go),
            )
        };
    LockImportPlan { source, groups: found.iter().map(step).collect() }
}

fn plan_lock_group_import(
    source: ForeignLockProgram,
    group: &str,
    theirs: &ForeignSemaphore,
    local: &LockGroupBeforeImport,
) -> Result<LockImportGroupChanges, String> {
    let slots = &local.view.slots;
    let max = plan_max_slots_change(source, group, theirs.max, local)?;
    let (present, take): (Vec<_>, Vec<_>) =
        theirs.holders.iter().cloned().partition(|held| slots.holder(&held.node).is_some());
    if !take.is_empty() {
        check_room_for_imported_holders(group, theirs.max, take.len(), slots)?;
    }
    Ok(LockImportGroupChanges {
        created: !local.exists && (max.is_some() || !take.is_empty()),
        locks_before_max_change: take.len().min(slots.available_slots() as usize),
        max,
        take,
        present,
    })
}

/// Returns the group's `max` before and after, if it changes. Fails rather than override a value
/// that an administrator chose.
fn plan_max_slots_change(
    source: ForeignLockProgram,
    group: &str,
    theirs: u32,
    local: &LockGroupBeforeImport,
) -> Result<Option<(u32, u32)>, String> {
    let ours = local.view.slots.max;
    if ours == theirs {
        return Ok(None);
    }
    if local.max_set_manually || ours != GroupSemaphore::default().max {
        return Err(format!(
            "max is {theirs} in {}, but was set to {ours} in lockkeeper: make them equal (`rebootctl set-max \
                {theirs} --group {group}`)",
            source.name()
        ));
    }
    Ok(Some((ours, theirs)))
}

/// Checks that the group is not halted, and has room for `additional` more holders.
fn check_room_for_imported_holders(
    group: &str,
    max: u32,
    additional: usize,
    slots: &GroupSemaphore,
) -> Result<(), String> {
    if let Some(halt) = &slots.halt {
        return Err(format!(
            "halted here by {}: {}; lift the halt first (`rebootctl resume --group {group}`)",
            halt.by, halt.reason
        ));
    }
    let total = slots.holders.len() + additional;
    if total > max as usize {
        return Err(format!(
            "{total} machines would hold a slot, including lockkeeper's current holders, but max is {max}"
        ));
    }
    Ok(())
}

impl LockImportPlan {
    #[must_use]
    pub fn has_changes(&self) -> bool {
        self.groups.values().any(|group| match group {
            LockImportGroupOutcome::Go(changes) => !changes.is_empty(),
            LockImportGroupOutcome::Refused(_) => false,
            LockImportGroupOutcome::Stopped(_) => true,
        })
    }

    /// Returns whether any group was refused or only partly migrated.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.groups.values().any(|step| !matches!(step, LockImportGroupOutcome::Go(_)))
    }
}

impl LockImportGroupChanges {
    /// Returns whether the group needs no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.max.is_none() && self.take.is_empty()
    }
}

impl Display for LockImportPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.groups.is_empty() {
            return writeln!(
                f,
                "nothing to migrate: no {} semaphore was found",
                self.source.name()
            );
        }
        for (group, step) in &self.groups {
            match step {
                LockImportGroupOutcome::Refused(why) => {
                    writeln!(
                        f,
                        "{group}: refused, nothing is changed: {}",
                        sanitize_to_one_line(why)
                    )?;
                }
                LockImportGroupOutcome::Stopped(why) => {
                    writeln!(f, "{group}: stopped halfway: {}", sanitize_to_one_line(why))?;
                }
                LockImportGroupOutcome::Go(changes) if changes.created => {
                    write!(f, "{group} (new):\n{changes}")?;
                }
                LockImportGroupOutcome::Go(changes) => write!(f, "{group}:\n{changes}")?,
            }
        }
        Ok(())
    }
}

impl Display for LockImportGroupChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            writeln!(f, "  nothing to do")?;
        }
        if let Some((from, to)) = self.max {
            writeln!(f, "  max {from} -> {to}")?;
        }
        for held in &self.take {
            writeln!(f, "  lock {held}")?;
        }
        for held in &self.present {
            writeln!(f, "  has a slot already: {held}")?;
        }
        Ok(())
    }
}

impl Display for ForeignLockHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&sanitize_to_one_line(&self.node))?;
        if self.id == self.node {
            Ok(())
        } else {
            write!(f, " (machine {})", sanitize_to_one_line(&self.id))
        }
    }
}
