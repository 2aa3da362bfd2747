//! Turns an order for only this machine into a request, and stops the fleet's order when it fails here.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use lockkeeper_core::{
    cycle::{
        event::{AdminRequest, Event},
        request::InstallRequest,
        state::{Phase, State},
    },
    error::format_error_chain,
    lock::{
        author::Author,
        change::{SemaphoreAdminOp, SemaphoreChange},
        order::MachineAction,
        semaphore::GroupViews,
    },
};
use lockkeeper_host::clock;
use lockkeeper_lock::{LockStore, LockStoreError};
use tokio::sync::mpsc::UnboundedSender;
use tracing::warn;

use super::{
    input::DriverInput,
    rollback::{build_rollback_request, preview_rollback},
};

const WITHDRAW_ATTEMPTS: u32 = 20;
const WITHDRAW_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Passes a new order for the machine `node` in `views` to the state machine, in the background.
pub(super) fn take_own_order(
    views: &GroupViews,
    (node, state): (&str, &State),
    bus: &zbus::Connection,
    inputs: &UnboundedSender<DriverInput>,
) {
    let mut orders = views.values().filter_map(|view| view.slots.order.as_ref());
    let own = orders.find_map(|order| {
        let is_new =
            order.expires > clock::wall_clock_now() && !state.seen_orders.contains(&order.id);
        let machine = order.machine.as_ref().filter(|machine| is_new && machine.node == node)?;
        Some((order.clone(), machine.action.clone()))
    });
    let Some((order, action)) = own else { return };
    let (bus, state, inputs) = (bus.clone(), state.clone(), inputs.clone());
    tokio::spawn(Box::pin(async move {
        let request = match action {
            MachineAction::Apply => {
                Ok(Event::Install(InstallRequest { packages: Vec::new(), order: None }))
            }
            MachineAction::Reboot => Ok(Event::Admin(AdminRequest::Reboot { now: true })),
            MachineAction::Rollback(plan) => {
                preview_rollback(&bus, &state, plan.as_str()).await.and_then(|preview| {
                    let request =
                        build_rollback_request(preview, plan.as_str(), (true, false), "an order");
                    request.map(Event::RollBack).map_err(|why| why.to_string())
                })
            }
        };
        let _ = inputs
            .send(DriverInput::Event(Event::Ordered { order, request: request.map(Box::new) }));
    }));
}

/// Withdraws the order in the background if its cycle has failed between the states `old` and `new`. The halt
/// of this machine's groups would not stop the others.
pub(super) fn withdraw_order_after_failure(
    old: &State,
    new: &State,
    store: &Arc<LockStore>,
    name: &str,
) {
    let has_failed = |state: &State| matches!(state.phase, Phase::Failed { .. });
    let order =
        new.tracked_request.as_ref().filter(|open| !open.has_ended).and_then(|open| open.order);
    let Some(id) = order.filter(|_| has_failed(new) && !has_failed(old)) else { return };
    let (store, by) = (Arc::clone(store), Author::Client(name.to_owned()));
    tokio::spawn(Box::pin(async move {
        // The failed update may have cut the machine off until its rollback.
        for _ in 0..WITHDRAW_ATTEMPTS {
            let Err(error) = withdraw_order(&store, id, by.clone()).await else { return };
            warn!("cannot withdraw the order that has failed here: {}", format_error_chain(&error));
            tokio::time::sleep(WITHDRAW_RETRY_DELAY).await;
        }
    }));
}

async fn withdraw_order(
    store: &LockStore,
    id: Timestamp,
    by: Author,
) -> Result<(), LockStoreError> {
    let reason = "the order has failed".to_owned();
    let change =
        SemaphoreChange { op: SemaphoreAdminOp::WithdrawOrder { id }, by, reason: reason.into() };
    for (group, view) in store.read_fleet().await?.groups {
        if view.slots.order.is_some_and(|order| order.id == id) {
            store.apply_semaphore_change(&group, &change).await?;
        }
    }
    Ok(())
}
