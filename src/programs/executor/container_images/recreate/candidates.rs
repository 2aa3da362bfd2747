//! Determines which containers of an image tag can be recreated, whether by their systemd unit or
//! by Compose, and why the others cannot.

use lockkeeper_containers::{EngineClient, compose};
use lockkeeper_core::{error::format_error_chain, packages::version::NamedVersion};
use lockkeeper_packages::quarantine::load_quarantine;
use lockkeeper_systemd::SystemdError;
use lockkeeper_workloads::{
    container::ContainerEngine,
    container_images::{
        pull::{ContainerImageUsage, RecreateDecision, short_image_id},
        recreate::{ContainerRecreateMethod, ContainerRecreateObstacle, find_recreate_obstacle},
        related_services::{find_foreground_compose_unit, find_unverified_service_using_image},
    },
    record::{RecordedContainer, Units, WorkloadRecord},
};
use tokio::sync::OnceCell;

use super::{ExecutorContext, WorkloadError, journal::read_recreate_journal};

/// The reason why a container cannot be recreated from a newer image.
#[derive(Debug, thiserror::Error)]
pub(super) enum ContainerRecreateBlocker {
    #[error("it is ignored by the configuration, or has only just been started")]
    Unrecorded,
    #[error("{0} uses the same image and would switch to the new one without a health check")]
    SharedImage(String),
    #[error("{}", .0.why)]
    Obstacle(ContainerRecreateObstacle),
    #[error("its labels do not show how it was created")]
    Unlabelled,
    #[error("{0} runs its Compose project in the foreground")]
    ForegroundProject(String),
    #[error("{}", format_error_chain(.0))]
    Compose(compose::ComposeError),
}

/// Returns how to recreate each container that does not run the image `newest`, or why that is
/// impossible. If repointing the tag would make any workload use the new image unverified at its
/// next start, no container is recreated.
pub(super) async fn find_containers_to_recreate(
    scope: &EngineRecreateContext<'_>,
    named: &ContainerImageUsage,
    newest: &str,
) -> Result<Vec<(String, Result<ContainerRecreateMethod, ContainerRecreateBlocker>)>, WorkloadError>
{
    let behind = named.outdated_containers(newest);
    if behind.is_empty() {
        return Ok(Vec::new());
    }
    let EngineRecreateContext { client, record, images_in_use: all, .. } = scope;
    let services = scope.systemd_services().await?;
    // A container that spells the same image reference differently would also get the new image.
    let (mut found, mut unverified_user) =
        (Vec::new(), named.container_with_other_spelling(all).map(str::to_owned));
    for name in behind {
        let mut recorded = record.containers.iter();
        let recorded = recorded.find(|c| c.engine == client.engine() && c.name == name);
        let maker = if let Some(recorded) = recorded {
            choose_recreate_method(scope, services, recorded, &mut unverified_user).await?
        } else {
            // An unrecorded container would get the new image at its next start, without a health
            // check.
            unverified_user = Some(name.clone());
            Err(ContainerRecreateBlocker::Unrecorded)
        };
        found.push((name, maker));
    }
    let known = recreating_or_other_engine_units(&found, record, client.engine());
    let bystander =
        find_unverified_service_using_image(services, &named.reference, &known).map(str::to_owned);
    let unverified_user = unverified_user.or(bystander);
    if let Some(unverified_user) = unverified_user {
        for (_, maker) in found.iter_mut().filter(|(_, maker)| maker.is_ok()) {
            *maker = Err(ContainerRecreateBlocker::SharedImage(unverified_user.clone()));
        }
    }
    Ok(found)
}

/// Returns the units that will recreate containers, and the units of containers on other engines.
fn recreating_or_other_engine_units<'a>(
    found: &'a [(String, Result<ContainerRecreateMethod, ContainerRecreateBlocker>)],
    record: &'a WorkloadRecord,
    engine: ContainerEngine,
) -> Vec<&'a str> {
    let makers = found.iter().filter_map(|(_, maker)| match maker {
        Ok(ContainerRecreateMethod::Unit(unit)) => Some(unit.as_str()),
        _ => None,
    });
    let others = record.containers.iter().filter(|own| own.engine != engine);
    makers.chain(others.filter_map(|own| own.unit.as_deref())).collect()
}

