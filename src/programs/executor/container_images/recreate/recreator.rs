//! Applies and rolls back container image changes: repoints the tag, recreates the containers, and
//! waits until they are healthy.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_containers::{self as containers, ContainerError, EngineClient, compose};
use lockkeeper_core::{error::format_error_chain, image_name::TaggedImageReference};
use lockkeeper_systemd::SystemdError;
use lockkeeper_workloads::{
    container::{ContainerEngine, ContainerHealth},
    container_images::{
        pull::short_image_id,
        recreate::{
            ContainerImageChange, ContainerRecreateMethod, ContainerToRecreate,
            ContainerUpdateJournal, ImageChangeStep,
        },
        rollback::{self, ContainerRollbackAction, ContainerRollbackObservation},
    },
    record::{Container, WorkloadRecord},
};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{ExecutorContext, WorkloadError, journal::write_recreate_journal, record_file};

/// The way in which a recreated container has failed. Each variant holds the container's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecreatedContainerFailure {
    #[error("{0} is gone")]
    Gone(String),
    #[error("{0} was replaced by a new container")]
    Replaced(String),
    #[error("{0} was restarted by its engine")]
    Restarted(String),
    #[error("{0} is not running")]
    Stopped(String),
    #[error("{0} is unhealthy")]
    Unhealthy(String),
}

/// The local repository in which previous images are tagged, so that a prune does not delete the
/// image needed for a rollback.
const PREVIOUS_IMAGES_REPOSITORY: &str = "localhost/lockkeeper/before";
/// The time budget for all image changes of a cycle. No further change starts once it is used up.
const TOTAL_RECREATE_TIMEOUT: Duration = Duration::from_secs(1200);
/// How long a container's unit may take to stop and start again.
const UNIT_RESTART_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a recreated container may take to start running.
const CONTAINER_START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a container without its own health timeout may take to become healthy.
const DEFAULT_HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a container without a health check must keep running to count as healthy.
const MIN_HEALTHY_CONTAINER_UPTIME: Duration = Duration::from_secs(3);
const CONTAINER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Applies and rolls back the container image changes of one cycle, and keeps their journal up to
/// date.
pub(super) struct ContainerRecreator<'a> {
    pub(super) journal: ContainerUpdateJournal,
    context: &'a ExecutorContext,
    record: &'a WorkloadRecord,
    clients: BTreeMap<ContainerEngine, EngineClient>,
}

impl<'a> ContainerRecreator<'a> {
    pub(super) async fn new(
        context: &'a ExecutorContext,
        record: &'a WorkloadRecord,
        journal: ContainerUpdateJournal,
    ) -> Result<Self, WorkloadError> {
        let mut clients = BTreeMap::new();
        if !journal.changes.is_empty() || !journal.pulled.is_empty() {
            let all = containers::connect_active_engines(&context.systemd).await?;
            clients.extend(all.into_iter().map(|client| (client.engine(), client)));
        }
        Ok(Self { journal, context, record, clients })
    }

    pub(super) fn save_journal(&self) -> Result<(), WorkloadError> {
        write_recreate_journal(self.context, &self.journal)
    }

    /// Applies all planned image changes and returns the containers that were recreated.
    pub(super) async fn apply_all_changes(&mut self) -> Result<Vec<String>, WorkloadError> {
        let deadline = Instant::now() + TOTAL_RECREATE_TIMEOUT;
        let mut recreated = Vec::new();
        for index in 0..self.journal.changes.len() {
            if self.journal.changes[index].step != ImageChangeStep::Planned {
                continue;
            }
            if Instant::now() >= deadline {
                warn!(
                    "out of time for container image updates: the rest will follow in the next cycle"
                );
                break;
            }
            match self.check_compose_unchanged(index).await {
                Ok(()) => recreated.extend(self.apply_change(index).await?),
                Err(why) => info!("skipping {}: {why}", self.journal.changes[index].reference),
            }
        }
        // Discard the changes that were never started.
        self.drop_planned_changes()?;
        Ok(recreated)
    }

