//! Updates the containers of the users in `workloads.users`, through [a helper](super::rootless_helper) with
//! each user's rights. Root applies the rules, runs the hooks and stores which change is under way.
//!
//! A user controls the helper's answers. So they are sanitised, and can name nothing but images.

use std::{collections::BTreeMap, time::Duration};

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_core::{
    change::{
        Change, ChangeKind,
        offer::{Admission, Offer, OfferedItem},
    },
    digest::is_sha256,
    disturbance::{Disturbance, DisturbanceKind},
    error::format_error_chain,
    glob::matches_any_glob,
    health::HealthReport,
    image_name::TaggedImageReference,
    packages::{
        kept_back::{KeepBackCode, KeepBackReason},
        version::NamedVersion,
    },
};
use lockkeeper_systemd::lingering::LingeringUser;
use lockkeeper_workloads::{
    container::ContainerEngine,
    container_images::{
        journal::{RecreateMethod, StartedUpdate, UpdateStep},
        pull::ImagePullReport,
    },
    outlook::ImageUpkeep,
    record::WorkloadRecord,
    rootless::{prefix_with_user, sanitize_user_messages, sanitize_user_text},
};
use serde::de::DeserializeOwned;
use tracing::warn;

use super::{
    journal::{edit_image_journal, read_image_journal},
    retag::allowed_container_images,
    rootless_protocol::{FoundImages, ImageRequest, ImageTask, UserImageRules},
    update::{restore_other_workloads, run_hooks},
};
use crate::{
    changes::{
        rules,
        store::{ChangeStore, ConfirmedChange},
        updater::{Failure, Failures, LikelyCause},
    },
    context::ExecutorContext,
    error::{AnyError, WorkloadError},
    workloads::{
        record_file::{load_workload_record, mark_record_as_refreshed},
        user_protocol::{UserHelperResponse, UserHelperTask},
        users,
    },
};

/// The most groups of one user that are updated.
const MAX_OFFERS: usize = 100;
/// The helper's name for the tasks that move tags. The others must not wait for a pull.
const TAG_OPERATION: &str = "images";
const TAG_TIMEOUT: Duration = Duration::from_secs(3600);
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The containers of one user.
pub(super) struct UserImages<'a> {
    context: &'a ExecutorContext,
    user: &'a str,
}

/// Returns the listed users whose service managers run.
async fn running_users(context: &ExecutorContext) -> Result<Vec<LingeringUser>, WorkloadError> {
    let mut all = Vec::new();
    if !context.users.is_empty() {
        let lingering = context.systemd.lingering_users().await?;
        for user in
            lingering.into_iter().filter(|user| matches_any_glob(&context.users, &user.name))
        {
            all.extend(
                (users::is_user_manager_running(context, &user).await != Ok(false)).then_some(user),
            );
        }
    }
    Ok(all)
}

/// Pulls the images of all users. One whose helper fails does not keep the others back.
pub(super) async fn pull_images(
    context: &ExecutorContext,
    report: &mut ImagePullReport,
) -> Result<Vec<Admission>, WorkloadError> {
    let (mut admissions, mut waiting) = (Vec::new(), BTreeMap::new());
    for LingeringUser { name, .. } in &running_users(context).await? {
        let error = match (UserImages { context, user: name }).find(true).await {
            Ok((found, own)) => {
                let kept_back = found.iter().flat_map(|admission| &admission.kept_back);
                let reasons = kept_back.map(|(item, why)| (item.new.clone(), why.clone()));
                waiting.insert(name.clone(), reasons.collect());
                admissions.extend(found);
                let notes = own.verdicts().into_iter().map(|verdict| verdict.text.to_string());
                report.newer_tags.extend(sanitize_user_messages(name, notes.collect()));
                own.updates.pull_error
            }
            Err(error) => Some(format_error_chain(&*error)),
        };
        report.updates.pull_error =
            report.updates.pull_error.take().or(error.map(|why| prefix_with_user(name, &why)));
    }
    ChangeStore::edit(context, |store| store.waiting_images = waiting)?;
    Ok(admissions)
}

/// Ends the users' pulls, and points their tags back.
pub(crate) async fn cancel_pulls(context: &ExecutorContext) -> Result<(), WorkloadError> {
    for user in running_users(context).await? {
        let unit = users::helper_unit(&user, TAG_OPERATION);
        if context.systemd.read_unit(&unit).await?.active == "activating" {
            context.systemd.stop_matching_units(&unit).await?;
            let _ = UserImages { context, user: &user.name }.find(false).await;
        }
    }
    Ok(())
}

