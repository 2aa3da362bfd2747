//! The sender's loop: look, queue what is due, save, deliver, save.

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

/// Between two looks at the locks.
const LOOK: Duration = Duration::from_secs(10);
/// Between two pings, and the longest pause after a failure.
const PING: Duration = Duration::from_secs(300);

/// Sends the messages of a machine or a fleet.
#[derive(Debug)]
pub struct Sender {
    /// Where the fleet is.
    pub store: SlotStore,
    /// How messages go out.
    pub courier: Courier,
    /// Where the outbox is, unless the store is etcd.
    pub file: PathBuf,
    /// Who sends.
    pub name: String,
}

/// What a sender knows for as long as it is the one who sends.
struct Shift<'a> {
    desk: Desk<'a>,
    lookout: Lookout,
    /// What the dead man's switch is told; empty if all is well.
    alarm: String,
    /// The earliest next attempt on each way, and the failures in a row.
    pauses: BTreeMap<Way, (Instant, u32)>,
}

impl Sender {
    /// Runs until it is dropped. `own` is the fleet of this one machine, for a store that shows no other.
    pub async fn run(self, own: impl Fn() -> Fleet) -> Infallible {
        if self.courier.notify.ways().is_empty() {
            return std::future::pending().await;
        }
        if matches!(self.store, SlotStore::FleetLock(_)) {
            // The answer to the first record says whether the hub sends.
            sleep(LOOK).await;
        }
        loop {
            match Desk::take(&self.store, &self.file, &self.name).await {
                Ok(desk) => Box::pin(self.work(desk, &own)).await,
                Err(error) => debug!("cannot tell who sends messages: {error}"),
            }
            sleep(LOOK).await;
        }
    }

    /// Returns when another sender has taken over.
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
                debug!("no messages for now: {error}");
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
                // The file of a cloned machine still has the record of the original.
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

    /// Makes one attempt on `way`, if one is due; whether it was.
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
                warn!("the {} failed and will be tried again: {}", way.word(), failure.why);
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
