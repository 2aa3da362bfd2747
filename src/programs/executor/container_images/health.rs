//! Adds the state of the containers that have just been updated to a health report.

use std::time::Duration;

use lockkeeper_containers::{self as containers, EngineClient};
use lockkeeper_core::{health::HealthReport, packages::version::NamedVersion, reason::Reason};
use lockkeeper_host::{clock, error_quote};
use lockkeeper_inspect::container_ports::judge_ports;
use lockkeeper_workloads::{
    container::{Container, ContainerEngine},
    container_images::{
        journal::{StartedUpdate, UpdateStep},
        judge::{ContainerFailure, UpdateHealth},
    },
    late_failures::{AUTOMATIC_ROLLBACK_PERIOD, describe_crash},
    stop_reason::WorkloadEventKind,
};

use super::journal::{edit_image_journal, read_image_journal};
use crate::{
    changes::{
        store::ConfirmedChange,
        updater::{Failure, Failures, LikelyCause},
    },
    context::ExecutorContext,
    error::WorkloadError,
    workloads::record_file,
};

/// How many times `verify.timeout` a container without a health check has to open its ports.
const TIMEOUTS_TO_OPEN_PORTS: u32 = 3;

/// Checks the containers of the cycle's update, if it has one. Once the update `has_failed`, they may
/// have any image, so that an administrator can repair them.
pub(crate) async fn check_updated_containers(
    context: &ExecutorContext,
    report: &mut HealthReport,
    has_failed: bool,
) -> Result<(), WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(()) };
    let Some(mut started) = read_image_journal(context)?.started_after(record.taken).cloned()
    else {
        return Ok(());
    };
    let label = |name: &str| started.engine.workload_name(name);
    // `rebootctl accept` adds names to those that were failing already.
    started.containers.retain(|container| {
        !(record.failing.contains(&label(&container.name)) || (has_failed && container.is_one_shot))
    });
    // An engine that does not answer has been reported, and is not the fault of an image.
    let Ok(Some(client)) = containers::connect_engine(started.engine, &context.systemd).await
    else {
        return Ok(());
    };
    let observed = inspect(&client, &started).await?;
    let UpdateHealth { mut failures, mut is_healthy } =
        started.judge(&observed, !has_failed, clock::wall_clock_now());
    let limit = context.current_verify_settings().timeout * TIMEOUTS_TO_OPEN_PORTS;
    for expected in &started.containers {
        let container = observed.iter().find(|now| now.name == expected.name);
        let Some(closed) = container.and_then(|now| judge_ports(expected, now, limit)) else {
            continue;
        };
        is_healthy = false;
        match closed {
            Ok(starting) => report.awaited.push(starting),
            Err(failure) => failures.push(failure),
        }
    }
    let mut names = Vec::new();
    for failure in failures.iter().rev() {
        let name = label(&failure.name);
        report.failing.retain(|text| !text.starts_with(&name));
        report.failing.insert(0, describe_failure(&client, failure).await.into());
        report.missing.extend(Some(name).filter(|name| !report.missing.contains(name)));
    }
    // The check of all workloads also finds containers that were restarted between two polls.
    for own in started
        .containers
        .iter()
        .filter(|container| report.missing.contains(&label(&container.name)))
    {
        names.push(label(&own.name));
        if failures.iter().all(|failure| failure.name != own.name) {
            failures.push(ContainerFailure {
                name: own.name.clone(),
                text: String::new(),
                is_cause: true,
            });
        }
    }
    report.conclusive = context.keeps_failing(&names).await;
    report.updated_containers_healthy = is_healthy && failures.is_empty();
    if !has_failed && !report.is_healthy() {
        report.suspects = started.suspects(&failures);
        note_suspects(context, &report.suspects)?;
    }
    report.can_undo_more = started.step == UpdateStep::RolledBack && !started.staying.is_empty();
    Ok(())
}