pub(crate) async fn describe_upkeep(
    context: &ExecutorContext,
) -> Result<Vec<ImageUpkeep>, WorkloadError> {
    let mut rows = Vec::new();
    for LingeringUser { name: user, .. } in &running_users(context).await? {
        // The list of workloads reports a helper that fails.
        let own: Vec<ImageUpkeep> = UserImages { context, user }
            .run_helper_task(ImageTask::DescribeUpkeep, None)
            .await
            .unwrap_or_default();
        rows.extend(own.into_iter().map(|row| ImageUpkeep {
            name: prefix_with_user(user, &row.name),
            image: sanitize_user_text(&row.image),
            text: sanitize_user_text(&row.text),
            ..row
        }));
    }
    Ok(rows)
}

impl<'a> UserImages<'a> {
    /// Returns `None` for one of root's changes.
    pub fn owning(context: &'a ExecutorContext, change: &'a Change) -> Option<Self> {
        change.owner.as_deref().map(|user| Self { context, user })
    }

    async fn run_helper_task<T: DeserializeOwned>(
        &self,
        task: ImageTask,
        change: Option<&Change>,
    ) -> Result<T, AnyError> {
        let Self { context, user } = *self;
        let account =
            running_users(context).await?.into_iter().find(|account| account.name == user);
        let account =
            account.ok_or("the user is not in workloads.users, or has no service manager")?;
        let settings =
            context.image_settings().unwrap_or_else(|| UserImageRules::default().settings());
        let waiting = match task {
            ImageTask::DescribeUpkeep => ChangeStore::load(context)?.waiting_images.remove(user),
            _ => None,
        };
        let rules = UserImageRules {
            waiting: waiting.unwrap_or_default(),
            allowed: allowed_container_images(context, &settings)?,
            pull: settings.containers.pull,
            update: settings.containers.update,
            change: change.map(|change| without_user(user, change)),
            ..UserImageRules::default()
        };
        let needs_record =
            matches!(task, ImageTask::Install | ImageTask::Judge { .. } | ImageTask::Undo);
        let record = if needs_record { load_workload_record(context)? } else { None };
        let record = record.and_then(|mut all| {
            Some(WorkloadRecord { taken: all.taken, ..all.users.remove(user)? })
        });
        let (operation, limit, _guard) = match task {
            ImageTask::DescribeUpkeep | ImageTask::Judge { .. } | ImageTask::FindCrashes => {
                ("image-query", QUERY_TIMEOUT, Some(context.user_helper_lock.lock().await))
            }
            _ => (TAG_OPERATION, TAG_TIMEOUT, None),
        };
        let task = UserHelperTask::Images(Box::new(ImageRequest { task, rules, record }));
        match users::run_user_helper(context, &account, operation, task, limit).await? {
            UserHelperResponse::Images(answer) => serde_json::from_value(answer).ok(),
            _ => None,
        }
        .ok_or_else(|| "the user's helper returned an invalid response".into())
    }

    async fn find(&self, pulls: bool) -> Result<(Vec<Admission>, ImagePullReport), AnyError> {
        let FoundImages { offers, report } =
            self.run_helper_task(ImageTask::Find { pulls }, None).await?;
        let settings = self.context.image_settings().ok_or("the configuration cannot be read")?;
        let rules = rules::load(
            self.context,
            &settings,
            ("containers.min_age", settings.containers.min_age),
        )?;
        let admit = |(offer, refusal): (Offer, Option<String>)| {
            let mut admission = rules.admit(with_user(self.user, offer));
            for change in admission.ready.iter_mut().chain(&mut admission.undone) {
                change.owner = Some(self.user.to_owned());
            }
            if let Some(why) = refusal {
                let why = sanitize_user_text(&why);
                admission.refuse(&KeepBackReason::new(KeepBackCode::Refused, why));
            }
            admission
        };
        Ok((offers.into_iter().take(MAX_OFFERS).map(admit).collect(), report))
    }

    fn store_step(
        &self,
        record: &WorkloadRecord,
        change: &Change,
        step: Option<UpdateStep>,
    ) -> Result<(), WorkloadError> {
        edit_image_journal(self.context, |journal| {
            (journal.cycle, journal.started) =
                step.map(|step| (record.taken, started(change, step))).unzip();
        })
    }

    /// Returns the cycle's record, and the step that `change` has reached. After a reboot, starts the workloads.
    async fn resume(
        &self,
        change: &Change,
    ) -> Result<Option<(WorkloadRecord, Option<UpdateStep>)>, WorkloadError> {
        let Some(record) = load_workload_record(self.context)? else { return Ok(None) };
        restore_other_workloads(self.context, &record, None).await?;
        let journal = read_image_journal(self.context)?;
        let step = journal
            .started_after(record.taken)
            .filter(|update| update.update.id == change.id)
            .map(|update| update.step);
        Ok(Some((record, step)).filter(|(record, _)| record.users.contains_key(self.user)))
    }

