//! Puts back into the store what an agent remembers. That only ever keeps machines from beginning: it
//! adds holders, halts and quarantined versions, and lowers the number of slots. Only
//! settings that the hub has signed are taken as they are.

use lockkeeper_core::{
    lock::{
        change::{SemaphoreAdminOp, SemaphoreChange},
        halts::HUB_AUTHOR,
        semaphore::{GroupHalt, GroupSemaphore},
    },
    quarantine::QuarantineChange,
};
use lockkeeper_fleet::shared_settings::SharedSettings;
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStoreError,
    fleetlock::{
        reminder::Reminder,
        wire::{ClientParams, FLEET_LOCK_NONCE},
    },
};
use tracing::warn;

use super::{
    handler::{FleetLockRequestHandler, build_lock_slot_claim},
    limits,
    response::HubResponse,
    rights::Caller,
};

/// The most holders that a group gets from what other machines remember.
const MAX_HOLDERS_BY_HEARSAY: usize = 100;
const REASON: &str = "restored after the hub had lost it";

impl FleetLockRequestHandler {
    /// After the recovery, only the machine's own slot and failures are taken: the rest may have been
    /// lifted since. The hub skips any part beyond a limit, because a refusal would block the agent.
    pub(super) async fn handle_reminder(
        &self,
        reminder: Reminder,
        caller: &Caller,
    ) -> Result<HubResponse, HubResponse> {
        let Reminder { group, slots, holder, quarantine, settings } = reminder;
        if let Some((copy, _)) = settings {
            let restore = |all: &mut SharedSettings| {
                all.restore(&group, &copy);
                Ok(())
            };
            self.store.update_value(restore).await?;
            self.settings.note_change();
        }
        let is_recovering = self.losses.recovery().await?.is_some();
        let stored = self.store.read_quarantine().await?.unwrap_or_default();
        for entry in quarantine {
            let is_own = entry.node.as_ref().is_some_and(|node| caller.role.may_act_as(node));
            let change = QuarantineChange::Add(entry);
            if (is_recovering || is_own)
                && stored.with_change(&change).is_ok_and(|next| next != stored)
            {
                skip_if_refused(self.store.change_quarantine(&change).await)?;
            }
        }
        let id = holder.as_ref().map_or("-", |own| &own.id).to_owned();
        if (ClientParams { id, group: group.clone() }).validation_error().is_some()
            || self.limits.check_group(&self.store, &group, &caller.role).await.is_err()
        {
            return Ok(HubResponse::Ok);
        }
        let mut current = self.view_group(&group).await?.slots;
        let own = holder.filter(|own| {
            caller.role.may_act_as(&own.id)
                && current.holder(&own.id).is_none_or(|old| old.boot_id != own.nonce)
        });
        let mut ops =
            Vec::from_iter(own.map(|own| SemaphoreAdminOp::Restore(build_lock_slot_claim(&own))));
        ops.extend(
            slots
                .filter(|_| is_recovering)
                .into_iter()
                .flat_map(|slots| missing_in(&current, slots)),
        );
        let by = self.author(caller, "an agent").await?.history;
        for op in ops {
            let mut change = SemaphoreChange { op, by: by.clone(), reason: REASON.to_owned() };
            if limits::check_change(&mut change, &current, &caller.role).is_err() {
                warn!(group, by, "a part of a reminder is beyond the hub's limits");
            } else if let Some(view) =
                skip_if_refused(self.store.apply_semaphore_change(&group, &change).await)?
            {
                current = view.slots;
            }
        }
        self.note_change(&group);
        Ok(HubResponse::Ok)
    }
}

fn skip_if_refused<T>(result: Result<T, LockStoreError>) -> Result<Option<T>, LockStoreError> {
    match result {
        Err(error @ LockStoreError::Unreachable { .. }) => Err(error),
        result => Ok(result
            .inspect_err(|error| warn!("cannot restore a part of a reminder: {error}"))
            .ok()),
    }
}

/// Returns the changes that add to `current` what it lacks of `remembered`.
fn missing_in(current: &GroupSemaphore, remembered: GroupSemaphore) -> Vec<SemaphoreAdminOp> {
    let restore_halt = |halt: &GroupHalt| {
        let left = halt
            .expires
            .map(|at| u64::try_from(at.duration_since(clock::wall_clock_now()).as_secs()));
        let for_secs = left.transpose().ok().filter(|secs| *secs != Some(0))?;
        let is_missing =
            halt.by != HUB_AUTHOR && !current.halts().any(|old| old.is_repeated_by(halt));
        is_missing.then(|| SemaphoreAdminOp::Halt { halt: halt.clone(), for_secs })
    };
    let mut ops: Vec<_> = remembered.halts().filter_map(restore_halt).collect();
    ops.extend(
        (1..current.max)
            .contains(&remembered.max)
            .then_some(SemaphoreAdminOp::SetMax(remembered.max)),
    );
    let holders = remembered.holders.into_iter().filter(|holder| {
        current.holder(&holder.node).is_none()
            && (holder.is_manual() || holder.nonce == FLEET_LOCK_NONCE)
    });
    let room = MAX_HOLDERS_BY_HEARSAY.saturating_sub(current.holders.len());
    ops.extend(holders.take(room).map(SemaphoreAdminOp::Restore));
    ops
}
