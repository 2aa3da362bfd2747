//! Finds the problems that one machine's record shows.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use lockkeeper_conditions::{
    condition::Delays,
    problems::{ProblemKind, Severity},
};
use lockkeeper_core::{
    cycle::{
        state::SERVICE_STATUS_IN_SERVICE,
        verdict::{NO_ALLOWED_ARCHIVE, VerdictCode},
    },
    reason::Reason,
    text::{abbreviated_list, counted},
};

use crate::{
    missing::{DEFAULT_FORGET_AFTER, is_about_to_be_forgotten},
    overview::{ChannelsByGroup, FleetMachine},
    record::{NodeUpdateStatus, WaitCause},
    update_log::format_secs,
};

/// After this long, a silence causes a message.
const PASSING_TROUBLE: SignedDuration = SignedDuration::from_mins(30);
/// Longer than a restart of the agent or of the hub takes.
const SILENCE_AFTER_REBOOT: Duration = Duration::from_mins(5);
const LARGE_CLOCK_LAG: SignedDuration = SignedDuration::from_hours(24);
const LARGE_CLOCK_LEAD: SignedDuration = SignedDuration::from_hours(36);
/// Longer than the wait for a monthly maintenance window.
const UPDATE_WAIT_LIMIT: SignedDuration = SignedDuration::from_hours(36 * 24);

/// One machine's part in a problem.
pub(super) struct Symptom {
    pub kind: ProblemKind,
    pub verdict: Option<VerdictCode>,
    pub severity: Severity,
    pub is_alarm: bool,
    pub is_trouble: bool,
    pub since: Option<Timestamp>,
    pub text: Reason,
}

pub(super) fn symptom(
    kind: ProblemKind,
    severity: Severity,
    since: Option<Timestamp>,
    text: impl Into<Reason>,
) -> Symptom {
    Symptom {
        kind,
        verdict: None,
        severity,
        is_alarm: kind.is_alarm(),
        is_trouble: false,
        since,
        text: text.into(),
    }
}

/// Returns the symptoms of `machine`. `is_in_cycle` says that it holds a slot for its own cycle, or
/// is overdue; it is then not expected to report.
pub(super) fn find_symptoms(
    machine: &FleetMachine,
    is_in_cycle: bool,
    now: Timestamp,
    unchecked_after: Option<Duration>,
) -> Vec<Symptom> {
    let mut found: Vec<Symptom> = find_failure(machine).into_iter().collect();
    let is_down = !found.is_empty();
    found.extend(find_silence(machine, now).filter(|_| !is_in_cycle));
    let Some(report) = machine.report() else { return found };
    let own_now = machine.own_time(now);
    found.extend(find_overdue_security_updates(machine, report, own_now));
    found.extend(find_blocking_verdicts(machine, report, own_now));
    if is_down {
        return found;
    }
    found.extend(
        unchecked_after.and_then(|limit| find_missed_checks(machine, report, own_now, limit)),
    );
    if is_in_cycle {
        return found;
    }
    found.extend(find_wrong_clock(own_now.duration_since(now)));
    let waiting = report.pending_work.as_ref();
    if let Some(work) =
        waiting.filter(|work| own_now.duration_since(work.since) > UPDATE_WAIT_LIMIT)
    {
        let text = format!("{} ({})", work.subject, machine.label().1);
        found.push(symptom(ProblemKind::UpdateOverdue, Severity::Warning, Some(work.since), text));
    }
    found
}

fn find_failure(machine: &FleetMachine) -> Option<Symptom> {
    let since = machine.report().and_then(|report| report.failed_since);
    let will_roll_back = machine.report().is_some_and(|report| report.will_roll_back);
    let down = || symptom(ProblemKind::Down, Severity::Critical, since, machine.status_line());
    (since.is_some() || (machine.record.phase == "failed" && !will_roll_back))
        .then(|| Symptom { verdict: Some(VerdictCode::Failed), ..down() })
}

/// Returns whether `machine` has fallen silent after its reboot, as when a cloud has terminated it.
pub(super) fn has_vanished_in_cycle(machine: &FleetMachine) -> bool {
    ["restoring", "verifying", "confirming"].contains(&machine.record.phase.as_str())
        && machine.silent_secs > Some(SILENCE_AFTER_REBOOT.as_secs())
}

fn find_silence(machine: &FleetMachine, now: Timestamp) -> Option<Symptom> {
    let secs = machine.silent_secs?;
    let silence = SignedDuration::from_secs(secs.try_into().ok()?);
    let (since, status) = (now.checked_sub(silence).ok(), &machine.record.text);
    // It takes no slot, or an administrator has freed its slot, so no lock shows it as overdue.
    if machine.record.service != SERVICE_STATUS_IN_SERVICE && machine.record.phase != "steady" {
        let text = status.after("has not reported since it went out of service; last status: ");
        return Some(symptom(ProblemKind::NotBack, Severity::Critical, since, text));
    }
    let limit = machine.report().and_then(|report| report.timings.forget);
    let limit = limit.map_or(DEFAULT_FORGET_AFTER.as_secs(), u64::from);
    if is_about_to_be_forgotten(secs, limit) {
        let (limit, open) =
            (format_secs(limit), counted(machine.security_updates(), "open security update"));
        let text = status.after(format!(
            "after {limit} of silence it is forgotten, with its {open}; last status: "
        ));
        return Some(Symptom {
            is_alarm: true,
            ..symptom(ProblemKind::NotReporting, Severity::Warning, since, text)
        });
    }
    let severity = if silence < PASSING_TROUBLE { Severity::Info } else { Severity::Warning };
    Some(symptom(ProblemKind::NotReporting, severity, since, status.after("last status: ")))
}

