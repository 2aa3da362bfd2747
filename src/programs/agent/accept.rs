//! Implements `rebootctl accept`: an administrator accepts the machine's current state, although
//! workloads or checks are still failing after an update or a reboot.

use lockkeeper_api::{
    agent::{AcceptFailuresRequest, AcceptedFailuresDoc},
    executor::ExecutorProxy,
};
use lockkeeper_core::{
    cycle::{
        event::Event,
        state::{FailureAcceptance, Phase},
        verdict::Verdict,
    },
    error::format_error_chain,
    health::HealthReport,
    lock::{
        author::Author,
        change::{SemaphoreAdminOp, SemaphoreChange},
    },
    packages::plan::PlanId,
};
use lockkeeper_lock::LockStoreError;
use lockkeeper_workloads::excuse::{WorkloadNotMissingError, find_missing_by_user_input};
use tokio::sync::mpsc::UnboundedSender;
use zbus::Connection;

use super::{
    in_service::look_at_services,
    input::{DriverInput, read_clocks},
    snapshot::AgentSnapshot,
};

/// Why `rebootctl accept` failed. Print it with `format_error_chain`.
#[derive(Debug, thiserror::Error)]
pub(super) enum AcceptFailuresError {
    #[error("there is nothing to accept: {}", .0.text)]
    NothingToAccept(Box<Verdict>),
    #[error(transparent)]
    Executor(#[from] zbus::Error),
    #[error("{0}")]
    Unknown(String),
    #[error(transparent)]
    InvalidResponse(#[from] serde_json::Error),
    #[error(transparent)]
    UnknownName(#[from] WorkloadNotMissingError),
    #[error(
        "accepted, but a halt may remain (run `rebootctl resume` when the lock can be read again)"
    )]
    HaltsUnknown(#[source] LockStoreError),
    #[error(
        "accepted, but group {group} is still halted: {} (run `rebootctl resume` to lift the halt)",
        format_error_chain(.error)
    )]
    StillHalted { group: String, error: LockStoreError },
}

/// Runs a health check, and tells the executor to stop counting the workloads named in `request` as
/// failures. Also returns the event that ends the cycle, if the request names no workloads or no
/// others are missing.
pub async fn accept_workload_failures(
    (bus, inputs): (&Connection, &UnboundedSender<DriverInput>),
    snapshot: &AgentSnapshot,
    by: String,
    request: AcceptFailuresRequest,
) -> Result<(Option<Event>, AcceptedFailuresDoc), AcceptFailuresError> {
    let (Phase::Verifying { job, .. } | Phase::Failed { job, .. }) = &snapshot.state.phase else {
        let doc = accept_between_cycles((bus, inputs), snapshot, &request.names).await?;
        let _ = inputs.send(DriverInput::Event(Event::LossesAccepted(
            doc.accepted.iter().cloned().collect(),
        )));
        return Ok((None, doc));
    };
    let plan = job.plan.as_ref().map_or("", PlanId::as_str);
    let is_failed = matches!(snapshot.state.phase, Phase::Failed { .. });
    let executor = ExecutorProxy::new(bus).await?;
    let response = executor.verify_health_and_versions(plan, is_failed).await?;
    let HealthReport { failing, mut missing, awaited, .. } = response.parse()?;
    let mut accepted: Vec<String> = failing.into_iter().map(String::from).collect();
    accepted.extend(
        awaited.into_iter().filter(|workload| workload.required).map(|workload| workload.text),
    );
    if !request.names.is_empty() {
        let mut names = Vec::new();
        for typed_name in &request.names {
            names.extend(find_missing_by_user_input(&missing, typed_name)?);
        }
        executor.excuse_workloads(names.clone()).await?;
        executor.accept_faults(names.clone()).await?;
        accepted = names.into_iter().map(str::to_owned).collect();
        missing.retain(|name| !accepted.contains(name));
        if !missing.is_empty() {
            return Ok((
                None,
                AcceptedFailuresDoc { accepted, missing, ..AcceptedFailuresDoc::default() },
            ));
        }
    }
    executor.accept_faults(missing.iter().map(String::as_str).collect()).await?;
    let AcceptFailuresRequest { why, allow, .. } = request;
    let failures = accepted.clone();
    let event =
        Event::Accept(FailureAcceptance { by, why, at: read_clocks().wall, failures, allow });
    Ok((Some(event), AcceptedFailuresDoc { accepted, ..AcceptedFailuresDoc::default() }))
}

/// Accepts the faults that keep the machine out of service: those that are `typed`, or else all.
async fn accept_between_cycles(
    (bus, inputs): (&Connection, &UnboundedSender<DriverInput>),
    snapshot: &AgentSnapshot,
    typed: &[String],
) -> Result<AcceptedFailuresDoc, AcceptFailuresError> {
    let look = async || {
        look_at_services((bus, inputs), snapshot.settings.watches_service(), None)
            .await
            .map_err(AcceptFailuresError::Unknown)
    };
    let is_idle = snapshot.state.phase.job_holding_slot().is_none();
    let failing = if is_idle { Vec::from_iter(look().await?.failing) } else { Vec::new() };
    if failing.is_empty() {
        return Err(AcceptFailuresError::NothingToAccept(Box::new(
            snapshot.explanation.verdict.clone(),
        )));
    }
    let mut names: Vec<&str> =
        failing.iter().filter(|_| typed.is_empty()).map(String::as_str).collect();
    for name in typed {
        names.extend(find_missing_by_user_input(&failing, name)?);
    }
    ExecutorProxy::new(bus).await?.accept_faults(names.clone()).await?;
    let accepted = names.into_iter().map(str::to_owned).collect();
    Ok(AcceptedFailuresDoc {
        accepted,
        missing: Vec::from_iter(look().await?.failing),
        resumed: Vec::new(),
        was_idle: true,
    })
}

/// Lifts the halts that this machine has set. Returns the groups that have no other halt and
/// therefore resume.
pub async fn lift_own_halts(snapshot: &AgentSnapshot) -> Result<Vec<String>, AcceptFailuresError> {
    let views = snapshot.store.view_groups(&snapshot.settings.lock.groups).await;
    let views = views.map_err(AcceptFailuresError::HaltsUnknown)?;
    let halted_groups = views.iter().filter(|(_, view)| {
        view.slots.halts().any(|halt| halt.by.client() == Some(&snapshot.name))
    });
    let mut resumed = Vec::new();
    for (group, _) in halted_groups {
        let reason = "this machine's state was accepted".to_owned();
        let change = SemaphoreChange {
            op: SemaphoreAdminOp::Resume,
            by: Author::Client(snapshot.name.clone()),
            reason: reason.into(),
        };
        let after = snapshot.store.apply_semaphore_change(group, &change).await;
        let after = after
            .map_err(|error| AcceptFailuresError::StillHalted { group: group.clone(), error })?;
        resumed.extend(after.slots.halt.is_none().then(|| group.clone()));
    }
    Ok(resumed)
}
