//! Plans the import of another program's reboot lock, for `rebootctl migrate`. Compares the
//! semaphores of locksmith or airlock with lockkeeper's groups, and returns the changes to make.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
};

use serde::Serialize;

pub use self::foreign::{Found, Held, Semaphore, Source};
use super::{
    lock::semaphore::{Slots, SlotsView},
    text::one_line,
};

mod foreign;
pub mod unattended;

/// The current state of a lock group in lockkeeper's store, before the migration.
#[derive(Clone, Debug, Default)]
pub struct Here {
    /// Whether the group exists in the store.
    pub known: bool,
    /// The group's slots and queue, or the defaults if the group does not exist yet.
    pub view: SlotsView,
    /// Whether an administrator has set the group's `max` manually.
    pub max_set: bool,
}

/// The changes that a lock migration makes, for each group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Plan {
    /// The program whose lock is imported.
    pub source: Source,
    /// The outcome for each group, by group name.
    pub groups: BTreeMap<String, Move>,
}

/// The planned or actual outcome of migrating one lock group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Move {
    /// The group can be migrated with these changes, which may be empty.
    Go(Changes),
    /// The group is left unchanged, for the given reason.
    Refused(String),
    /// The group was only partly migrated, because of a concurrent change. Running the migration
    /// again finishes it, or reports why it cannot.
    Stopped(String),
}

/// The changes that a migration makes to one lock group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Changes {
    /// Whether the migration creates the group in lockkeeper's store.
    pub created: bool,
    /// The group's `max` before and after, if it changes.
    pub max: Option<(u32, u32)>,
    /// The holders that get a slot in lockkeeper's lock.
    pub take: Vec<Held>,
    /// The holders that already have a slot in lockkeeper's lock.
    pub present: Vec<Held>,
    /// How many holders of `take` fit before `max` is raised. They are locked first, so that no
    /// other node takes their slots.
    #[serde(skip)]
    pub first: usize,
}

/// Plans the migration of the groups in `found`. `local_groups` holds the state of the groups with
/// the same names in lockkeeper's store.
#[must_use]
pub fn plan(source: Source, found: &Found, here: &BTreeMap<String, Here>) -> Plan {
    let none = Here::default();
    let step = |(group, theirs): (&String, &Result<Semaphore, foreign::ForeignError>)| {
        let ours = here.get(group).unwrap_or(&none);
        let theirs = theirs.as_ref().map_err(ToString::to_string);
        let changes = theirs.and_then(|theirs| changes(source, group, theirs, ours));
        (group.clone(), changes.map_or_else(Move::Refused, Move::Go))
    };
    Plan { source, groups: found.iter().map(step).collect() }
}

fn changes(
    source: Source,
    group: &str,
    theirs: &Semaphore,
    here: &Here,
) -> Result<Changes, String> {
    let slots = &here.view.slots;
    let max = new_max(source, group, theirs.max, here)?;
    let holds = |held: &&Held| slots.holder(&held.node).is_some();
    let (present, take): (Vec<_>, Vec<_>) = theirs.held.iter().partition(holds);
    let take: Vec<Held> = take.into_iter().cloned().collect();
    if !take.is_empty() {
        admits(group, theirs.max, take.len(), slots)?;
    }
    let first = take.len().min(slots.available() as usize);
    let present = present.into_iter().cloned().collect();
    Ok(Changes {
        created: !here.known && (max.is_some() || !take.is_empty()),
        max,
        take,
        present,
        first,
    })
}

/// Returns the group's `max` before and after, if it changes. Fails rather than override a value
/// that an administrator chose.
fn new_max(
    source: Source,
    group: &str,
    theirs: u32,
    here: &Here,
) -> Result<Option<(u32, u32)>, String> {
    let ours = here.view.slots.max;
    if ours == theirs {
        return Ok(None);
    }
    if here.max_set || ours != Slots::default().max {
        return Err(format!(
            "max is {theirs} in {}, but was set to {ours} in lockkeeper: make them equal (`rebootctl set-max \
                {theirs} --group {group}`)",
            source.word()
        ));
    }
    Ok(Some((ours, theirs)))
}

/// Checks that the group is not halted, and has room for `additional` more holders.
fn admits(group: &str, max: u32, more: usize, slots: &Slots) -> Result<(), String> {
    if let Some(halt) = &slots.halt {
        return Err(format!(
            "halted here by {}: {}; lift the halt first (`rebootctl resume --group {group}`)",
            halt.by, halt.reason
        ));
    }
    let all = slots.holders.len() + more;
    if all > max as usize {
        return Err(format!("{all} nodes would hold a slot, including lockkeeper's current holders, but max is {max}"));
    }
    Ok(())
}

impl Plan {
    /// Returns whether any group was refused or only partly migrated.
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.groups.values().any(|step| !matches!(step, Move::Go(_)))
    }
}

impl Changes {
    /// Returns whether the group needs no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.max.is_none() && self.take.is_empty()
    }
}

impl Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.groups.is_empty() {
            return writeln!(f, "nothing to migrate: no {} semaphore was found", self.source.word());
        }
        for (group, step) in &self.groups {
            match step {
                Move::Refused(why) => {
                    writeln!(f, "{group}: refused, nothing is changed: {}", one_line(why))?;
                }
                Move::Stopped(why) => writeln!(f, "{group}: stopped halfway: {}", one_line(why))?,
                Move::Go(changes) if changes.created => write!(f, "{group} (new):\n{changes}")?,
                Move::Go(changes) => write!(f, "{group}:\n{changes}")?,
            }
        }
        Ok(())
    }
}

impl Display for Changes {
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

impl Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&one_line(&self.node))?;
        if self.id == self.node { Ok(()) } else { write!(f, " (machine {})", one_line(&self.id)) }
    }
}
