//! Which containers of a name could be recreated, by whom, and why the others are not.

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

/// Why a container is not recreated.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotRecreated {
    #[error("lockkeeper is to leave it alone, or it has just been started")]
    Unrecorded,
    #[error("{0} has the same image, and would follow unwatched")]
    Follower(String),
    #[error("{}", .0.why)]
    Obstacle(Obstacle),
    #[error("its labels do not say how it was brought up")]
    Unlabelled,
    #[error("{0} holds its project in the foreground")]
    Held(String),
    #[error("{}", chain(.0))]
    Compose(compose::ComposeError),
}

/// For each container that does not run the image `newest`: who recreates it, or why nobody does. The name
/// must not move while something would take what it stands for at its next start without being looked at:
/// then none is recreated.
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
    // Whoever spells the name in another way has it move as well.
    let (mut found, mut follows) = (Vec::new(), named.spelled_otherwise(all).map(str::to_owned));
    for name in behind {
        let mut recorded = record.containers.iter();
        let recorded = recorded.find(|c| c.engine == client.engine() && c.name == name);
        let maker = if let Some(recorded) = recorded {
            maker(around, services, recorded, &mut follows).await?
        } else {
            // Nobody would look at how it does after its next start.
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

/// The units that are to recreate containers, and those of another engine's containers.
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

/// Where containers of one engine are looked at, for all of its names.
pub(crate) struct Around<'a> {
    context: &'a Context,
    client: &'a Client,
    record: &'a Record,
    all: &'a [Named],
    /// What systemd has loaded, once somebody has to know: each of them is a question of its own.
    services: OnceCell<Units>,
}

impl<'a> Around<'a> {
    /// `all`: what the engine's running containers name.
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

/// What is to become of each container that does not run the image `newest`.
pub(crate) async fn fates(
    around: &Around<'_>,
    named: &Named,
    newest: &str,
) -> Result<Vec<(String, Fate)>, WorkloadError> {
    let journal = read(around.context)?;
    let denied = journal.denied(around.client.engine(), &named.reference, newest);
    let id = short(newest);
    let denied = denied.map(|why| {
        format!("it did not do here ({why}; `rebootctl allow {id}` lets it be taken again)")
    });
    let found = prospects(around, named, newest).await?;
    let fate = |maker: Result<Maker, NotRecreated>| match (maker, denied.clone()) {
        (Err(why), _) => Fate::Not(why.to_string()),
        (Ok(_), Some(why)) => Fate::Not(why),
        (Ok(_), None) => Fate::Next,
    };
    Ok(found.into_iter().map(|(name, maker)| (name, fate(maker))).collect())
}