    fn drop_planned_changes(&mut self) -> Result<(), WorkloadError> {
        let before = self.journal.changes.len();
        self.journal.changes.retain(|change| change.step != ImageChangeStep::Planned);
        if self.journal.changes.len() == before { Ok(()) } else { self.save_journal() }
    }

    /// Checks again that Compose would recreate the containers unchanged except for the image.
    /// Compose v1 includes the image in its comparison, so this must run before the tag is
    /// repointed.
    async fn check_compose_unchanged(&self, index: usize) -> Result<(), String> {
        let change = &self.journal.changes[index];
        let client = self.engine_client(change.engine)?;
        for ContainerToRecreate { recreator: maker, .. } in &change.containers {
            if let ContainerRecreateMethod::Compose(service) = maker {
                compose::verify_compose_config_unchanged(
                    self.context.systemd.bus(),
                    client,
                    service,
                )
                .await
                .map_err(|error| format_error_chain(&error))?;
            }
        }
        Ok(())
    }

    async fn apply_change(&mut self, index: usize) -> Result<Vec<String>, WorkloadError> {
        self.journal.changes[index].step = ImageChangeStep::Applying;
        self.save_journal()?;
        let change = self.journal.changes[index].clone();
        let pointed = self.point_tag_at_image(&change, &change.new).await;
        let remade = match pointed {
            Ok(()) => self.recreate_containers_of_change(&change, &change.new).await,
            Err(why) => Err(why),
        };
        match remade {
            Ok(ids) => {
                self.mark_applied(index, ids)?;
                let engine = change.engine;
                let label =
                    |own: &ContainerToRecreate| format!("container {} ({engine})", own.name);
                Ok(change.containers.iter().map(label).collect())
            }
            Err(why) => {
                self.roll_back_change(index, Some(why)).await?;
                Ok(Vec::new())
            }
        }
    }

    fn mark_applied(&mut self, index: usize, ids: Vec<String>) -> Result<(), WorkloadError> {
        self.record_container_ids(&self.journal.changes[index], &ids)?;
        self.journal.changes[index].step = ImageChangeStep::Applied { ids };
        self.save_journal()
    }

    /// Stores the ids of recreated containers in the workload record.
    fn record_container_ids(
        &self,
        change: &ContainerImageChange,
        ids: &[String],
    ) -> Result<(), WorkloadError> {
        let names = change.containers.iter().map(|own| own.name.as_str());
        let known: Vec<(&str, &str)> = names.zip(ids.iter().map(String::as_str)).collect();
        record_file::update_recorded_container_ids(self.context, change.engine, &known)
    }

    /// Rolls an image change back for the reason `why`. If the old image is unhealthy too, `Verify`
    /// detects that, because the containers are in the workload record.
    pub(super) async fn roll_back_change(
        &mut self,
        index: usize,
        why: Option<String>,
    ) -> Result<(), WorkloadError> {
        let change = self.journal.changes[index].clone();
        let (old, new) = (short_image_id(&change.old), short_image_id(&change.new));
        let cause = why.as_deref().unwrap_or("it was interrupted");
        warn!(
            "{} ({}): rolling back from {new} to {old}: {cause}",
            change.reference, change.engine
        );
        self.journal.begin_rollback(index, why.clone());
        self.save_journal()?;
        if let Err(error) = self.point_tag_at_image(&change, &change.old).await {
            // The node counts as unhealthy until the tag points at the old image again.
            warn!("{} ({}): {error}", change.reference, change.engine);
            return Ok(());
        }
        match self.recreate_containers_of_change(&change, &change.old).await {
            Ok(ids) => {
                self.record_container_ids(&change, &ids)?;
                info!("{} ({}) runs image {old} again", change.reference, change.engine);
            }
            Err(error) => {
                warn!("{} ({}): {error}", change.reference, change.engine);
                if !self.all_containers_run_image(&change, &change.old).await {
                    // Leave the rollback pending, so that each health check retries it.
                    return Ok(());
                }
            }
        }
        self.journal.changes[index].step =
            ImageChangeStep::RollbackEnded { why, abandon_reason: None };
        self.save_journal()
    }

