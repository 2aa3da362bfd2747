//! Implements `rebootctl accept`: an administrator accepts the machine's current state, although
//! workloads or checks are still failing after an update or a reboot.

use lockkeeper_api::{
    agent::{AcceptRequest, AcceptedDoc},
    executor::ExecutorProxy,
};
use lockkeeper_core::{
    cycle::{
        event::Event,
        state::{Accepted, Phase},
        verdict::Verdict,
    },
    error::chain,
    lock::change::{AdminOp, Change},
    packages::plan::PlanId,
    workloads::{
        excuse::{NotMissing, meant},
        health::HealthReport,
    },
};
use lockkeeper_lock::StoreError;
use zbus::Connection;

use super::{input::now, snapshot::Snapshot};

/// Why `rebootctl accept` failed. Print it with [`chain`].
#[derive(Debug, thiserror::Error)]
pub(super) enum AcceptError {
    #[error("there is nothing to accept: {}", .0.text)]
    NothingToAccept(Box<Verdict>),
    #[error(transparent)]
    Executor(#[from] zbus::Error),
    #[error(transparent)]
    Answer(#[from] serde_json::Error),
    #[error(transparent)]
    Name(#[from] NotMissing),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "accepted, but group {group} is still halted: {} (run `rebootctl resume` to lift the halt)",
        chain(.error)
    )]
    StillHalted { group: String, error: StoreError },
}

/// Runs a health check, and tells the executor to stop counting the workloads named in `request` as
/// failures. Also returns the event that ends the cycle, if the request names no workloads or no
/// others are missing.
pub async fn decide(
    bus: &Connection,
    snapshot: &Snapshot,
    by: String,
    request: AcceptRequest,
) -> Result<(Option<Event>, AcceptedDoc), AcceptError> {
    let (Phase::Verifying { job, .. } | Phase::Failed { job, .. }) = &snapshot.state.phase else {
        return Err(AcceptError::NothingToAccept(Box::new(snapshot.explanation.verdict.clone())));
    };
    let plan = job.plan.as_ref().map_or("", PlanId::as_str);
    let is_failed = matches!(snapshot.state.phase, Phase::Failed { .. });
    let executor = ExecutorProxy::new(bus).await?;
    let said = executor.verify(plan, is_failed).await?;
    let HealthReport { failing, mut missing, awaited, .. } = said.parse()?;
    let mut accepted = failing;
    accepted.extend(awaited.into_iter().filter(|one| one.missed).map(|one| one.text));
    if !request.names.is_empty() {
        let mut names = Vec::new();
        for typed in &request.names {
            names.extend(meant(&missing, typed)?);
        }
        executor.excuse(names.clone()).await?;
        accepted = names.into_iter().map(str::to_owned).collect();
        missing.retain(|name| !accepted.contains(name));
        if !missing.is_empty() {
            return Ok((None, AcceptedDoc { accepted, missing, resumed: Vec::new() }));
        }
    }
    let AcceptRequest { why, allow, .. } = request;
    let what = accepted.clone();
    let wish = Event::Accept(Accepted { by, why, at: now().wall, what, allow });
    Ok((Some(wish), AcceptedDoc { accepted, ..AcceptedDoc::default() }))
}

/// Lifts the halts that this machine has set. Returns the groups that have no other halt and
/// therefore resume.
pub async fn resume(snapshot: &Snapshot) -> Result<Vec<String>, AcceptError> {
    let views = snapshot.store.view(&snapshot.groups).await?;
    let own =
        views.iter().filter(|(_, view)| view.slots.halts().any(|halt| halt.by == snapshot.name));
    let mut resumed = Vec::new();
    for (group, _) in own {
        let reason = "this machine's state was accepted".to_owned();
        let change = Change { op: AdminOp::Resume, by: snapshot.name.clone(), reason };
        let after = snapshot.store.admin(group, &change).await;
        let after =
            after.map_err(|error| AcceptError::StillHalted { group: group.clone(), error })?;
        resumed.extend(after.slots.halt.is_none().then(|| group.clone()));
    }
    Ok(resumed)
}
