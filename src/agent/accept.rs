//! Somebody takes this machine as it is, though something is missing after an update or a reboot.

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

/// Why accepting has failed. Print it with [`chain`].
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
        "accepted, but group {group} is still halted: {} (`rebootctl resume` lets it go on)",
        chain(.error)
    )]
    StillHalted { group: String, error: StoreError },
}

/// Looks at what is missing now, and has the executor excuse what is named. Without a name, or when nothing
/// else is missing, the cycle is to end by the event.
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

/// Lifts this machine's own halts. Returns the groups that have no other halt, and so continue.
pub async fn resume(snapshot: &Snapshot) -> Result<Vec<String>, AcceptError> {
    let views = snapshot.store.view(&snapshot.groups).await?;
    let own =
        views.iter().filter(|(_, view)| view.slots.halts().any(|halt| halt.by == snapshot.name));
    let mut resumed = Vec::new();
    for (group, _) in own {
        let reason = "this machine was taken as it is".to_owned();
        let change = Change { op: AdminOp::Resume, by: snapshot.name.clone(), reason };
        let after = snapshot.store.admin(group, &change).await;
        let after =
            after.map_err(|error| AcceptError::StillHalted { group: group.clone(), error })?;
        resumed.extend(after.slots.halt.is_none().then(|| group.clone()));
    }
    Ok(resumed)
}