    fn explain(&self, error: &AnyError) -> String {
        prefix_with_user(self.user, &format_error_chain(&**error))
    }

    pub async fn install(&self, wanted: &Change) -> Result<InstallReport, WorkloadError> {
        let refused = |reason| Ok(InstallReport::Refused { reason });
        let Some((record, step)) = self.resume(wanted).await? else {
            return refused(format!("the workloads of {} have not been recorded", self.user));
        };
        let change = match step {
            Some(UpdateStep::Installed) => return Ok(InstallReport::Applied),
            Some(_) => wanted.clone(),
            None => {
                let found = match self.find(false).await {
                    Ok((found, _)) => found,
                    Err(error) => return refused(self.explain(&error)),
                };
                let Some(change) = found
                    .into_iter()
                    .filter_map(|admission| admission.ready)
                    .find(|ready| ready.is_same_as(wanted))
                else {
                    return refused(
                        "its containers or images have changed since the last check".to_owned(),
                    );
                };
                if let Err(reason) =
                    run_hooks(self.context, &started(&change, UpdateStep::Installing)).await?
                {
                    return refused(reason);
                }
                change
            }
        };
        self.store_step(&record, &change, Some(UpdateStep::Installing))?;
        Ok(match self.run_helper_task(ImageTask::Install, Some(&change)).await {
            Ok(InstallReport::Applied) => {
                self.store_step(&record, &change, Some(UpdateStep::Installed))?;
                InstallReport::Applied
            }
            Ok(InstallReport::Refused { reason }) => {
                self.store_step(&record, &change, None)?;
                InstallReport::Refused { reason: prefix_with_user(self.user, &reason) }
            }
            Ok(InstallReport::Failed { reason, suspects, disturbances }) => InstallReport::Failed {
                // Root measures the machine itself.
                disturbances: Vec::from_iter(
                    disturbances
                        .iter()
                        .find(|found| found.kind == DisturbanceKind::NotStarted)
                        .map(|found| Disturbance::new(found.kind, &change.name)),
                ),
                reason: prefix_with_user(self.user, &reason),
                suspects: suspects.map(|named| own_suspects(&change, &named)),
            },
            Err(error) => InstallReport::failed(self.explain(&error)),
        })
    }

    pub async fn judge(&self, change: &Change, report: &mut HealthReport, has_failed: bool) {
        let own: HealthReport =
            match self.run_helper_task(ImageTask::Judge { has_failed }, None).await {
                Ok(own) => own,
                Err(error) => {
                    let why = format!("cannot check the containers of {}", self.explain(&error));
                    return report.add_unchecked(&change.name, why);
                }
            };
        let missing = sanitize_user_messages(self.user, own.missing);
        report.failing.retain(|text| missing.iter().all(|name| !text.starts_with(name)));
        let failing =
            sanitize_user_messages(self.user, own.failing.into_iter().map(String::from).collect());
        report.failing.splice(..0, failing.into_iter().map(Into::into));
        report.awaited.extend(own.awaited.into_iter().take(1).map(|mut awaited| {
            awaited.text = prefix_with_user(self.user, &awaited.text);
            awaited
        }));
        report.conclusive = self.context.keeps_failing(&missing).await;
        report.missing.retain(|name| !missing.contains(name));
        report.missing.extend(missing);
        (report.updated_containers_healthy, report.can_undo_more) =
            (own.updated_containers_healthy, own.can_undo_more);
        if !has_failed && !report.is_healthy() {
            report.suspects = own_suspects(change, &own.suspects);
        }
    }

    pub async fn undo(&self, change: &Change) -> Result<RollbackReport, WorkloadError> {
        let Some((record, step)) = self.resume(change).await? else {
            let reason = format!("the workloads of {} have not been recorded", self.user);
            return Ok(RollbackReport::Impossible { reason });
        };
        if step == Some(UpdateStep::RolledBack) {
            return Ok(RollbackReport::Undone);
        }
        mark_record_as_refreshed(self.context)?;
        self.store_step(&record, change, Some(UpdateStep::RollingBack))?;
        Ok(match self.run_helper_task(ImageTask::Undo, Some(change)).await {
            Ok(RollbackReport::Undone) => {
                self.store_step(&record, change, Some(UpdateStep::RolledBack))?;
                RollbackReport::Undone
            }
            Ok(RollbackReport::Impossible { reason }) => {
                self.store_step(&record, change, step)?;
                RollbackReport::Impossible { reason: prefix_with_user(self.user, &reason) }
            }
            Ok(RollbackReport::Failed { reason }) => {
                RollbackReport::Failed { reason: prefix_with_user(self.user, &reason) }
            }
            Err(error) => RollbackReport::Failed { reason: self.explain(&error) },
        })
    }

