//! Plans an update or a rollback again just before it begins, from the containers as they are then.

use lockkeeper_containers as containers;
use lockkeeper_containers::EngineClient;
use lockkeeper_core::{
    change::{Change, ChangeItem},
    error::format_error_chain,
    image_name::{is_same_image_reference, short_image_id},
};
use lockkeeper_inspect::container_ports::open_published_ports;
use lockkeeper_workloads::{
    container::Container,
    container_images::{
        compose::ComposeProject,
        groups::{ContainerGroup, GroupKind},
        journal::{ExpectedContainer, RecreateMethod, StartedUpdate, UpdateStep},
        plan::GroupPlan,
    },
};

use super::{
    journal::read_image_journal,
    survey::{EnginePlans, Survey},
};
use crate::{
    changes::{store::ChangeStore, updater::UndoCause},
    context::ExecutorContext,
    error::{AnyError, WorkloadError},
    workloads::record_file,
};

/// Returns how `wanted` is installed, or why it is refused.
pub(super) async fn plan_update(
    context: &ExecutorContext,
    wanted: &Change,
) -> Result<Result<StartedUpdate, String>, WorkloadError> {
    let Some(rules) = context.image_settings() else {
        return Ok(Err("the configuration cannot be read".to_owned()));
    };
    let survey = Survey::take(context, &rules).await?;
    for client in containers::connect_active_engines(&context.systemd).await? {
        survey.check_projects(&client, Some(&wanted.name)).await?;
        let found = survey.plan(&client).await?;
        let Some(plan) = found.plans.iter().find(|plan| plan.group.name() == wanted.name) else {
            continue;
        };
        let first = plan.find_prerequisite(&found.plans);
        let first = first.map(|first| {
            format!("{} uses the same image, and has to go first", first.group.name())
        });
        if let Some(why) = plan.refusal().map(str::to_owned).or(first) {
            return Ok(Err(why));
        }
        let Some(update) = plan.ready().filter(|ready| ready.is_same_as(wanted)) else { continue };
        let started = describe_update(context, &client, (&plan.group, update), &found).await;
        return Ok(started.map_err(|error| format_error_chain(&*error)));
    }
    Ok(Err("its containers or images have changed since the last check".to_owned()))
}

async fn describe_update(
    context: &ExecutorContext,
    client: &EngineClient,
    (group, update): (&ContainerGroup, &Change),
    found: &EnginePlans,
) -> Result<StartedUpdate, AnyError> {
    // The new container could not start, and the old one would be gone.
    if let Some(source) = containers::real_sources::find_hanging_source(&group.containers).await {
        return Err(format!("the file system of {} does not answer", source.display()).into());
    }
    let method = match &group.kind {
        GroupKind::Units(units) => RecreateMethod::Units(units.clone()),
        GroupKind::Standalone => {
            RecreateMethod::Standalone(client.check_replaceable(&group.containers[0]).await?)
        }
        GroupKind::Project(name) => {
            let mut journal = read_image_journal(context)?;
            let check = journal.projects.remove(name).and_then(|checks| checks.last_passed);
            let check = check.ok_or("its files have not been checked")?;
            RecreateMethod::Compose(ComposeProject::new(&group.containers, &check), check.files)
        }
    };
    let project =
        if let RecreateMethod::Compose(project, _) = &method { Some(project) } else { None };
    // A job that has failed before the update runs again, but is not held against it.
    let is_started = |container: &&Container| {
        project.is_none_or(|project| {
            project.starts(container) && (container.is_started() || container.exit_code == 0)
        })
    };
    let expected = |container: &Container| ExpectedContainer {
        name: container.name.clone(),
        reference: container.image.clone(),
        is_one_shot: !container.is_started(),
        is_unproven: project.is_some_and(|project| !project.starts_in_a_rollback(container)),
        open_ports: open_published_ports(container).unwrap_or_default(),
    };
    let is_shared = |image: &&ChangeItem| {
        let others = found.plans.iter().filter(|other| other.group != *group);
        !matches!(method, RecreateMethod::Units(_))
            && others
                .flat_map(|other| other.group.users_of(&image.name))
                .any(|container| container.image_id == image.new)
    };
    Ok(StartedUpdate {
        update: update.clone(),
        engine: group.engine,
        containers: group.containers.iter().filter(is_started).map(expected).collect(),
        shared_references: update
            .items
            .iter()
            .filter(is_shared)
            .map(|image| image.name.clone())
            .collect(),
        method,
        step: UpdateStep::Installing,
        was_confirmed: false,
        staying: Vec::new(),
    })
}

