//! The settings, handles and helpers that every effect's task receives.

use std::{collections::BTreeSet, future::Future, path::PathBuf, sync::Arc, time::Duration};

use lockkeeper_api::executor::{ExecutorProxy, HookCycleInfo};
use lockkeeper_config::settings::{MeteredPolicy, Settings};
use lockkeeper_core::{
    cycle::{
        config_test::ConfigTestScope,
        event::EffectOutcome,
        hook::HookPoint,
        quarantine::QuarantineMemory,
        service::ServiceReport,
        verdict::{Verdict, VerdictCode},
    },
    error::format_error_chain,
    lock::semaphore::GroupViews,
    packages::{plan::PlanId, stalled::MaintainerScriptWatch},
    reason::Reason,
    reboot::stale::StaleUnitsReport,
};
use lockkeeper_fleet::outage::Outage;
use lockkeeper_host::node;
use lockkeeper_lock::{LockStore, LockStoreError};
use lockkeeper_systemd::Systemd;
use tokio::sync::{Mutex, mpsc::UnboundedSender};
use tracing::warn;

use super::error::EffectError;
use crate::{
    canary::{self, CanaryError, CanaryPublisher},
    executor_calls::{ExecutorCallError, quick_query},
    hooks, in_service,
    input::{DriverInput, read_clocks},
    network,
    omaha::OmahaHandle,
    publisher::NodeRecordPublisher,
    shared_settings::GroupReader,
};

/// Timeout for verifying the staged packages and requesting a reboot, long enough for a whole point
/// release on a slow disk.
pub(super) const APPLY_AT_BOOT_TIMEOUT: Duration = Duration::from_secs(600);

const PROGRESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The longest interval between checks on whether a maintainer script hangs.
const MAX_HUNG_SCRIPT_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// A service is slow if two polls in a row find it stopping or starting.
const SLOW_SERVICE_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Delay between attempts to find out whether an etcd member runs on this node.
const ETCD_MEMBER_QUERY_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The settings and handles that an effect uses, captured when it starts.
pub(super) struct EffectContext {
    pub(super) bus: zbus::Connection,
    pub(super) inputs: UnboundedSender<DriverInput>,
    pub(super) publisher: NodeRecordPublisher,
    pub(super) store: Arc<LockStore>,
    pub(super) node: String,
    pub(super) name: String,
    pub(super) nonce: String,
    pub(super) settings: Arc<Settings>,
    pub(super) state_dir: PathBuf,
    pub(super) canary_publisher: CanaryPublisher,
    pub(super) omaha: OmahaHandle,
    /// Held while container images are being pulled.
    pub(super) pull_lock: Arc<Mutex<()>>,
    /// The description of the current cycle that is passed to hooks.
    pub(super) cycle: HookCycleInfo,
    /// The services whose failing configuration test blocks the current job.
    pub(super) config_test_scope: ConfigTestScope,
    pub(super) quarantine: QuarantineMemory,
    pub(super) group_reader: Option<GroupReader>,
    /// Why the machine was out of service when the agent last looked.
    pub(super) outage: Option<Outage>,
}

pub(super) type EffectResult = Result<EffectOutcome, EffectError>;

/// The result of this node's last update.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum LastUpdateResult {
    /// The last update succeeded, or there has been none.
    Good,
    /// The last update failed, and is still installed.
    Failed,
}

impl EffectContext {
    /// Returns the groups in which this node must queue: its own, plus the group for etcd members
    /// if it hosts one. Retries until that is known, and passes each error to `report_view`.
    pub(super) async fn lock_groups_to_queue_in(
        &self,
        report_view: &impl Fn(Result<GroupViews, LockStoreError>),
    ) -> Vec<String> {
        loop {
            let hosts_member = match node::node_ip_addresses() {
                Ok(addresses) => self
                    .store
                    .has_local_etcd_member(&addresses)
                    .await
                    .map_err(|why| why.to_string()),
                Err(error) => Err(format_error_chain(&error)),
            };
            match hosts_member {
                Ok(true) => return self.settings.lock_groups(),
                Ok(false) => return self.settings.lock.groups.clone(),
                Err(what) => report_view(Err(LockStoreError::Unreachable { message: what })),
            }
            tokio::time::sleep(ETCD_MEMBER_QUERY_RETRY_DELAY).await;
        }
    }