fn find_overdue_security_updates(
    machine: &FleetMachine,
    report: &NodeUpdateStatus,
    now: Timestamp,
) -> Option<Symptom> {
    let (wait, limit) = (report.security_wait()?, report.security_limit_secs()?);
    let waited = u64::try_from(now.duration_since(wait.since).as_secs()).ok()?;
    (waited > limit).then(|| {
        let (limit, oldest) = (format_secs(limit), wait.groups.first());
        let packages = oldest.map_or(&wait.packages, |group| &group.packages);
        let why = match oldest.map(|group| &group.cause) {
            Some(WaitCause::KeptBack { text, .. }) => format!("; kept back: {text}"),
            Some(WaitCause::OldCode { text, .. }) if !text.is_empty() => format!("; {text}"),
            Some(WaitCause::OldCode { .. }) => "; it is unknown whether old code runs".to_owned(),
            Some(WaitCause::NotOffered) => String::new(),
            Some(WaitCause::Planned) | None => format!(" ({})", machine.label().1),
        };
        let text = format!("{packages}, for more than {limit}{why}");
        symptom(ProblemKind::SecurityOverdue, Severity::Warning, Some(wait.since), text)
    })
}

fn find_missed_checks(
    machine: &FleetMachine,
    report: &NodeUpdateStatus,
    now: Timestamp,
    limit: Duration,
) -> Option<Symptom> {
    // A machine that checks once a week is not late after two days.
    let limit = limit.as_secs().max(2 * u64::from(report.timings.check));
    let if_late = |since: Option<Timestamp>, cause: VerdictCode| {
        let age = u64::try_from(now.duration_since(since?).as_secs()).ok()?;
        let why = machine.find_verdict(cause).map_or(&machine.record.text, |(text, _)| text);
        (age >= limit).then(|| symptom(ProblemKind::Unchecked, Severity::Warning, since, why))
    };
    if_late(report.last_check.or(report.known_since), VerdictCode::CheckFailed).or_else(|| {
        let is_archive = machine.find_verdict(VerdictCode::SourceSilent).is_some();
        if_late(
            report.source_broken_since,
            if is_archive { VerdictCode::SourceSilent } else { VerdictCode::ImagesNotPulled },
        )
    })
}

/// Finds a machine that follows no channel, in a group whose others do. One that only reports is in no group.
pub(super) fn find_missing_channel(
    machine: &FleetMachine,
    followed: &ChannelsByGroup,
) -> Option<Symptom> {
    let NodeUpdateStatus { versions, last_check, groups, .. } = machine.report()?;
    // Version 0.1 never publishes its channel, and versions up to 0.4 only after a check.
    if versions.channel.is_some() || versions.agent.starts_with("0.1.") || last_check.is_none() {
        return None;
    }
    let (group, channels) = groups.iter().find_map(|group| followed.get_key_value(group))?;
    let text = format!(
        "takes its updates straight from the archives, but others in group {group} follow {}",
        abbreviated_list(channels.iter().map(String::as_str), 3)
    );
    Some(symptom(ProblemKind::NoChannel, Severity::Warning, None, text))
}

fn find_wrong_clock(offset: SignedDuration) -> Option<Symptom> {
    let text = if offset > PASSING_TROUBLE {
        "its last check is dated in the future, so its clock or this one is wrong"
    } else if -offset > LARGE_CLOCK_LAG {
        "its last check is dated long ago although none has failed: its clock or this one is wrong, \
         or it was switched off until just now"
    } else {
        return None;
    };
    // A lead shrinks until the next check, so a small one would open and close all the time.
    let is_small = offset.is_positive() && offset < LARGE_CLOCK_LEAD;
    let severity = if is_small { Severity::Info } else { Severity::Warning };
    Some(Symptom { is_alarm: !is_small, ..symptom(ProblemKind::Clock, severity, None, text) })
}

fn find_blocking_verdicts<'a>(
    machine: &'a FleetMachine,
    report: &'a NodeUpdateStatus,
    now: Timestamp,
) -> impl Iterator<Item = Symptom> + 'a {
    let was_rolled_back = report.last_cycle.as_ref().is_some_and(|cycle| cycle.rolled_back);
    machine.verdicts().filter_map(move |(code, text, since)| {
        let has_lasted = |delay: Option<u16>| {
            delay.is_some_and(|minutes| {
                minutes == 0
                    || since
                        .is_none_or(|since| now.duration_since(since).as_mins() >= minutes.into())
            })
        };
        let Delays { listed, message, trouble } = code.condition().level.delays();
        let (kind, severity) = match code.problem_kind() {
            ProblemKind::Down => return None,
            _ if code == VerdictCode::NoSecuritySource && **text == *NO_ALLOWED_ARCHIVE => {
                return None;
            }
            // Its step would cancel the cycle.
            _ if code == VerdictCode::RollbackRefused && machine.record.phase != "steady" => {
                return None;
            }
            // The fleet's lock shows a halt, except that of a machine with a lock of its own.
            _ if !has_lasted(listed) || (code == VerdictCode::Halted && !report.takes_no_slot) => {
                return None;
            }
            _ if code == VerdictCode::Denied && was_rolled_back => {
                (ProblemKind::RolledBack, Severity::Warning)
            }
            kind @ ProblemKind::FailedLater => (kind, Severity::Critical),
            kind => (kind, if has_lasted(message) { Severity::Warning } else { Severity::Info }),
        };
        Some(Symptom {
            verdict: Some(code),
            is_trouble: has_lasted(trouble),
            ..symptom(kind, severity, since, text)
        })
    })
}
