//! What the sender reads: the locks often, and all records only when there may be news.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_core::{
    fleet::{messages::outbox::Outbox, overview::Fleet},
    lock::{overdue::Overdue, semaphore::Views},
};
use lockkeeper_lock::{SlotStore, StoreError};
use tokio::time::Instant;

/// Between two readings of all records while the locks show nothing new.
const READ_ALL: Duration = Duration::from_secs(300);

/// Remembers what the last look found.
#[derive(Default)]
pub(super) struct Lookout {
    overdue: Overdue,
    /// The halts and overdue holders when all was read last, and when to read again anyway.
    read: Option<(Vec<(String, Timestamp)>, Instant)>,
    /// For a machine that reports on itself: the end of its last cycle, once its group is known to be well.
    settled: Option<Timestamp>,
}

impl Lookout {
    /// The fleet, if it is worth a new judgement.
    pub(super) async fn fleet(
        &mut self,
        store: &SlotStore,
        by: &str,
        outbox: &Outbox,
    ) -> Result<Option<Fleet>, StoreError> {
        let mut views = store.locks().await?;
        store.mark_overdue(&mut views, &mut self.overdue, by).await?;
        let unchanged = self.read.as_ref().filter(|(known, _)| *known == alarms(&views, outbox));
        if unchanged.is_some_and(|(_, due)| Instant::now() < *due) {
            return Ok(None);
        }
        // Records may lag behind the lock, so the next look follows a change up.
        let pause = if unchanged.is_some() { READ_ALL } else { Duration::ZERO };
        let fleet = store.fleet().await?;
        self.read = Some((alarms(&fleet.groups, outbox), Instant::now() + pause));
        Ok(Some(fleet))
    }

    /// A client of a FleetLock server that sends nothing reports on itself, and on a halt that it has caused.
    /// It asks the server only after a failure.
    pub(super) async fn alone(
        &mut self,
        store: &SlotStore,
        mut own: Fleet,
    ) -> Result<Fleet, StoreError> {
        let Some(machine) = own.machines.values().next() else { return Ok(own) };
        let cycle = machine.report().and_then(|report| report.last_cycle.as_ref());
        let undone = cycle.filter(|cycle| cycle.rolled_back).map(|cycle| cycle.at);
        if !["steady", "queued"].contains(&machine.record.phase.as_str()) || undone != self.settled
        {
            own.groups = Box::pin(store.view(machine.groups())).await?;
            own.groups.retain(|_, view| {
                view.slots.holders.clear();
                view.slots = view.slots.retain_halts(|halt| halt.by == machine.record.name);
                view.slots.halt.is_some()
            });
            if own.groups.is_empty() {
                self.settled = undone;
            }
        }
        Ok(own)
    }
}

fn alarms(views: &Views, outbox: &Outbox) -> Vec<(String, Timestamp)> {
    let mut alarms = Vec::new();
    for (group, view) in views {
        alarms.extend(view.slots.halt.iter().map(|halt| (group.clone(), halt.since)));
        // A machine that returns may take a new slot at once, and is back when it has given up that one.
        let late = view
            .slots
            .holders
            .iter()
            .filter(|holder| holder.overdue || outbox.misses(&holder.node));
        alarms.extend(late.map(|holder| (holder.node.clone(), holder.since)));
    }
    alarms
}
