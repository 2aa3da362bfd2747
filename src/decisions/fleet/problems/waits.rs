//! An overdue update or reboot has many causes. This finds the step that removes the cause, and the incident that
//! tells of it.

use lockkeeper_conditions::condition::{Claim, Condition, Work};
use lockkeeper_core::{
    cycle::{state::SERVICE_STATUS_IN_SERVICE, verdict::VerdictCode},
    packages::{
        kept_back::KeepBackCode,
        old_code::{OldCodeEnd, restart_command},
    },
    text::shell_operand,
};

use super::{NextStep, Problem, ProblemKind};
use crate::{
    overview::{Fleet, FleetMachine},
    record::WaitCause,
};

/// What a machine's overdue work is waiting for.
pub(crate) enum Wait {
    /// The cycle that installs it.
    Cycle,
    Reboot,
    /// The restart of this service, or else of programs or several services.
    Restart(Option<String>),
    KeptBack(String, KeepBackCode),
    Source,
    /// A later look at what runs, or an agent before 0.5 that does not tell.
    Unknown,
}

impl Wait {
    /// Returns `None` if `problem` is not about a wait.
    pub(crate) fn behind(problem: &Problem<'_>, machine: &FleetMachine) -> Option<Self> {
        let report = machine.report()?;
        let mut causes = report.security.iter().flat_map(|wait| &wait.groups).map(|one| &one.cause);
        let is_blocked = |cause: &&WaitCause| matches!(cause, WaitCause::KeptBack { code, .. } if code.blocks_security_update());
        let is_kept_back = problem.kind == ProblemKind::SecurityKeptBack;
        let cause = causes.find(|cause| !is_kept_back || is_blocked(cause)).cloned();
        Some(match (problem.kind, cause) {
            _ if problem.verdict == Some(VerdictCode::RebootOverdue) => Self::Reboot,
            (ProblemKind::UpdateOverdue, _)
            | (ProblemKind::SecurityOverdue, Some(WaitCause::Planned)) => Self::Cycle,
            (
                ProblemKind::SecurityOverdue | ProblemKind::SecurityKeptBack,
                Some(WaitCause::KeptBack { package, code, .. }),
            ) => Self::KeptBack(package, code),
            (ProblemKind::SecurityOverdue, Some(WaitCause::NotOffered)) => Self::Source,
            (ProblemKind::SecurityOverdue, Some(WaitCause::OldCode { end, .. })) => match end {
                _ if !report.reboot.is_empty() => Self::Reboot,
                OldCodeEnd::Reboot => Self::Reboot,
                OldCodeEnd::Restart(unit) => Self::Restart(Some(unit)),
                // A reboot could lose a program for good.
                OldCodeEnd::ByHand => Self::Restart(None),
                OldCodeEnd::Unknown => Self::Unknown,
            },
            (ProblemKind::SecurityOverdue, None) if report.pending_work.is_some() => Self::Cycle,
            (ProblemKind::SecurityOverdue, None) => Self::Unknown,
            _ => return None,
        })
    }

    /// Returns whether a halt or a failure of the machine prolongs this wait.
    pub(crate) const fn needs_cycle(&self) -> bool {
        matches!(self, Self::Cycle | Self::Reboot | Self::Unknown)
    }

    /// Returns whether `other`, another problem of `machine`, is the cause.
    pub(crate) fn is_caused_by(&self, other: &Problem<'_>, machine: &FleetMachine) -> bool {
        let Some(verdict) = other.verdict else { return false };
        let Condition { holds_up, rules_out, .. } = verdict.condition();
        match self {
            Self::Cycle => holds_up == Some(Work::Cycle) || verdict.code() == machine.verdict(),
            Self::Reboot => matches!(holds_up, Some(Work::Cycle | Work::Reboot)),
            Self::Restart(_) => verdict == VerdictCode::ConfigTestFailed,
            Self::KeptBack(..) => holds_up == Some(Work::Updates),
            Self::Source => rules_out.contains(&Claim::Counted),
            Self::Unknown => true,
        }
    }

    /// Returns the step that ends this wait of `machine`. `names` are the machines on which it is taken.
    pub(crate) fn step(&self, fleet: &Fleet, machine: &FleetMachine, names: &[&str]) -> NextStep {
        let run = |advice: &str, command: &str| NextStep::run(fleet, names, advice, command);
        match self {
            Self::Cycle => step_to_begin(fleet, machine, names)
                .unwrap_or_else(|| run("To install them now", "rebootctl apply")),
            Self::Reboot => step_to_begin(fleet, machine, names).unwrap_or_else(|| {
                let reboot = VerdictCode::RebootOverdue.condition();
                NextStep::for_condition(fleet, reboot, names, &"".into())
            }),
            Self::Restart(None) => {
                run("Restart what `rebootctl stale` lists. Then", "rebootctl check")
            }
            // systemd refuses to restart some units.
            Self::Restart(Some(unit)) => {
                let command = format!("{} && rebootctl check", restart_command(unit));
                run("To restart it (or end its processes)", &command)
            }
            Self::KeptBack(package, code) => step_to_turn_on(fleet, machine, names)
                .unwrap_or_else(|| step_to_release(fleet, names, package, code)),
            Self::Source => run("Once its mirror has the fix", "rebootctl check"),
            Self::Unknown => run("To see what they wait for", "rebootctl explain"),
        }
    }
}