/// Returns how `change` is rolled back, or why it cannot be. Only with `has_retag_lock` is its
/// project checked again.
pub(super) async fn plan_rollback(
    context: &ExecutorContext,
    change: &Change,
    cause: UndoCause,
    has_retag_lock: bool,
) -> Result<Result<StartedUpdate, String>, WorkloadError> {
    let (record, journal) =
        (record_file::load_workload_record(context)?, read_image_journal(context)?);
    let is_own = |started: &&StartedUpdate| started.update.id == change.id;
    let begun = record.and_then(|record| journal.started_after(record.taken)).filter(is_own);
    let kept = ChangeStore::kept(context)?
        .into_iter()
        .filter(|confirmed| confirmed.change.id == change.id && cause == UndoCause::Failure);
    let suspects: Vec<_> = kept
        .flat_map(|confirmed| confirmed.failing)
        .filter_map(|name| change.item_restarting(&name))
        .map(ChangeItem::suspect)
        .collect();
    let confirmed = |mut started: StartedUpdate| {
        started.suspect_only(&suspects);
        StartedUpdate { was_confirmed: true, ..started }
    };
    let started = match (begun, journal.confirmed.get(&change.name).filter(is_own)) {
        (Some(begun), _) => begun.clone(),
        (None, Some(of_units)) => confirmed(of_units.clone()),
        (None, None) => match describe_confirmed_update(context, change, has_retag_lock).await? {
            Ok(started) => confirmed(started),
            refusal => return Ok(refusal),
        },
    };
    let client = containers::connect_engine(started.engine, &context.systemd).await?;
    let client = client.ok_or(WorkloadError::EngineStopped(started.engine))?;
    for ChangeItem { name, old, .. } in &change.items {
        if client.inspect_image(old).await?.is_none() {
            return Ok(Err(format!("the previous image of {name} is gone")));
        }
    }
    Ok(Ok(started))
}

async fn describe_confirmed_update(
    context: &ExecutorContext,
    change: &Change,
    has_retag_lock: bool,
) -> Result<Result<StartedUpdate, String>, WorkloadError> {
    let Some(rules) = context.image_settings() else {
        return Ok(Err("the configuration cannot be read".to_owned()));
    };
    let mut survey = Survey::take(context, &rules).await?;
    survey.mending.extend(change.items.iter().flat_map(|item| item.restarts.clone()));
    for client in containers::connect_active_engines(&context.systemd).await? {
        if has_retag_lock {
            survey.check_projects(&client, Some(&change.name)).await?;
        }
        let found = survey.plan(&client).await?;
        let Some(GroupPlan { group, .. }) =
            found.plans.iter().find(|plan| plan.group.name() == change.name)
        else {
            continue;
        };
        let is_replaced = |item: &&ChangeItem| {
            !group.users_of(&item.name).any(|container| container.image_id == item.new)
        };
        let would_change = |container: &&Container| {
            !container.id.is_empty()
                && change
                    .items
                    .iter()
                    .all(|item| !is_same_image_reference(&item.name, &container.image))
                && found.references[&container.image].tagged.as_ref() != Some(&container.image_id)
        };
        return Ok(if let Some(item) = change.items.iter().find(is_replaced) {
            Err(format!("{} no longer has that image of {}", change.name, item.name))
        } else if let Some(own) = group.containers.iter().find(would_change) {
            Err(format!(
                "{} would get another image too, because its tag has moved: run `docker tag {} {}`",
                own.name,
                short_image_id(&own.image_id),
                own.image
            ))
        } else if let Some(obstacle) = &group.obstacle {
            Err(format!("{}: {}", change.name, obstacle.why))
        } else {
            let started = describe_update(context, &client, (group, change), &found).await;
            started.map_err(|error| format_error_chain(&*error))
        });
    }
    Ok(Err(format!("no container of {} runs: start it first", change.name)))
}