    /// Retries an unfinished rollback, unless the tag or its containers have been changed outside
    /// lockkeeper since.
    async fn retry_rollback(
        &mut self,
        index: usize,
        why: Option<String>,
    ) -> Result<(), WorkloadError> {
        let change = &self.journal.changes[index];
        let (reference, engine) = (change.reference.clone(), change.engine);
        let next = match self.inspect_change(change).await {
            Ok(seen) => {
                rollback::next_container_rollback_action(change, self.record, seen.as_ref())
            }
            Err(error) => {
                warn!("{reference} ({engine}): {}", format_error_chain(&error));
                ContainerRollbackAction::Wait
            }
        };
        match next {
            ContainerRollbackAction::Retry => self.roll_back_change(index, why).await,
            ContainerRollbackAction::Wait => Ok(()),
            ContainerRollbackAction::Abandon(left) => {
                warn!("{reference} ({engine}) is left as it is, since {left}");
                self.journal.abandon_rollback(index, left);
                self.save_journal()
            }
        }
    }

    /// Returns the current state of a change's tag, containers and units, or `None` if the
    /// container engine is not running.
    async fn inspect_change(
        &self,
        change: &ContainerImageChange,
    ) -> Result<Option<ContainerRollbackObservation>, WorkloadError> {
        let Some(client) = self.clients.get(&change.engine) else { return Ok(None) };
        let stands_for = client.inspect_image(&change.reference).await?.map(|here| here.id);
        let old_is_here = client.inspect_image(&change.old).await?.is_some();
        let mut containers = Vec::new();
        for ContainerToRecreate { name, .. } in &change.containers {
            // Inspection fails for a container that is just exiting, so treat it as absent.
            let image = client.container_image_id(name).await.unwrap_or_default();
            containers.extend(image.map(|image| (name.clone(), image)));
        }
        let mut units = self.context.systemd.read_units(&change.recreating_units()).await?;
        units.retain(|_, unit| unit.load != "loaded");
        let not_loaded = units.into_keys().collect();
        Ok(Some(ContainerRollbackObservation {
            current_image_id: stands_for,
            old_image_exists: old_is_here,
            containers,
            unloaded_units: not_loaded,
        }))
    }

    /// Returns whether all containers of `change` run `image`. Their health is left to `Verify`.
    async fn all_containers_run_image(&self, change: &ContainerImageChange, image: &str) -> bool {
        let Ok(client) = self.engine_client(change.engine) else { return false };
        for ContainerToRecreate { name, .. } in &change.containers {
            if !is_running_image(client, name, image).await {
                return false;
            }
        }
        true
    }

    /// Rolls back image changes that were interrupted, and retries unfinished rollbacks.
    pub(super) async fn recover_interrupted_changes(&mut self) -> Result<(), WorkloadError> {
        for index in 0..self.journal.changes.len() {
            match self.journal.changes[index].step.clone() {
                ImageChangeStep::Applying => self.roll_back_change(index, None).await?,
                ImageChangeStep::RollingBack { why, .. } => self.retry_rollback(index, why).await?,
                ImageChangeStep::Planned
                | ImageChangeStep::Applied { .. }
                | ImageChangeStep::RollbackEnded { .. } => {}
            }
        }
        self.drop_planned_changes()
    }

    /// Updates the stored ids of the containers that run a new image, because a reboot replaces the
    /// containers.
    pub(super) async fn refresh_container_ids(&mut self) -> Result<(), WorkloadError> {
        for index in 0..self.journal.changes.len() {
            let change = self.journal.changes[index].clone();
            if matches!(change.step, ImageChangeStep::Applied { .. })
                && let Some(client) = self.clients.get(&change.engine)
                && let Ok(ids) =
                    wait_for_all_containers_healthy(client, self.record, &change, &change.new).await
            {
                self.mark_applied(index, ids)?;
            }
        }
        Ok(())
    }

