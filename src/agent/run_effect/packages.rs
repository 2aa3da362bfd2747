//! Asks the executor about half-installed packages, has it repair them, and reads whether a reboot
//! is needed.

use std::time::Duration;

use lockkeeper_api::{Json, error::is_unknown_method};
use lockkeeper_core::{
    cycle::event::{Event, Outcome},
    packages::unfinished::Unfinished,
};

use super::{
    Input,
    context::{Answer, Context},
};
use crate::calls::{CallError, QUICK, parse, within};

/// An idle executor has exited after this long without a call.
const LEAVES: Duration = Duration::from_secs(35);

/// Repairs half-installed packages. There is no timeout, because a repair must never be abandoned
/// half-way.
pub(super) async fn repair(context: Context) -> Answer {
    let executor = context.executor().await?;
    let repaired = context.watching_scripts(&executor, executor.repair()).await;
    repaired.map_err(CallError::Reply)?;
    evidence(context).await
}

impl Context {
    /// Asks the executor for half-installed packages, and also passes the result to the state
    /// machine.
    pub(super) async fn packages(&self) -> Result<Unfinished, CallError> {
        let answer = match self.ask().await? {
            // An executor from before an upgrade is still running. Wait for it to exit, then call
            // the new one.
            Err(error) if is_unknown_method(&error) => {
                tokio::time::sleep(LEAVES).await;
                self.ask().await?
            }
            answer => answer,
        };
        let seen: Unfinished = parse(&answer.map_err(CallError::Reply)?)?;
        let _ = self.inputs.send(Input::Event(Event::Packages(seen.clone())));
        Ok(seen)
    }

    async fn ask(&self) -> Result<zbus::Result<Json<Unfinished>>, CallError> {
        let executor = self.executor().await?;
        let answer = tokio::time::timeout(QUICK, executor.unfinished()).await;
        answer.map_err(|_| CallError::Timeout(QUICK))
    }
}

pub(super) async fn evidence(context: Context) -> Answer {
    let answer = within(QUICK, context.executor().await?.reboot_evidence()).await?;
    Ok(Outcome::EvidenceRead(parse(&answer)?))
}
