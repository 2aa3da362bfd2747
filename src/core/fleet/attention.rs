//! Finds the problems in a fleet that need an administrator's attention. The web page and the
//! notifications report them.

use std::time::Duration;

use jiff::Timestamp;

use super::overview::{Fleet, FleetMachine};
use crate::{
    cycle::verdict::{ConcernLevel, VerdictCode},
    lock::semaphore::{GroupHalt, LockSlotHolder},
    text,
};

/// The web page lists machines that have had no successful update check for this long.
pub const DAY: Duration = Duration::from_secs(24 * 3600);

/// The kinds of problem that need an administrator, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TroubleKind {
    /// A machine has held its lock slot for longer than expected.
    Overdue,
    /// A package's maintainer script seems to hang.
    ScriptStalled,
    /// A lock group is halted.
    Halted,
    /// A machine has had no successful update check for too long.
    Unchecked,
    /// Security updates are kept back until an administrator acts.
    SecurityKeptBack,
    /// A machine's verdict says that it cannot proceed until an administrator acts.
    Stuck,
    /// A machine has stopped reporting although it holds no lock slot.
    NotReporting,
}

impl TroubleKind {
    /// Returns the heading under which the web page and notifications list this kind of problem.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::Overdue => "Not back",
            Self::ScriptStalled => "Script stalled",
            Self::Halted => "Halted",
            Self::Unchecked => "No successful check",
            Self::SecurityKeptBack => "Security updates kept back",
            Self::Stuck => "Blocked",
            Self::NotReporting => "Not reporting",
        }
    }
}

/// One problem in the fleet that needs an administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FleetTrouble<'a> {
    pub kind: TroubleKind,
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
pub fn find_fleet_troubles(
    fleet: &Fleet,
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> Vec<FleetTrouble<'_>> {
    let holders = fleet.holders();
    let overdue = holders.values().filter(|(holder, _)| holder.overdue);
    let mut found: Vec<_> =
        overdue.map(|(holder, groups)| overdue_holder_trouble(fleet, holder, groups)).collect();
    found.extend(
        fleet.groups.iter().filter_map(|(group, view)| {
            Some(halted_group_trouble(group, view.slots.halt.as_ref()?))
        }),
    );
    for (id, machine) in &fleet.machines {
        let name = &machine.record.name;
        if let Some(text) = find_verdict_text(machine, |word| word == VerdictCode::ScriptStalled) {
            found.push(FleetTrouble {
                kind: TroubleKind::ScriptStalled,
                id,
                name,
                text,
                advice: None,
            });
        }
        // A machine that is being updated is expected not to report, and does not check for
        // updates.
        if holders.get(id.as_str()).is_some_and(|(holder, _)| holder.overdue || !holder.is_manual())
        {
            continue;
        }
        let is_stuck = |word: VerdictCode| {
            word.concern() == ConcernLevel::NeedsAction
                && ![VerdictCode::Halted, VerdictCode::ScriptStalled].contains(&word)
        };
        let candidates = [
            (
                TroubleKind::Unchecked,
                unchecked_after
                    .and_then(|limit| describe_missed_update_checks(machine, now, limit)),
            ),
            (
                TroubleKind::SecurityKeptBack,
                find_verdict_text(machine, |word| word == VerdictCode::SecurityWaits),
            ),
            (TroubleKind::Stuck, find_verdict_text(machine, is_stuck)),
            (TroubleKind::NotReporting, machine.silent_secs.map(|_| machine.status_line())),
        ];
        found.extend(candidates.into_iter().filter_map(|(kind, text)| {
            Some(FleetTrouble { kind, id, name, text: text?, advice: None })
        }));
    }
    found.sort_by_key(|trouble| (trouble.kind, trouble.name));
    found
}

fn overdue_holder_trouble<'a>(
    fleet: &Fleet,
    holder: &'a LockSlotHolder,
    groups: &[&str],
) -> FleetTrouble<'a> {
    let last = fleet
        .machines
        .get(&holder.node)
        .map(|machine| format!("; last status: {}", machine.record.text));
    let id = text::shell_quote(&holder.node);
    let command =
        format!("rebootctl unlock {}{id}", if holder.node.starts_with('-') { "-- " } else { "" });
    FleetTrouble {
        kind: TroubleKind::Overdue,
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

fn halted_group_trouble<'a>(group: &'a str, halt: &GroupHalt) -> FleetTrouble<'a> {
    let until = halt.expires.map(|at| format!(" until {at}")).unwrap_or_default();
    FleetTrouble {
        kind: TroubleKind::Halted,
        id: group,
        name: group,
        text: format!("halted by {} at {}{until}: {}", halt.by, halt.since, halt.reason),
        advice: Some((
            "To resume the group",
            format!("rebootctl resume --group={}", text::shell_quote(group)),
        )),
    }
}

fn describe_missed_update_checks(
    machine: &FleetMachine,
    now: Timestamp,
    limit: Duration,
) -> Option<String> {
    let report = machine.report()?;
    // A machine that checks once a week is not late after a day.
    let limit = limit.as_secs().max(2 * u64::from(report.timings.check));
    let describe_if_late = |since: Option<Timestamp>, cause: VerdictCode, qualifier: &str| {
        let since = since?;
        let age = now.as_second() - since.as_second();
        let why = || {
            find_verdict_text(machine, |word| word == cause)
                .unwrap_or_else(|| machine.status_line())
        };
        let text = || {
            format!(
                "no successful check{qualifier} for {}: {}",
                text::format_elapsed(since, now),
                why()
            )
        };
        (u64::try_from(age).ok()? >= limit).then(text)
    };
    describe_if_late(report.last_check.or(report.known_since), VerdictCode::CheckFailed, "")
        .or_else(|| {
            describe_if_late(
                report.source_broken_since,
                VerdictCode::SourceSilent,
                " of one source",
            )
        })
}

/// Returns the text of the machine's first `explain` verdict whose code satisfies `predicate`.
fn find_verdict_text(
    machine: &FleetMachine,
    predicate: impl Fn(VerdictCode) -> bool,
) -> Option<String> {
    let report = machine.report()?;
    let also = report.other_verdicts.iter().map(|also| (&also.code, &also.text));
    let mut all = std::iter::once((&report.verdict, &machine.record.text)).chain(also);
    let is_wanted = |code: &str| {
        VerdictCode::ALL
            .iter()
            .find(|word| word.code() == code)
            .is_some_and(|word| predicate(*word))
    };
    all.find(|(code, _)| is_wanted(code)).map(|(_, text)| text.clone())
}
