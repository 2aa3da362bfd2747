//! What in a fleet needs a person.

use std::time::Duration;

use jiff::Timestamp;

use super::overview::{Fleet, Machine};
use crate::{
    cycle::verdict::{Concern, Word},
    lock::semaphore::{Halt, Holder},
    text,
};

/// The page names machines that have had no successful check for this long.
pub const DAY: Duration = Duration::from_secs(24 * 3600);

/// Kinds of trouble, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A machine holds its slot for longer than expected.
    NotBack,
    /// A maintainer script seems to hang.
    Stalled,
    /// A group is halted.
    Halted,
    /// A machine has had no successful check for too long.
    Unchecked,
    /// Security updates are kept back until somebody acts.
    Security,
    /// A machine's verdict says that nothing goes on until somebody acts.
    Stuck,
    /// A machine is silent although it holds no slot.
    NotHeard,
}

impl Kind {
    /// Its heading.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::NotBack => "Not back",
            Self::Stalled => "Script stalled",
            Self::Halted => "Halted",
            Self::Unchecked => "No successful check",
            Self::Security => "Security updates kept back",
            Self::Stuck => "Cannot go on",
            Self::NotHeard => "Not heard",
        }
    }
}

/// One thing that needs a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble<'a> {
    /// What kind.
    pub kind: Kind,
    /// Node id; for a halt, the group.
    pub id: &'a str,
    /// Host name; for a halt, the group.
    pub name: &'a str,
    /// The particulars.
    pub text: String,
    /// When to type which command.
    pub advice: Option<(&'static str, String)>,
}

/// Everything that needs a person, the most urgent first.
#[must_use]
pub fn troubles(
    fleet: &Fleet,
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> Vec<Trouble<'_>> {
    let holders = fleet.holders();
    let late = holders.values().filter(|(holder, _)| holder.overdue);
    let mut found: Vec<_> = late.map(|(holder, groups)| not_back(fleet, holder, groups)).collect();
    found.extend(
        fleet
            .groups
            .iter()
            .filter_map(|(group, view)| Some(halted(group, view.slots.halt.as_ref()?))),
    );
    for (id, machine) in &fleet.machines {
        let name = &machine.record.name;
        if let Some(text) = says(machine, |word| word == Word::ScriptStalled) {
            found.push(Trouble { kind: Kind::Stalled, id, name, text, advice: None });
        }
        // A machine that is being updated is expected to be silent, and does not check.
        if holders.get(id.as_str()).is_some_and(|(holder, _)| holder.overdue || !holder.by_hand()) {
            continue;
        }
        let stuck = |word: Word| {
            word.concern() == Concern::Now && ![Word::Halted, Word::ScriptStalled].contains(&word)
        };
        let each = [
            (Kind::Unchecked, unchecked_after.and_then(|limit| unchecked(machine, now, limit))),
            (Kind::Security, says(machine, |word| word == Word::SecurityWaits)),
            (Kind::Stuck, says(machine, stuck)),
            (Kind::NotHeard, machine.silent_secs.map(|_| machine.sentence())),
        ];
        found.extend(each.into_iter().filter_map(|(kind, text)| {
            Some(Trouble { kind, id, name, text: text?, advice: None })
        }));
    }
    found.sort_by_key(|trouble| (trouble.kind, trouble.name));
    found
}

fn not_back<'a>(fleet: &Fleet, holder: &'a Holder, groups: &[&str]) -> Trouble<'a> {
    let last = fleet
        .machines
        .get(&holder.node)
        .map(|machine| format!("; it last said: {}", machine.record.text));
    let id = text::argument(&holder.node);
    let command =
        format!("rebootctl unlock {}{id}", if holder.node.starts_with('-') { "-- " } else { "" });
    Trouble {
        kind: Kind::NotBack,
        id: &holder.node,
        name: &holder.name,
        text: format!(
            "has held its slot in {} since {}, longer than expected{}",
            groups.join(" and "),
            holder.since,
            last.unwrap_or_default()
        ),
        advice: Some(("If it is gone for good, type on a machine of its group", command)),
    }
}

fn halted<'a>(group: &'a str, halt: &Halt) -> Trouble<'a> {
    let until = halt.expires.map(|at| format!(" until {at}")).unwrap_or_default();
    Trouble {
        kind: Kind::Halted,
        id: group,
        name: group,
        text: format!("halted by {} at {}{until}: {}", halt.by, halt.since, halt.reason),
        advice: Some((
            "To let the group go on",
            format!("rebootctl resume --group={}", text::argument(group)),
        )),
    }
}

fn unchecked(machine: &Machine, now: Timestamp, limit: Duration) -> Option<String> {
    let report = machine.report()?;
    // A machine that checks once a week is not late after a day.
    let limit = limit.as_secs().max(2 * u64::from(report.pace.check));
    let late = |since: Option<Timestamp>, cause: Word, what: &str| {
        let since = since?;
        let age = now.as_second() - since.as_second();
        let why = || says(machine, |word| word == cause).unwrap_or_else(|| machine.sentence());
        let text =
            || format!("no successful check{what} for {}: {}", text::elapsed(since, now), why());
        (u64::try_from(age).ok()? >= limit).then(text)
    };
    late(report.last_check.or(report.known_since), Word::CheckFailed, "")
        .or_else(|| late(report.source_broken_since, Word::SourceSilent, " of one source"))
}

/// The first sentence of a machine's `explain` with such a word.
fn says(machine: &Machine, wanted: impl Fn(Word) -> bool) -> Option<String> {
    let report = machine.report()?;
    let also = report.also.iter().map(|also| (&also.code, &also.text));
    let mut all = std::iter::once((&report.verdict, &machine.record.text)).chain(also);
    let is_wanted = |code: &str| {
        Word::ALL.iter().find(|word| word.code() == code).is_some_and(|word| wanted(*word))
    };
    all.find(|(code, _)| is_wanted(code)).map(|(_, text)| text.clone())
}
