//! Applies and rolls back container image changes: repoints the tag, recreates the containers, and
//! waits until they are healthy.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_containers::{self as containers, Client, ContainerError, compose};
use lockkeeper_core::{
    container_images::{
        name::Tag,
        pull::short,
        recreate::{Change, Journal, Maker, Remade, Step},
        rollback::{self, Next, Seen},
    },
    error::chain,
    workloads::{
        container::{Engine, Health},
        record::{Container, Record},
    },
};
use lockkeeper_systemd::SystemdError;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{Context, WorkloadError, journal::write, record_file};

/// The way in which a recreated container has failed. Each variant holds the container's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unwell {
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
const KEPT: &str = "localhost/lockkeeper/before";
/// The time budget for all image changes of a cycle. No further change starts once it is used up.
const TOGETHER: Duration = Duration::from_secs(1200);
/// How long a container's unit may take to stop and start again.
const RESTARTING: Duration = Duration::from_secs(180);
/// How long a recreated container may take to start running.
const APPEARING: Duration = Duration::from_secs(30);
/// How long a container without its own health timeout may take to become healthy.
const HEALTHY: Duration = Duration::from_secs(120);
/// How long a container without a health check must keep running to count as healthy.
const SETTLING: Duration = Duration::from_secs(3);
const EVERY: Duration = Duration::from_millis(250);

/// Applies and rolls back the container image changes of one cycle, and keeps their journal up to
/// date.
pub(super) struct Work<'a> {
    pub(super) journal: Journal,
    context: &'a Context,
    record: &'a Record,
    clients: BTreeMap<Engine, Client>,
}

impl<'a> Work<'a> {
    pub(super) async fn new(
        context: &'a Context,
        record: &'a Record,
        journal: Journal,
    ) -> Result<Self, WorkloadError> {
        let mut clients = BTreeMap::new();
        if !journal.changes.is_empty() || !journal.pulled.is_empty() {
            let all = containers::at_work(&context.systemd).await?;
            clients.extend(all.into_iter().map(|client| (client.engine(), client)));
        }
        Ok(Self { journal, context, record, clients })
    }

    pub(super) fn write(&self) -> Result<(), WorkloadError> {
        write(self.context, &self.journal)
    }

    /// Applies all planned image changes and returns the containers that were recreated.
    pub(super) async fn take_all(&mut self) -> Result<Vec<String>, WorkloadError> {
        let deadline = Instant::now() + TOGETHER;
        let mut taken = Vec::new();
        for at in 0..self.journal.changes.len() {
            if self.journal.changes[at].step != Step::Planned {
                continue;
            }
            if Instant::now() >= deadline {
                warn!("out of time for container image updates: the rest will follow in the next cycle");
                break;
            }
            match self.still_the_same(at).await {
                Ok(()) => taken.extend(self.take(at).await?),
                Err(why) => info!("skipping {}: {why}", self.journal.changes[at].reference),
            }
        }
        // Discard the changes that were never started.
        self.drop_planned()?;
        Ok(taken)
    }

    fn drop_planned(&mut self) -> Result<(), WorkloadError> {
        let before = self.journal.changes.len();
        self.journal.changes.retain(|change| change.step != Step::Planned);
        if self.journal.changes.len() == before { Ok(()) } else { self.write() }
    }

    /// Checks again that Compose would recreate the containers unchanged except for the image.
    /// Compose v1 includes the image in its comparison, so this must run before the tag is
    /// repointed.
    async fn still_the_same(&self, at: usize) -> Result<(), String> {
        let change = &self.journal.changes[at];
        let client = self.client(change.engine)?;
        for Remade { maker, .. } in &change.containers {
            if let Maker::Compose(service) = maker {
                compose::would_be_the_same(self.context.systemd.bus(), client, service)
                    .await
                    .map_err(|error| chain(&error))?;
            }
        }
        Ok(())
    }

