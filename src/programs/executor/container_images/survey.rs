//! Gathers the facts about an engine's containers and images, and plans their updates from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use lockkeeper_containers::{
    self as containers, EngineClient, real_sources::add_real_sources, standalone::ReplaceError,
};
use lockkeeper_core::{
    glob::matches_any_glob,
    image_name::{TaggedImageReference, is_same_image_reference, short_image_id},
};
use lockkeeper_releases::pins::ImagePinPolicy;
use lockkeeper_workloads::{
    container::Container,
    container_images::{
        groups::{ContainerGroup, GroupKind, MachineFacts, Obstacle, group_containers},
        newer_tags::TagLookup,
        plan::{GroupPlan, PlanFacts, ReferenceFacts, plan_updates},
    },
    engine_commands::replayed_kube_file,
    outlook::ImageUpkeep,
    record::{Units, WorkloadRecord},
};

use super::{
    journal::read_image_journal,
    projects::{check_project, complete_project, list_containers, reader},
    retag::allowed_container_images,
};
use crate::{
    changes::store::ChangeStore, context::ExecutorContext, error::WorkloadError,
    rules::UpdateSettings, workloads::record::build_current_workload_record,
};

pub(super) const NOT_FROM_REGISTRY: &str = "the local image did not come from a registry";
pub(super) const NO_LOCAL_IMAGE: &str =
    "no local image has this name any more: pull it, and recreate its containers";

/// The machine's workloads and the rules for their images.
pub(super) struct Survey<'a> {
    pub context: &'a ExecutorContext,
    pub rules: &'a UpdateSettings,
    pub allowed: ImagePinPolicy,
    /// See [`MachineFacts::mending`].
    pub mending: Vec<String>,
    /// The workloads that have failed since their update.
    failing: Vec<String>,
    /// The containers that the units among them had. A crash removes those.
    lost: Vec<Container>,
    record: WorkloadRecord,
    services: Units,
}

/// The plans for one engine.
pub(super) struct EnginePlans {
    pub plans: Vec<GroupPlan>,
    pub references: BTreeMap<String, ReferenceFacts>,
}

impl<'a> Survey<'a> {
    pub async fn take(
        context: &'a ExecutorContext,
        rules: &'a UpdateSettings,
    ) -> Result<Self, WorkloadError> {
        let mut record = build_current_workload_record(context).await?;
        let (mut failing, mut lost) = (Vec::new(), Vec::new());
        for confirmed in ChangeStore::kept(context)? {
            for own in confirmed.record.containers {
                let unit = own.unit.as_ref().filter(|unit| confirmed.failing.contains(unit));
                let Some(item) = unit.and_then(|unit| confirmed.change.item_restarting(unit))
                else {
                    continue;
                };
                let (engine, name, image, image_id) =
                    (own.engine, own.name.clone(), own.image.clone(), item.new.clone());
                let container = Container { engine, name, image, image_id, ..Container::default() };
                record.containers.retain(|now| (now.engine, &now.name) != (engine, &own.name));
                record.containers.push(own);
                failing.push(container.workload_name());
                lost.push(container);
            }
            failing.extend(confirmed.failing);
        }
        // Each service costs a query, and only updates depend on them.
        let services = if rules.containers.update.is_empty() {
            Units::new()
        } else {
            context.systemd.loaded_services().await?
        };
        Ok(Self {
            context,
            rules,
            allowed: allowed_container_images(context, rules)?,
            failing: failing.clone(),
            mending: failing,
            lost,
            record,
            services,
        })
    }