pub(super) fn note_suspects(
    context: &ExecutorContext,
    suspects: &[NamedVersion],
) -> Result<(), WorkloadError> {
    edit_image_journal(context, |journal| {
        journal.started.iter_mut().for_each(|started| started.suspect_only(suspects));
    })
}

pub(super) async fn judge(
    client: &EngineClient,
    started: &StartedUpdate,
    checks_images: bool,
) -> Result<UpdateHealth, WorkloadError> {
    Ok(started.judge(&inspect(client, started).await?, checks_images, clock::wall_clock_now()))
}

async fn inspect(
    client: &EngineClient,
    started: &StartedUpdate,
) -> Result<Vec<Container>, WorkloadError> {
    let names: Vec<&str> =
        started.containers.iter().map(|container| container.name.as_str()).collect();
    Ok(client.inspect_named_containers(&names).await?)
}

/// Describes a failure, with the error that the container has printed.
pub(super) async fn describe_failure(client: &EngineClient, failure: &ContainerFailure) -> String {
    let ContainerFailure { name, text, .. } = failure;
    let output = client.last_output(name, error_quote::ERROR_SEARCH_TAIL_LINES).await;
    let error = error_quote::extract_error_from_output(&output.lines().collect::<Vec<_>>());
    Reason::from(format!("{} {text}", client.engine().workload_name(name))).quoting(&error).into()
}

/// Returns the containers that have failed with the images of a `confirmed` update.
pub(super) async fn find_crashes(
    context: &ExecutorContext,
    ConfirmedChange { change, at, failing, .. }: &ConfirmedChange,
) -> Result<Failures, WorkloadError> {
    let (now, mut found) = (clock::wall_clock_now(), Failures::new());
    let booted = now.checked_sub(Duration::from_millis(clock::monotonic_now().0)).unwrap_or(now);
    let own: Vec<_> = change
        .items
        .iter()
        .flat_map(|item| &item.restarts)
        .filter_map(|name| ContainerEngine::parse_workload_name(name))
        .collect();
    let has_podman = own.iter().any(|(engine, _)| *engine == ContainerEngine::Podman);
    let clients = containers::connect_busy_engines(&context.systemd, has_podman).await?;
    // To stop an engine ends no failure. A person has done that, so a person decides on the rollback.
    for (engine, name) in
        own.iter().filter(|(engine, _)| clients.iter().all(|client| client.engine() != *engine))
    {
        let name = engine.workload_name(name);
        if failing.contains(&name) {
            let text = format!("{name} has failed, and {engine} is not running");
            found.insert(name, Failure { text, cause: LikelyCause::Unknown });
        }
    }
    let names: Vec<&str> = own.iter().map(|(_, name)| *name).collect();
    for client in clients {
        for container in client.inspect_named_containers(&names).await? {
            let name = container.workload_name();
            let is_own =
                change.item_restarting(&name).is_some_and(|item| item.new == container.image_id);
            let Some(text) =
                describe_crash(&container, failing.contains(&name), (*at, booted, now))
                    .filter(|_| is_own)
            else {
                continue;
            };
            let events = client.container_events(*at, now).await;
            let mut own = events
                .iter()
                .filter(|event| event.name == name)
                .map(|event| event.kind == WorkloadEventKind::Stopped);
            if !container.is_started() && own.clone().next_back() == Some(true) {
                continue;
            }
            let is_untouched = container.created <= Some(*at) && !own.any(|is_stop| is_stop);
            let failed_at = container.finished.filter(|_| !container.running).unwrap_or(now);
            let is_soon = failed_at.duration_since(*at) <= AUTOMATIC_ROLLBACK_PERIOD;
            let failure = ContainerFailure { name: container.name, text, is_cause: true };
            found.insert(
                name,
                Failure {
                    text: describe_failure(&client, &failure).await,
                    cause: if is_untouched && is_soon {
                        LikelyCause::Update
                    } else {
                        LikelyCause::Unknown
                    },
                },
            );
        }
    }
    Ok(found)
}