    async fn take(&mut self, at: usize) -> Result<Vec<String>, WorkloadError> {
        self.journal.changes[at].step = Step::Taking;
        self.write()?;
        let change = self.journal.changes[at].clone();
        let pointed = self.point(&change, &change.new).await;
        let remade = match pointed {
            Ok(()) => self.remake(&change, &change.new).await,
            Err(why) => Err(why),
        };
        match remade {
            Ok(ids) => {
                self.taken(at, ids)?;
                let engine = change.engine;
                let said = |own: &Remade| format!("container {} ({engine})", own.name);
                Ok(change.containers.iter().map(said).collect())
            }
            Err(why) => {
                self.go_back(at, Some(why)).await?;
                Ok(Vec::new())
            }
        }
    }

    fn taken(&mut self, at: usize, ids: Vec<String>) -> Result<(), WorkloadError> {
        self.note(&self.journal.changes[at], &ids)?;
        self.journal.changes[at].step = Step::Taken { ids };
        self.write()
    }

    /// Stores the ids of recreated containers in the workload record.
    fn note(&self, change: &Change, ids: &[String]) -> Result<(), WorkloadError> {
        let names = change.containers.iter().map(|own| own.name.as_str());
        let known: Vec<(&str, &str)> = names.zip(ids.iter().map(String::as_str)).collect();
        record_file::note_ids(self.context, change.engine, &known)
    }

    /// Rolls an image change back for the reason `why`. If the old image is unhealthy too, `Verify`
    /// detects that, because the containers are in the workload record.
    pub(super) async fn go_back(
        &mut self,
        at: usize,
        why: Option<String>,
    ) -> Result<(), WorkloadError> {
        let change = self.journal.changes[at].clone();
        let (old, new) = (short(&change.old), short(&change.new));
        let cause = why.as_deref().unwrap_or("it was interrupted");
        warn!("{} ({}): rolling back from {new} to {old}: {cause}", change.reference, change.engine);
        self.journal.go_back(at, why.clone());
        self.write()?;
        if let Err(error) = self.point(&change, &change.old).await {
            // The node counts as unhealthy until the tag points at the old image again.
            warn!("{} ({}): {error}", change.reference, change.engine);
            return Ok(());
        }
        match self.remake(&change, &change.old).await {
            Ok(ids) => {
                self.note(&change, &ids)?;
                info!("{} ({}) runs image {old} again", change.reference, change.engine);
            }
            Err(error) => {
                warn!("{} ({}): {error}", change.reference, change.engine);
                if !self.all_run(&change, &change.old).await {
                    // Leave the rollback pending, so that each health check retries it.
                    return Ok(());
                }
            }
        }
        self.journal.changes[at].step = Step::Back { why, left: None };
        self.write()
    }

    /// Retries an unfinished rollback, unless the tag or its containers have been changed outside
    /// lockkeeper since.
    async fn go_back_again(&mut self, at: usize, why: Option<String>) -> Result<(), WorkloadError> {
        let change = &self.journal.changes[at];
        let (reference, engine) = (change.reference.clone(), change.engine);
        let next = match self.seen(change).await {
            Ok(seen) => rollback::next(change, self.record, seen.as_ref()),
            Err(error) => {
                warn!("{reference} ({engine}): {}", chain(&error));
                Next::Later
            }
        };
        match next {
            Next::Again => self.go_back(at, why).await,
            Next::Later => Ok(()),
            Next::Leave(left) => {
                warn!("{reference} ({engine}) is left as it is, since {left}");
                self.journal.leave(at, left);
                self.write()
            }
        }
    }

    /// Returns the current state of a change's tag, containers and units, or `None` if the
    /// container engine is not running.
    async fn seen(&self, change: &Change) -> Result<Option<Seen>, WorkloadError> {
        let Some(client) = self.clients.get(&change.engine) else { return Ok(None) };
        let stands_for = client.image(&change.reference).await?.map(|here| here.id);
        let old_is_here = client.image(&change.old).await?.is_some();
        let mut containers = Vec::new();
        for Remade { name, .. } in &change.containers {
            // Inspection fails for a container that is just exiting, so treat it as absent.
            let image = client.image_of(name).await.unwrap_or_default();
            containers.extend(image.map(|image| (name.clone(), image)));
        }
        let mut units = self.context.systemd.units(&change.units()).await?;
        units.retain(|_, unit| unit.load != "loaded");
        let not_loaded = units.into_keys().collect();
        Ok(Some(Seen { stands_for, old_is_here, containers, not_loaded }))
    }

