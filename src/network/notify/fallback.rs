//! Raises alarms where nobody has set up messages: in the journal, and by mail to root.

use std::{convert::Infallible, path::Path, time::Duration};

use lockkeeper_fleet::{
    incidents::find_incidents,
    messages::outbox::{Destination, NotifyTransport},
    overview::Fleet,
    problems::ProblemKind,
};
use lockkeeper_host::clock;
use lockkeeper_lock::LockStore;
use tracing::{debug, error, info};

use super::{
    delivery::DeliveryClient,
    outbox_lease::{OutboxLease, has_fleet_sender},
};

const MACHINE_INTERVAL: Duration = Duration::from_secs(20);
/// A hub reads all records for each look.
const HUB_INTERVAL: Duration = Duration::from_secs(300);

/// Runs until the future is dropped. A machine reports on itself, and a hub, whose `own_fleet` is empty, on the
/// machines that have fallen silent.
pub(super) async fn raise_alarms(
    store: &LockStore,
    mut delivery: DeliveryClient,
    file: &Path,
    own_fleet: impl Fn() -> Fleet,
) -> Infallible {
    delivery.notify.mail_to = vec!["root".to_owned()];
    let (mail, mut lease) = (Destination::only(NotifyTransport::Mail), OutboxLease::of_file(file));
    let is_hub = own_fleet().machines.is_empty();
    loop {
        tokio::time::sleep(if is_hub { HUB_INTERVAL } else { MACHINE_INTERVAL }).await;
        let fleet = if is_hub {
            Box::pin(store.read_fleet()).await.ok()
        } else {
            Some(own_fleet().with_only_own_failures())
        };
        let Some(fleet) = fleet else { continue };
        let now = clock::wall_clock_now();
        let mut incidents = find_incidents(&fleet, now, delivery.notify.policy().unchecked_after);
        incidents.retain(|incident| {
            let is_silence =
                |kind| matches!(kind, ProblemKind::NotBack | ProblemKind::NotReporting);
            !incident.is_dormant()
                && (!is_hub || incident.causes.iter().any(|cause| is_silence(cause.kind)))
        });
        lease.outbox.queue_incidents(&fleet, &incidents, std::slice::from_ref(&mail), now);
        let due: Vec<_> = lease.outbox.queued(&mail).cloned().collect();
        for message in due {
            let sentences: Vec<_> =
                message.lines.iter().map(|line| line.trim_end_matches('.')).collect();
            let text = format!("{}: {}", message.subject, sentences.join(". "));
            if message.is_closing() {
                info!("{text}");
            } else {
                error!("{text}");
            }
            if !Box::pin(has_fleet_sender(store)).await.unwrap_or(false)
                && let Err(failure) = delivery.deliver(&mail, &message).await
            {
                debug!("root gets no mail: {}", failure.message);
            }
            lease.outbox.mark_delivered(&mail, 0);
        }
        lease.save_outbox_if_changed().await;
    }
}
