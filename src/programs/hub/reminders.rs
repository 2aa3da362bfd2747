//! Puts back into the store what an agent remembers. The parts that the hub has signed are taken as
//! they are. With the rest, a machine can do only what it may do anyway.

use lockkeeper_core::{
    lock::{
        change::{SemaphoreAdminOp, SemaphoreChange},
        semaphore::{GroupHalt, GroupSemaphore},
    },
    quarantine::{QuarantineChange, QuarantineEntry},
};
use lockkeeper_fleet::shared_settings::SharedSettings;
use lockkeeper_host::clock;
use lockkeeper_lock::{
    LockStoreError,
    fleetlock::{
        reminder::{Reminder, missing_in},
        wire::ClientParams,
    },
};
use tracing::warn;

use super::{
    handler::{FleetLockRequestHandler, build_lock_slot_claim},
    limits,
    response::HubResponse,
    rights::{Caller, ClientRole},
    secrets::ListenerSecrets,
    signatures::Signed,
};

const REASON: &str = "restored after the hub had lost it";
const UNPROVEN_REASON: &str = "this machine remembers fewer slots or more holders than the hub has, \
    and cannot prove that: check them with `rebootctl status`";

impl FleetLockRequestHandler {
    /// After the recovery, only the machine's own slot and failures are taken: the rest may have been
    /// lifted since. The hub skips any part beyond a limit, because a refusal would block the agent.
    pub(super) async fn handle_reminder(
        &self,
        reminder: Reminder,
        caller: &Caller,
        secrets: &ListenerSecrets,
    ) -> Result<HubResponse, HubResponse> {
        let Reminder {
            group,
            slots,
            slots_signature,
            holder,
            quarantine,
            quarantine_signature,
            settings,
        } = reminder;
        // Settings can also allow updates, so a machine's word is not enough.
        if let Some((copy, signature)) = settings
            && secrets.has_signed(Signed::Settings(&group, &copy), Some(&signature))
        {
            let restore = |all: &mut SharedSettings| {
                all.restore(&group, &copy);
                Ok(())
            };
            self.store.update_value(restore).await?;
            self.settings.note_change();
        }
        let is_lost =
            self.losses.recovery().await?.is_some() || self.losses.is_sole_witness(caller);
        let is_signed =
            secrets.has_signed(Signed::Quarantine(&quarantine), quarantine_signature.as_deref());
        self.restore_quarantine(quarantine, caller, (is_lost, is_signed)).await?;

        let id = holder.as_ref().map_or("-", |holder| &holder.id).to_owned();
        if (ClientParams { id, group: group.clone() }).validation_error().is_some()
            || self.limits.check_group(&self.store, &group, &caller.role).await.is_err()
        {
            return Ok(HubResponse::Ok);
        }
        let mut current = self.view_group(&group).await?.slots;
        let own = holder.filter(|holder| {
            caller.role.may_act_as(&holder.id)
                && current.holder(&holder.id).is_none_or(|old| old.boot_id != holder.nonce)
        });
        let mut ops = Vec::from_iter(
            own.map(|holder| SemaphoreAdminOp::Restore(build_lock_slot_claim(&holder))),
        );
        if let Some(slots) = slots.filter(|_| is_lost) {
            let is_signed =
                secrets.has_signed(Signed::Slots(&group, &slots), slots_signature.as_deref());
            for op in missing_in(&current, slots) {
                ops.extend(if is_signed {
                    Some(op)
                } else {
                    self.within_rights(op, &current, caller).await?
                });
            }
        }
        let by = self.author(caller, "an agent").await?.history;
        for op in ops {
            let mut change = SemaphoreChange { op, by: by.as_str().into(), reason: REASON.into() };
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

    async fn restore_quarantine(
        &self,
        entries: Vec<QuarantineEntry>,
        caller: &Caller,
        (is_lost, is_signed): (bool, bool),
    ) -> Result<(), HubResponse> {
        let stored = self.store.read_quarantine().await?.unwrap_or_default();
        for mut entry in entries {
            let is_own = entry.node.as_ref().is_some_and(|node| caller.role.may_act_as(node));
            if !is_signed {
                entry.node.take_if(|_| !is_own);
                self.author(caller, &*entry.by).await?.sign_entry(&mut entry);
            }
            let change = QuarantineChange::Add(entry);
            if (is_lost || is_own) && stored.with_change(&change).is_ok_and(|next| next != stored) {
                skip_if_refused(self.store.change_quarantine(&change).await)?;
            }
        }
        Ok(())
    }

    /// Returns what becomes of an `op` for which the hub has only the word of `caller`. A halt gets the
    /// caller's name, and one also stands in for a change that the caller may not make.
    async fn within_rights(
        &self,
        op: SemaphoreAdminOp,
        current: &GroupSemaphore,
        caller: &Caller,
    ) -> Result<Option<SemaphoreAdminOp>, HubResponse> {
        let (mut halt, for_secs) = match op {
            SemaphoreAdminOp::Halt { halt, for_secs } => (halt, for_secs),
            _ if caller.role == ClientRole::Administrator => return Ok(Some(op)),
            SemaphoreAdminOp::Restore(ref holder) if caller.role.may_act_as(&holder.node) => {
                return Ok(Some(op));
            }
            _ => {
                let (reason, by) = (UNPROVEN_REASON.into(), "an agent".into());
                let since = clock::wall_clock_now();
                (GroupHalt { reason, by, since, release: None, expires: None, node: None }, None)
            }
        };
        let owner = halt.node.take();
        self.author(caller, halt.by.clone()).await?.sign(&mut halt, caller);
        // Bringing back somebody else's halt gives no right to lift it.
        halt.node.take_if(|node| Some(&*node) != owner.as_ref());
        let is_back =
            current.halts().any(|old| (&old.reason, old.since) == (&halt.reason, halt.since));
        Ok((!is_back).then_some(SemaphoreAdminOp::Halt { halt, for_secs }))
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