    /// Returns the first failure among the containers of an applied image change, if any.
    pub(super) async fn find_failure(&self, index: usize) -> Option<RecreatedContainerFailure> {
        let ContainerImageChange {
            engine, containers, step: ImageChangeStep::Applied { ids }, ..
        } = self.journal.changes.get(index)?
        else {
            return None;
        };
        // An unresponsive container engine is a failure of the node, so do not blame the image.
        let client = self.clients.get(engine)?;
        for (ContainerToRecreate { name, .. }, id) in containers.iter().zip(ids) {
            let failure = match client.inspect_container(name).await.ok()? {
                None => RecreatedContainerFailure::Gone,
                Some(now) if now.id != *id => RecreatedContainerFailure::Replaced,
                Some(now) if now.restarts > 0 => RecreatedContainerFailure::Restarted,
                Some(now) if !now.running => RecreatedContainerFailure::Stopped,
                Some(now) if now.health == ContainerHealth::Unhealthy => {
                    RecreatedContainerFailure::Unhealthy
                }
                Some(_) => continue,
            };
            return Some(failure(name.clone()));
        }
        None
    }

    fn engine_client(&self, engine: ContainerEngine) -> Result<&EngineClient, String> {
        self.clients.get(&engine).ok_or_else(|| format!("{engine} is not running"))
    }

    /// Points the change's tag at `image`, and keeps the old image under another tag for a
    /// rollback.
    async fn point_tag_at_image(
        &self,
        change: &ContainerImageChange,
        image: &str,
    ) -> Result<(), String> {
        let ContainerImageChange { engine, reference, old, .. } = change;
        let failed = |error: ContainerError| format_error_chain(&error);
        let client = self.engine_client(*engine)?;
        let tag = TaggedImageReference::parse(reference)
            .ok_or_else(|| format!("{reference} is not a tag"))?;
        let kept = tag.holding_tag_for_pulled_image();
        client
            .tag_image(
                old,
                &TaggedImageReference { repository: PREVIOUS_IMAGES_REPOSITORY, tag: &kept },
            )
            .await
            .map_err(failed)?;
        client.tag_image(image, &tag).await.map_err(failed)
    }

    /// Recreates the change's containers from `image`, which the tag must already point at, and
    /// returns their ids. During a rollback, one failing container does not stop the others from
    /// being recreated.
    async fn recreate_containers_of_change(
        &self,
        change: &ContainerImageChange,
        image: &str,
    ) -> Result<Vec<String>, String> {
        let client = self.engine_client(change.engine)?;
        let mut result = Ok(());
        for container in &change.containers {
            result = result.and(self.recreate_container(client, change, container, image).await);
            if result.is_err() && image != change.old {
                break;
            }
        }
        result?;
        wait_for_all_containers_healthy(client, self.record, change, image).await
    }

    async fn recreate_container(
        &self,
        client: &EngineClient,
        change: &ContainerImageChange,
        ContainerToRecreate { name, recreator: maker }: &ContainerToRecreate,
        image: &str,
    ) -> Result<(), String> {
        // Recreating another container of the same unit or Compose service may already have
        // recreated this one.
        if !is_running_image(client, name, image).await {
            self.run_compose_or_unit(client, maker).await?;
        }
        self.wait_for_container(client, change, name, image).await
    }

    async fn run_compose_or_unit(
        &self,
        client: &EngineClient,
        maker: &ContainerRecreateMethod,
    ) -> Result<(), String> {
        let systemd = &self.context.systemd;
        match maker {
            ContainerRecreateMethod::Compose(service) => {
                compose::recreate_compose_service(systemd.bus(), client, service)
                    .await
                    .map_err(|error| format_error_chain(&error))
            }
            ContainerRecreateMethod::Unit(unit) => {
                let units = std::slice::from_ref(unit);
                let failed = |error: SystemdError| format_error_chain(&error);
                // The restart affects only a running unit and the start only a stopped one, so
                // request both.
                systemd.restart_running_units(units, UNIT_RESTART_TIMEOUT).await.map_err(failed)?;
                systemd.start_units(units, UNIT_RESTART_TIMEOUT).await.map_err(failed)?;
                Ok(())
            }
        }
    }

