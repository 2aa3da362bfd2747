//! Installs and undoes new images: points the tags at the new or old ones, and recreates the
//! containers. Whether those are healthy is left to `Verify`.
//!
//! An update that is interrupted is finished, because its new images may have begun to convert data.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_api::executor::{HooksReport, InstallReport, RollbackReport};
use lockkeeper_containers::{
    self as containers, EngineClient, compose::has_checked_files, standalone::ReplaceError,
};
use lockkeeper_core::{
    change::{Change, ChangeItem},
    disturbance::{Disturbance, DisturbanceKind},
    error::format_error_chain,
    image_name::{TaggedImageReference, short_image_id},
};
use lockkeeper_workloads::{
    container_images::{
        compose::ComposeProject,
        journal::{RecreateMethod, StartedUpdate, UpdateStep},
        judge::ContainerFailure,
    },
    record::WorkloadRecord,
};
use tracing::{info, warn};

use super::{
    health::{describe_failure, judge, note_suspects},
    journal::{edit_image_journal, read_image_journal},
    prepare::{plan_rollback, plan_update},
    projects::compose,
    retag::{self, PREVIOUS_IMAGES_REPOSITORY, PULLED_IMAGES_REPOSITORY},
};
use crate::{
    changes::updater::UndoCause,
    context::ExecutorContext,
    cycle::hooks,
    error::{AnyError, WorkloadError},
    workloads::{record_file, restore},
};

/// How long a unit's restart is waited for here. `Verify` waits for one that takes longer.
const UNIT_RESTART_TIMEOUT: Duration = Duration::from_secs(180);

/// Installs `wanted`, if the executor's own plan has exactly this update.
pub(crate) async fn update_containers(
    context: &ExecutorContext,
    wanted: &Change,
) -> Result<InstallReport, WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else {
        return Ok(InstallReport::Refused {
            reason: "the workloads have not been recorded".to_owned(),
        });
    };
    retag::recover_interrupted_pull(context).await?;
    let begun = read_image_journal(context)?.started_after(record.taken).cloned();
    restore_other_workloads(context, &record, begun.as_ref()).await?;
    let planned = match begun {
        Some(started) => Ok(started),
        None => match plan_update(context, wanted).await? {
            // Root runs them for a user's containers.
            Ok(started) if context.user_images.is_none() => {
                run_hooks(context, &started).await?.map(|()| started)
            }
            other => other,
        },
    };
    let started = match planned {
        Ok(started) => started,
        Err(reason) => return Ok(InstallReport::Refused { reason }),
    };
    if started.step == UpdateStep::Installed {
        return Ok(InstallReport::Applied);
    }
    let mut switch = Switch::begin(context, &record, started, UpdateStep::Installing).await?;
    match switch.install().await? {
        Ok(()) => switch.finish(UpdateStep::Installed).await.map(|()| InstallReport::Applied),
        Err(report) => Ok(report),
    }
}

/// Returns the containers of `change` to their old images, in its own cycle or in a later one.
pub(crate) async fn roll_back_containers(
    context: &ExecutorContext,
    change: &Change,
    cause: UndoCause,
) -> Result<RollbackReport, WorkloadError> {
    let impossible = |reason| Ok(RollbackReport::Impossible { reason });
    let Some(record) = record_file::load_workload_record(context)? else {
        return impossible("the workloads have not been recorded".to_owned());
    };
    retag::recover_interrupted_pull(context).await?;
    let started = match plan_rollback(context, change, cause, true).await? {
        Ok(StartedUpdate { step: UpdateStep::RolledBack, .. }) => {
            return Ok(RollbackReport::Undone);
        }
        Ok(started) => started,
        Err(reason) => return impossible(reason),
    };
    restore_other_workloads(context, &record, Some(&started)).await?;
    record_file::mark_record_as_refreshed(context)?;
    Switch::begin(context, &record, started, UpdateStep::RollingBack).await?.roll_back().await
}

/// Lets the next rollback go on with the images that the last one has left.
pub(crate) fn reopen_rollback(context: &ExecutorContext) -> Result<(), WorkloadError> {
    edit_image_journal(context, |journal| {
        if let Some(started) = journal
            .started
            .as_mut()
            .filter(|update| update.step == UpdateStep::RolledBack && !update.staying.is_empty())
        {
            (started.step, started.staying) = (UpdateStep::RollingBack, Vec::new());
        }
    })
}

