//! Implements the methods of the D-Bus interface `org.lockkeeper1.Executor`. Each method validates
//! its arguments, takes the locks it needs, and calls the module that does the work.

use std::time::Duration;

use lockkeeper_api::{
    Json, JsonOrEmpty,
    error::Error,
    executor::{
        Changelog, ExecutorMethods, FreedSpace, HookCycleInfo, HooksReport, InstallReport,
        InstalledReview, MissingImageData, RebootReport, Refusal, RollbackReply, RollbackReport,
        StagedPlanDetails, UpdateCheckReport,
    },
    rollback::RollbackPreview,
};
use lockkeeper_containers::PULL_UNIT;
use lockkeeper_core::{
    change::{Change, Restarts},
    cycle::{hook::HookPoint, progress::UpdateTaskProgress, service::ServiceReport},
    health::{Evidence, HealthReport, StartingWorkload},
    packages::{
        stalled::MaintainerScriptSample, unfinished::UnfinishedPackages, version::NamedVersion,
    },
    quarantine::{Quarantine, proof::RetryFacts, retry::Versions},
    reboot::stale::StaleUnitsReport,
};
use lockkeeper_fleet::{pending::CvesByPackage, shared_settings::SharedSettings};
use lockkeeper_host::{clock, command::own_executable, node};
use lockkeeper_images::{image_plan::ImagePlan, storage::is_booted_from_unconfirmed_slot};
use lockkeeper_packages::{
    ExpectedPlanState, plans::TransactionDirection, progress, running_script,
};
use lockkeeper_releases::{pacing::PacerResponse, release_state::ChannelNode};
use lockkeeper_selection::{
    canary::SoakedVersions,
    denied::{DenialsToLift, DeniedUpdates},
};
use lockkeeper_workloads::{
    container_images::pull, outlook::RebootOutlook, remote_commands::Callers,
};
use tokio::time::timeout;

use super::{
    baseline, channel,
    container_images::{retag, rootless},
    conversions::{
        check_json_argument, json_reply, or_dbus_failed_error, or_dbus_package_error,
        parse_optional_plan_id, parse_plan_id, validate_boot_id,
    },
    cycle::{announce, health, hooks, refusal},
    lock::gone,
    object::AuthorizedCall,
    packages::{
        apply, at_boot, denied, describe, old_kernels, repair, rollback, space, stage, unfinished,
    },
    quarantine,
    reboot::{heartbeat, kernel_trial, request, soft, stale},
    review, update_check, withdrawal,
    workloads::{
        checks, failed_units, late_failures, losses, outlook, record, record_file, restore,
        retry_facts, verify,
    },
};
use crate::{
    changes,
    changes::{store::ChangeStore, updater::UndoCause},
    disturbances, image_arrival as arrival,
    packages::earlier,
    shared_settings,
    workloads::in_service,
};

/// The longest grace period that the `Restore` method accepts.
const MAX_WORKLOAD_RESTORE_GRACE: Duration = Duration::from_secs(3600);
/// How long the `Allow` method waits for a running package download.
const PACKAGE_DOWNLOAD_WAIT_TIMEOUT: Duration = Duration::from_secs(20);

impl AuthorizedCall {
    fn load_change(&self, id: &str) -> Result<Change, Error> {
        changes::load(&self.context, &parse_plan_id(id)?)
    }
}

impl ExecutorMethods for AuthorizedCall {
    async fn check_for_updates(
        &self,
        verified: JsonOrEmpty<SoakedVersions>,
        paced: JsonOrEmpty<PacerResponse>,
    ) -> Result<Json<UpdateCheckReport>, Error> {
        self.check_for_named_updates(verified, paced, Vec::new()).await
    }

    async fn check_for_named_updates(
        &self,
        verified: JsonOrEmpty<SoakedVersions>,
        paced: JsonOrEmpty<PacerResponse>,
        only: Vec<&str>,
    ) -> Result<Json<UpdateCheckReport>, Error> {
        let (verified, paced) =
            (check_json_argument(verified.parse())?, check_json_argument(paced.parse())?);
        let check = async {
            // The names are only compared with those of installed packages.
            let only = only.into_iter().map(str::to_owned).collect();
            let rules = super::rules::UpdateSettings { only, ..self.load_settings()? };
            json_reply(&update_check::check(self, &rules, verified, paced).await?)
        };
        self.packages_lock
            .run_until_preempted(Box::pin(check), self.stop_package_download_units())
            .await
    }

