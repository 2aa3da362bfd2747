//! Formats `status --brief`, the login message. Performs no I/O.

use jiff::Timestamp;
use lockkeeper_api::agent::AgentStatusDoc;
use lockkeeper_core::{
    cycle::{state::SERVICE_STATUS_IN_SERVICE, verdict::VerdictCode},
    text::{counted_with_verb, format_time_ago, sanitize_and_truncate_line},
};
use lockkeeper_fleet::{describe::count_packages, incidents::Incident, problems::Severity};

/// A reason is cut to this length, because other users may have written it into the lock.
const MAX_REASON_BYTES: usize = 200;
const MAX_PART_BYTES: usize = 600;

/// The login message when there is no agent to ask.
pub const AGENT_IS_MISSING: &str = "lockkeeper: Its agent does not answer, so nothing is updated. To start it, run: systemctl restart lockkeeperd\n";
/// Replaces [`AGENT_IS_MISSING`] after `rebootctl leave`, which stops the agent.
pub const MACHINE_HAS_LEFT: &str =
    "lockkeeper: This machine has left its fleet, and installs no updates until `rebootctl join`\n";

/// Returns the login message: one line about the first of the `incidents`, or else about what the `status`
/// shows to be pending. It is empty if there is nothing to say.
#[must_use]
pub fn login_message(
    incidents: &[Incident<'_>],
    status: Option<(&AgentStatusDoc, &str)>,
    now: Timestamp,
) -> String {
    let tell = |incident: &Incident<'_>| {
        let reason = incident.describe(1).first().map(|reason| format!(": {}", reason.summary()));
        let reason = sanitize_and_truncate_line(
            without_advice(&reason.unwrap_or_default(), &incident.step.command)
                .trim_end_matches([':', ' ']),
            MAX_REASON_BYTES,
        );
        (format!("{}{reason}", incident.headline), format!(". {}", incident.step))
    };
    let (mut dormant, open): (Vec<_>, Vec<_>) =
        incidents.iter().partition(|incident| incident.is_dormant());
    // An entry can stay in the quarantine long after this machine has stopped waiting for it.
    dormant.retain(|incident| incident.entry.is_none() || incident.severity() > Severity::Info);
    let (under_way, pending) = match status {
        Some((doc, SERVICE_STATUS_IN_SERVICE)) => {
            (None, [pending_reboot(doc, now), waiting_security_updates(doc)])
        }
        Some((doc, _)) if open.is_empty() => (
            Some(format!(
                "an update or reboot is under way ({}): {}",
                doc.phase,
                doc.verdict.text.summary()
            )),
            [None, None],
        ),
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
    let more = if lines.next().is_some() { " (`rebootctl status` has more)" } else { "" };
    // The command comes last, so that it can be copied.
    let [text, step] = [text, step].map(|part| sanitize_and_truncate_line(&part, MAX_PART_BYTES));
    format!("lockkeeper: {text}{more}{step}\n")
}

/// Leaves out the last sentence of `reason` if that names the `command` of the next step.
fn without_advice<'a>(reason: &'a str, command: &str) -> &'a str {
    let advised = reason.strip_suffix(&format!("`{command}`"));
    advised.and_then(|text| text.rsplit_once(". ")).map_or(reason, |(cause, _)| cause)
}

fn pending_reboot(doc: &AgentStatusDoc, now: Timestamp) -> Option<String> {
    let deferred = [&doc.verdict]
        .into_iter()
        .chain(&doc.also)
        .find(|one| one.has_code(VerdictCode::RebootPending));
    let reasons = match doc.reboot_needed.join(", ") {
        none if none.is_empty() => {
            doc.reboot_requested.then_some("an administrator requested it")?.to_owned()
        }
        reasons => reasons,
    };
    let text = deferred.map_or_else(
        || {
            format!(
                "a reboot is pending ({reasons}), but has not started: {}",
                doc.verdict.text.summary()
            )
        },
        |deferred| deferred.text.summary(),
    );
    Some(
        doc.reboot_since
            .map_or(text.clone(), |since| format!("since {}, {text}", format_time_ago(since, now))),
    )
}

fn waiting_security_updates(doc: &AgentStatusDoc) -> Option<String> {
    let mut verdicts = [&doc.verdict].into_iter().chain(&doc.also);
    if let Some(pending) = verdicts.find(|verdict| verdict.has_code(VerdictCode::SecurityPending)) {
        return Some(pending.text.summary());
    }
    let count = count_packages(doc.staged.as_ref()?).security;
    let staged = counted_with_verb(count, "security update", ("is", "are"));
    let waits = doc.verdict.has_code(VerdictCode::WindowClosed)
        || doc.verdict.has_code(VerdictCode::Frozen);
    (count > 0 && waits).then(|| format!("{staged} staged; {}", doc.verdict.text.summary()))
}