    /// Publishes the verified package versions, if this node is a canary. Errors are only logged,
    /// because the next check tries again.
    pub(super) async fn publish_canary_versions_or_log(&self, last: LastUpdateResult) {
        if self.settings.canary.publish
            && let Err(why) = self.publish_canary_versions(last).await
        {
            warn!(
                "cannot publish this canary's verified versions to its followers: {}",
                format_error_chain(&why)
            );
        }
    }

    async fn publish_canary_versions(&self, last: LastUpdateResult) -> Result<(), CanaryError> {
        let state = Systemd::new(self.bus.clone()).system_state().await?;
        let running = state == "running";
        if !running {
            warn!("not publishing new versions to followers: systemd is {state}");
        }
        let healthy = running && last == LastUpdateResult::Good;
        let running = async { quick_query(self.executor_proxy().await?.running_versions()).await };
        let running = running
            .await
            .inspect_err(|error| warn!("cannot list the images and snaps: {error}"))
            .ok();
        let verified =
            canary::update_verified_versions(&self.state_dir, &self.name, healthy, running);
        let Some(verified) = verified.await? else { return Ok(()) };
        let (groups, losses) = (&self.settings.lock.groups, self.publisher.store_data_loss_count());
        self.canary_publisher
            .publish_if_changed(&self.store, groups, &self.node, verified, losses)
            .await
    }

    /// Asks the executor whether the machine is in service, and tells the driver. Returns `None` if that fails.
    pub(super) async fn look_at_services(&self) -> Option<ServiceReport> {
        let watches_all = self.settings.watches_service();
        in_service::look_at_services((&self.bus, &self.inputs), watches_all, None).await.ok()
    }

    /// Sends the report on processes that use replaced files to the driver, for display only.
    pub(super) fn send_stale_process_report(&self, stale: Option<StaleUnitsReport>) {
        if let Some(report) = stale {
            let _ = self.inputs.send(DriverInput::StaleProcesses(report));
        }
    }

    /// Awaits `work`, and meanwhile polls the executor for the plan's progress and forwards it to
    /// the driver. Failed polls are ignored.
    pub(super) async fn run_with_progress<T>(
        &self,
        executor: &ExecutorProxy<'_>,
        plan: &PlanId,
        work: impl Future<Output = T>,
    ) -> T {
        let watch = async {
            loop {
                tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
                let response = executor.plan_progress(plan.as_str()).await;
                if let Ok(Ok(progress)) = response.map(|response| response.parse()) {
                    let _ = self.inputs.send(DriverInput::Progress(progress));
                }
            }
        };
        let done = tokio::select! {
            done = Box::pin(self.run_with_hung_script_watch(executor, work)) => done,
            never = watch => never,
        };
        let _ = self.inputs.send(DriverInput::Progress(None));
        done
    }

    /// Awaits `work`, and meanwhile reports any maintainer script that seems to hang.
    pub(super) async fn run_with_hung_script_watch<T>(
        &self,
        executor: &ExecutorProxy<'_>,
        work: impl Future<Output = T>,
    ) -> T {
        let poll = async {
            let stalled_after = self.settings.packages.stalled_after;
            let (mut watch, mut reported) = (None, None);
            loop {
                tokio::time::sleep((stalled_after / 4).min(MAX_HUNG_SCRIPT_POLL_INTERVAL)).await;
                // An executor from before an upgrade lacks the method.
                let Ok(response) = executor.running_maintainer_script().await else { continue };
                let (script, now) = (response.parse().unwrap_or(None), read_clocks());
                watch = script
                    .map(|script| MaintainerScriptWatch::with_sample(watch.take(), script, now));
                let verdict =
                    watch.as_ref().and_then(|watch| watch.stall_verdict(stalled_after, now));
                if verdict != reported {
                    reported.clone_from(&verdict);
                    let _ = self.inputs.send(DriverInput::EffectNote(verdict));
                }
            }
        };
        self.run_with_notes(work, poll).await
    }