    /// Takes no lock, because reading the release history changes nothing.
    async fn channel_release_state(&self) -> Result<Json<ChannelNode>, Error> {
        json_reply(&ChannelNode {
            releases: or_dbus_failed_error(self.context.channel.load_release_history())?,
            rollout_id: node::rollout_id().ok(),
            system: channel::node_system(&self.context.layout).await.ok(),
        })
    }

    async fn reread_channel(&self, plan: &str) -> Result<Json<Option<String>>, Error> {
        let plan = parse_optional_plan_id(plan)?;
        let _guard = self.packages_lock.preempt().await;
        let Some(channel) = self.load_settings()?.channel else { return json_reply(&None) };
        let (layout, dirs) = (&self.context.layout, &self.context.channel);
        let node = or_dbus_failed_error(node::rollout_id())?;
        let reason = withdrawal::find_withdrawal(layout, dirs, &channel, node, plan.as_ref());
        json_reply(&or_dbus_failed_error(Box::pin(reason).await)?)
    }

    /// Takes no lock, because listing denied updates changes nothing.
    async fn list_denied_updates(&self) -> Result<Json<DeniedUpdates>, Error> {
        json_reply(&denied::list_denials(&self.context)?)
    }

    async fn allow_denied_updates(&self, lift: Json<DenialsToLift>) -> Result<(), Error> {
        let lift = check_json_argument(lift.parse())?;
        let guard = timeout(PACKAGE_DOWNLOAD_WAIT_TIMEOUT, self.packages_lock.lock()).await;
        let busy = || Error::Failed("packages are being downloaded: try again later".to_owned());
        let _guard = guard.map_err(|_| busy())?;
        Ok(denied::clear_denials(&self.context, &lift).await?)
    }

    async fn set_quarantine(&self, copy: Json<Quarantine>) -> Result<(), Error> {
        quarantine::replace_copy(&self.context, check_json_argument(copy.parse())?).await
    }

    async fn set_shared_settings(&self, copy: Json<SharedSettings>) -> Result<(), Error> {
        shared_settings::replace_copy(&self.context.config_root, check_json_argument(copy.parse())?)
    }

    async fn excuse_workloads(&self, names: Vec<&str>) -> Result<(), Error> {
        let _guard = self.workloads_lock.lock().await;
        Ok(record_file::excuse_from_verification(&self.context, &names)?)
    }

    async fn describe_staged_plan(&self, plan: &str) -> Result<Json<StagedPlanDetails>, Error> {
        let plan = parse_plan_id(plan)?;
        let mut details = or_dbus_package_error(
            describe::describe_staged_plan(&self.context.layout, &plan).await,
        )?;
        if let Some(image) = or_dbus_package_error(ImagePlan::load(&self.context.layout, &plan))? {
            details.slot = or_dbus_failed_error(image.slot_holding_image())?;
        }
        details.old_kernels = old_kernels::kernels_removed_after_plan(&self.context, &plan).await;
        json_reply(&details)
    }

    async fn staged_changelogs(
        &self,
        plan: &str,
        package: &str,
    ) -> Result<Json<Vec<Changelog>>, Error> {
        let plan = parse_plan_id(plan)?;
        json_reply(&or_dbus_package_error(
            describe::read_plan_changelogs(&self.context.layout, &plan, package).await,
        )?)
    }

    async fn staged_cves(
        &self,
        plan: &str,
        packages: Vec<&str>,
    ) -> Result<Json<CvesByPackage>, Error> {
        let plan = parse_plan_id(plan)?;
        json_reply(&or_dbus_package_error(
            describe::read_plan_cves(&self.context.layout, &plan, &packages).await,
        )?)
    }