    /// Waits until the container is running with the given image.
    async fn wait_for_container(
        &self,
        client: &EngineClient,
        change: &ContainerImageChange,
        name: &str,
        image: &str,
    ) -> Result<(), String> {
        let deadline = Instant::now() + CONTAINER_START_TIMEOUT;
        loop {
            if is_running_image(client, name, image).await {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let (image, secs) = (short_image_id(image), CONTAINER_START_TIMEOUT.as_secs());
                return Err(format!(
                    "{name} is not running image {image} of {} after {secs} s",
                    change.reference
                ));
            }
            sleep(CONTAINER_POLL_INTERVAL).await;
        }
    }
}

/// Returns whether a container is running with the given image. An inspection error counts as not
/// running, because Podman reports errors for containers that are just exiting.
async fn is_running_image(client: &EngineClient, name: &str, image: &str) -> bool {
    client.inspect_container(name).await.ok().flatten().is_some_and(|now| now.running)
        && client.container_image_id(name).await.unwrap_or_default().as_deref() == Some(image)
}

/// Waits until each container of `change` is healthy on `image`, and returns the container ids.
async fn wait_for_all_containers_healthy(
    client: &EngineClient,
    record: &WorkloadRecord,
    change: &ContainerImageChange,
    image: &str,
) -> Result<Vec<String>, String> {
    let mut ids = Vec::new();
    for ContainerToRecreate { name, .. } in &change.containers {
        let is_this_container = |c: &&lockkeeper_workloads::record::RecordedContainer| {
            c.engine == change.engine && c.name == *name
        };
        let limit =
            record.containers.iter().find(is_this_container).and_then(|c| c.health_timeout_secs);
        let limit = limit.map_or(DEFAULT_HEALTH_TIMEOUT, Duration::from_secs);
        if client
            .container_image_id(name)
            .await
            .map_err(|error| format_error_chain(&error))?
            .as_deref()
            != Some(image)
        {
            return Err(format!("{name} is not running image {}", short_image_id(image)));
        }
        ids.push(wait_for_container_healthy(client, name, limit).await?);
    }
    Ok(ids)
}

/// Waits until a container is healthy, or has run for `MIN_HEALTHY_CONTAINER_UPTIME` if it has no health check.
/// Returns the container id.
async fn wait_for_container_healthy(
    client: &EngineClient,
    name: &str,
    limit: Duration,
) -> Result<String, String> {
    let begun = Instant::now();
    let mut first: Option<Container> = None;
    loop {
        let now = match client.inspect_container(name).await {
            Ok(now) => now,
            // An engine error is not the image's fault, so retry until the timeout.
            Err(_) if begun.elapsed() < limit => {
                sleep(CONTAINER_POLL_INTERVAL).await;
                continue;
            }
            Err(error) => return Err(format_error_chain(&error)),
        };
        let Some(now) = now.filter(|now| now.running) else {
            return Err(format!("{name} is no longer running"));
        };
        let before = first.get_or_insert_with(|| now.clone());
        if before.id != now.id || before.restarts != now.restarts {
            return Err(format!("{name} keeps restarting"));
        }
        match now.health {
            ContainerHealth::Healthy => return Ok(now.id),
            ContainerHealth::Unchecked if begun.elapsed() >= MIN_HEALTHY_CONTAINER_UPTIME => {
                return Ok(now.id);
            }
            ContainerHealth::Unhealthy => return Err(format!("{name} is unhealthy")),
            ContainerHealth::Starting if begun.elapsed() >= limit => {
                return Err(format!("{name} is not healthy after {} s", limit.as_secs()));
            }
            ContainerHealth::Unchecked | ContainerHealth::Starting => {
                sleep(CONTAINER_POLL_INTERVAL).await;
            }
        }
    }
}
