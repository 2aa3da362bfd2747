//! The verdicts of a machine that waits for the lock: the queue, a halt, or an unreachable store.

use jiff::Timestamp;

use super::{
    policy::Policy,
    state::State,
    verdict::{Verdict, VerdictCode},
};
use crate::{
    lock::{
        author::Author,
        semaphore::{GroupViews, LockGroupView, LockSlotHolder},
    },
    text::counted,
};

pub(super) fn queued_verdict(state: &State, policy: &Policy, job: &str, at: Timestamp) -> Verdict {
    if let Some(problem) = lock_store_unreachable_verdict(state) {
        return problem;
    }
    let Some(views) = &state.store.view else {
        return Verdict::new(VerdictCode::Queued, format!("joining the queue for {job}"))
            .with_start_time(at);
    };
    if let Some(halted) = group_halted_verdict(state) {
        return halted;
    }
    let reasons = views.iter().filter_map(|(group, view)| {
        queue_wait_reason(view, &policy.node)
            .map(|why| format!("{}{why}", lock_group_message_prefix(views, group)))
    });
    let text = match reasons.collect::<Vec<_>>().join("; ") {
        none if none.is_empty() => "waiting in the queue".to_owned(),
        reasons => format!("waiting in the queue: {reasons}"),
    };
    Verdict::new(VerdictCode::Queued, text).with_start_time(at)
}

/// Returns a `group: ` prefix for a message, or an empty string if the node is in only one group.
fn lock_group_message_prefix(views: &GroupViews, group: &str) -> String {
    if views.len() > 1 { format!("{group}: ") } else { String::new() }
}

/// Reports that one of this machine's lock groups is halted.
pub(super) fn group_halted_verdict(state: &State) -> Option<Verdict> {
    let views = state.store.view.as_ref()?;
    let halt =
        views.iter().find_map(|(group, view)| Some((group, view, view.slots.halt.as_ref()?)));
    let (group, view, halt) = halt?;
    // While its author has a slot, the halt may yet end by itself, and a resume lets no machine in.
    let is_open = view.slots.holders.iter().any(|holder| halt.by.client() == Some(&holder.name));
    let advice = if is_open || halt.by == Author::Hub {
        ""
    } else {
        " (run `rebootctl resume` to continue)"
    };
    let start =
        format!("{}updates are halted by {}: ", lock_group_message_prefix(views, group), halt.by);
    let text = halt.reason.after(start).and(advice);
    Some(Verdict::new(VerdictCode::Halted, text).with_start_time(halt.since))
}

/// Returns why `node` cannot get a slot in this lock group now, if the view shows a reason.
fn queue_wait_reason(view: &LockGroupView, node: &str) -> Option<String> {
    if let Some(own) = view.slots.holder(node).filter(|holder| holder.is_manual()) {
        let why = &own.reason;
        return Some(format!(
            "this machine's slot was locked manually ({why}): run `rebootctl unlock` first"
        ));
    }
    let before = view.queue.iter().take_while(|ticket| ticket.node != node).last();
    let queue = before.map(|ticket| format!("behind {}", ticket.name));
    let holder = |h: &LockSlotHolder| {
        if h.overdue { format!("{} (overdue)", h.name) } else { h.name.clone() }
    };
    let holders: Vec<String> = view.slots.holders.iter().map(holder).collect();
    let slots = if view.slots.available_slots() == 0 {
        let (taken, max) = (holders.len(), counted(view.slots.max, "slot"));
        Some(format!("{taken} of {max} taken by {}", holders.join(", ")))
    } else if view.settling {
        Some("the group is pausing after an unlock".to_owned())
    } else {
        None
    };
    let reasons: Vec<String> = queue.into_iter().chain(slots).collect();
    (!reasons.is_empty()).then(|| reasons.join(", "))
}

pub(super) fn lock_store_unreachable_verdict(state: &State) -> Option<Verdict> {
    let (text, since) = state.store.error.as_ref()?;
    let seen = state.store.at.map_or("never".to_owned(), |at| at.to_string());
    let text = format!("the lock store cannot be reached: {text}; last seen: {seen}");
    Some(Verdict::new(VerdictCode::LockStoreUnreachable, text).with_start_time(*since))
}