    async fn stage_plan(&self, plan: &str) -> Result<(), Error> {
        let plan = parse_plan_id(plan)?;
        let stage = async {
            let change = self.load_change(plan.as_str())?;
            changes::updater(change.kind).stage(self, &change).await
        };
        let clean_up = async {
            self.stop_package_download_units().await;
            let _ = or_dbus_package_error(stage::discard_partly_staged_plan(
                &self.context.layout,
                &plan,
            ));
        };
        self.packages_lock.run_until_preempted(Box::pin(stage), clean_up).await
    }

    /// `MissingImageData` and `TakeImage` are never cancelled: their unit writes to an image slot, and
    /// finishes without needing the network.
    async fn missing_image_chunks(&self, plan: &str) -> Result<Json<MissingImageData>, Error> {
        let plan = parse_plan_id(plan)?;
        let _guard = self.packages_lock.lock().await;
        let channel = self.load_settings()?.channel;
        json_reply(&or_dbus_failed_error(
            arrival::list_missing_image_chunks(&self.context, channel.as_ref(), &plan).await,
        )?)
    }

    async fn receive_image_chunks(&self, plan: &str, chunks: zbus::OwnedFd) -> Result<(), Error> {
        let plan = parse_plan_id(plan)?;
        let _guard = self.packages_lock.lock().await;
        or_dbus_failed_error(arrival::receive_image_chunks(&self.bus, &plan, chunks.into()).await)
    }

    async fn pull_container_images(&self) -> Result<Json<pull::ImagePullReport>, Error> {
        let work =
            async { json_reply(&changes::find(&self.context, &self.load_settings()?).await?) };
        let clean_up = async {
            let _ = self.context.systemd.stop_matching_units(PULL_UNIT).await;
            let _ = or_dbus_failed_error(retag::recover_interrupted_pull(&self.context).await);
            let _ = or_dbus_failed_error(Box::pin(rootless::cancel_pulls(&self.context)).await);
        };
        self.context.retag_lock.run_until_preempted(Box::pin(work), clean_up).await
    }

    async fn update_containers(
        &self,
        wanted: Json<Change>,
        _cycle: Json<HookCycleInfo>,
    ) -> Result<Json<InstallReport>, Error> {
        json_reply(&changes::apply(self, &check_json_argument(wanted.parse())?).await?)
    }

    async fn roll_back_containers(&self) -> Result<Json<RollbackReport>, Error> {
        json_reply(&match changes::begun(&self.context)?.first() {
            Some(change) if change.converts.is_none() => {
                changes::undo(self, change, UndoCause::Failure).await?.report
            }
            _ => RollbackReport::Impossible {
                reason: "no update that can be undone is under way".to_owned(),
            },
        })
    }

    async fn free_space(&self) -> Result<Json<FreedSpace>, Error> {
        json_reply(&space::free_space(self).await?)
    }

    async fn cancel_downloads(&self) -> Result<(), Error> {
        drop(self.packages_lock.preempt().await);
        drop(self.context.retag_lock.preempt().await);
        Ok(())
    }

    /// Takes no lock, because progress is queried while another method holds it.
    async fn plan_progress(&self, plan: &str) -> Result<Json<Option<UpdateTaskProgress>>, Error> {
        let (layout, plan) = (&self.context.layout, parse_plan_id(plan)?);
        json_reply(
            &arrival::image_download_progress(layout, &plan)
                .or_else(|| progress::plan_progress(layout, &plan)),
        )
    }

    async fn running_maintainer_script(
        &self,
    ) -> Result<Json<Option<MaintainerScriptSample>>, Error> {
        json_reply(&or_dbus_failed_error(running_script::sample_running_script())?)
    }

    /// Takes no lock, because checking for blockers changes nothing.
    async fn find_refusal(&self, plan: &str) -> Result<Json<Option<Refusal>>, Error> {
        json_reply(&refusal::find(&self.context, parse_optional_plan_id(plan)?).await?)
    }

    async fn describe_refusal(&self, plan: &str) -> Result<Json<Option<String>>, Error> {
        let refusal = refusal::find(&self.context, parse_optional_plan_id(plan)?).await?;
        json_reply(&refusal.map(|refusal| refusal.reason))
    }