    pub fn machine(&self) -> MachineFacts<'_> {
        MachineFacts {
            record: &self.record,
            services: &self.services,
            ignore: &self.context.ignore,
            never_restart: &self.context.services.never,
            mending: &self.mending,
        }
    }

    /// Returns the groups, with the pruned services of the projects.
    pub async fn groups(
        &self,
        client: &EngineClient,
    ) -> Result<Vec<ContainerGroup>, WorkloadError> {
        let mut groups = self.existing_groups(client).await?;
        let journal = read_image_journal(self.context)?;
        for group in &mut groups {
            complete_project(&journal, client, group).await?;
        }
        Ok(groups)
    }

    async fn existing_groups(
        &self,
        client: &EngineClient,
    ) -> Result<Vec<ContainerGroup>, WorkloadError> {
        let mut all = list_containers(self.context, client).await?;
        add_real_sources(&mut all);
        for own in self.lost.iter().filter(|container| container.engine == client.engine()) {
            if all.iter().all(|now| now.name != own.name) {
                all.push(own.clone());
            }
        }
        // Nobody has stopped a container that has crashed, so it is started again with another image.
        for own in
            all.iter_mut().filter(|container| self.failing.contains(&container.workload_name()))
        {
            own.restarting |= !own.is_started();
        }
        // Without its files, as in a stack of Portainer's, a service that asks for it is replaced like a plain container.
        for own in all.iter_mut().filter(|container| container.restore_policy.update == Some(true))
        {
            own.compose_origin.take_if(|origin| {
                origin.source.files.iter().all(|file| matches!(file.try_exists(), Ok(false)))
            });
        }
        Ok(group_containers(&all, &self.machine()))
    }

    /// Checks the projects that have an image to update: all, or `only` the one whose updates have this name.
    /// A tag that is being pulled would count as a difference, so this needs the retag lock.
    pub async fn check_projects(
        &self,
        client: &EngineClient,
        only: Option<&str>,
    ) -> Result<(), WorkloadError> {
        let groups = self.existing_groups(client).await?;
        let mut named = spellings(&groups);
        named.retain(|name| matches_any_glob(&self.rules.containers.update, name));
        for group in &groups {
            if let GroupKind::Project(name) = &group.kind
                && self.context.user_images.is_none()
                && group.obstacle.is_none()
                && only.is_none_or(|only| only == group.name())
                && named.iter().any(|name| group.users_of(name).next().is_some())
            {
                check_project(self.context, client, name, &group.containers).await?;
            }
        }
        Ok(())
    }

    /// For a project, the result of its last check counts.
    pub async fn plan(&self, client: &EngineClient) -> Result<EnginePlans, WorkloadError> {
        let mut groups = self.groups(client).await?;
        let references = self.describe_references(client, &groups).await?;
        for group in groups.iter_mut().filter(|group| group.obstacle.is_none()) {
            if group
                .containers
                .iter()
                .any(|container| references[&container.image].excluded.is_none())
            {
                let why = self.find_obstacle(client, group).await?;
                let follows_tags = matches!(group.kind, GroupKind::Units(_));
                group.obstacle = why.map(|why| Obstacle {
                    follows_tags,
                    ..Obstacle::new(why + &moved_tag_hint(group, &references))
                });
            }
        }
        let mut variables = BTreeMap::new();
        for Container { image, image_id, .. } in groups.iter().flat_map(|group| &group.containers) {
            let newer = references[image]
                .pulled
                .iter()
                .filter(|pulled| pulled.id != *image_id && !image_id.is_empty());
            for id in newer.flat_map(|pulled| [&pulled.id, image_id]).collect::<Vec<_>>() {
                variables.extend(
                    client.inspect_image(id).await?.map(|found| (found.id, found.variables)),
                );
            }
        }
        let min_age = ("containers.min_age", self.rules.containers.min_age);
        let rules = crate::changes::rules::load(self.context, self.rules, min_age)?;
        let facts = PlanFacts {
            machine: self.machine(),
            references: &references,
            journal: &read_image_journal(self.context)?,
            variables: &variables,
            admit: &|offer| match &self.context.user_images {
                Some(own) => own.admit(offer),
                None => rules.admit(offer),
            },
        };
        Ok(EnginePlans { plans: plan_updates(groups, &facts), references })
    }

    async fn describe_references(
        &self,
        client: &EngineClient,
        groups: &[ContainerGroup],
    ) -> Result<BTreeMap<String, ReferenceFacts>, WorkloadError> {
        let (journal, mut all) = (read_image_journal(self.context)?, BTreeMap::new());
        for reference in spellings(groups) {
            let local = client.inspect_image(reference).await?;
            let same = || {
                spellings(groups)
                    .into_iter()
                    .filter(|other| is_same_image_reference(other, reference))
            };
            let is_pinned =
                |pins: &BTreeMap<String, String>| same().any(|name| pins.contains_key(name));
            let excluded = match (TaggedImageReference::parse(reference), &local, &self.allowed) {
                (None, ..) => Some("it is not a tag in a registry"),
                (Some(tag), Some(local), _) if !tag.is_origin_of_digests(&local.digests) => {
                    Some(NOT_FROM_REGISTRY)
                }
                _ if !same().any(|name| matches_any_glob(&self.rules.containers.update, name)) => {
                    Some("containers.update does not match its image, as it is spelled here")
                }
                (_, None, _) => Some(NO_LOCAL_IMAGE),
                (.., ImagePinPolicy::Pinned(pins)) if !is_pinned(pins) => {
                    Some("the channel's release does not name it")
                }
                _ => None,
            };
            let pulled = journal.last_pull(client.engine(), reference);
            let mut pulled = pulled
                .filter(|pull| self.allowed.allows_image(&pull.reference, pull.digest.as_deref()));
            if let Some(last) = pulled
                && client.inspect_image(&last.id).await?.is_none()
            {
                pulled = None;
            }
            let (tagged, pulled) = (local.map(|local| local.id), pulled.cloned());
            all.insert(reference.to_owned(), ReferenceFacts { tagged, excluded, pulled });
        }
        Ok(all)
    }

    /// Returns why the group's containers would not be the same after an update, but for the images.
    async fn find_obstacle(
        &self,
        client: &EngineClient,
        group: &ContainerGroup,
    ) -> Result<Option<String>, WorkloadError> {
        let name = match &group.kind {
            GroupKind::Project(_) if self.context.user_images.is_some() => {
                return Ok(Some(
                    "rootless Compose projects are not updated: use Quadlets, or workloads.ignore"
                        .to_owned(),
                ));
            }
            GroupKind::Project(name) => name,
            GroupKind::Units(units) => {
                for unit in units.iter().filter_map(|name| self.services.get(name)) {
                    let directory =
                        Path::new(unit.working_directory.trim_start_matches(['-', '!']));
                    for file in
                        unit.exec_start.iter().filter_map(|command| replayed_kube_file(command))
                    {
                        if let Some(why) = client
                            .find_obstacle_in_kube_file(
                                &directory.join(file),
                                &reader(self.context),
                            )
                            .await?
                        {
                            return Ok(Some(why));
                        }
                    }
                }
                return Ok(None);
            }
            GroupKind::Standalone => {
                return match client.check_replaceable(&group.containers[0]).await {
                    Ok(_) => Ok(None),
                    Err(ReplaceError::Refused(why)) => Ok(Some(why)),
                    Err(ReplaceError::Engine(error)) => Err(error.into()),
                };
            }
        };
        let last = read_image_journal(self.context)?.projects.remove(name);
        let unchecked = || Some("it has not been checked yet: run `rebootctl check`".to_owned());
        Ok(last.map_or_else(unchecked, |last| last.problem))
    }
}

