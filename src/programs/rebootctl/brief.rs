//! Formats `status --brief`, the login message. Performs no I/O.

use jiff::{Timestamp, tz::TimeZone};
use lockkeeper_core::{
    cycle::{state::SERVICE_STATUS_IN_SERVICE, verdict::VerdictCode},
    text::{counted_with_verb, localize_timestamps, sanitize_to_one_line, truncate_with_ellipsis},
};
use lockkeeper_fleet::{
    describe::count_packages,
    incidents::Incident,
    problems::{AFTER_REPAIR, Severity},
    wording::name_next_window,
};

use crate::own_machine::OwnMachine;

/// Two lines of a terminal with 80 columns.
const MAX_LINE_BYTES: usize = 160;
/// A longer step would leave too little room to say what is wrong.
const MAX_STEP_BYTES: usize = 120;
const START: &str = "lockkeeper: ";
const STEP_ELSEWHERE: &str = ". `rebootctl status` has the next step";

/// The login message when there is no agent to ask.
pub const AGENT_IS_MISSING: &str = "lockkeeper: Its agent does not answer, so nothing is updated. To start it, run: systemctl restart lockkeeperd\n";
/// Replaces [`AGENT_IS_MISSING`] after `rebootctl leave`, which stops the agent.
pub const MACHINE_HAS_LEFT: &str =
    "lockkeeper: This machine has left its fleet, and installs no updates until `rebootctl join`\n";

/// Returns the login message: one line about the first of the `incidents`, or else about what is pending on the
/// machine. It is empty if there is nothing to say.
#[must_use]
pub fn login_message(
    incidents: &[Incident<'_>],
    own: Option<&OwnMachine>,
    now: Timestamp,
    zone: &TimeZone,
) -> String {
    let tell = |incident: &Incident<'_>| {
        let reason = incident.describe(1).first().map(|reason| format!(": {}", reason.summary()));
        let reason = reason.unwrap_or_default();
        let reason = without_advice(&reason, &incident.step.command).trim_end_matches([':', ' ']);
        let step = if incident.is_dormant() {
            "Nothing to do.".to_owned()
        } else {
            incident.step.to_string()
        };
        (format!("{}{reason}", incident.headline), format!(". {step}"))
    };
    let (mut dormant, open): (Vec<_>, Vec<_>) =
        incidents.iter().partition(|incident| incident.is_dormant());
    // An entry can stay in the quarantine long after this machine has stopped waiting for it.
    dormant.retain(|incident| incident.entry.is_none() || incident.severity() > Severity::Info);
    let (under_way, pending) = match own {
        Some(own) if own.record.service == SERVICE_STATUS_IN_SERVICE => {
            let is_told =
                incidents.iter().any(|one| one.tells(VerdictCode::SecurityPending.code()));
            let fixes = waiting_security_updates(own, now, zone).filter(|_| !is_told);
            (None, [pending_reboot(own, now, zone), fixes])
        }
        Some(own) if open.is_empty() => {
            let text = own.status.verdict.text.summary();
            (Some(format!("an update or reboot is under way: {text}")), [None, None])
        }
        _ => (None, [None, None]),
    };
    let without_step = |text| (text, String::new());
    let mut lines = open
        .into_iter()
        .map(tell)
        .chain(under_way.map(without_step))
        .chain(dormant.into_iter().map(tell))
        .chain(pending.into_iter().flatten().map(without_step));
    let Some((text, step)) = lines.next() else { return String::new() };
    let more = if lines.next().is_some() { " (and more)" } else { "" };
    // The command comes last and whole, so that it can be copied.
    let [text, step] =
        [text, step].map(|part| localize_timestamps(&sanitize_to_one_line(&part), zone));
    let hides_repair = step.contains(AFTER_REPAIR)
        && START.len() + text.len() + more.len() + step.len() > MAX_LINE_BYTES;
    let step = if step.len() > MAX_STEP_BYTES || hides_repair { STEP_ELSEWHERE } else { &step };
    let room = MAX_LINE_BYTES - START.len() - step.len();
    if text.len() + more.len() <= room {
        return format!("{START}{text}{more}{step}\n");
    }
    // The ellipsis says that there is more.
    let cut = truncate_with_ellipsis(&format!("{text} {more}"), room);
    let words = cut.rsplit_once(' ').map_or(&*cut, |(words, _)| words);
    let words =
        words.get(..text.len()).unwrap_or(words).trim_end_matches([' ', ':', ',', ';', '…']);
    format!("{START}{words} …{}\n", step.trim_start_matches('.'))
}

/// Leaves out the last sentence of `reason` if that names the `command` of the next step.
fn without_advice<'a>(reason: &'a str, command: &str) -> &'a str {
    let advised = reason.strip_suffix(&format!("`{command}`"));
    advised.and_then(|text| text.rsplit_once(". ")).map_or(reason, |(cause, _)| cause)
}

fn pending_reboot(own: &OwnMachine, now: Timestamp, zone: &TimeZone) -> Option<String> {
    let state = own.describe_pending_reboot(now, zone);
    let state = state.or_else(|| own.status.reboot_requested.then(|| "requested".to_owned()))?;
    if own.find_verdict(VerdictCode::RebootPending).is_some() {
        return Some(format!("a reboot is {state}"));
    }
    let why = next_window(own, now, zone).unwrap_or_else(|| own.status.verdict.text.summary());
    Some(format!("a reboot is {state}; {why}"))
}

fn waiting_security_updates(own: &OwnMachine, now: Timestamp, zone: &TimeZone) -> Option<String> {
    if let Some(pending) = own.find_verdict(VerdictCode::SecurityPending) {
        return Some(pending.text.summary());
    }
    let count = count_packages(own.status.staged.as_ref()?).security;
    let staged = counted_with_verb(count, "security update", ("is", "are"));
    next_window(own, now, zone).filter(|_| count > 0).map(|next| format!("{staged} staged; {next}"))
}

/// Names the next window, if the machine's work only waits for it.
fn next_window(own: &OwnMachine, now: Timestamp, zone: &TimeZone) -> Option<String> {
    let waits = [VerdictCode::WindowClosed, VerdictCode::Frozen];
    let report = own.record.report.as_ref()?;
    waits
        .into_iter()
        .any(|code| own.status.verdict.has_code(code))
        .then(|| format!("the next window is {}", name_next_window(report, now, zone)))
}
