//! Decides for each [group](super::groups) which new images it gets, or why it gets none.

use std::collections::BTreeMap;

use jiff::Timestamp;
use lockkeeper_core::{
    change::{
        Change, ChangeItem, ChangeKind,
        offer::{Admission, Offer, OfferedItem},
    },
    image_name::{is_same_image_reference, short_image_id},
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        version::NamedVersion,
    },
};

use super::{
    groups::{ContainerGroup, GroupKind, MachineFacts, Obstacle, describe_kept_image},
    journal::{ContainerUpdateJournal, PulledImage},
    pull::{OutdatedContainer, RecreateDecision},
    related_services::{find_service_pulling_image, find_unverified_service_using_image},
};
use crate::container::Container;

/// The state of an image reference that containers use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferenceFacts {
    /// The id of the local image that it points to.
    pub tagged: Option<String>,
    /// Why its containers get no new images, if they do not.
    pub excluded: Option<&'static str>,
    /// Its last pull, if the channel's release allows that image.
    pub pulled: Option<PulledImage>,
}

impl ReferenceFacts {
    /// Returns the last pull, unless somebody has moved the tag since.
    fn newest_image(&self) -> Option<&PulledImage> {
        let (tagged, pulled) = (self.tagged.as_ref()?, self.pulled.as_ref()?);
        (self.excluded.is_none() && [&pulled.previous_id, &pulled.id].contains(&tagged))
            .then_some(pulled)
    }
}

#[derive(Clone, Copy)]
pub struct PlanFacts<'a> {
    pub machine: MachineFacts<'a>,
    /// By each spelling that a container has.
    pub references: &'a BTreeMap<String, ReferenceFacts>,
    pub journal: &'a ContainerUpdateJournal,
    /// The environment of the old and the new images, by their ids.
    pub variables: &'a BTreeMap<String, Vec<NamedVersion>>,
    /// Applies the rules that hold for all kinds of change.
    pub admit: &'a dyn Fn(Offer) -> Admission,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPlan {
    pub group: ContainerGroup,
    /// Has no items if the group is up to date. An obstacle of the group overrules it.
    pub admission: Admission,
}

/// Plans the updates of `groups`, which are all those of one engine, in their order.
#[must_use]
pub fn plan_updates(groups: Vec<ContainerGroup>, facts: &PlanFacts<'_>) -> Vec<GroupPlan> {
    let mut plans: Vec<GroupPlan> = groups.into_iter().map(|group| facts.plan(group)).collect();
    let held: Vec<(String, Vec<ChangeItem>)> =
        plans.iter().map(|plan| (plan.group.name(), plan.items_kept_in_place())).collect();
    for plan in &mut plans {
        let shares = |(_, items): &&(String, Vec<ChangeItem>)| plan.moves_any_of(items);
        if let Some((name, _)) = held.iter().find(shares) {
            plan.group.obstacle = Some(unverified_user_obstacle(name));
        }
    }
    plans
}

fn unverified_user_obstacle(name: &str) -> Obstacle {
    Obstacle::new(format!(
        "{name} uses the same image, and would switch to the new one without a health check"
    ))
}

/// Compose cannot update one container of an image, and leave another.
fn refuse_shared_image(
    group: &ContainerGroup,
    item: ChangeItem,
) -> Option<(ChangeItem, KeepBackReason)> {
    let keeper = describe_kept_image(group.keeper_of(&item.name)?);
    let other = &group.users_of(&item.name).find(|container| !container.keeps_image())?.name;
    let text =
        format!("{keeper}, and {other} has the same one: label both, or give them different tags");
    Some((item, KeepBackReason::new(KeepBackCode::Refused, text)))
}

