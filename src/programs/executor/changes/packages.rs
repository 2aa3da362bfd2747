//! Updates packages, with apt or dnf.

use async_trait::async_trait;
use lockkeeper_api::{
    error::Error,
    executor::{InstallReport, RollbackReply},
    rollback::RollbackPreview,
};
use lockkeeper_core::change::{Change, ChangeKind};
use lockkeeper_host::command::own_executable;
use lockkeeper_packages::{plans, plans::TransactionDirection, rollback_retry};

use super::updater::{HealthPoll, UndoCause, Updater};
use crate::{
    channel,
    context::ExecutorContext,
    conversions::{or_dbus_failed_error, or_dbus_package_error},
    cycle::confirm,
    object::SharedExecutorState as Executor,
    packages::{apply, earlier, rollback, space, stage, undo},
    reboot::soft,
    review::find_old_code,
    workloads::verify,
};

pub(super) struct Packages;

#[async_trait]
impl Updater for Packages {
    fn kind(&self) -> ChangeKind {
        ChangeKind::Packages
    }

    async fn stage(&self, executor: &Executor, Change { id, .. }: &Change) -> Result<(), Error> {
        let rules = executor.load_settings()?;
        let layout = rules.with_download_limit(&executor.context.layout);
        channel::import_downloaded_packages(&executor.context.channel, &layout, id).await;
        let staging =
            stage::stage_plan_packages(&layout, id, rules.packages.policy_if_rollback_impossible());
        or_dbus_package_error(space::stage_within_reserve(executor, id, staging).await)?;
        or_dbus_package_error(stage::prepare_snapshot(&layout, id, rules.packages.snapshot).await)
    }

    async fn apply(
        &self,
        executor: &Executor,
        Change { id, .. }: &Change,
    ) -> Result<InstallReport, Error> {
        if let Some(reason) = apply::find_plan_blocker(&executor.context, id).await? {
            return Ok(InstallReport::Refused { reason: reason.to_string() });
        }
        let program = or_dbus_failed_error(own_executable())?;
        let unit = executor.package_transaction_unit(&program, id, TransactionDirection::Apply);
        or_dbus_failed_error(apply::install_staged_plan(&unit).await)
    }

    async fn judge(
        &self,
        executor: &Executor,
        Change { id, .. }: &Change,
        poll: &mut HealthPoll,
    ) -> Result<(), Error> {
        let (context, has_failed) = (&executor.context, poll.has_failed_before());
        if !has_failed && !poll.report.missing.is_empty() {
            let cache = &mut executor.attribution_cache.lock().await;
            verify::attribute_failures_to_packages(
                context,
                cache,
                id,
                &mut poll.report,
                &poll.violations,
            )
            .await;
        }
        // Packages that an earlier update has changed too are now older than the plan knows them.
        let earlier = earlier::blamed_plans(context, id)?;
        let is_undone = |id| plans::has_rollback_started(&context.layout, id).unwrap_or(false);
        if has_failed {
            poll.report.details.unconfigured =
                or_dbus_package_error(apply::find_unconfigured(&context.layout, id).await)?;
        }
        if poll.report.details.unconfigured.is_empty()
            && !(has_failed && earlier.iter().any(is_undone))
        {
            let problems = apply::verify_plan_packages(&context.layout, id, poll.expected).await;
            poll.report
                .failing
                .extend(or_dbus_package_error(problems)?.into_iter().map(Into::into));
        }
        Ok(())
    }

    async fn preview_undo(
        &self,
        executor: &Executor,
        change: &Change,
    ) -> Result<RollbackPreview, Error> {
        or_dbus_package_error(
            undo::preview_failed_rollback(&executor.context.layout, &change.id).await,
        )
    }

    async fn undo(
        &self,
        executor: &Executor,
        Change { id, .. }: &Change,
        cause: UndoCause,
    ) -> Result<RollbackReply, Error> {
        let program = or_dbus_failed_error(own_executable())?;
        let unit = executor.package_transaction_unit(&program, id, TransactionDirection::Rollback);
        if cause == UndoCause::Failure {
            return undo::roll_back_failed_plan(&executor.context, &unit).await;
        }
        let _guard = executor.rollback_lock.lock().await;
        rollback::deny_and_roll_back_plan(&executor.context, &unit).await
    }

    fn reopen(&self, context: &ExecutorContext, Change { id, .. }: &Change) -> Result<(), Error> {
        let earlier = earlier::blamed_plans(context, id)?;
        let reopen = |id| rollback_retry::reopen_failed_rollback(&context.layout, id);
        or_dbus_package_error([id].into_iter().chain(&earlier).try_for_each(reopen))
    }

    async fn confirm(
        &self,
        executor: &Executor,
        Change { id, .. }: &Change,
    ) -> Result<bool, Error> {
        let context = &executor.context;
        // Free the snapshot first: confirming deletes the plan's reference to it.
        lockkeeper_snapshots::discard_pre_install_snapshot(&context.layout, id).await;
        let _ = or_dbus_failed_error(super::watched::keep_record_of_services(context, id));
        let reboot = Box::pin(soft::current_reboot_evidence(context));
        let old_code =
            Box::pin(async { find_old_code(context).await.ok().flatten().unwrap_or_default() });
        let marked = earlier::mark_if_reboot_is_pending(context, id, reboot, old_code).await;
        let _ = or_dbus_failed_error(marked);
        or_dbus_package_error(confirm::confirm_plan_and_keep_rollback(
            &context.layout,
            id,
            executor.rollback_retention_period(),
        ))
        .map(|()| true)
    }
}