    /// Returns whether all containers of `change` run `image`. Their health is left to `Verify`.
    async fn all_run(&self, change: &Change, image: &str) -> bool {
        let Ok(client) = self.client(change.engine) else { return false };
        for Remade { name, .. } in &change.containers {
            if !runs(client, name, image).await {
                return false;
            }
        }
        true
    }

    /// Rolls back image changes that were interrupted, and retries unfinished rollbacks.
    pub(super) async fn finish(&mut self) -> Result<(), WorkloadError> {
        for at in 0..self.journal.changes.len() {
            match self.journal.changes[at].step.clone() {
                Step::Taking => self.go_back(at, None).await?,
                Step::GoingBack { why, .. } => self.go_back_again(at, why).await?,
                Step::Planned | Step::Taken { .. } | Step::Back { .. } => {}
            }
        }
        self.drop_planned()
    }

    /// Updates the stored ids of the containers that run a new image, because a reboot replaces the
    /// containers.
    pub(super) async fn look_anew(&mut self) -> Result<(), WorkloadError> {
        for at in 0..self.journal.changes.len() {
            let change = self.journal.changes[at].clone();
            if matches!(change.step, Step::Taken { .. })
                && let Some(client) = self.clients.get(&change.engine)
                && let Ok(ids) = await_all(client, self.record, &change, &change.new).await
            {
                self.taken(at, ids)?;
            }
        }
        Ok(())
    }

    /// Returns the first failure among the containers of an applied image change, if any.
    pub(super) async fn wrong(&self, at: usize) -> Option<Unwell> {
        let Change { engine, containers, step: Step::Taken { ids }, .. } =
            self.journal.changes.get(at)?
        else {
            return None;
        };
        // An unresponsive container engine is a failure of the node, so do not blame the image.
        let client = self.clients.get(engine)?;
        for (Remade { name, .. }, id) in containers.iter().zip(ids) {
            let unwell = match client.inspect(name).await.ok()? {
                None => Unwell::Gone,
                Some(now) if now.id != *id => Unwell::Replaced,
                Some(now) if now.restarts > 0 => Unwell::Restarted,
                Some(now) if !now.running => Unwell::Stopped,
                Some(now) if now.health == Health::Unhealthy => Unwell::Unhealthy,
                Some(_) => continue,
            };
            return Some(unwell(name.clone()));
        }
        None
    }

    fn client(&self, engine: Engine) -> Result<&Client, String> {
        self.clients.get(&engine).ok_or_else(|| format!("{engine} is not running"))
    }

    /// Points the change's tag at `image`, and keeps the old image under another tag for a
    /// rollback.
    async fn point(&self, change: &Change, image: &str) -> Result<(), String> {
        let Change { engine, reference, old, .. } = change;
        let failed = |error: ContainerError| chain(&error);
        let client = self.client(*engine)?;
        let tag = Tag::of(reference).ok_or_else(|| format!("{reference} is not a tag"))?;
        let kept = tag.kept_as();
        client.tag(old, &Tag { repository: KEPT, tag: &kept }).await.map_err(failed)?;
        client.tag(image, &tag).await.map_err(failed)
    }

    /// Recreates the change's containers from `image`, which the tag must already point at, and
    /// returns their ids. During a rollback, one failing container does not stop the others from
    /// being recreated.
    async fn remake(&self, change: &Change, image: &str) -> Result<Vec<String>, String> {
        let client = self.client(change.engine)?;
        let mut first = Ok(());
        for own in &change.containers {
            first = first.and(self.remake_one(client, change, own, image).await);
            if first.is_err() && image != change.old {
                break;
            }
        }
        first?;
        await_all(client, self.record, change, image).await
    }