/// Compose takes a tag that has moved for a change, so say how to undo that.
fn moved_tag_hint(group: &ContainerGroup, references: &BTreeMap<String, ReferenceFacts>) -> String {
    let mut started = group
        .containers
        .iter()
        .filter(|container| container.is_started() && matches!(group.kind, GroupKind::Project(_)));
    let moved = started.find(|container| {
        references[&container.image].tagged.as_ref().is_some_and(|id| *id != container.image_id)
    });
    let hint = moved.map(|container| {
        format!(
            "; if only the tag has moved, `docker tag {} {}` lets lockkeeper do the update",
            short_image_id(&container.image_id),
            container.image
        )
    });
    hint.unwrap_or_default()
}

/// Returns each spelling of an image reference that a container has.
pub(super) fn spellings(groups: &[ContainerGroup]) -> BTreeSet<&str> {
    groups
        .iter()
        .flat_map(|group| &group.containers)
        .map(|container| container.image.as_str())
        .collect()
}

/// Says for each running container whether its image is kept up to date. Changes nothing.
pub(crate) async fn describe_image_upkeep(
    context: &ExecutorContext,
) -> Result<Vec<ImageUpkeep>, WorkloadError> {
    let clients = containers::connect_active_engines(&context.systemd).await?;
    let Some(rules) = context.image_settings().filter(|_| !clients.is_empty()) else {
        return Ok(Vec::new());
    };
    let (survey, journal) = (Survey::take(context, &rules).await?, read_image_journal(context)?);
    let mut rows = Vec::new();
    for client in &clients {
        let EnginePlans { plans, references } = survey.plan(client).await?;
        for plan in &plans {
            for container in plan.group.containers.iter().filter(|container| container.is_started())
            {
                let (updated, text) =
                    plan.describe_upkeep(container, &references[&container.image]);
                let tags = journal.tag_lookups.get(&container.image).and_then(TagLookup::describe);
                let text = tags.into_iter().fold(text, |text, tags| format!("{text}; {tags}"));
                rows.push(ImageUpkeep {
                    name: container.workload_name(),
                    image: container.image.clone(),
                    updated,
                    text,
                });
            }
        }
    }
    Ok(rows)
}
