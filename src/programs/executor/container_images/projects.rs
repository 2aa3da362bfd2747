//! Keeps Compose's model of each project, which also knows the services that have no container.

use std::collections::{BTreeMap, HashMap};

pub use lockkeeper_containers::reader::{READER_SUBCOMMAND, main as read_files};
use lockkeeper_containers::{
    self as containers, EngineClient, compose::Compose, compose_approval::Approvals, reader::Reader,
};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_systemd::restore_policies::restore_policy_from_labels;
use lockkeeper_workloads::{
    container::{Container, ContainerEngine, PullRule},
    container_images::{
        approval::{ApprovalAnswer, ApprovalOutcome},
        compose::ProjectChecks,
        compose_model::digest_model,
        groups::{ContainerGroup, GroupKind},
        journal::ContainerUpdateJournal,
    },
};

use super::journal::{edit_image_journal, read_image_journal};
use crate::{
    context::ExecutorContext,
    error::{AnyError, WorkloadError},
};

/// The subcommand by which `rebootctl allow DIRECTORY` runs [`approve_projects`].
pub const APPROVE_SUBCOMMAND: &str = "approve-project";

pub(super) fn compose<'a>(context: &'a ExecutorContext, client: &'a EngineClient) -> Compose<'a> {
    let approvals = Approvals::in_state_dir(context.layout.state_dir());
    Compose {
        reader: reader(context),
        reads_as: None,
        client,
        approvals,
        unit_prefix: "lockkeeper-compose",
    }
}

pub(super) fn reader(context: &ExecutorContext) -> Reader<'_> {
    Reader {
        bus: context.systemd.bus(),
        executor: context.executor_binary_path().unwrap_or_default(),
    }
}

/// Lists an engine's containers, each with the files of its project.
pub(super) async fn list_containers(
    context: &ExecutorContext,
    client: &EngineClient,
) -> Result<Vec<Container>, WorkloadError> {
    let mut all = client.list_containers().await?;
    compose(context, client).approvals.restore_sources(&mut all)?;
    Ok(all)
}

/// Has Compose compare the project `name` with its files, and stores the result.
pub(super) async fn check_project(
    context: &ExecutorContext,
    client: &EngineClient,
    name: &str,
    containers: &[Container],
) -> Result<(), WorkloadError> {
    let last_passed =
        read_image_journal(context)?.projects.remove(name).and_then(|last| last.last_passed);
    let last = last_passed.clone().unwrap_or_default();
    let checks = match compose(context, client).check_project(containers, &last).await {
        Ok(check) => ProjectChecks { last_passed: Some(check), problem: None },
        Err(error) => ProjectChecks { last_passed, problem: Some(format_error_chain(&error)) },
    };
    edit_image_journal(context, |journal| drop(journal.projects.insert(name.to_owned(), checks)))
}

/// Adds to a project what its last check knows: its pruned services, and which images are pulled.
pub(super) async fn complete_project(
    journal: &ContainerUpdateJournal,
    client: &EngineClient,
    group: &mut ContainerGroup,
) -> Result<(), WorkloadError> {
    let (GroupKind::Project(name), ContainerEngine::Docker) = (&group.kind, group.engine) else {
        return Ok(());
    };
    let Some(check) = journal.projects.get(name).and_then(|project| project.last_passed.as_ref())
    else {
        return Ok(());
    };
    check.complete(&mut group.containers);
    for own in &mut group.containers {
        if own.pull_rule == PullRule::IfPublished
            && journal.last_pull(own.engine, &own.image).is_some()
        {
            own.pull_rule = PullRule::Always;
        }
        let Some(service) = own.compose.as_ref().filter(|_| own.id.is_empty()) else { continue };
        let labels: HashMap<_, _> =
            check.services[&service.service].labels.clone().into_iter().collect();
        own.restore_policy = restore_policy_from_labels(&own.workload_name(), &labels);
        if own.image_id.is_empty() {
            own.image_id = client.inspect_image(&own.image).await?.map_or_default(|image| image.id);
        }
    }
    Ok(())
}

/// Approves the projects in `directory`, if their containers confirm their models, or these have the digest `confirmed`.
///
/// Root calls this in a process of its own. As a D-Bus method, it would let the agent make a user root.
pub async fn approve_projects(
    context: &ExecutorContext,
    directory: &str,
    confirmed: Option<&str>,
) -> Result<ApprovalAnswer, AnyError> {
    let client = containers::connect_engine(ContainerEngine::Docker, &context.systemd).await?;
    let client = client.ok_or(WorkloadError::EngineStopped(ContainerEngine::Docker))?;
    let wanted =
        std::fs::canonicalize(directory).map_err(|error| format!("{directory}: {error}"))?;
    let mut projects = BTreeMap::<String, Vec<Container>>::new();
    for own in list_containers(context, &client).await? {
        if let Some((labels, origin)) = own.compose.as_ref().zip(own.compose_origin.as_ref())
            && origin.source.directory.canonicalize().is_ok_and(|canonical| canonical == wanted)
        {
            projects.entry(labels.project.clone()).or_default().push(own);
        }
    }
    let compose = Compose { unit_prefix: "lockkeeper-approve", ..compose(context, &client) };
    let (_lock, mut reviews) = (compose.approvals.lock_drafts()?, Vec::new());
    for containers in projects.values().filter(|all| all.iter().any(Container::is_started)) {
        reviews.push(compose.review_project(containers).await?);
    }
    if reviews.is_empty() {
        return Err(format!(
            "no running Compose project was started in {directory}: name the directory of one"
        )
        .into());
    }
    let shown = reviews.iter().map(|review| review.shown.as_str()).collect();
    let digest = digest_model(&reviews.iter().map(|review| review.copy.model.clone()).collect());
    let outcome = if let Some(why) = reviews.iter().find_map(|review| review.difference.as_ref()) {
        ApprovalOutcome::Refused(format!(
            "the containers differ from this ({why}): read its files, and if you trust them, repeat the \
             `up -d` that started it, with all variables in a file"
        ))
    } else if confirmed.is_some_and(|confirmed| confirmed != digest) {
        ApprovalOutcome::Refused(
            "this is not the model that was confirmed: review it again".to_owned(),
        )
    } else if confirmed.is_none() && reviews.iter().any(|review| review.needs_confirmation) {
        ApprovalOutcome::Unconfirmed(digest)
    } else {
        let names = reviews.iter().map(|review| review.name.clone()).collect();
        reviews.into_iter().try_for_each(|review| compose.approvals.store(review))?;
        ApprovalOutcome::Approved(names)
    };
    Ok(ApprovalAnswer { shown, outcome })
}