impl PlanFacts<'_> {
    fn plan(&self, mut group: ContainerGroup) -> GroupPlan {
        let items =
            group.references().into_iter().filter_map(|reference| self.offer(&group, reference));
        let (kept, items): (Vec<_>, _) =
            items.partition(|offered| group.keeper_of(&offered.item.name).is_some());
        let mut admission =
            (self.admit)(Offer { kind: ChangeKind::ContainerImages, name: group.name(), items });
        admission.kept_back.extend(
            kept.into_iter().filter_map(|offered| refuse_shared_image(&group, offered.item)),
        );
        if let Some(why) = self.find_delay(&group, &admission) {
            admission.refuse(&why);
        }
        if group.obstacle.is_none() {
            let follows_tags = matches!(group.kind, GroupKind::Units(_));
            let obstacle = self.find_obstacle(&group, &admission);
            group.obstacle = obstacle.map(|obstacle| Obstacle { follows_tags, ..obstacle });
        }
        GroupPlan { group, admission }
    }

    fn offer(&self, group: &ContainerGroup, reference: &str) -> Option<OfferedItem> {
        let pulled = self.newest_image(reference)?;
        let mut users = group.users_of(reference).collect::<Vec<_>>();
        users.sort_by_key(|container| !container.is_started());
        let (new, manifest) = (&pulled.id, |id: &str| self.journal.manifest_of(id).cloned());

        let old = &users
            .iter()
            .find(|container| !self.journal.is_same_image(&container.image_id, new))?
            .image_id;
        let started = users.iter().filter(|container| container.is_started());
        let names = |container: &&Container| {
            [Some(container.workload_name()), self.machine.unit_of(container).cloned()]
        };
        let converts = users.iter().find(|container| container.restore_policy.converts_data);
        Some(OfferedItem {
            item: ChangeItem {
                restarts: started.flat_map(names).flatten().collect(),
                old_digest: manifest(old),
                new_digest: manifest(new),
                ..ChangeItem::new(reference, old, new)
            },
            contents: [old, new].map(|id| self.variables.get(id).cloned().unwrap_or_default()),
            converts: converts.map(|container| format!("{} converts its data", container.name)),
            // An image that a release pins does not wait.
            found: pulled
                .digest
                .as_ref()
                .map(|_| Timestamp::UNIX_EPOCH)
                .or(pulled.seen.map(|(first, _)| first)),
        })
    }

    fn tagged(&self, reference: &str) -> Option<&String> {
        self.references.get(reference)?.tagged.as_ref()
    }

    fn newest_image(&self, reference: &str) -> Option<&PulledImage> {
        self.references.get(reference)?.newest_image()
    }

    fn find_obstacle(&self, group: &ContainerGroup, admission: &Admission) -> Option<Obstacle> {
        let by_hand = match group.kind {
            GroupKind::Units(_) => "restart the units",
            GroupKind::Project(_) | GroupKind::Standalone => {
                "run `docker compose up -d`, or remove the container if it is not needed"
            }
        };
        for reference in group.references() {
            let mut users = group.users_of(reference);
            let first = users.next()?;
            if first.image_id.is_empty() {
                let why = format!(
                    "{} and its image {reference} have been removed: run `docker compose up -d`",
                    first.name
                );
                return Some(Obstacle::new(why));
            }
            if let Some(other) = users.find(|other| other.image_id != first.image_id) {
                let (first, other) = (&first.name, &other.name);
                let why = format!(
                    "{first} and {other} have different versions of {reference}: {by_hand}"
                );
                return Some(Obstacle::new(why));
            }
            let goes_along = admission.items().next().is_some()
                && admission.items().all(|image| image.name != reference);
            if goes_along && self.tagged(reference) != Some(&first.image_id) {
                let step = match group.keeper_of(reference) {
                    Some(own) if own.restore_policy.keeps_image => {
                        "give it a tag that no other container has"
                    }
                    _ => by_hand,
                };
                let why = format!("{reference} is no longer the image of {}: {step}", first.name);
                return Some(Obstacle::new(why));
            }
        }
        let is_updated = |name: &&str| {
            self.references.get(*name).is_some_and(|reference| reference.excluded.is_none())
        };
        let mut own = group
            .references()
            .into_iter()
            .filter(is_updated)
            .filter(|_| matches!(group.kind, GroupKind::Units(_)));
        if let Some((unit, image)) = own.find_map(|image| {
            find_service_pulling_image(self.machine.services, image).zip(Some(image))
        }) {
            let why = format!(
                "{unit} pulls {image}, which defeats a rollback: remove that unit, or its .image file, and name the image itself"
            );
            return Some(Obstacle::new(why));
        }
        // Units that run containers are groups themselves, or use the other engine.
        let units =
            self.machine.record.containers.iter().filter_map(|container| container.unit.as_deref());
        let units: Vec<&str> = units.collect();
        let user = admission.items().find_map(|image| {
            find_unverified_service_using_image(
                self.machine.services,
                &image.name,
                &units,
                self.machine.mending,
            )
        });
        user.map(unverified_user_obstacle)
    }

    /// Returns why images that the rules let through are not installed yet.
    fn find_delay(&self, group: &ContainerGroup, admission: &Admission) -> Option<KeepBackReason> {
        let denied = self.journal.denied.iter().find(|denied| {
            denied.engine == group.engine && admission.items().any(|image| image.new == denied.id)
        });
        if let Some(denied) = denied {
            let (why, id) = (&denied.why, short_image_id(&denied.id));
            let text = format!(
                "it failed on this machine ({why}; run `rebootctl allow {id}` to try it again)"
            );
            return Some(KeepBackReason::new(KeepBackCode::Failed, text));
        }
        let ready = admission.ready.as_ref()?;
        // Its containers would follow a tag that has moved for others.
        let has_moved = |(item, _): &&(ChangeItem, _)| self.tagged(&item.name) != Some(&item.old);
        if let Some((_, why)) = admission.kept_back.iter().find(has_moved) {
            return Some(why.clone());
        }
        let pulls = ready.items.iter().filter_map(|image| self.newest_image(&image.name));
        let (found, _) = pulls.filter_map(|pulled| pulled.seen).max()?;
        let is_behind = |reference: &&str| {
            let facts = self
                .references
                .get(*reference)
                .filter(|facts| facts.excluded.is_none() && group.keeper_of(reference).is_none());
            facts.is_some_and(|facts| {
                facts
                    .pulled
                    .as_ref()
                    .and_then(|last| last.seen)
                    .is_none_or(|(_, last)| last < found)
            })
        };
        let reference = group.references().into_iter().find(is_behind)?;
        let text = format!("{reference} of the same project has to be pulled first");
        Some(KeepBackReason::new(KeepBackCode::Refused, text))
    }
}

