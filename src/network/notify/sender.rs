//! The notification sender's main loop: poll the fleet, queue the due notifications, save the
//! outbox, deliver, and save again.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_config as config;
use lockkeeper_core::lock::semaphore::GroupHalt;
use lockkeeper_fleet::{
    incidents::find_incidents,
    messages::{
        digest::DigestCycles,
        outbox::{DeliveryFault, Destination, NotifyTransport},
    },
    overview::Fleet,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{DocumentDir, LockStore, LockStoreError};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::{debug, info, warn};

use super::{
    delivery::DeliveryClient, fallback::raise_alarms, outbox_lease::OutboxLease,
    poller::FleetPoller,
};

/// Interval between two polls of the locks.
const LOCK_STORE_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between pings of the dead man's switch, which leaves a margin to a period of five
/// minutes. Also the upper limit of the retry back-off.
const DEAD_MANS_SWITCH_PING_INTERVAL: Duration = Duration::from_secs(240);

/// The background task that sends the notifications of a machine or a fleet.
#[derive(Debug)]
pub struct NotificationSender {
    /// The lock store from which the fleet is read.
    pub store: LockStore,
    pub delivery: DeliveryClient,
    /// Path of the outbox file, which is used unless the store is etcd.
    pub outbox_file: PathBuf,
    /// The name under which this process stands for election as the sender and marks overdue
    /// holders.
    pub name: String,
    /// An agent's own documents, for a digest about its machine alone.
    pub own_documents: Option<DocumentDir>,
    /// The halt of a hub that has lost data, which is not in the store.
    pub hub_halt: watch::Receiver<Option<GroupHalt>>,
}

/// The state that a sender keeps for as long as it holds the right to send.
struct SenderState<'a> {
    lease: OutboxLease<'a>,
    poller: FleetPoller,
    /// By [`Destination::label`].
    pauses: BTreeMap<String, Pause>,
}

/// When a destination is tried next.
#[derive(Clone, Copy)]
struct Pause {
    until: Instant,
    /// Consecutive failures.
    failures: u32,
    /// The receiver has only refused what was queued, so a new notification need not wait.
    ends_early: bool,
}

impl NotificationSender {
    /// Runs until the future is dropped. `own_fleet` returns a fleet of only this machine, for
    /// stores that do not list the other machines.
    pub async fn run(self, own_fleet: impl Fn() -> Fleet) -> Infallible {
        if self.delivery.notify.destinations().is_empty() {
            let file = self.outbox_file.with_extension("alarms.json");
            Box::pin(raise_alarms(&self.store, self.delivery, &file, own_fleet)).await;
        }
        if matches!(self.store, LockStore::FleetLock(_)) {
            // Wait for the hub's response to the first node record, which says whether the hub
            // sends notifications.
            sleep(LOCK_STORE_POLL_INTERVAL).await;
        }
        loop {
            match OutboxLease::acquire(&self.store, &self.outbox_file, &self.name).await {
                Ok(lease) => Box::pin(self.run_while_elected(lease, &own_fleet)).await,
                Err(error) => debug!("cannot determine which machine sends notifications: {error}"),
            }
            sleep(LOCK_STORE_POLL_INTERVAL).await;
        }
    }

    /// Sends notifications until another sender takes over.
    async fn run_while_elected(&self, lease: OutboxLease<'_>, own_fleet: &impl Fn() -> Fleet) {
        let mut state =
            SenderState { lease, poller: FleetPoller::default(), pauses: BTreeMap::new() };
        while !matches!(state.lease.renew().await, Ok(false)) {
            let next = sleep(LOCK_STORE_POLL_INTERVAL);
            if let Err(error) = Box::pin(self.poll_and_deliver(&mut state, own_fleet)).await {
                debug!("cannot check for due notifications: {error}");
            }
            next.await;
        }
    }

    async fn poll_and_deliver(
        &self,
        state: &mut SenderState<'_>,
        own_fleet: &impl Fn() -> Fleet,
    ) -> Result<(), LockStoreError> {
        let destinations = self.delivery.notify.destinations();
        let fleet = match &self.store {
            LockStore::FleetLock(hub) if hub.hub_sends_notifications() => return Ok(()),
            LockStore::FleetLock(_) => Some(
                state
                    .poller
                    .poll_own_machine(&self.store, own_fleet().with_only_own_failures())
                    .await?,
            ),
            store => {
                let halt = self.hub_halt.borrow().clone();
                Box::pin(state.poller.poll_fleet(store, &self.name, &state.lease.outbox, halt))
                    .await?
            }
        };
        if let Some(mut fleet) = fleet {
            let own = own_fleet();
            if own.is_standalone {
                // On a cloned machine, the local store still contains the original machine's
                // record.
                (fleet.machines, fleet.is_standalone) = (own.machines, true);
            }
            Box::pin(self.queue_due_notifications(state, &fleet, &destinations)).await;
        }
        state.lease.save_outbox_if_changed().await;
        for destination in &destinations {
            Box::pin(self.deliver_if_due(state, destination)).await?;
        }
        Ok(())
    }