    async fn remake_one(
        &self,
        client: &Client,
        change: &Change,
        Remade { name, maker }: &Remade,
        image: &str,
    ) -> Result<(), String> {
        // Recreating another container of the same unit or Compose service may already have
        // recreated this one.
        if !runs(client, name, image).await {
            self.make(client, maker).await?;
        }
        self.up(client, change, name, image).await
    }

    async fn make(&self, client: &Client, maker: &Maker) -> Result<(), String> {
        let systemd = &self.context.systemd;
        match maker {
            Maker::Compose(service) => {
                compose::up(systemd.bus(), client, service).await.map_err(|error| chain(&error))
            }
            Maker::Unit(unit) => {
                let units = std::slice::from_ref(unit);
                let failed = |error: SystemdError| chain(&error);
                // The restart affects only a running unit and the start only a stopped one, so
                // request both.
                systemd.restart(units, RESTARTING).await.map_err(failed)?;
                systemd.start(units, RESTARTING).await.map_err(failed)?;
                Ok(())
            }
        }
    }

    /// Waits until the container is running with the given image.
    async fn up(
        &self,
        client: &Client,
        change: &Change,
        name: &str,
        image: &str,
    ) -> Result<(), String> {
        let deadline = Instant::now() + APPEARING;
        loop {
            if runs(client, name, image).await {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let (image, secs) = (short(image), APPEARING.as_secs());
                return Err(format!(
                    "{name} is not running image {image} of {} after {secs} s",
                    change.reference
                ));
            }
            sleep(EVERY).await;
        }
    }
}

/// Returns whether a container is running with the given image. An inspection error counts as not
/// running, because Podman reports errors for containers that are just exiting.
async fn runs(client: &Client, name: &str, image: &str) -> bool {
    client.inspect(name).await.ok().flatten().is_some_and(|now| now.running)
        && client.image_of(name).await.unwrap_or_default().as_deref() == Some(image)
}

/// Waits until each container of `change` is healthy on `image`, and returns the container ids.
async fn await_all(
    client: &Client,
    record: &Record,
    change: &Change,
    image: &str,
) -> Result<Vec<String>, String> {
    let mut ids = Vec::new();
    for Remade { name, .. } in &change.containers {
        let own = |c: &&lockkeeper_core::workloads::record::RecordedContainer| {
            c.engine == change.engine && c.name == *name
        };
        let limit = record.containers.iter().find(own).and_then(|c| c.health_timeout_secs);
        let limit = limit.map_or(HEALTHY, Duration::from_secs);
        if client.image_of(name).await.map_err(|error| chain(&error))?.as_deref() != Some(image) {
            return Err(format!("{name} is not running image {}", short(image)));
        }
        ids.push(await_health(client, name, limit).await?);
    }
    Ok(ids)
}

/// Waits until a container is healthy, or has run for `MIN_UPTIME` if it has no health check.
/// Returns the container id.
async fn await_health(client: &Client, name: &str, limit: Duration) -> Result<String, String> {
    let begun = Instant::now();
    let mut first: Option<Container> = None;
    loop {
        let now = match client.inspect(name).await {
            Ok(now) => now,
            // An engine error is not the image's fault, so retry until the timeout.
            Err(_) if begun.elapsed() < limit => {
                sleep(EVERY).await;
                continue;
            }
            Err(error) => return Err(chain(&error)),
        };
        let Some(now) = now.filter(|now| now.running) else {
            return Err(format!("{name} is no longer running"));
        };
        let before = first.get_or_insert_with(|| now.clone());
        if before.id != now.id || before.restarts != now.restarts {
            return Err(format!("{name} keeps restarting"));
        }
        match now.health {
            Health::Healthy => return Ok(now.id),
            Health::Unchecked if begun.elapsed() >= SETTLING => return Ok(now.id),
            Health::Unhealthy => return Err(format!("{name} is unhealthy")),
            Health::Starting if begun.elapsed() >= limit => {
                return Err(format!("{name} is not healthy after {} s", limit.as_secs()));
            }
            Health::Unchecked | Health::Starting => sleep(EVERY).await,
        }
    }
}
