//! Connects the updates of container images to the cycle.

use async_trait::async_trait;
use lockkeeper_api::{
    error::Error,
    executor::{InstallReport, RollbackReply},
    rollback::RollbackPreview,
};
use lockkeeper_core::{
    change::{Change, ChangeKind, offer::Admission},
    packages::version::NamedVersion,
};
use lockkeeper_workloads::{
    container::Container,
    container_images::{journal::StartedUpdate, pull::ImagePullReport},
};

use super::{
    clean_up, health,
    journal::read_image_journal,
    prepare::plan_rollback,
    pull,
    rootless::{self, UserImages},
    update,
};
use crate::{
    changes::{
        store::{ChangeStore, ConfirmedChange},
        updater::{Failures, HealthPoll, UndoCause, Updater},
    },
    context::ExecutorContext,
    error::WorkloadError,
    object::SharedExecutorState as Executor,
    rules::UpdateSettings,
    workloads::record_file,
};

pub(crate) struct ContainerImages;

#[async_trait]
impl Updater for ContainerImages {
    fn kind(&self) -> ChangeKind {
        ChangeKind::ContainerImages
    }

    async fn find(
        &self,
        context: &ExecutorContext,
        settings: &UpdateSettings,
        report: &mut ImagePullReport,
    ) -> Result<Vec<Admission>, WorkloadError> {
        if settings.containers.image_globs_to_pull().is_empty() {
            return Ok(Vec::new());
        }
        let own = pull::pull_container_images(context, settings, report).await?;
        Ok([own, rootless::pull_images(context, report).await?].concat())
    }

    async fn running(&self, context: &ExecutorContext) -> Result<Vec<NamedVersion>, WorkloadError> {
        let (journal, mut all) = (read_image_journal(context)?, Vec::new());
        // Only what root has seen pass its health check counts of a user's images.
        let confirmed =
            ChangeStore::load(context)?.confirmed.into_iter().map(|confirmed| confirmed.change);
        for change in confirmed.filter(|change| UserImages::owning(context, change).is_some()) {
            all.extend(change.versions());
        }
        if journal.pulled.is_empty() {
            return Ok(all);
        }
        for client in lockkeeper_containers::connect_active_engines(&context.systemd).await? {
            for Container { engine, image, image_id, .. } in client.list_containers().await? {
                let is_followed = journal.last_pull(engine, &image).is_some();
                let versions = journal.manifest_of(&image_id).into_iter().chain([&image_id]);
                all.extend(
                    versions
                        .filter(|_| is_followed)
                        .map(|version| NamedVersion::new(&image, version)),
                );
            }
        }
        Ok(all)
    }

    fn begun(&self, context: &ExecutorContext) -> Result<Option<Change>, WorkloadError> {
        let Some(record) = record_file::load_workload_record(context)? else { return Ok(None) };
        Ok(read_image_journal(context)?
            .started_after(record.taken)
            .map(|started| started.update.clone()))
    }

    async fn apply(&self, executor: &Executor, change: &Change) -> Result<InstallReport, Error> {
        let _guards =
            (executor.workloads_lock.lock().await, executor.context.retag_lock.preempt().await);
        Ok(match UserImages::owning(&executor.context, change) {
            Some(user) => user.install(change).await?,
            None => update::update_containers(&executor.context, change).await?,
        })
    }

    async fn judge(
        &self,
        executor: &Executor,
        change: &Change,
        poll: &mut HealthPoll,
    ) -> Result<(), Error> {
        let has_failed = poll.has_failed_before();
        if let Some(user) = UserImages::owning(&executor.context, change) {
            user.judge(change, &mut poll.report, has_failed).await;
            return Ok(());
        }
        Ok(health::check_updated_containers(&executor.context, &mut poll.report, has_failed)
            .await?)
    }

    async fn find_crashes(
        &self,
        context: &ExecutorContext,
        confirmed: &ConfirmedChange,
    ) -> Result<Failures, WorkloadError> {
        match UserImages::owning(context, &confirmed.change) {
            Some(user) => user.find_crashes(confirmed).await,
            None => health::find_crashes(context, confirmed).await,
        }
    }

    async fn preview_undo(
        &self,
        executor: &Executor,
        change: &Change,
    ) -> Result<RollbackPreview, Error> {
        if UserImages::owning(&executor.context, change).is_some() {
            return Ok(RollbackPreview::of(change));
        }
        // During a pull, Compose would take the moved tag for a change, so its last answer counts.
        let guard = executor.context.retag_lock.try_lock();

        let planned =
            plan_rollback(&executor.context, change, UndoCause::Request, guard.is_some()).await?;
        Ok(RollbackPreview {
            warnings: planned.iter().flat_map(shared_tag_notes).collect(),
            refused: planned.err(),
            ..RollbackPreview::of(change)
        })
    }

    async fn undo(
        &self,
        executor: &Executor,
        change: &Change,
        cause: UndoCause,
    ) -> Result<RollbackReply, Error> {
        let _guards =
            (executor.workloads_lock.lock().await, executor.context.retag_lock.preempt().await);
        if let Some(user) = UserImages::owning(&executor.context, change) {
            return Ok(user.undo(change).await?.into());
        }
        let report = update::roll_back_containers(&executor.context, change, cause).await?;
        let started = read_image_journal(&executor.context)?.started;
        let note =
            |name| format!("{name} keeps its new image, because its containers have not failed");
        Ok(RollbackReply {
            staying: [].into(),
            notes: started
                .iter()
                .flat_map(|update| update.staying.iter().map(note).chain(shared_tag_notes(update)))
                .collect(),
            ..report.into()
        })
    }

    fn reopen(&self, context: &ExecutorContext, change: &Change) -> Result<(), Error> {
        Ok(UserImages::owning(context, change)
            .map_or_else(|| update::reopen_rollback(context), |user| user.reopen())?)
    }

    async fn confirm(&self, executor: &Executor, change: &Change) -> Result<bool, Error> {
        if let Some(user) = UserImages::owning(&executor.context, change) {
            let _guard = executor.context.retag_lock.preempt().await;
            return Ok(user.confirm().await?);
        }
        Ok(clean_up::confirm_container_update(&executor.context).await?)
    }
}

/// A tag can name only one image, and moving it back would endanger the data of the others.
fn shared_tag_notes(started: &StartedUpdate) -> impl Iterator<Item = String> {
    let shared = started.shared_references.iter().filter(|name| !started.staying.contains(name));
    shared.map(|name| format!("the tag {name} stays on the new image, because other containers run it, so `docker compose up` or `docker run` would take that again: roll those back too, or use another tag"))
}