    /// Lets the next [`Self::undo`] ask the helper again.
    pub fn reopen(&self) -> Result<(), WorkloadError> {
        edit_image_journal(self.context, |journal| {
            for own in
                journal.started.iter_mut().filter(|update| update.step == UpdateStep::RolledBack)
            {
                own.step = UpdateStep::RollingBack;
            }
        })
    }

    /// Ends the cycle's update, and returns whether it is installed.
    pub async fn confirm(&self) -> Result<bool, WorkloadError> {
        if let Err(error) = self.run_helper_task::<bool>(ImageTask::Confirm, None).await {
            warn!("cannot clean up after the update: {}", self.explain(&error));
        }
        edit_image_journal(self.context, |journal| {
            journal.finish_cycle().is_some_and(|update| update.step == UpdateStep::Installed)
        })
    }

    /// Returns the units that have failed since `change`. A user may have caused that, so a person decides.
    pub async fn find_crashes(
        &self,
        confirmed: &ConfirmedChange,
    ) -> Result<Failures, WorkloadError> {
        let ConfirmedChange { change, failing, .. } = confirmed;
        if running_users(self.context).await?.iter().all(|account| account.name != self.user) {
            return Ok(Failures::new());
        }
        // Without an answer, what has failed is not over. The next check reports the helper.
        let answer = self.run_helper_task(ImageTask::FindCrashes, Some(change)).await;
        let names = answer
            .map_or_else(|_| failing.clone(), |units| sanitize_user_messages(self.user, units));
        let describe = |name: String| {
            let text = format!("{name} has failed");
            (name, Failure { text, cause: LikelyCause::Unknown })
        };
        Ok(names
            .into_iter()
            .filter(|name| change.item_restarting(name).is_some())
            .map(describe)
            .collect())
    }
}

/// Root's note of a user's update. The details are in the user's journal.
fn started(change: &Change, step: UpdateStep) -> StartedUpdate {
    StartedUpdate {
        update: change.clone(),
        engine: ContainerEngine::Podman,
        method: RecreateMethod::Units(Vec::new()),
        containers: Vec::new(),
        shared_references: Vec::new(),
        step,
        was_confirmed: false,
        staying: Vec::new(),
    }
}

/// Returns the images of `change` that the helper has `named`, or else all.
fn own_suspects(change: &Change, named: &[NamedVersion]) -> Vec<NamedVersion> {
    let (own, all): (Vec<_>, _) =
        change.suspects().into_iter().partition(|suspect| named.contains(suspect));
    if own.is_empty() { all } else { own }
}

fn with_user(user: &str, offer: Offer) -> Offer {
    let is_image = |OfferedItem { item, .. }: &OfferedItem| {
        let ids =
            [&item.old, &item.new].into_iter().chain(&item.old_digest).chain(&item.new_digest);
        TaggedImageReference::parse(&item.name).is_some() && ids.into_iter().all(|id| is_sha256(id))
    };
    let sanitize = |mut offered: OfferedItem| {
        offered.item.restarts = sanitize_user_messages(user, offered.item.restarts);
        offered.converts = offered.converts.map(|text| prefix_with_user(user, &text));
        for variable in offered.contents.iter_mut().flatten() {
            variable.version = sanitize_user_text(&variable.version);
        }
        offered
    };
    let items = offer.items.into_iter().filter(is_image).take(MAX_OFFERS).map(sanitize).collect();
    Offer { kind: ChangeKind::ContainerImages, name: prefix_with_user(user, &offer.name), items }
}

fn without_user(user: &str, change: &Change) -> Change {
    let prefix = prefix_with_user(user, "");
    let strip = |name: &str| name.strip_prefix(&prefix).unwrap_or(name).to_owned();
    let mut items = change.items.clone();
    for name in items.iter_mut().flat_map(|item| &mut item.restarts) {
        *name = strip(name);
    }
    Change::new(change.kind, strip(&change.name), items, change.converts.clone())
}

#[cfg(test)]
mod tests {
    use lockkeeper_core::change::ChangeItem;

    use super::*;

    #[test]
    fn a_user_can_name_only_images_of_their_own_change() {
        let (old, new) = ("a".repeat(64), "b".repeat(64));
        let items = [("web:1", &*new), ("openssl", "3.0.1"), ("web\x1b[2J", &new)]
            .map(|(name, new)| ChangeItem::new(name, &old, new));
        let change = Change::new(ChangeKind::Packages, "packages".to_owned(), items.to_vec(), None);
        let Offer { kind, name, items: kept } = with_user("web", change.into());
        assert_eq!((kind, &*name, kept.len()), (ChangeKind::ContainerImages, "web: packages", 1));
        let change = Change::new(kind, name, vec![kept[0].item.clone()], None);
        assert_eq!(own_suspects(&change, &[items[1].suspect()]), [items[0].suspect()]);
    }
}