/// After a reboot, starts the workloads that the containers of the update may need.
pub(super) async fn restore_other_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    started: Option<&StartedUpdate>,
) -> Result<(), WorkloadError> {
    if context.systemd.current_boot_id().await?.0 == record.boot_id {
        return Ok(());
    }
    let own = started
        .iter()
        .flat_map(|started| &started.containers)
        .map(|container| container.name.clone());
    restore_now(context, record.clone().without_workloads_matching(&own.collect::<Vec<_>>())).await
}

async fn restore_now(
    context: &ExecutorContext,
    record: WorkloadRecord,
) -> Result<(), WorkloadError> {
    let record = context.apply_restore_exemptions(record).await;
    restore::restore_recorded_workloads(context, &record, context.current_verify_settings().grace)
        .await
        .map(drop)
}

/// Runs the `pre-containers` hooks. If the update has to wait, starts what they have stopped.
pub(super) async fn run_hooks(
    context: &ExecutorContext,
    started: &StartedUpdate,
) -> Result<Result<(), String>, WorkloadError> {
    // From here on, a container that stops was not stopped by a user, and must come back.
    record_file::mark_record_as_refreshed(context)?;
    let refusal = match (hooks::run_container_hooks(context, started).await?, &started.method) {
        (HooksReport::Refused { reason }, _) => reason,
        (HooksReport::Done, RecreateMethod::Compose(project, files))
            if !has_checked_files(project, files) =>
        {
            "its files have just been changed".to_owned()
        }
        (HooksReport::Done, _) => return Ok(Ok(())),
    };
    if let Some(record) = record_file::load_workload_record(context)? {
        restore_now(context, record).await?;
    }
    Ok(Err(refusal))
}

/// One direction of an update, whose beginning is stored.
struct Switch<'a> {
    context: &'a ExecutorContext,
    client: EngineClient,
    started: StartedUpdate,
    /// When the job began.
    began: Timestamp,
}

impl<'a> Switch<'a> {
    async fn begin(
        context: &'a ExecutorContext,
        record: &WorkloadRecord,
        started: StartedUpdate,
        step: UpdateStep,
    ) -> Result<Self, WorkloadError> {
        let (engine, started) = (started.engine, StartedUpdate { step, ..started });
        let client = containers::connect_engine(engine, &context.systemd).await?;
        let client = client.ok_or(WorkloadError::EngineStopped(engine))?;
        edit_image_journal(context, |journal| {
            journal
                .known_images
                .extend(started.update.items.iter().map(|image| (engine, image.old.clone())));
            (journal.cycle, journal.started) = (Some(record.taken), Some(started.clone()));
        })?;
        Ok(Self { context, client, started, began: record.taken })
    }

    async fn finish(&mut self, step: UpdateStep) -> Result<(), WorkloadError> {
        self.started.step = step;
        let mut members = self.client.list_containers().await?;
        record_file::update_recorded_containers(self.context, &members)?;
        edit_image_journal(self.context, |journal| {
            journal.started = Some(self.started.clone());
            for image in &self.started.update.items {
                let is_left =
                    step == UpdateStep::RolledBack && *self.started.wanted_id(image) != image.new;
                for pulled in journal.pulled.iter_mut().filter(|pulled| pulled.id == image.new) {
                    pulled.is_rolled_back = is_left;
                }
            }
            // Compose has just created these containers from the files that have passed the check.
            if let RecreateMethod::Compose(ComposeProject { name, .. }, _) = &self.started.method
                && let Some(check) =
                    journal.projects.get_mut(name).and_then(|project| project.last_passed.as_mut())
            {
                members.retain(|container| {
                    container.compose.as_ref().is_some_and(|labels| labels.project == *name)
                });
                check.note_containers(&members);
            }
        })
    }

    /// Returns the report of an installation that has not succeeded.
    async fn install(&self) -> Result<Result<(), InstallReport>, WorkloadError> {
        for item @ ChangeItem { name: reference, old, .. } in &self.started.update.items {
            let [from, to] = item.shown_versions().map(Option::unwrap_or_default);
            info!(
                "{}: updating {reference} from {from} (id {}) to {to}",
                self.started.update.name,
                short_image_id(old)
            );
        }
        self.point_tags(|image| &image.new).await?;
        if let RecreateMethod::Standalone(own) = &self.started.method {
            match self.client.create_replacement(own).await {
                Ok(()) => {}
                Err(ReplaceError::Engine(error)) => return Err(error.into()),
                Err(ReplaceError::Refused(reason)) => {
                    self.restore_tags().await?;
                    edit_image_journal(self.context, |journal| drop(journal.finish_cycle()))?;
                    return Ok(Err(InstallReport::Refused { reason }));
                }
            }
        }
        let Err(error) = self.recreate().await else { return Ok(Ok(())) };
        let (reason, failures) = self.explain(error).await?;
        let unstarted = self.started.unstarted_images(
            &self.client.list_containers().await?,
            &failures,
            self.began,
        );
        let disturbances = unstarted
            .iter()
            .map(|image| Disturbance::new(DisturbanceKind::NotStarted, &image.name))
            .collect();
        let suspects =
            if unstarted.is_empty() { self.started.suspects(&failures) } else { unstarted };
        note_suspects(self.context, &suspects)?;
        Ok(Err(InstallReport::Failed { reason, suspects: Some(suspects), disturbances }))
    }