    /// Takes no lock, so that the agent can learn which package manager it is waiting for.
    async fn unfinished_package_work(&self) -> Result<Json<UnfinishedPackages>, Error> {
        json_reply(&unfinished::inspect_package_state(&self.context).await?)
    }

    async fn repair_unfinished_packages(&self) -> Result<(), Error> {
        let _guard = self.packages_lock.preempt().await;
        or_dbus_failed_error(
            repair::repair_interrupted_dpkg_run(
                &self.bus,
                &or_dbus_failed_error(own_executable())?,
            )
            .await,
        )
    }

    async fn install_plan(&self, plan: &str) -> Result<Json<InstallReport>, Error> {
        json_reply(&changes::apply(self, &self.load_change(plan)?).await?)
    }

    async fn install_plan_at_boot(
        &self,
        plan: &str,
        boot_id: &str,
    ) -> Result<Json<RebootReport>, Error> {
        let (plan, boot_id) = (parse_plan_id(plan)?, validate_boot_id(boot_id)?);
        let _guard = self.packages_lock.preempt().await;
        if let Some(reason) = apply::find_plan_blocker(&self.context, &plan).await? {
            return json_reply(&RebootReport::NotReady { reason: reason.to_string() });
        }
        if let Some(image) = or_dbus_package_error(ImagePlan::load(&self.context.layout, &plan))? {
            if let Some(refused) = request::refuse_if_packages_unfinished(&self.context).await? {
                return json_reply(&refused);
            }
            return json_reply(&or_dbus_failed_error(
                image.arm_slot_and_reboot(&self.bus, &self.context.systemd, boot_id).await,
            )?);
        }
        let program = or_dbus_failed_error(own_executable())?;
        let run = self.package_transaction_unit(&program, &plan, TransactionDirection::Apply);
        json_reply(&or_dbus_failed_error(
            at_boot::reboot_into_offline_update(&self.context, &run, boot_id).await,
        )?)
    }

    async fn finish_install_after_boot(&self, plan: &str) -> Result<Json<InstallReport>, Error> {
        let plan = parse_plan_id(plan)?;
        let _guard = self.packages_lock.preempt().await;
        if let Some(image) = or_dbus_package_error(ImagePlan::load(&self.context.layout, &plan))? {
            return json_reply(&or_dbus_failed_error(image.finish_trial_boot(&self.bus).await)?);
        }
        if or_dbus_failed_error(is_booted_from_unconfirmed_slot(self.context.layout.root()))? {
            let reason = "an image is on trial, but it does not belong to this plan".to_owned();
            return json_reply(&InstallReport::failed(reason));
        }
        let program = or_dbus_failed_error(own_executable())?;
        let unit = self.package_transaction_unit(&program, &plan, TransactionDirection::Apply);
        let report = or_dbus_failed_error(at_boot::finish_offline_update(&unit).await)?;
        json_reply(&disturbances::add_to_report(&self.context, report).await)
    }

    async fn roll_back_failed_plan(&self, plan: &str) -> Result<Json<RollbackReply>, Error> {
        json_reply(&changes::undo(self, &self.load_change(plan)?, UndoCause::Failure).await?)
    }

    async fn preview_failed_rollback(&self, plan: &str) -> Result<Json<RollbackPreview>, Error> {
        json_reply(&changes::preview_undo(self, &self.load_change(plan)?).await?)
    }

    async fn kept_changes(&self) -> Result<Json<Vec<Change>>, Error> {
        let kept = or_dbus_failed_error(ChangeStore::kept(&self.context))?;
        json_reply(&kept.into_iter().map(|confirmed| confirmed.change).collect())
    }

    async fn reopen_rollback(&self, plan: &str) -> Result<(), Error> {
        let change = self.load_change(plan)?;
        let _guard = self.packages_lock.preempt().await;
        changes::updater(change.kind).reopen(&self.context, &change)
    }

