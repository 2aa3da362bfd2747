//! The notification sender's main loop: poll the fleet, queue the due notifications, save the
//! outbox, deliver, and save again.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config as config;
use lockkeeper_core::fleet::{
    messages::{news::alarm, outbox::Way},
    overview::Fleet,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{SlotStore, StoreError};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::{courier::Courier, desk::Desk, lookout::Lookout};

/// Interval between two polls of the locks.
const LOOK: Duration = Duration::from_secs(10);
/// Interval between pings of the dead man's switch, and the upper limit of the retry back-off.
const PING: Duration = Duration::from_secs(300);

/// The background task that sends the notifications of a machine or a fleet.
#[derive(Debug)]
pub struct Sender {
    /// The lock store from which the fleet is read.
    pub store: SlotStore,
    pub courier: Courier,
    /// Path of the outbox file, which is used unless the store is etcd.
    pub file: PathBuf,
    /// The name under which this process stands for election as the sender and marks overdue
    /// holders.
    pub name: String,
}

/// The state that a sender keeps for as long as it holds the right to send.
struct Shift<'a> {
    desk: Desk<'a>,
    lookout: Lookout,
    /// The alarm text for the dead man's switch; empty if the fleet is healthy.
    alarm: String,
    /// For each transport, the earliest time of the next attempt and the number of consecutive
    /// failures.
    pauses: BTreeMap<Way, (Instant, u32)>,
}

impl Sender {
    /// Runs until the future is dropped. `own_fleet` returns a fleet of only this machine, for
    /// stores that do not list the other machines.
    pub async fn run(self, own: impl Fn() -> Fleet) -> Infallible {
        if self.courier.notify.ways().is_empty() {
            return std::future::pending().await;
        }
        if matches!(self.store, SlotStore::FleetLock(_)) {
            // Wait for the hub's response to the first node record, which says whether the hub
            // sends notifications.
            sleep(LOOK).await;
        }
        loop {
            match Desk::take(&self.store, &self.file, &self.name).await {
                Ok(desk) => Box::pin(self.work(desk, &own)).await,
                Err(error) => debug!("cannot determine which machine sends notifications: {error}"),
            }
            sleep(LOOK).await;
        }
    }

    /// Sends notifications until another sender takes over.
    async fn work(&self, desk: Desk<'_>, own: &impl Fn() -> Fleet) {
        let mut shift = Shift {
            desk,
            lookout: Lookout::default(),
            alarm: String::new(),
            pauses: BTreeMap::new(),
        };
        while !matches!(shift.desk.is_ours().await, Ok(false)) {
            let next = sleep(LOOK);
            if let Err(error) = Box::pin(self.round(&mut shift, own)).await {
                debug!("cannot check for due notifications: {error}");
            }
            next.await;
        }
    }

    async fn round(
        &self,
        shift: &mut Shift<'_>,
        own: &impl Fn() -> Fleet,
    ) -> Result<(), StoreError> {
        let (ways, wishes) = (self.courier.notify.ways(), self.courier.notify.wishes);
        let fleet = match &self.store {
            SlotStore::FleetLock(hub) if hub.hub_sends() => return Ok(()),
            SlotStore::FleetLock(_) => Some(shift.lookout.alone(&self.store, own()).await?),
            store => Box::pin(shift.lookout.fleet(store, &self.name, &shift.desk.outbox)).await?,
        };
        if let Some(mut fleet) = fleet {
            let own = own().machines;
            if matches!(self.store, SlotStore::Local(_)) && !own.is_empty() {
                // On a cloned machine, the local store still contains the original machine's
                // record.
                fleet.machines = own;
            }
            let (now, zone) = (clock::wall(), config::system_zone(Path::new("/")).zone);
            shift.desk.outbox.fill(&fleet, wishes, &ways, now, &zone);
            let alarm = alarm(&fleet, now, wishes.unchecked_after);
            if alarm != shift.alarm {
                shift.alarm = alarm;
                shift.pauses.remove(&Way::Ping);
            }
        }
        shift.desk.save().await;
        for way in ways {
            while Box::pin(self.attempt(shift, way)).await? {}
        }
        Ok(())
    }

    /// Makes one delivery attempt on `transport` if one is due, and returns whether it did.
    async fn attempt(&self, shift: &mut Shift<'_>, way: Way) -> Result<bool, StoreError> {
        let (due, failures) = shift.pauses.get(&way).copied().unwrap_or((Instant::now(), 0));
        let message = shift.desk.outbox.next(way);
        if due > Instant::now()
            || (message.is_none() && way != Way::Ping)
            || !shift.desk.is_ours().await?
        {
            return Ok(false);
        }
        let sent = match message {
            Some(message) => self
                .courier
                .deliver(way, message)
                .await
                .map(|()| info!("sent by {}: {}", way.word(), message.subject)),
            None => self.courier.ping(&shift.alarm).await,
        };
        let (pause, failures) = match sent {
            Ok(()) => {
                shift.desk.outbox.delivered(way);
                (if way == Way::Ping { PING } else { Duration::ZERO }, 0)
            }
            Err(failure) => {
                warn!("delivery by {} failed and will be retried: {}", way.word(), failure.why);
                shift.desk.outbox.failed(way, failure.why, clock::wall());
                (
                    (LOOK / 2 * (1 << failures.min(6))).min(PING).max(failure.retry_after),
                    failures + 1,
                )
            }
        };
        shift.desk.save().await;
        shift.pauses.insert(way, (Instant::now() + pause, failures));
        Ok(true)
    }
}