    async fn queue_due_notifications(
        &self,
        state: &mut SenderState<'_>,
        fleet: &Fleet,
        destinations: &[Destination],
    ) {
        let (policy, outbox) = (self.delivery.notify.policy(), &mut state.lease.outbox);
        let (now, zone) = (clock::wall_clock_now(), config::system_time_zone(Path::new("/")).zone);
        let alarm = outbox.alarm().to_owned();
        outbox.queue_incidents(
            fleet,
            &find_incidents(fleet, now, policy.unchecked_after),
            destinations,
            now,
        );
        if outbox.alarm() != alarm {
            state.pauses.remove(NotifyTransport::Ping.name());
        }
        let Some(since) = outbox.digest_due_since(policy, now, &zone) else { return };
        let mut cycles = DigestCycles::new(fleet, since, now);
        let logs = cycles.logs_to_read();
        match (&self.store, &self.own_documents) {
            (LockStore::FleetLock(_), Some(own)) => {
                for (id, log) in own.read_all(&logs) {
                    cycles.add_log(id, &log);
                }
            }
            (store, _) => {
                if let Err(error) =
                    store.visit_documents(logs, |id, log| cycles.add_log(id, log)).await
                {
                    return debug!("cannot read the logs for the digest: {error}");
                }
            }
        }
        outbox.queue_digest(fleet, &cycles, policy, destinations);
    }

    /// Pings, or tries each queued notification in turn. One that is refused does not hold up the next.
    async fn deliver_if_due(
        &self,
        state: &mut SenderState<'_>,
        destination: &Destination,
    ) -> Result<(), LockStoreError> {
        let (label, is_ping) =
            (destination.label(), destination.transport == NotifyTransport::Ping);
        let pause = state.pauses.get(&label).copied();
        let has_news = state.lease.outbox.queued(destination).any(|queued| queued.refusals == 0);
        if pause
            .is_some_and(|pause| pause.until > Instant::now() && !(pause.ends_early && has_news))
        {
            return Ok(());
        }
        let (mut index, mut last_failure) = (0, None);
        loop {
            let message = state.lease.outbox.queued(destination).nth(index).cloned();
            if (message.is_none() && !is_ping) || !state.lease.renew().await? {
                break;
            }
            let sent = match &message {
                Some(message) => self
                    .delivery
                    .deliver(destination, message)
                    .await
                    .map(|()| info!("sent by {label}: {}", message.subject)),
                None => self.delivery.ping_dead_mans_switch(state.lease.outbox.alarm()).await,
            };
            let mut goes_on = !is_ping;
            match sent {
                Ok(()) => index = state.lease.outbox.mark_delivered(destination, index),
                Err(failure) => {
                    warn!("delivery by {label} failed and will be retried: {}", failure.message);
                    goes_on &= failure.fault != DeliveryFault::Unavailable
                        && failure.retry_after().is_zero();
                    last_failure = Some((failure.retry_after(), goes_on));
                    state.lease.outbox.mark_failed(
                        destination,
                        index,
                        (failure.fault, failure.message),
                        clock::wall_clock_now(),
                    );
                    index += 1;
                }
            }
            state.lease.save_outbox_if_changed().await;
            if !goes_on {
                break;
            }
        }
        let failures = pause.map_or(0, |pause| pause.failures);
        let (wait, failures, ends_early) = match last_failure {
            Some((retry_after, ends_early)) => {
                let backoff = LOCK_STORE_POLL_INTERVAL / 2 * (1 << failures.min(6));
                (
                    backoff.min(DEAD_MANS_SWITCH_PING_INTERVAL).max(retry_after),
                    failures + 1,
                    ends_early,
                )
            }
            None if is_ping => (DEAD_MANS_SWITCH_PING_INTERVAL, 0, false),
            None => (Duration::ZERO, 0, false),
        };
        state.pauses.insert(label, Pause { until: Instant::now() + wait, failures, ends_early });
        Ok(())
    }
}
