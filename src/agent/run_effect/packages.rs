//! Asks the executor about half-installed packages, has it repair them, and reads whether a reboot
//! is needed.

use std::time::Duration;

use lockkeeper_api::{Json, error::is_unknown_method};
use lockkeeper_core::{
    cycle::event::{EffectOutcome, Event},
    packages::unfinished::UnfinishedPackages,
};

use super::{
    DriverInput,
    context::{EffectContext, EffectResult},
};
use crate::executor_calls::{CallError, QUICK_CALL_TIMEOUT, call_with_timeout, parse_response};

/// An idle executor has exited after this long without a call.
const EXECUTOR_IDLE_EXIT_WAIT: Duration = Duration::from_secs(35);

/// Repairs half-installed packages. There is no timeout, because a repair must never be abandoned
/// half-way.
pub(super) async fn repair(context: EffectContext) -> EffectResult {
    let executor = context.executor().await?;
    let repaired = context.run_with_script_watch(&executor, executor.repair()).await;
    repaired.map_err(CallError::Reply)?;
    read_reboot_evidence(context).await
}

impl EffectContext {
    /// Asks the executor for half-installed packages, and also passes the result to the state
    /// machine.
    pub(super) async fn scan_unfinished_packages(&self) -> Result<UnfinishedPackages, CallError> {
        let response = match self.query_unfinished().await? {
            // An executor from before an upgrade is still running. Wait for it to exit, then call
            // the new one.
            Err(error) if is_unknown_method(&error) => {
                tokio::time::sleep(EXECUTOR_IDLE_EXIT_WAIT).await;
                self.query_unfinished().await?
            }
            response => response,
        };
        let unfinished: UnfinishedPackages = parse_response(&response.map_err(CallError::Reply)?)?;
        let _ = self.inputs.send(DriverInput::Event(Event::Packages(unfinished.clone())));
        Ok(unfinished)
    }

    async fn query_unfinished(&self) -> Result<zbus::Result<Json<UnfinishedPackages>>, CallError> {
        let executor = self.executor().await?;
        let response = tokio::time::timeout(QUICK_CALL_TIMEOUT, executor.unfinished()).await;
        response.map_err(|_| CallError::Timeout(QUICK_CALL_TIMEOUT))
    }
}

pub(super) async fn read_reboot_evidence(context: EffectContext) -> EffectResult {
    let response =
        call_with_timeout(QUICK_CALL_TIMEOUT, context.executor().await?.reboot_evidence()).await?;
    Ok(EffectOutcome::RebootEvidenceRead(parse_response(&response)?))
}
