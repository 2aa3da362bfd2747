//! Tests that a machine of a halted or locked group does not hold up the queues of its other groups.

use lockkeeper_core::{
    cycle::{
        event::{EffectOutcome, Event},
        state::Phase,
    },
    lock::{
        semaphore::{GroupHalt, LockGroupView, LockQueueTicket, LockSlotHolder},
        stall::holds_up_others,
    },
};
use support::{
    builders::{NIGHT, job, now, plan, policy, staged_state, wall, with_running_effect},
    claims::holder,
};

use super::{quarantine::Agent, rollback::probed};

/// Returns a group in whose queue the `nodes` wait, which are separated by spaces.
fn group(nodes: &str, is_halted: bool) -> LockGroupView {
    let ticket = |node: &str| LockQueueTicket {
        node: node.to_owned(),
        name: node.to_owned(),
        nonce: node.to_owned(),
        reason: String::new(),
        release: None,
    };
    let mut view =
        LockGroupView { queue: nodes.split(' ').map(ticket).collect(), ..LockGroupView::default() };
    view.slots.halt = is_halted.then(|| GroupHalt {
        reason: "maintenance".into(),
        by: "alice".into(),
        since: wall(NIGHT),
        release: None,
        expires: None,
        node: None,
    });
    view
}

#[test]
fn halted_machine_queues_again_only_behind_a_machine_that_is_not_halted() {
    for (web, is_halted, rack, makes_way) in [
        ("web-1", true, "web-1 db-1", true),
        ("web-1 web-2", true, "web-1 web-2 db-1", true),
        ("web-1", false, "web-1 db-1", false),
        ("web-1", true, "db-1 web-1", false),
        ("web-1 web-2", true, "web-1 web-2", false),
        ("web-1", true, "db-1", false),
        ("web-2", true, "web-1 db-1", false),
    ] {
        let (night, queued) = (now(NIGHT, 0), Phase::Queued { job: job(Some(plan(0).id)) });
        let state = with_running_effect(staged_state(night), queued);
        let mut agent = Agent { state, policy: policy("web-1"), now: night };
        let views =
            [("web".to_owned(), group(web, is_halted)), ("rack".to_owned(), group(rack, false))];
        let effects = agent.send(Event::Store(Ok(views.into())));
        assert_eq!(effects, if makes_way { "leave-queue" } else { "" }, "{web}; {rack}");
        if makes_way {
            assert_eq!(agent.answer(EffectOutcome::LeftQueue { held: false }), "probe");
            assert_eq!(agent.answer(probed(Vec::new())), "acquire-slot");
            assert_eq!(agent.send(Event::Tick), "");
        }
    }
}

#[test]
fn machine_is_stalled_only_by_slots_that_are_not_about_to_be_released() {
    let manual = |node| LockSlotHolder { nonce: String::new(), ..holder(node) };
    let overdue = LockSlotHolder { overdue: true, ..holder("db-2") };
    for (max, taken, expected) in [
        (1, holder("db-2"), false),
        (1, overdue.clone(), true),
        (2, overdue, false),
        (1, manual("db-2"), true),
        (2, manual("db-2"), false),
        (2, manual("db-1"), true),
    ] {
        let mut db = group("db-1", false);
        (db.slots.max, db.slots.holders) = (max, vec![taken]);
        let views = [("db".to_owned(), db), ("rack".to_owned(), group("db-1 web-1", false))].into();
        assert_eq!(holds_up_others(&views, "db-1"), expected, "{views:?}");
    }
}