    async fn roll_back(&mut self) -> Result<RollbackReport, WorkloadError> {
        warn!("{}: rolling back to the previous images", self.started.update.name);
        self.point_tags(|image| self.started.wanted_id(image)).await?;
        // The old container was removed when the update was confirmed.
        if let RecreateMethod::Standalone(own) = &self.started.method
            && self.started.was_confirmed
            && let Err(error) = self.client.create_replacement(own).await
        {
            self.point_tags(|image| &image.new).await?;
            edit_image_journal(self.context, |journal| drop(journal.finish_cycle()))?;
            return Ok(RollbackReport::Impossible { reason: format_error_chain(&error) });
        }
        let mut recreated = self.recreate().await;
        if recreated.is_err() && !std::mem::take(&mut self.started.staying).is_empty() {
            note_suspects(self.context, &[])?;
            self.point_tags(|image| &image.old).await?;
            recreated = self.recreate().await;
        }
        self.restore_tags().await?;
        match recreated {
            Ok(()) => self.finish(UpdateStep::RolledBack).await.map(|()| RollbackReport::Undone),
            Err(error) => Ok(RollbackReport::Failed { reason: self.explain(error).await?.0 }),
        }
    }

    /// Puts the container that has caused `error` before it, and returns all that have failed.
    async fn explain(
        &self,
        error: AnyError,
    ) -> Result<(String, Vec<ContainerFailure>), WorkloadError> {
        let error = format_error_chain(&*error);
        let failures = judge(&self.client, &self.started, false).await?.failures;
        let reason = match failures.iter().find(|failure| failure.is_cause) {
            Some(failure) => format!("{}; {error}", describe_failure(&self.client, failure).await),
            None => error,
        };
        Ok((reason, failures))
    }

    async fn point_tags(&self, id: impl Fn(&ChangeItem) -> &String) -> Result<(), WorkloadError> {
        for image in &self.started.update.items {
            if let Some(tag) = TaggedImageReference::parse(&image.name) {
                // containerd's store deletes an image with its last tag.
                for (kept, repository) in [
                    (&image.old, PREVIOUS_IMAGES_REPOSITORY),
                    (&image.new, PULLED_IMAGES_REPOSITORY),
                ] {
                    if kept != id(image) && self.client.inspect_image(kept).await?.is_some() {
                        retag::keep_image(&self.client, kept, repository, &tag).await?;
                    }
                }
                self.client.tag_image(id(image), &tag).await?;
            }
        }
        Ok(())
    }

    /// Points the tags where they pointed before the update, so that `up` by hand takes no other
    /// project back to an old image.
    async fn restore_tags(&self) -> Result<(), WorkloadError> {
        let StartedUpdate { shared_references, staying, .. } = &self.started;
        let stays = |image: &ChangeItem| {
            shared_references.contains(&image.name) || staying.contains(&image.name)
        };
        self.point_tags(|image| if stays(image) { &image.new } else { &image.old }).await
    }

    async fn recreate(&self) -> Result<(), AnyError> {
        let systemd = &self.context.systemd;
        match &self.started.method {
            RecreateMethod::Compose(project, files) => {
                let project =
                    if self.started.is_going_back() { &project.for_rollback() } else { project };
                compose(self.context, &self.client).up(project, files).await?;
            }
            RecreateMethod::Standalone(own) => {
                let to_new =
                    (self.started.step == UpdateStep::Installing) != self.started.was_confirmed;
                self.client.switch_containers(own, to_new).await?;
            }
            RecreateMethod::Units(units) => {
                for unit in units.chunks(1) {
                    // A unit that has crashed with the new image may have reached its start limit.
                    systemd.reset_failed_units(unit).await?;
                    systemd.restart_running_units(unit, UNIT_RESTART_TIMEOUT).await?;
                    systemd.start_units(unit, UNIT_RESTART_TIMEOUT).await?;
                }
            }
        }
        Ok(())
    }
}
