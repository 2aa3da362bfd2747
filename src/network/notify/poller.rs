//! Polls the fleet for the notification sender. It reads the locks often, and all node records only
//! if a notification may be due.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_core::lock::{
    overdue::OverdueHolderTracker,
    semaphore::{GroupHalt, GroupViews},
};
use lockkeeper_fleet::{messages::outbox::NotificationOutbox, overview::Fleet};
use lockkeeper_lock::{LockStore, LockStoreError};
use tokio::time::Instant;

/// Interval between reads of all node records while the halts and overdue holders are unchanged.
const FULL_FLEET_READ_INTERVAL: Duration = Duration::from_secs(300);
/// That interval while a machine of a halted group holds a slot: it is about to be back, or down. Also while a
/// hub waits for its machines: the next step changes when one of them turns out to be silent.
const READ_INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(20);

/// Polls the lock store, and remembers enough of the last poll to detect changes.
#[derive(Default)]
pub(super) struct FleetPoller {
    overdue: OverdueHolderTracker,
    /// The halts and overdue holders at the last full read of the fleet, and when the next full
    /// read is due regardless.
    last_full_read: Option<(Vec<(String, Timestamp)>, Instant)>,
    /// For a machine that reports only on itself: the end time of its last rolled-back cycle, set
    /// once no halt by this machine remains.
    resolved_rollback: Option<Timestamp>,
}

impl FleetPoller {
    /// Returns the fleet if it should be evaluated again: its halts or overdue holders have
    /// changed, or a full read is due.
    pub(super) async fn poll_fleet(
        &mut self,
        store: &LockStore,
        by: &str,
        outbox: &NotificationOutbox,
        hub_halt: Option<GroupHalt>,
    ) -> Result<Option<Fleet>, LockStoreError> {
        let mut views = store.view_all_groups().await?;
        store.mark_overdue(&mut views, &mut self.overdue, &by.into()).await?;
        let alarms = |views: &GroupViews| {
            let mut alarms = halts_and_overdue_holders(views, outbox);
            alarms.extend(hub_halt.iter().map(|halt| (String::new(), halt.since)));
            alarms
        };
        let unchanged = self.last_full_read.as_ref().filter(|(known, _)| *known == alarms(&views));
        if unchanged.is_some_and(|(_, due)| Instant::now() < *due) {
            return Ok(None);
        }
        // Node records may lag behind the lock, so after a change, read everything again at the
        // next poll.
        let has_failure =
            views.values().any(|view| view.slots.halt.is_some() && !view.slots.holders.is_empty());
        let pause = match unchanged {
            None => Duration::ZERO,
            Some(_) if has_failure || hub_halt.is_some() => READ_INTERVAL_AFTER_FAILURE,
            Some(_) => FULL_FLEET_READ_INTERVAL,
        };
        let mut fleet = store.read_fleet().await?;
        self.last_full_read = Some((alarms(&fleet.groups), Instant::now() + pause));
        if let Some(halt) = &hub_halt {
            fleet.halt_all_groups(halt);
        }
        Ok(Some(fleet))
    }

    /// Returns the one-machine fleet of a client whose FleetLock server sends no notifications.
    /// Such a client reports on itself and on any halt that it has caused. It skips the request to
    /// the server while it is idle or queued with no unresolved rollback.
    pub(super) async fn poll_own_machine(
        &mut self,
        store: &LockStore,
        mut own: Fleet,
    ) -> Result<Fleet, LockStoreError> {
        let Some(machine) = own.machines.values().next() else { return Ok(own) };
        let cycle = machine.report().and_then(|report| report.last_cycle.as_ref());
        let rolled_back_at = cycle.filter(|cycle| cycle.rolled_back).map(|cycle| cycle.at);
        if !["steady", "queued"].contains(&machine.record.phase.as_str())
            || rolled_back_at != self.resolved_rollback
        {
            own.groups = Box::pin(store.view_groups(machine.groups())).await?;
            own = own.with_only_own_failures();
            if own.groups.values().all(|view| view.slots.halt.is_none()) {
                self.resolved_rollback = rolled_back_at;
            }
        }
        Ok(own)
    }
}

fn halts_and_overdue_holders(
    views: &GroupViews,
    outbox: &NotificationOutbox,
) -> Vec<(String, Timestamp)> {
    let mut alarms = Vec::new();
    for (group, view) in views {
        alarms.extend(view.slots.halt.iter().map(|halt| (group.clone(), halt.since)));
        // A machine that returns may take a new slot at once, and counts as back only when it has
        // released that slot too.
        let overdue = view.slots.holders.iter().filter(|holder| {
            holder.overdue || view.slots.halt.is_some() || outbox.is_reported_away(&holder.node)
        });
        alarms.extend(overdue.map(|holder| (holder.node.clone(), holder.since)));
    }
    alarms
}
