//! The limits on what clients can store and ask, and on the size of the hub's answers.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use hyper::StatusCode;
use lockkeeper_core::{
    lock::{
        change::{SemaphoreAdminOp, SemaphoreChange},
        order::{FleetOrder, is_valid_package_list},
        semaphore::GroupSemaphore,
    },
    text::sanitize_and_truncate_line,
};
use lockkeeper_fleet::{overview::Fleet, record::NodeRecord};
use lockkeeper_lock::{
    LockStore,
    fleetlock::wire::{ERROR_KIND_BEYOND_LIMIT, MAX_HUB_RESPONSE_BYTES},
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::{
    response::{HubResponse, json_len},
    rights::ClientRole,
};

pub(super) const MAX_WAITERS: usize = 20_000;
const MAX_GROUPS: usize = 1000;
/// Administrators may add as many again, so that machines cannot keep them from halting a group.
const MAX_HALTS_PER_GROUP: usize = 20;
const MAX_REASON_BYTES: usize = 2000;
pub(super) const MAX_NAME_BYTES: usize = 300;
const MAX_CHANGE_BYTES: usize = 8000;
/// So many requests for a slot are served at once, and as many for records and documents.
const MAX_CONCURRENT_REQUESTS: usize = 256;
/// The whole fleet is read for one request at a time. Others wait this long.
const FLEET_READ_TIMEOUT: Duration = Duration::from_secs(5);
const OVERLOAD_PAUSE: Duration = Duration::from_secs(10);
/// Leaves room for the agent, which passes the answer on over D-Bus.
const MAX_FLEET_BYTES: usize = MAX_HUB_RESPONSE_BYTES - 2_000_000;

#[derive(Debug)]
pub(super) struct Limits {
    pub slot_requests: Semaphore,
    pub other_requests: Semaphore,
    fleet_reads: Semaphore,
    known_groups: Mutex<BTreeSet<String>>,
}

impl Default for Limits {
    fn default() -> Self {
        let [slot_requests, other_requests] = [MAX_CONCURRENT_REQUESTS; 2].map(Semaphore::new);
        Self {
            slot_requests,
            other_requests,
            fleet_reads: Semaphore::new(1),
            known_groups: Mutex::default(),
        }
    }
}

pub(super) fn take_permit(permits: &Semaphore) -> Result<SemaphorePermit<'_>, HubResponse> {
    permits.try_acquire().map_err(|_| HubResponse::overloaded(OVERLOAD_PAUSE))
}

fn beyond_limit(why: String) -> HubResponse {
    HubResponse::error_with_status(StatusCode::UNPROCESSABLE_ENTITY, ERROR_KIND_BEYOND_LIMIT, why)
}

impl Limits {
    pub(super) async fn wait_to_read_fleet(&self) -> Result<SemaphorePermit<'_>, HubResponse> {
        let permit = timeout(FLEET_READ_TIMEOUT, self.fleet_reads.acquire()).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| HubResponse::overloaded(OVERLOAD_PAUSE))
    }

    /// Refuses a new group if there are too many. An administrator may still create one.
    pub(super) async fn check_group(
        &self,
        store: &LockStore,
        group: &str,
        role: &ClientRole,
    ) -> Result<(), HubResponse> {
        let known = || self.known_groups.lock().unwrap_or_else(PoisonError::into_inner);
        if known().contains(group) || *role == ClientRole::Administrator {
            return Ok(());
        }
        let stored = store.group_names().await?;
        let mut known = known();
        known.extend(stored);
        if !known.contains(group) && known.len() >= MAX_GROUPS {
            return Err(beyond_limit(format!(
                "the hub has {MAX_GROUPS} groups: only an administrator can add one, with `rebootctl set-max 2 --group {group}`"
            )));
        }
        known.insert(group.to_owned());
        Ok(())
    }
}