    /// Awaits `work`, and meanwhile names the services that systemd is slow to stop or to start.
    pub(super) async fn run_with_slow_service_watch<T>(&self, work: impl Future<Output = T>) -> T {
        let poll = async {
            let (systemd, mut before) = (Systemd::new(self.bus.clone()), BTreeSet::new());
            loop {
                tokio::time::sleep(SLOW_SERVICE_POLL_INTERVAL).await;
                let mut now = BTreeSet::new();
                for (state, verb) in [("deactivating", "stopping"), ("activating", "starting")] {
                    let names = systemd.list_unit_names(&[state], &["*.service"]).await;
                    let names =
                        names.into_iter().flatten().filter(|name| !name.starts_with("lockkeeper"));
                    now.extend(names.map(|name| format!("{name} is still {verb}")));
                }
                let slow = Vec::from_iter(now.intersection(&before).map(String::as_str)).join(", ");
                let note = (!slow.is_empty()).then(|| Verdict::new(VerdictCode::Restoring, slow));
                let _ = self.inputs.send(DriverInput::EffectNote(note));
                before = now;
            }
        };
        self.run_with_notes(work, poll).await
    }

    /// Awaits `work`, and then withdraws the last note that the endless `poll` has sent.
    async fn run_with_notes<T>(
        &self,
        work: impl Future<Output = T>,
        poll: impl Future<Output = T>,
    ) -> T {
        let done = tokio::select! {
            done = work => done,
            never = poll => never,
        };
        let _ = self.inputs.send(DriverInput::EffectNote(None));
        done
    }

    /// Runs the hooks for `point`. If a hook refuses, returns its reason.
    pub(super) async fn run_hooks(
        &self,
        point: HookPoint,
    ) -> Result<Option<Reason>, ExecutorCallError> {
        hooks::run_hooks_via_executor(&self.executor_proxy().await?, point, &self.cycle).await
    }

    /// Runs the on-failure hooks, which may alert people or collect diagnostics. Their result does
    /// not affect the cycle.
    pub(super) async fn run_failure_hooks(&self) {
        if let Err(why) = self.run_hooks(HookPoint::OnFailure).await {
            warn!("cannot run the on-failure hooks: {}", format_error_chain(&why));
        }
    }

    /// Returns the `Metered` outcome if downloads must wait because the connection is, or may be,
    /// metered.
    pub(super) async fn defer_download_if_metered(&self) -> Option<EffectOutcome> {
        if self.settings.download.on_metered == MeteredPolicy::Go {
            return None;
        }
        let reason = match network::is_connection_metered(&self.bus).await {
            Ok(false) => return None,
            Ok(true) => "the connection is metered".to_owned(),
            Err(why) => {
                format!(
                    "whether the connection is metered cannot be determined: {}",
                    format_error_chain(&why)
                )
            }
        };
        Some(EffectOutcome::Metered(format!("{reason} (download.on_metered is \"wait\")")))
    }

    pub(super) async fn executor_proxy(&self) -> Result<ExecutorProxy<'static>, ExecutorCallError> {
        Ok(ExecutorProxy::new(&self.bus).await?)
    }
}

/// Checks that this node still holds its slot, which an admin may have taken away. An unreachable
/// store passes the check, because a granted slot stays valid during an outage. So does FleetLock,
/// which has no such query.
pub(super) async fn ensure_lock_slot_held(context: &EffectContext) -> Result<(), EffectError> {
    if matches!(*context.store, LockStore::FleetLock(_)) {
        return Ok(());
    }
    let groups = &context.settings.lock.groups;
    match context.store.held_token(groups, &context.node, &context.nonce).await {
        Ok(Some(_)) | Err(LockStoreError::Unreachable { .. }) => Ok(()),
        Ok(None) => Err(EffectError::SlotTaken),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn ensure_node_record_published(
    publisher: &NodeRecordPublisher,
) -> Result<(), EffectError> {
    tokio::time::timeout(Duration::from_secs(15), publisher.wait_until_published())
        .await
        .map_err(|_| EffectError::NotPublished(publisher.last_error()))
}
