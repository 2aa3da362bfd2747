//! Determines which containers of an image tag can be recreated, whether by their systemd unit or
//! by Compose, and why the others cannot.

use lockkeeper_containers::{Client, compose};
use lockkeeper_core::{
    container_images::{
        beside::{bystander, holder},
        pull::{Fate, Named, short},
        recreate::{Maker, Obstacle, obstacle},
    },
    error::chain,
    workloads::{
        container::Engine,
        record::{Record, RecordedContainer, Units},
    },
};
use lockkeeper_systemd::SystemdError;
use tokio::sync::OnceCell;

use super::{Context, WorkloadError, journal::read};

/// The reason why a container cannot be recreated from a newer image.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotRecreated {
    #[error("it is ignored by the configuration, or has only just been started")]
    Unrecorded,
    #[error("{0} uses the same image and would switch to the new one without a health check")]
    Follower(String),
    #[error("{}", .0.why)]
    Obstacle(Obstacle),
    #[error("its labels do not show how it was created")]
    Unlabelled,
    #[error("{0} runs its Compose project in the foreground")]
    Held(String),
    #[error("{}", chain(.0))]
    Compose(compose::ComposeError),
}

/// Returns how to recreate each container that does not run the image `newest`, or why that is
/// impossible. If repointing the tag would make any workload use the new image unverified at its
/// next start, no container is recreated.
pub(super) async fn prospects(
    around: &Around<'_>,
    named: &Named,
    newest: &str,
) -> Result<Vec<(String, Result<Maker, NotRecreated>)>, WorkloadError> {
    let behind = named.behind(newest);
    if behind.is_empty() {
        return Ok(Vec::new());
    }
    let Around { client, record, all, .. } = around;
    let services = around.services().await?;
    // A container that spells the same image reference differently would also get the new image.
    let (mut found, mut follows) = (Vec::new(), named.spelled_otherwise(all).map(str::to_owned));
    for name in behind {
        let mut recorded = record.containers.iter();
        let recorded = recorded.find(|c| c.engine == client.engine() && c.name == name);
        let maker = if let Some(recorded) = recorded {
            maker(around, services, recorded, &mut follows).await?
        } else {
            // An unrecorded container would get the new image at its next start, without a health
            // check.
            follows = Some(name.clone());
            Err(NotRecreated::Unrecorded)
        };
        found.push((name, maker));
    }
    let known = known(&found, record, client.engine());
    let bystander = bystander(services, &named.reference, &known).map(str::to_owned);
    let follows = follows.or(bystander);
    if let Some(follows) = follows {
        for (_, maker) in found.iter_mut().filter(|(_, maker)| maker.is_ok()) {
            *maker = Err(NotRecreated::Follower(follows.clone()));
        }
    }
    Ok(found)
}

/// Returns the units that will recreate containers, and the units of containers on other engines.
fn known<'a>(
    found: &'a [(String, Result<Maker, NotRecreated>)],
    record: &'a Record,
    engine: Engine,
) -> Vec<&'a str> {
    let makers = found.iter().filter_map(|(_, maker)| match maker {
        Ok(Maker::Unit(unit)) => Some(unit.as_str()),
        _ => None,
    });
    let others = record.containers.iter().filter(|own| own.engine != engine);
    makers.chain(others.filter_map(|own| own.unit.as_deref())).collect()
}

/// The data needed to decide which containers of one engine can be recreated, shared by all its
/// image tags.
pub(crate) struct Around<'a> {
    context: &'a Context,
    client: &'a Client,
    record: &'a Record,
    all: &'a [Named],
    /// The services that systemd has loaded. Fetched lazily, because each service costs a D-Bus
    /// query.
    services: OnceCell<Units>,
}

impl<'a> Around<'a> {
    /// `all` lists the image references that the engine's running containers use.
    #[must_use]
    pub fn new(
        context: &'a Context,
        client: &'a Client,
        record: &'a Record,
        all: &'a [Named],
    ) -> Self {
        Self { context, client, record, all, services: OnceCell::new() }
    }

    async fn services(&self) -> Result<&Units, SystemdError> {
        self.services.get_or_try_init(|| self.context.systemd.services()).await
    }
}

async fn maker(
    around: &Around<'_>,
    services: &Units,
    of: &RecordedContainer,
    follows: &mut Option<String>,
) -> Result<Result<Maker, NotRecreated>, WorkloadError> {
    let Around { context, client, record, .. } = around;
    let unit = match &of.unit {
        Some(name) => context.systemd.units(std::slice::from_ref(name)).await?.remove(name),
        None => None,
    };
    if let Some(obstacle) = obstacle(of, record, unit.as_ref(), &context.services.never) {
        if obstacle.follows {
            *follows = Some(of.name.clone());
        }
        return Ok(Err(NotRecreated::Obstacle(obstacle)));
    }
    if let Some(unit) = &of.unit {
        return Ok(Ok(Maker::Unit(unit.clone())));
    }
    let own = |c: &&RecordedContainer| {
        let place = |c: &RecordedContainer| {
            c.compose.as_ref().map(|place| (place.project.clone(), place.service.clone()))
        };
        c.engine == of.engine && place(c) == place(of)
    };
    let scale = record.containers.iter().filter(own).count();
    let Some(service) = client.service(&of.name, scale).await? else {
        return Ok(Err(NotRecreated::Unlabelled));
    };
    if let Some(holder) = holder(services, &service) {
        *follows = Some(of.name.clone());
        return Ok(Err(NotRecreated::Held(holder.to_owned())));
    }
    let same = compose::would_be_the_same(context.systemd.bus(), client, &service).await;
    Ok(same.map(|()| Maker::Compose(service)).map_err(NotRecreated::Compose))
}

/// Reports for each container that does not run the image `newest` whether the next cycle will
/// recreate it, or why not.
pub(crate) async fn fates(
    around: &Around<'_>,
    named: &Named,
    newest: &str,
) -> Result<Vec<(String, Fate)>, WorkloadError> {
    let journal = read(around.context)?;
    let denied = journal.denied(around.client.engine(), &named.reference, newest);
    let id = short(newest);
    let denied = denied.map(|why| {
        format!("it failed on this machine ({why}; run `rebootctl allow {id}` to try it again)")
    });
    let found = prospects(around, named, newest).await?;
    let fate = |maker: Result<Maker, NotRecreated>| match (maker, denied.clone()) {
        (Err(why), _) => Fate::Not(why.to_string()),
        (Ok(_), Some(why)) => Fate::Not(why),
        (Ok(_), None) => Fate::Next,
    };
    Ok(found.into_iter().map(|(name, maker)| (name, fate(maker))).collect())
}
