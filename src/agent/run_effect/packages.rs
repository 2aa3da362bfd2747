//! What is not finished in the packages, as the executor sees it.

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

/// After so long without a call the executor has left.
const LEAVES: Duration = Duration::from_secs(35);

/// No deadline: what was begun is never given up half-way.
pub(super) async fn repair(context: Context) -> Answer {
    let executor = context.executor().await?;
    let repaired = context.watching_scripts(&executor, executor.repair()).await;
    repaired.map_err(CallError::Reply)?;
    evidence(context).await
}

impl Context {
    /// Looks, and has it remembered.
    pub(super) async fn packages(&self) -> Result<Unfinished, CallError> {
        let answer = match self.ask().await? {
            // One from before an upgrade is still there.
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
