//! Tests that a setting of the fleet that cannot be read keeps cycles from beginning.

use lockkeeper_core::cycle::{
    event::{AdminRequest, Event},
    explain::explain_agent_state,
    policy::{Policy, UnreadableSettings},
    step::step,
};
use support::builders::{NIGHT, now, policy, staged_state};

#[test]
fn only_a_request_begins_a_cycle_and_only_while_the_denials_are_known() {
    let night = now(NIGHT, 1000);
    for (event, has_denial, phase) in [
        (Event::Tick, false, "steady"),
        (Event::Admin(AdminRequest::Apply), false, "probing"),
        (Event::Admin(AdminRequest::Apply), true, "steady"),
    ] {
        let unreadable_settings =
            UnreadableSettings { reasons: vec!["freeze of the fleet".to_owned()], has_denial };
        let policy = Policy { unreadable_settings, ..policy("web-1") };
        let state = step(&staged_state(night), &policy, night, event).state;
        assert_eq!(state.phase.name(), phase);
        assert!(
            format!("{:?}", explain_agent_state(&state, &policy, night))
                .contains("freeze of the fleet")
        );
    }
}