    async fn preview_rollback(&self) -> Result<Json<RollbackPreview>, Error> {
        let _guard = self.rollback_lock.lock().await;
        let (layout, keep) = (&self.context.layout, self.rollback_retention_period());
        json_reply(&or_dbus_package_error(
            rollback::preview_kept_rollback(layout, keep, clock::wall_clock_now()).await,
        )?)
    }

    async fn roll_back_confirmed_plan(&self, plan: &str) -> Result<Json<RollbackReply>, Error> {
        json_reply(&changes::undo(self, &self.load_change(plan)?, UndoCause::Request).await?)
    }

    async fn reboot_evidence(&self) -> Result<Json<Evidence>, Error> {
        json_reply(&soft::current_reboot_evidence(&self.context).await?)
    }

    async fn warn_logged_in_users(&self, secs: u64) -> Result<(), Error> {
        Ok(announce::warn_terminals_of_update(&self.context, Duration::from_secs(secs)).await?)
    }

    async fn record_workloads(&self) -> Result<(), Error> {
        let _guard = self.workloads_lock.lock().await;
        // A power cut during the cycle must not start a trial.
        kernel_trial::disarm(&self.context).await;
        Ok(record::record_workloads(&self.context).await?)
    }

    /// Takes no lock, because predicting the effect of a reboot changes nothing.
    async fn predict_reboot_impact(&self) -> Result<Json<RebootOutlook>, Error> {
        json_reply(&outlook::predict_all_workloads_after_reboot(&self.context).await?)
    }

    async fn run_hooks(
        &self,
        point: &str,
        cycle: Json<HookCycleInfo>,
    ) -> Result<Json<HooksReport>, Error> {
        let unknown = || Error::InvalidArgument(format!("unknown hook point {point:?}"));
        let point = HookPoint::from_name(point).ok_or_else(unknown)?;
        let cycle = check_json_argument(cycle.parse())?;
        let mut last_failure = self.hooks_lock.lock().await;
        json_reply(&hooks::run_hooks(&self.context, point, cycle, &mut last_failure).await?)
    }

    /// Takes no lock, because querying the `gone.d` programs changes nothing.
    async fn ask_if_machine_is_gone(
        &self,
        node: &str,
        name: &str,
        instance: &str,
    ) -> Result<Json<Option<String>>, Error> {
        let missing = gone::MissingMachine { node, name, instance };
        json_reply(&gone::ask_programs_if_machine_is_gone(&self.context, missing).await)
    }

    async fn stale_services(&self) -> Result<Json<StaleUnitsReport>, Error> {
        json_reply(&stale::report_stale_services(&self.context).await?)
    }

    async fn restart_stale_services(&self, plan: &str) -> Result<Json<StaleUnitsReport>, Error> {
        let plan = parse_plan_id(plan)?;
        let _guard = self.workloads_lock.lock().await;
        json_reply(&stale::restart_stale_services(&self.context, &plan).await?)
    }

    async fn restore_workloads(&self, grace_secs: u64) -> Result<Json<Vec<String>>, Error> {
        let grace = Duration::from_secs(grace_secs);
        if grace > MAX_WORKLOAD_RESTORE_GRACE {
            return Err(Error::InvalidArgument(format!(
                "a grace period of {grace_secs} s is too long"
            )));
        }
        let _guard = self.workloads_lock.lock().await;
        kernel_trial::observe(&self.context).await;
        json_reply(&restore::restore_workloads(&self.context, grace).await?)
    }

    async fn retry_workload_restore(&self) -> Result<Json<Vec<String>>, Error> {
        let _guard = self.workloads_lock.lock().await;
        baseline::repair_baseline(&self.context).await;
        json_reply(&restore::retry_workload_restore(&self.context).await?)
    }

    async fn verify_health_and_versions(
        &self,
        plan: &str,
        or_undone: bool,
    ) -> Result<Json<HealthReport>, Error> {
        let plan = parse_optional_plan_id(plan)?;
        let expected = if or_undone {
            ExpectedPlanState::InstalledOrRolledBack
        } else {
            ExpectedPlanState::Installed
        };
        json_reply(&health::check_health(self, plan.as_ref(), expected).await?)
    }

