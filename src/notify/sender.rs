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
    messages::{alerts::dead_mans_switch_alarm_text, outbox::NotifyTransport},
    overview::Fleet,
};
use lockkeeper_host::clock;
use lockkeeper_lock::{LockStoreError, SlotStore};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::{delivery::DeliveryClient, outbox_lease::OutboxLease, poller::FleetPoller};

/// Interval between two polls of the locks.
const LOCK_STORE_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between pings of the dead man's switch, and the upper limit of the retry back-off.
const DEAD_MANS_SWITCH_PING_INTERVAL: Duration = Duration::from_secs(300);

/// The background task that sends the notifications of a machine or a fleet.
#[derive(Debug)]
pub struct NotificationSender {
    /// The lock store from which the fleet is read.
    pub store: SlotStore,
    pub delivery: DeliveryClient,
    /// Path of the outbox file, which is used unless the store is etcd.
    pub outbox_file: PathBuf,
    /// The name under which this process stands for election as the sender and marks overdue
    /// holders.
    pub name: String,
}

/// The state that a sender keeps for as long as it holds the right to send.
struct SenderState<'a> {
    lease: OutboxLease<'a>,
    poller: FleetPoller,
    /// The alarm text for the dead man's switch; empty if the fleet is healthy.
    alarm: String,
    /// For each transport, the earliest time of the next attempt and the number of consecutive
    /// failures.
    backoff: BTreeMap<NotifyTransport, (Instant, u32)>,
}

impl NotificationSender {
    /// Runs until the future is dropped. `own_fleet` returns a fleet of only this machine, for
    /// stores that do not list the other machines.
    pub async fn run(self, own_fleet: impl Fn() -> Fleet) -> Infallible {
        if self.delivery.notify.transports().is_empty() {
            return std::future::pending().await;
        }
        if matches!(self.store, SlotStore::FleetLock(_)) {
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
        let mut state = SenderState {
            lease,
            poller: FleetPoller::default(),
            alarm: String::new(),
            backoff: BTreeMap::new(),
        };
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
        let (transports, policy) = (self.delivery.notify.transports(), self.delivery.notify.policy);
        let fleet = match &self.store {
            SlotStore::FleetLock(hub) if hub.hub_sends_notifications() => return Ok(()),
            SlotStore::FleetLock(_) => {
                Some(state.poller.poll_own_machine(&self.store, own_fleet()).await?)
            }
            store => {
                Box::pin(state.poller.poll_fleet(store, &self.name, &state.lease.outbox)).await?
            }
        };
        if let Some(mut fleet) = fleet {
            let own_machines = own_fleet().machines;
            if matches!(self.store, SlotStore::Local(_)) && !own_machines.is_empty() {
                // On a cloned machine, the local store still contains the original machine's
                // record.
                fleet.machines = own_machines;
            }
            let (now, zone) =
                (clock::wall_clock_now(), config::system_time_zone(Path::new("/")).zone);
            state.lease.outbox.queue_due_notifications(&fleet, policy, &transports, now, &zone);
            let alarm = dead_mans_switch_alarm_text(&fleet, now, policy.unchecked_after);
            if alarm != state.alarm {
                state.alarm = alarm;
                state.backoff.remove(&NotifyTransport::Ping);
            }
        }
        state.lease.save_outbox_if_changed().await;
        for transport in transports {
            while Box::pin(self.attempt_delivery(state, transport)).await? {}
        }
        Ok(())
    }

    /// Makes one delivery attempt on `transport` if one is due, and returns whether it did.
    async fn attempt_delivery(
        &self,
        state: &mut SenderState<'_>,
        transport: NotifyTransport,
    ) -> Result<bool, LockStoreError> {
        let (due, failures) = state.backoff.get(&transport).copied().unwrap_or((Instant::now(), 0));
        let message = state.lease.outbox.next_notification(transport);
        if due > Instant::now()
            || (message.is_none() && transport != NotifyTransport::Ping)
            || !state.lease.renew().await?
        {
            return Ok(false);
        }
        let sent = match message {
            Some(message) => self
                .delivery
                .deliver(transport, message)
                .await
                .map(|()| info!("sent by {}: {}", transport.name(), message.subject)),
            None => self.delivery.ping_dead_mans_switch(&state.alarm).await,
        };
        let (pause, failures) = match sent {
            Ok(()) => {
                state.lease.outbox.mark_delivered(transport);
                (
                    if transport == NotifyTransport::Ping {
                        DEAD_MANS_SWITCH_PING_INTERVAL
                    } else {
                        Duration::ZERO
                    },
                    0,
                )
            }
            Err(failure) => {
                warn!(
                    "delivery by {} failed and will be retried: {}",
                    transport.name(),
                    failure.message
                );
                state.lease.outbox.mark_failed(transport, failure.message, clock::wall_clock_now());
                (
                    (LOCK_STORE_POLL_INTERVAL / 2 * (1 << failures.min(6)))
                        .min(DEAD_MANS_SWITCH_PING_INTERVAL)
                        .max(failure.retry_after),
                    failures + 1,
                )
            }
        };
        state.lease.save_outbox_if_changed().await;
        state.backoff.insert(transport, (Instant::now() + pause, failures));
        Ok(true)
    }
}
