//! Lets the other machines pass a waiter that cannot begin until a halt ends or an administrator acts.
//!
//! A waiter keeps its place while its queues move, or a machine in several groups might never get a turn.

use super::semaphore::{GroupSemaphore, GroupViews};

/// Returns whether `node` waits in a group that will not admit it in the normal course of the queue.
#[must_use]
pub fn is_stalled(views: &GroupViews, node: &str) -> bool {
    let mut own = views.values().filter(|view| view.queue.iter().any(|ticket| ticket.node == node));
    own.any(|view| is_closed_to(&view.slots, node))
}

/// Returns whether `node` is stalled, and ahead of a machine that is not. It then has to queue again.
#[must_use]
pub fn holds_up_others(views: &GroupViews, node: &str) -> bool {
    let mut behind =
        views.values().flat_map(|view| view.queue.iter().skip_while(|ticket| ticket.node != node));
    is_stalled(views, node) && behind.any(|ticket| !is_stalled(views, &ticket.node))
}

fn is_closed_to(slots: &GroupSemaphore, node: &str) -> bool {
    let mut lasting = slots.holders.iter().filter(|holder| holder.is_manual() || holder.overdue);
    slots.halt.is_some()
        || lasting.clone().count() >= slots.max as usize
        || lasting.any(|holder| holder.node == node)
}
