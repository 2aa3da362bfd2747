//! Implements `rebootctl accept`: an administrator accepts the machine's current state, although
//! workloads or checks are still failing after an update or a reboot.

use lockkeeper_api::{
    agent::{AcceptRequest, AcceptedDoc},
    executor::ExecutorProxy,
};
use lockkeeper_core::{
    cycle::{
        event::Event,
        state::{Acceptance, Phase},
        verdict::Verdict,
    },
    error::chain,
    lock::change::{AdminOp, SemaphoreChange},
    packages::plan::PlanId,
    workloads::{
        excuse::{NotMissingError, resolve_typed_name},
        health::HealthReport,
    },
};
use lockkeeper_lock::StoreError;
use zbus::Connection;

use super::{input::now, snapshot::AgentSnapshot};

/// Why `rebootctl accept` failed. Print it with [`chain`].
#[derive(Debug, thiserror::Error)]
pub(super) enum AcceptError {
    #[error("there is nothing to accept: {}", .0.text)]
    NothingToAccept(Box<Verdict>),
    #[error(transparent)]
    Executor(#[from] zbus::Error),
    #[error(transparent)]
    InvalidResponse(#[from] serde_json::Error),
    #[error(transparent)]
    UnknownName(#[from] NotMissingError),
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
pub async fn accept_failures(
    bus: &Connection,
    snapshot: &AgentSnapshot,
    by: String,
    request: AcceptRequest,
) -> Result<(Option<Event>, AcceptedDoc), AcceptError> {
    let (Phase::Verifying { job, .. } | Phase::Failed { job, .. }) = &snapshot.state.phase else {
        return Err(AcceptError::NothingToAccept(Box::new(snapshot.explanation.verdict.clone())));
    };
    let plan = job.plan.as_ref().map_or("", PlanId::as_str);
    let is_failed = matches!(snapshot.state.phase, Phase::Failed { .. });
    let executor = ExecutorProxy::new(bus).await?;
    let response = executor.verify(plan, is_failed).await?;
    let HealthReport { failing, mut missing, awaited, .. } = response.parse()?;
    let mut accepted = failing;
    accepted.extend(
        awaited.into_iter().filter(|workload| workload.required).map(|workload| workload.text),
    );
    if !request.names.is_empty() {
        let mut names = Vec::new();
        for typed_name in &request.names {
            names.extend(resolve_typed_name(&missing, typed_name)?);
        }
        executor.excuse(names.clone()).await?;
        accepted = names.into_iter().map(str::to_owned).collect();
        missing.retain(|name| !accepted.contains(name));
        if !missing.is_empty() {
            return Ok((None, AcceptedDoc { accepted, missing, resumed: Vec::new() }));
        }
    }
    let AcceptRequest { why, allow, .. } = request;
    let failures = accepted.clone();
    let event = Event::Accept(Acceptance { by, why, at: now().wall, failures, allow });
    Ok((Some(event), AcceptedDoc { accepted, ..AcceptedDoc::default() }))
}

/// Lifts the halts that this machine has set. Returns the groups that have no other halt and
/// therefore resume.
pub async fn lift_own_halts(snapshot: &AgentSnapshot) -> Result<Vec<String>, AcceptError> {
    let views = snapshot.store.view(&snapshot.groups).await?;
    let halted_groups =
        views.iter().filter(|(_, view)| view.slots.halts().any(|halt| halt.by == snapshot.name));
    let mut resumed = Vec::new();
    for (group, _) in halted_groups {
        let reason = "this machine's state was accepted".to_owned();
        let change = SemaphoreChange { op: AdminOp::Resume, by: snapshot.name.clone(), reason };
        let after = snapshot.store.apply_change(group, &change).await;
        let after =
            after.map_err(|error| AcceptError::StillHalted { group: group.clone(), error })?;
        resumed.extend(after.slots.halt.is_none().then(|| group.clone()));
    }
    Ok(resumed)
}