/// Returns the step for a machine that installs nothing, whatever else is in the way.
fn step_to_turn_on(fleet: &Fleet, machine: &FleetMachine, names: &[&str]) -> Option<NextStep> {
    let is_off = machine.report()?.is_off || machine.verdict() == VerdictCode::StrategyOff.code();
    let command =
        if fleet.is_standalone { "rebootctl init" } else { "systemctl reload lockkeeperd" };
    let advice = "Remove any strategy = \"off\" from /etc/lockkeeper. To turn updates on";
    is_off.then(|| NextStep::run(fleet, names, advice, command))
}

/// Returns the step for a machine on which a request would not begin a cycle, or is not needed.
fn step_to_begin(fleet: &Fleet, machine: &FleetMachine, names: &[&str]) -> Option<NextStep> {
    let verdict = VerdictCode::parse(machine.verdict())?;
    let views = machine.groups().iter().filter_map(|group| fleet.groups.get(group));
    let mut full = views.filter(|view| view.slots.holders.len() >= view.slots.max as usize);
    let by_hand = full.find_map(|view| view.slots.holders.iter().find(|one| one.is_manual()));
    if let Some(step) = step_to_turn_on(fleet, machine, names) {
        return Some(step);
    } else if let Some(holder) = by_hand {
        let operand = if fleet.is_standalone {
            String::new()
        } else {
            format!(" {}", shell_operand(&holder.node))
        };
        let advice = format!("To end the `rebootctl lock` of {}", holder.name);
        return Some(NextStep::run(fleet, &[], &advice, format!("rebootctl unlock{operand}")));
    }
    match verdict {
        _ if machine.service() != SERVICE_STATUS_IN_SERVICE => {
            Some(NextStep::nothing("the machine is being updated"))
        }
        VerdictCode::Checking | VerdictCode::Staging
            if machine.report()?.pending_work.is_none() =>
        {
            Some(NextStep::nothing("the machine is looking for the update"))
        }
        VerdictCode::Queued => Some(NextStep::nothing("the machine is waiting for its turn")),
        // A blocker has no incident of its own in its first day.
        _ => {
            let is_obstacle = |code: VerdictCode| code.condition().holds_up == Some(Work::Cycle);
            let obstacle = machine.verdicts().find(|(code, ..)| is_obstacle(*code));
            let deferred = (verdict == VerdictCode::RebootPending).then_some((
                verdict,
                &machine.record.text,
                None,
            ));
            let (code, text, _) = obstacle.or(deferred)?;
            Some(NextStep::for_condition(fleet, code.condition(), names, text))
        }
    }
}

/// Returns the step that lets the update of `package` through, which is kept back with `code`.
fn step_to_release(fleet: &Fleet, names: &[&str], package: &str, code: &KeepBackCode) -> NextStep {
    use KeepBackCode as Code;
    let package = shell_operand(package);
    let change = |key: &str| {
        let advice = format!(
            "Change packages.{key} (`rebootctl config show --origin` says where it is set). To apply that"
        );
        (advice, "systemctl reload lockkeeperd".to_owned())
    };
    let with_package =
        |advice: &str, command: &str| (advice.to_owned(), format!("{command} {package}"));
    let (advice, command) = match code {
        Code::Age | Code::SecurityAge | Code::Canary | Code::NotRequested => {
            with_package("To install it without waiting", "rebootctl apply")
        }
        Code::ConvertsData => with_package("Back its data up. To approve it", "rebootctl allow"),
        Code::Failed | Code::RolledBack => with_package("To try it again", "rebootctl allow"),
        Code::Held => {
            ("To end the hold".to_owned(), format!("apt-mark unhold {package} && rebootctl check"))
        }
        Code::Pinned | Code::Downgrade => with_package(
            "Change the pin in /etc/apt/preferences or preferences.d. To see it",
            "apt-cache policy",
        ),
        Code::Removes | Code::Removed | Code::Unmet => {
            with_package("To decide on it by hand", "rebootctl run -- apt-get install")
        }
        Code::Quarantined => {
            let command = format!("rebootctl quarantine lift {package}");
            return NextStep::run(fleet, &[], "To install it after all", command);
        }
        Code::Release => {
            let advice = "Publish a release that has the fix. To see the releases";
            return NextStep::at_publisher(advice, "rebootctl channel show".to_owned());
        }
        Code::Denied => change("deny"),
        Code::NotAllowed => change("allow"),
        Code::Origin => change("origins"),
        Code::New => change("new_dependencies"),
        Code::Phased => change("phased"),
        Code::Space => ("Once there is room".to_owned(), "rebootctl check".to_owned()),
        Code::Needs | Code::NewRelease | Code::Refused | Code::Other(_) => {
            ("To see what keeps it back".to_owned(), "rebootctl plan".to_owned())
        }
    };
    NextStep::run(fleet, names, &advice, command)
}
