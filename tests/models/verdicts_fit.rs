//! Checks that no verdict contradicts the phase, or what the machine does next.

use lockkeeper_core::cycle::{
    explain::explain_agent_state,
    gate,
    policy::Policy,
    state::{Phase, State},
    verdict::Verdict,
};
use lockkeeper_core::time::Now;

/// The codes that belong to one phase, beside the code that has the phase's name.
const PHASE_OF_CODE: [(&str, &str); 7] = [
    ("up-to-date", "steady"),
    ("not-checked", "steady"),
    ("checking", "steady"),
    ("staging", "steady"),
    ("ready", "steady"),
    ("not-healthy", "verifying"),
    ("command-lost", "running"),
];
const PHASES: &str = "probing queued leaving preflight draining recording running applying deciding rebooting \
    restoring verifying confirming returning releasing undoing failed";

pub fn check_verdicts_fit(state: &State, policy: &Policy, now: Now) -> Result<(), String> {
    let (phase, explanation) = (state.phase.name(), explain_agent_state(state, policy, now));
    let contradicts = |verdict: &&Verdict| {
        let Verdict { code, text, since } = verdict;
        let own_phase = PHASE_OF_CODE.into_iter().chain(PHASES.split(' ').map(|name| (name, name)));
        let rolls_back = match state.phase {
            Phase::Failed { halted, .. } => !halted && gate::will_roll_back(state, policy),
            _ => phase == "undoing",
        };
        own_phase.filter(|(known, _)| known == code).any(|(_, own)| own != phase)
            || (text.contains("not rebooting") && phase == "rebooting")
            || (text.contains("repair this machine") && rolls_back)
            || (text.contains("about to be rolled back") && !rolls_back)
            || (text.contains("no reboot pending") && gate::pending_job(state, policy).is_some())
            || (code == "up-to-date" && *since < state.last.as_ref().map(|last| last.at))
    };
    match explanation.also.iter().chain([&explanation.verdict]).find(contradicts) {
        Some(verdict) => Err(format!("a verdict contradicts the phase {phase}: {verdict:?}")),
        None => Ok(()),
    }
}