/// Checks the size of `change` to a group with these `slots`. The reason of a failure is shortened
/// instead, because its halt must be stored.
pub(super) fn check_change(
    change: &mut SemaphoreChange,
    slots: &GroupSemaphore,
    role: &ClientRole,
) -> Result<(), HubResponse> {
    let mut longest = change.reason.len();
    match &mut change.op {
        SemaphoreAdminOp::Halt { halt, .. } => {
            if !halt.is_by_administrator() && halt.reason.len().max(longest) > MAX_REASON_BYTES {
                halt.reason = halt.reason.truncated(MAX_REASON_BYTES / 5);
                change.reason.clone_from(&halt.reason);
            }
            longest = halt.reason.len().max(change.reason.len());
            let most = MAX_HALTS_PER_GROUP * if *role == ClientRole::Administrator { 2 } else { 1 };
            if slots.halts().count() >= most && !slots.halts().any(|old| old.is_repeated_by(halt)) {
                let why =
                    format!("the group is halted, and has no room for more than {most} halts");
                return Err(beyond_limit(why));
            }
        }
        SemaphoreAdminOp::Order(order) if !has_valid_packages(order) => {
            return Err(beyond_limit(
                "an order names 1 to 50 packages, without versions or patterns".to_owned(),
            ));
        }
        // Its reason repeats the names.
        SemaphoreAdminOp::Order(_) => {
            change.reason = change.reason.truncated(MAX_REASON_BYTES / 5);
            longest = 0;
        }
        _ => {}
    }
    if longest > MAX_REASON_BYTES
        || change.by.to_string().len() > MAX_NAME_BYTES
        || json_len(change) > MAX_CHANGE_BYTES
    {
        return Err(beyond_limit(format!(
            "a reason has at most {MAX_REASON_BYTES} bytes, a name {MAX_NAME_BYTES}, and a whole change {MAX_CHANGE_BYTES}"
        )));
    }
    Ok(())
}

/// Older agents would all take an order for one machine, if it had another list than its own.
fn has_valid_packages(order: &FleetOrder) -> bool {
    match order.machine.clone() {
        Some(machine) => *order == FleetOrder::for_machine(machine, order.id, order.expires),
        None => order.is_reboot() || is_valid_package_list(&order.packages),
    }
}

/// Leaves out the details of the largest groups and records, if clients could not read all of `fleet`.
pub(super) fn shorten_fleet(fleet: &mut Fleet) -> Result<(), HubResponse> {
    if json_len(fleet) <= MAX_FLEET_BYTES {
        return Ok(());
    }
    let mut machines = std::mem::take(&mut fleet.machines);
    if json_len(fleet) > MAX_FLEET_BYTES / 4 {
        fleet.groups.values_mut().for_each(|view| view.slots.more_halts.clear());
    }
    let share = MAX_FLEET_BYTES.saturating_sub(json_len(fleet)) / machines.len().max(1);
    for (id, machine) in &mut machines {
        if json_len(&(id, &*machine)) > share {
            let short = |text: &str| sanitize_and_truncate_line(text, 64);
            let NodeRecord { name, phase, service, .. } = &*machine.record;
            let (name, phase, service) = (short(name), short(phase), short(service));
            let text = "its record is too large for this list: see the hub's page".into();
            machine.record =
                Arc::new(NodeRecord { name, phase, service, text, ..NodeRecord::default() });
        }
    }
    fleet.machines = machines;
    if json_len(fleet) > MAX_FLEET_BYTES {
        return Err(beyond_limit(
            "the fleet is too large to be listed: see the hub's page".to_owned(),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use lockkeeper_fleet::overview::FleetMachine;

    use super::*;

    #[test]
    fn a_fleet_that_clients_could_not_read_loses_only_its_largest_records() {
        let machine = |text: String| {
            FleetMachine::new_reporting(NodeRecord { text: text.into(), ..NodeRecord::default() })
        };
        let large = machine("x".repeat(16_000));
        let mut fleet = Fleet::default();
        fleet.machines.extend((0..2200).map(|id| (id.to_string(), large.clone())));
        fleet.machines.insert("usual".to_owned(), machine("up to date".to_owned()));
        shorten_fleet(&mut fleet).unwrap();
        assert!(json_len(&fleet) < MAX_FLEET_BYTES && fleet.machines.len() == 2201);
        assert_eq!(fleet.machines["usual"].record.text, "up to date");
        assert_eq!(fleet.machines["7"].verdict(), "unknown");
    }
}
