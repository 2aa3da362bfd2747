//! Carries the quarantine between the lock store, the state machine and the executor.

use std::collections::BTreeSet;

use lockkeeper_api::Json;
use lockkeeper_core::{
    cycle::{
        event::{EffectOutcome, Event},
        quarantine::QuarantineReceipt,
    },
    error::format_error_chain,
    packages::plan::PlanId,
    quarantine::{
        QuarantineChange, QuarantineEntry,
        retry::{Retry, Versions},
    },
    text,
};
use lockkeeper_fleet::pending::PendingUpdates;
use lockkeeper_lock::LockStoreError;
use lockkeeper_selection::denied::{DenialsToLift, DeniedUpdates};
use tracing::{info, warn};

use super::context::{EffectContext, EffectResult, ensure_node_record_published};
use crate::{
    executor_calls::{
        ExecutorCallError, HEALTH_CHECK_TIMEOUT, QUICK_EXECUTOR_CALL_TIMEOUT, call_with_timeout,
        none_if_unknown_method, query_with_timeout, quick_query,
    },
    input::DriverInput,
    quarantine::STORE_TIMEOUT,
};

impl EffectContext {
    /// Reads the lock store's quarantine, and passes it to the state machine.
    pub(super) async fn read_quarantine(&mut self) -> Result<(), LockStoreError> {
        if let Some(stored) = self.store.read_quarantine().await? {
            self.quarantine.observe_store(stored.clone(), &self.node);
            let _ = self.inputs.send(DriverInput::Event(Event::QuarantineRead(stored)));
        }
        Ok(())
    }

    /// Sends the state machine the facts that its retries wait for. Has the executor forget that `plans` have failed,
    /// which it notes for a channel's releases, system images and kernels.
    pub(super) async fn prepare_retries(&self, plans: &BTreeSet<PlanId>) {
        if let Err(error) = self.send_retry_facts().await {
            warn!("cannot check what has failed here before: {}", format_error_chain(&error));
        }
        for plan in plans {
            if let Err(error) = self.allow_in_executor(plan).await {
                warn!("cannot allow {} again: {}", plan.short(), format_error_chain(&error));
            }
        }
    }

    async fn send_retry_facts(&self) -> Result<(), ExecutorCallError> {
        let retries = &self.quarantine.retries;
        if retries.is_empty() {
            return Ok(());
        }
        let names: BTreeSet<String> =
            retries.iter().flat_map(|retry| retry.proof.names()).collect();
        let versions = self
            .quarantine
            .all()
            .entries
            .iter()
            .flat_map(QuarantineEntry::named_versions)
            .collect();
        let versions = Json::new(&versions).map_err(ExecutorCallError::Argument)?;
        let executor = self.executor_proxy().await?;
        let call =
            executor.measure_for_retries(names.iter().map(String::as_str).collect(), versions);
        let facts = query_with_timeout(HEALTH_CHECK_TIMEOUT, call).await?;
        let _ = self.inputs.send(DriverInput::Event(Event::RetryFacts(Box::new(facts))));
        Ok(())
    }

    async fn allow_in_executor(&self, plan: &PlanId) -> Result<(), ExecutorCallError> {
        let executor = self.executor_proxy().await?;
        let denials: DeniedUpdates = quick_query(executor.list_denied_updates()).await?;
        let named = denials.find_denials_to_lift(&[plan.clone()].into(), plan.as_str());
        let DenialsToLift { releases, plans, .. } = named.unwrap_or_default();
        let due: Versions =
            self.quarantine.retries.iter().filter_map(Retry::batch).flatten().cloned().collect();
        let mut entries = self.quarantine.all().entries;
        for entry in &mut entries {
            entry.versions.retain(|version| due.contains(&version.named));
        }
        let mut lift = DenialsToLift { releases, plans, ..denials.find_lifted_kernels(&entries) };
        // They were in a larger batch, which an administrator has rolled back.
        let packages =
            entries.iter().flat_map(|entry| &entry.versions).flat_map(|version| &version.packages);
        lift.packages.extend(packages.filter(|name| denials.packages.contains(*name)).cloned());
        let lift = Json::new(&lift).map_err(ExecutorCallError::Argument)?;
        call_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.allow_denied_updates(lift)).await
    }

    /// Hands the newest quarantine to the executor. An outage of the store stops neither a check nor a
    /// cycle that has its slot, so the last copy serves then.
    pub(super) async fn hand_quarantine_to_executor(&mut self) -> Result<(), ExecutorCallError> {
        let _ = tokio::time::timeout(STORE_TIMEOUT, self.read_quarantine()).await;
        let copy = Json::new(&self.quarantine.effective()).map_err(ExecutorCallError::Argument)?;
        let executor = self.executor_proxy().await?;
        let call = call_with_timeout(QUICK_EXECUTOR_CALL_TIMEOUT, executor.set_quarantine(copy));
        // With an executor from before an upgrade, the state machine refuses the quarantined plans.
        none_if_unknown_method(call.await).map(drop)
    }
}

/// Adds to a new entry the CVEs that the staged changelogs have named.
pub(super) fn note_cves(change: &mut QuarantineChange, pending: &PendingUpdates) {
    if let QuarantineChange::Add(entry) = change {
        let updates = pending.updates();
        entry.note_cves(|name| {
            let of_package = updates.iter().filter(|update| update.name == name);
            of_package.flat_map(|update| update.cves.clone()).collect()
        });
    }
}

/// Writes a failed cycle's change to the lock store. If that fails, no halt follows that would run
/// the on-failure hooks.
pub(super) async fn write_quarantine(
    context: EffectContext,
    change: QuarantineChange,
    survey: bool,
) -> EffectResult {
    let receipt = match context.store.change_quarantine(&change).await {
        Ok(Some(quarantine)) => {
            if let QuarantineChange::Add(entry) = &change {
                info!("{} is quarantined", entry.summary());
            }
            let is_obeyed = survey && is_obeyed_by_all(&context).await;
            Ok(QuarantineReceipt::Stored { quarantine, is_obeyed })
        }
        Ok(None) => {
            warn!("the lock's server cannot keep a quarantine, so it applies to this machine only");
            let group = context.settings.lock.groups.first().map_or("", String::as_str);
            context.store.is_third_party(group).await.map(|is_third_party| {
                if is_third_party {
                    QuarantineReceipt::Unsupported
                } else {
                    QuarantineReceipt::Refused
                }
            })
        }
        Err(error @ LockStoreError::Unreachable { .. }) => Err(error),
        Err(error) => {
            warn!("the quarantine applies to this machine only: {}", format_error_chain(&error));
            Ok(QuarantineReceipt::Refused)
        }
    };
    if receipt.is_err() && context.cycle.failing.is_some() {
        context.run_failure_hooks().await;
    }
    Ok(EffectOutcome::Quarantined(receipt?))
}

async fn is_obeyed_by_all(context: &EffectContext) -> bool {
    // This machine's own record counts too, and may still be the one from before an upgrade.
    let _ = ensure_node_record_published(&context.publisher).await;
    match context.store.machines_ignoring_quarantine().await {
        Ok(names) if names.is_empty() => return true,
        Ok(names) => {
            let names = text::abbreviated_list(names.iter().map(String::as_str), 5);
            warn!("halting the group, because these machines know no quarantine: {names}");
        }
        Err(error) => warn!("halting the group: {}", format_error_chain(&error)),
    }
    false
}
