//! Builds the record that an agent would publish.

use lockkeeper_api::agent::{LockGroupDoc, QuarantineDoc};
use lockkeeper_core::{
    cycle::{
        explain::{AgentExplanation, explain_agent_state},
        policy::Policy,
        state::State,
    },
    packages::version::SoftwareVersions,
    time::Now,
};
use lockkeeper_fleet::{
    describe::{NodeRecordInputs, build_node_record},
    documents::DocumentRefs,
    outage::Availability,
    record::{NodeRecord, NodeTimings},
    timeline::CycleTimingHistory,
};
use lockkeeper_rebootctl::own_machine::OwnMachine;

/// Also brings `timeline` up to `state`. The machine is in the group `default`.
pub fn record_of(
    state: &State,
    policy: &Policy,
    timeline: &mut CycleTimingHistory,
    at: Now,
) -> NodeRecord {
    let explanation = &explain_agent_state(state, policy, at);
    *timeline = timeline.updated_for_agent_state(state, policy, explanation, at.wall);
    let inputs = NodeRecordInputs {
        state,
        policy,
        explanation,
        timeline,
        kept_back: &[],
        esm_fixes: &lockkeeper_fleet::esm::EsmFixes::default(),
        groups: &["default".to_owned()],
        versions: &SoftwareVersions::default(),
        taken_back: &[],
        pace: NodeTimings::default(),
        security: None,
        security_limit: std::time::Duration::ZERO,
        keep_rollback: std::time::Duration::ZERO,
        documents: &DocumentRefs::default(),
        availability: &Availability::default(),
    };
    build_node_record(&inputs, at)
}

/// Returns what `rebootctl` would read from an agent of a fleet whose lock is free.
pub fn own_machine(state: &State, policy: &Policy, at: Now) -> OwnMachine {
    let AgentExplanation { verdict, also } = explain_agent_state(state, policy, at);
    let status = serde_json::json!({
        "schema": 1, "agent": "", "node": policy.node, "name": policy.name, "strategy": "etcd-lock",
        "groups": ["default"], "phase": state.phase.name(), "verdict": verdict, "also": also, "boot_id": "",
        "kept_back": [], "reboot_needed": [], "reboot_requested": false, "window": "",
        "locks": [LockGroupDoc { group: "default".to_owned(), ..LockGroupDoc::default() }],
    });
    OwnMachine {
        other_channels: [].into(),
        status: serde_json::from_value(status).unwrap(),
        record: record_of(state, policy, &mut CycleTimingHistory::default(), at),
        quarantine: QuarantineDoc::default(),
        unchecked_after: None,
    }
}