/// The data needed to decide which containers of one engine can be recreated, shared by all its
/// image tags.
pub(crate) struct EngineRecreateContext<'a> {
    context: &'a ExecutorContext,
    client: &'a EngineClient,
    record: &'a WorkloadRecord,
    images_in_use: &'a [ContainerImageUsage],
    /// The services that systemd has loaded. Fetched lazily, because each service costs a D-Bus
    /// query.
    services: OnceCell<Units>,
}

impl<'a> EngineRecreateContext<'a> {
    /// `all` lists the image references that the engine's running containers use.
    #[must_use]
    pub fn new(
        context: &'a ExecutorContext,
        client: &'a EngineClient,
        record: &'a WorkloadRecord,
        images_in_use: &'a [ContainerImageUsage],
    ) -> Self {
        Self { context, client, record, images_in_use, services: OnceCell::new() }
    }

    async fn systemd_services(&self) -> Result<&Units, SystemdError> {
        self.services.get_or_try_init(|| self.context.systemd.loaded_services()).await
    }
}

async fn choose_recreate_method(
    scope: &EngineRecreateContext<'_>,
    services: &Units,
    container: &RecordedContainer,
    unverified_user: &mut Option<String>,
) -> Result<Result<ContainerRecreateMethod, ContainerRecreateBlocker>, WorkloadError> {
    let EngineRecreateContext { context, client, record, .. } = scope;
    let unit = match &container.unit {
        Some(name) => context.systemd.read_units(std::slice::from_ref(name)).await?.remove(name),
        None => None,
    };
    if let Some(obstacle) =
        find_recreate_obstacle(container, record, unit.as_ref(), &context.services.never)
    {
        if obstacle.follows_reference {
            *unverified_user = Some(container.name.clone());
        }
        return Ok(Err(ContainerRecreateBlocker::Obstacle(obstacle)));
    }
    if let Some(unit) = &container.unit {
        return Ok(Ok(ContainerRecreateMethod::Unit(unit.clone())));
    }
    let is_same_service = |c: &&RecordedContainer| {
        let place = |c: &RecordedContainer| {
            c.compose.as_ref().map(|place| (place.project.clone(), place.service.clone()))
        };
        c.engine == container.engine && place(c) == place(container)
    };
    let scale = record.containers.iter().filter(is_same_service).count();
    let Some(service) = client.compose_service(&container.name, scale).await? else {
        return Ok(Err(ContainerRecreateBlocker::Unlabelled));
    };
    if let Some(holder) = find_foreground_compose_unit(services, &service) {
        *unverified_user = Some(container.name.clone());
        return Ok(Err(ContainerRecreateBlocker::ForegroundProject(holder.to_owned())));
    }
    let same =
        compose::verify_compose_config_unchanged(context.systemd.bus(), client, &service).await;
    Ok(same
        .map(|()| ContainerRecreateMethod::Compose(service))
        .map_err(ContainerRecreateBlocker::Compose))
}

/// Reports for each container that does not run the image `newest` whether the next cycle will
/// recreate it, or why not.
pub(crate) async fn predict_container_recreation(
    scope: &EngineRecreateContext<'_>,
    named: &ContainerImageUsage,
    newest: &str,
) -> Result<Vec<(String, RecreateDecision)>, WorkloadError> {
    let journal = read_recreate_journal(scope.context)?;
    let denied = journal.image_denial_reason(scope.client.engine(), &named.reference, newest);
    let id = short_image_id(newest);
    let denied = denied.map(|why| {
        format!("it failed on this machine ({why}; run `rebootctl allow {id}` to try it again)")
    });
    let quarantine = load_quarantine(&scope.context.layout)?;
    let quarantined = quarantine.keep_back_reason(&NamedVersion::new(&named.reference, newest));
    let denied = denied.or(quarantined.map(|why| why.text));
    let found = find_containers_to_recreate(scope, named, newest).await?;
    let fate = |maker: Result<ContainerRecreateMethod, ContainerRecreateBlocker>| match (
        maker,
        denied.clone(),
    ) {
        (Err(why), _) => RecreateDecision::Blocked(why.to_string()),
        (Ok(_), Some(why)) => RecreateDecision::Blocked(why),
        (Ok(_), None) => RecreateDecision::NextCycle,
    };
    Ok(found.into_iter().map(|(name, maker)| (name, fate(maker))).collect())
}
