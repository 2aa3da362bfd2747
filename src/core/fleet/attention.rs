//! Finds the problems in a fleet that need an administrator's attention. The web page and the
//! notifications report them.

use std::time::Duration;

use jiff::Timestamp;

use super::overview::{Fleet, Machine};
use crate::{
    cycle::verdict::{Concern, Word},
    lock::semaphore::{Halt, Holder},
    text,
};

/// The web page lists machines that have had no successful update check for this long.
pub const DAY: Duration = Duration::from_secs(24 * 3600);

/// The kinds of problem that need an administrator, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A machine has held its lock slot for longer than expected.
    NotBack,
    /// A package's maintainer script seems to hang.
    Stalled,
    /// A lock group is halted.
    Halted,
    /// A machine has had no successful update check for too long.
    Unchecked,
    /// Security updates are kept back until an administrator acts.
    Security,
    /// A machine's verdict says that it cannot proceed until an administrator acts.
    Stuck,
    /// A machine has stopped reporting although it holds no lock slot.
    NotHeard,
}

impl Kind {
    /// Returns the heading under which the web page and notifications list this kind of problem.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::NotBack => "Not back",
            Self::Stalled => "Script stalled",
            Self::Halted => "Halted",
            Self::Unchecked => "No successful check",
            Self::Security => "Security updates kept back",
            Self::Stuck => "Blocked",
            Self::NotHeard => "Not reporting",
        }
    }
}

/// One problem in the fleet that needs an administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble<'a> {
    pub kind: Kind,
    /// The affected node's id, or the group name for a halt.
    pub id: &'a str,
    /// The affected node's host name, or the group name for a halt.
    pub name: &'a str,
    /// Human-readable description of the problem.
    pub text: String,
    /// A suggested fix: a phrase that says when it applies, and the command to run.
    pub advice: Option<(&'static str, String)>,
}

/// Returns all problems that need an administrator, most urgent first.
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
        // A machine that is being updated is expected not to report, and does not check for
        // updates.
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
        .map(|machine| format!("; last status: {}", machine.record.text));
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
        advice: Some(("If it is permanently gone, run on a machine of its group", command)),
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
            "To resume the group",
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

/// Returns the text of the machine's first `explain` verdict whose code satisfies `predicate`.
fn says(machine: &Machine, wanted: impl Fn(Word) -> bool) -> Option<String> {
    let report = machine.report()?;
    let also = report.also.iter().map(|also| (&also.code, &also.text));
    let mut all = std::iter::once((&report.verdict, &machine.record.text)).chain(also);
    let is_wanted = |code: &str| {
        Word::ALL.iter().find(|word| word.code() == code).is_some_and(|word| wanted(*word))
    };
    all.find(|(code, _)| is_wanted(code)).map(|(_, text)| text.clone())
}