    async fn still_starting_workloads(&self) -> Result<Json<Vec<StartingWorkload>>, Error> {
        let starting = verify::list_still_starting_workloads(&self.context).await?;
        heartbeat::note_starting_workloads(&self.context, &starting);
        json_reply(&starting)
    }

    async fn find_callers(&self, limit_secs: u64) -> Result<Json<Callers>, Error> {
        let limit = Duration::from_secs(limit_secs);
        json_reply(&verify::find_callers_and_jobs(&self.context, limit).await?)
    }

    async fn endangered_jobs(&self) -> Result<Json<Vec<String>>, Error> {
        json_reply(&verify::find_endangered_jobs(&self.context).await?)
    }

    async fn running_jobs(&self) -> Result<Json<Vec<String>>, Error> {
        json_reply(&verify::busy_workloads(&self.context).await?)
    }

    async fn unrunnable_checks(&self) -> Result<Json<Vec<String>>, Error> {
        json_reply(&checks::find_unrunnable_checks(&self.context.config_root))
    }

    async fn confirm_update(&self, plan: &str) -> Result<(), Error> {
        let plan = changes::load_plan(&self.context, parse_optional_plan_id(plan)?.as_ref())?;
        losses::edit(&self.context, |losses| losses.end_job(clock::wall_clock_now()))?;
        let _ = or_dbus_failed_error(failed_units::reset_idle_services(&self.context).await);
        in_service::note_verified(&self.context).await;
        let _guard = self.packages_lock.preempt().await;
        changes::confirm_begun(self, None).await?;
        // The next check lifts a pin that is left, so a failure must not skip the rest.
        let kernel = or_dbus_failed_error(kernel_trial::confirm(&self.context).await);
        if let Some(plan) = &plan {
            changes::updater(plan.kind).confirm(self, plan).await?;
            if plan.kind.restarts() == Restarts::Machine {
                // It is now the boot default, so a failed cleanup must not trigger a rollback.
                return self.clean_up_cycle(Some(&plan.id)).or(Ok(()));
            }
        }
        let _ = or_dbus_failed_error(earlier::clean_up(&self.context.layout));
        self.clean_up_cycle(plan.as_ref().map(|plan| &plan.id))?;
        old_kernels::clean_up_kernels(&self.context).await;
        kernel
    }

    async fn report_service(&self, watches_all: bool) -> Result<Json<ServiceReport>, Error> {
        json_reply(&Box::pin(in_service::report_service(&self.context, watches_all)).await?)
    }

    async fn accept_faults(&self, names: Vec<&str>) -> Result<(), Error> {
        in_service::accept_faults(&self.context, &names).await
    }

    async fn restart_services(&self, names: Vec<&str>) -> Result<(), Error> {
        let _guard = self.workloads_lock.lock().await;
        Ok(stale::restart_recorded_services(&self.context, &names).await?)
    }

    async fn measure_for_retries(
        &self,
        names: Vec<&str>,
        versions: Json<Versions>,
    ) -> Result<Json<RetryFacts>, Error> {
        let (names, versions) = (
            names.into_iter().map(str::to_owned).collect(),
            check_json_argument(versions.parse())?,
        );
        json_reply(&Box::pin(retry_facts::measure(&self.context, &names, versions)).await?)
    }

    async fn expect_failed_services(&self) -> Result<(), Error> {
        let _guard = self.workloads_lock.lock().await;
        Ok(late_failures::expect_failed_services(&self.context)?)
    }

    async fn running_versions(&self) -> Result<Json<Vec<NamedVersion>>, Error> {
        json_reply(&changes::running(&self.context).await?)
    }

    async fn review_installed(&self) -> Result<Json<InstalledReview>, Error> {
        json_reply(&Box::pin(review::review_installed(&self.context)).await?)
    }

    async fn request_reboot(
        &self,
        boot_id: &str,
        by_hand: bool,
    ) -> Result<Json<RebootReport>, Error> {
        let boot_id = validate_boot_id(boot_id)?;
        let _guard = self.workloads_lock.lock().await;
        json_reply(&request::reboot_if_boot_id_is_current(&self.context, boot_id, by_hand).await?)
    }
}