impl GroupPlan {
    /// Returns the change that can be installed now.
    #[must_use]
    pub fn ready(&self) -> Option<&Change> {
        self.admission.ready.as_ref().filter(|_| self.group.obstacle.is_none())
    }

    /// Returns why the group gets no new images now.
    #[must_use]
    pub fn refusal(&self) -> Option<&str> {
        let delay = self.admission.kept_back.first().filter(|_| self.admission.ready.is_none());
        self.group
            .obstacle
            .as_ref()
            .map(|obstacle| &*obstacle.why)
            .or(delay.map(|(_, why)| &*why.text))
    }

    /// Returns the new image of `reference`, and why the rules keep it back, if they do.
    fn item_of(&self, reference: &str) -> Option<(&ChangeItem, Option<&str>)> {
        let item =
            self.admission.items().find(|item| is_same_image_reference(&item.name, reference))?;
        let kept = self.admission.kept_back.iter().find(|(kept, _)| kept == item);
        Some((item, kept.map(|(_, why)| &*why.text)))
    }

    /// Returns the new images that the group would get at its next start if their tags moved, and must not.
    fn items_kept_in_place(&self) -> Vec<ChangeItem> {
        match (&self.group.obstacle, &self.group.kind) {
            (Some(Obstacle { follows_tags: true, .. }), _) => {
                self.admission.items().cloned().collect()
            }
            (None, GroupKind::Units(_)) => {
                self.admission.kept_back.iter().map(|(item, _)| item.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn moves_any_of(&self, others: &[ChangeItem]) -> bool {
        let mut own = self.ready().into_iter().flat_map(|change| &change.items);
        own.any(|item| others.iter().any(|other| is_same_image_reference(&item.name, &other.name)))
    }

    /// Returns the update of units among `plans` that has to be installed before this one.
    #[must_use]
    pub fn find_prerequisite<'a>(&self, plans: &'a [Self]) -> Option<&'a Self> {
        plans.iter().find(|other| {
            matches!(other.group.kind, GroupKind::Units(_))
                && *other != self
                && other.ready().is_some_and(|change| self.moves_any_of(&change.items))
        })
    }

    /// Lists the containers that use `reference`, but not the image `newest`.
    #[must_use]
    pub fn outdated_containers(
        &self,
        (reference, newest): (&str, &str),
        machine: &MachineFacts<'_>,
        journal: &ContainerUpdateJournal,
    ) -> Vec<OutdatedContainer> {
        let obstacle = self.group.obstacle.as_ref().map(|obstacle| &*obstacle.why);
        let decision = match self.item_of(reference).map(|(_, delay)| obstacle.or(delay)) {
            None => RecreateDecision::NotRequested,
            Some(Some(why)) => RecreateDecision::Blocked(why.to_owned()),
            Some(None) => RecreateDecision::NextCycle,
        };
        let outdated = self
            .group
            .users_of(reference)
            .filter(|container| !journal.is_same_image(&container.image_id, newest));
        let describe = |container: &Container| OutdatedContainer {
            name: container.name.clone(),
            owner: machine.owner_of(container),
            decision: decision.clone(),
        };
        outdated.map(describe).collect()
    }

    /// Says whether the image of one of the group's containers is kept up to date, or what to change.
    #[must_use]
    pub fn describe_upkeep(&self, container: &Container, facts: &ReferenceFacts) -> (bool, String) {
        let obstacle = self.group.obstacle.as_ref().map(|obstacle| &*obstacle.why);
        if let Some(why) = facts.excluded.or(obstacle) {
            return (false, why.to_owned());
        }
        if let Some(keeper) = self.group.keeper_of(&container.image) {
            return (false, describe_kept_image(keeper));
        }
        let shown =
            |(item, delay): (&ChangeItem, _)| (item.version().short_version().to_owned(), delay);
        let text = match self.item_of(&container.image).map(shown) {
            Some((id, Some(delay))) => format!("{id} waits: {delay}"),
            Some((id, None)) if facts.newest_image().is_some_and(|last| last.is_rolled_back) => {
                format!("{id} was rolled back")
            }
            Some((id, None)) => format!("{id} is tried in the next cycle"),
            None => match facts.newest_image().and_then(|pulled| pulled.seen) {
                Some((_, last)) => format!("was the newest at {last:.0}"),
                None => {
                    return (false, "its present image has not been compared with the registry yet: run `rebootctl check`".to_owned());
                }
            },
        };
        match facts.pulled.as_ref().and_then(|last| last.failure.as_ref()) {
            Some(why) => (false, format!("{text}; the last pull has failed: {why}")),
            None => (true, text),
        }
    }

    /// Returns what the agent learns of the group, unless the administrator wants it left alone.
    #[must_use]
    pub fn into_admission(mut self) -> Option<Admission> {
        if let Some(Obstacle { why, is_intended, .. }) = &self.group.obstacle {
            if *is_intended {
                return None;
            }
            self.admission.refuse(&KeepBackReason::new(KeepBackCode::Refused, why.as_str()));
        }
        Some(self.admission)
    }
}

#[cfg(test)]
mod tests;
