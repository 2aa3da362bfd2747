//! Refreshes snaps in a cycle, and holds snapd's own refreshes.

use std::path::PathBuf;

use async_trait::async_trait;
use jiff::Timestamp;
use lockkeeper_api::{
    error::Error,
    executor::{InstallReport, RollbackReply, RollbackReport},
    rollback::RollbackPreview,
};
use lockkeeper_config::settings::{Settings, Strategy};
use lockkeeper_containers::snapd;
use lockkeeper_core::{
    change::{Change, ChangeItem, ChangeKind, offer::Admission},
    error::format_error_chain,
    packages::version::NamedVersion,
};
use lockkeeper_host::{cgroup, clock, state_file};
use lockkeeper_workloads::{
    container_images::pull::ImagePullReport,
    snaps::{Snap, SnapChange, administrators_hold, ends_soon, hold_end, plan_refreshes},
};
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::{
    changes::{
        store::ChangeStore,
        updater::{HealthPoll, UndoCause, Updater},
    },
    context::ExecutorContext,
    conversions::or_dbus_failed_error,
    error::WorkloadError,
    object::SharedExecutorState as Executor,
    rules::UpdateSettings,
    workloads::record_file,
};

const SNAP_FILES_SCHEMA: u32 = 1;

/// The ends of lockkeeper's previous and current hold. It is stored before snapd is told.
#[derive(Default, Serialize, Deserialize)]
struct OwnHolds {
    schema: u32,
    until: Vec<Timestamp>,
    /// The end of a foreign hold that lockkeeper's has replaced.
    replaced: Option<Timestamp>,
}

/// The refresh of the job that has taken the workload record at `recorded`.
#[derive(Serialize, Deserialize)]
struct StartedRefresh {
    schema: u32,
    recorded: Timestamp,
    name: String,
    update: Change,
    /// The services from before the job.
    units: Vec<String>,
}

fn holds_path(context: &ExecutorContext) -> PathBuf {
    context.layout.state_dir().join("snap-hold.json")
}

fn refresh_path(context: &ExecutorContext) -> PathBuf {
    context.layout.state_dir().join("snap-refresh.json")
}

fn is_in_charge(settings: &Settings) -> bool {
    settings.snaps.update && settings.strategy != Strategy::Off && snapd::is_installed()
}

fn load_own_holds(context: &ExecutorContext) -> Result<OwnHolds, WorkloadError> {
    let stored: Option<OwnHolds> =
        state_file::read_state_file(&holds_path(context), SNAP_FILES_SCHEMA)?;
    Ok(stored.unwrap_or_default())
}

/// Hands the refreshes back to snapd if lockkeeper is no longer in charge of them.
pub(crate) async fn release_unwanted_hold(context: &ExecutorContext) -> Result<(), WorkloadError> {
    let own = load_own_holds(context)?;
    if own.until.is_empty() || is_in_charge(&context.current_settings()) {
        return Ok(());
    }
    if snapd::is_installed()
        && snapd::refresh_hold().await?.is_some_and(|until| own.until.contains(&until))
    {
        snapd::set_refresh_hold(own.replaced).await?;
        info!("snapd refreshes its snaps by itself again");
    }
    Ok(state_file::remove_state_file(&holds_path(context))?)
}

/// Renews the hold, and asks the store. Also returns why the hold has failed, if it has.
async fn find_refreshes(
    context: &ExecutorContext,
    rules: &UpdateSettings,
) -> Result<(Vec<Admission>, Option<String>), WorkloadError> {
    let (settings, now) = (context.current_settings(), clock::wall_clock_now());
    if !is_in_charge(&settings) {
        return Ok((Vec::new(), None));
    }
    let (current, end) = (snapd::refresh_hold().await?, hold_end(now, settings.check.interval));
    let own = load_own_holds(context)?;
    let replaced = own.replaced.filter(|until| *until > now && current.is_some());
    let foreign = administrators_hold(current, &own.until, now).or(replaced);
    let mut hold_error = None;
    if foreign.is_none_or(|until| ends_soon(until, now, settings.check.interval))
        && current != Some(end)
    {
        let holds = OwnHolds {
            schema: SNAP_FILES_SCHEMA,
            until: current.filter(|_| current != foreign).into_iter().chain([end]).collect(),
            replaced: foreign,
        };
        state_file::write_state_file(&holds_path(context), &holds)?;
        hold_error = snapd::set_refresh_hold(Some(end)).await?.err;
    }
    let (mut installed, offered) =
        (snapd::installed_snaps().await?, snapd::available_refreshes().await?);
    // If they cannot be read, snapd's own refusal remains.
    let cgroups = cgroup::innermost_cgroups().unwrap_or_default();
    for snap in &mut installed {
        snap.is_in_use = cgroups.iter().any(|name| snap.runs_command_in(name));
    }
    let rules =
        crate::changes::rules::load(context, rules, ("snaps.min_age", settings.snaps.min_age))?;
    Ok((plan_refreshes(&installed, &offered, foreign, now, |offer| rules.admit(offer)), hold_error))
}

pub(crate) struct Snaps;

#[async_trait]
impl Updater for Snaps {
    fn kind(&self) -> ChangeKind {
        ChangeKind::Snap
    }

    async fn find(
        &self,
        context: &ExecutorContext,
        rules: &UpdateSettings,
        report: &mut ImagePullReport,
    ) -> Result<Vec<Admission>, WorkloadError> {
        let (found, hold_error) = find_refreshes(context, rules).await?;
        report.updates.pull_error = report.updates.pull_error.take().or(hold_error);
        Ok(found)
    }

    async fn running(&self, context: &ExecutorContext) -> Result<Vec<NamedVersion>, WorkloadError> {
        let all = if is_in_charge(&context.current_settings()) {
            snapd::installed_snaps().await?
        } else {
            Vec::new()
        };
        Ok(all.iter().map(|snap| NamedVersion::new(&snap.item_name(), &snap.revision)).collect())
    }

    fn begun(&self, context: &ExecutorContext) -> Result<Option<Change>, WorkloadError> {
        Ok(load_started_refresh(context)?.map(|started| started.update))
    }

    async fn apply(&self, executor: &Executor, change: &Change) -> Result<InstallReport, Error> {
        let _guard = executor.workloads_lock.lock().await;
        let report = refresh(&executor.context, &executor.load_settings()?, change).await?;
        if matches!(report, InstallReport::Refused { .. }) {
            or_dbus_failed_error(state_file::remove_state_file(&refresh_path(&executor.context)))?;
        }
        Ok(report)
    }

    async fn judge(
        &self,
        executor: &Executor,
        change: &Change,
        poll: &mut HealthPoll,
    ) -> Result<(), Error> {
        let prefix = format!("{}.", change.name.replace(' ', "."));
        let own: Vec<String> =
            poll.report.missing_units().filter(|unit| unit.starts_with(&prefix)).cloned().collect();
        if !poll.has_failed_before() && !own.is_empty() {
            poll.report.conclusive = executor.context.keeps_failing(&own).await;
            poll.report.suspects = change.suspects();
        }
        Ok(())
    }

    async fn preview_undo(
        &self,
        executor: &Executor,
        change: &Change,
    ) -> Result<RollbackPreview, Error> {
        let refused = find_revert_refusal(&executor.context, change).await?;
        Ok(RollbackPreview { refused, ..RollbackPreview::of(change) })
    }

    async fn undo(
        &self,
        executor: &Executor,
        change: &Change,
        _: UndoCause,
    ) -> Result<RollbackReply, Error> {
        let _guard = executor.workloads_lock.lock().await;
        Ok(revert(&executor.context, change).await?.into())
    }

    async fn confirm(&self, executor: &Executor, change: &Change) -> Result<bool, Error> {
        let is_installed = is_installed(change).await?;
        or_dbus_failed_error(state_file::remove_state_file(&refresh_path(&executor.context)))?;
        Ok(is_installed)
    }
}

/// Describes what snapd is doing that a cycle must not interrupt. A snapd that does not answer
/// keeps no update back.
pub(crate) async fn describe_running_changes(context: &ExecutorContext) -> Vec<String> {
    // A request would start a snapd that has exited because it is idle.
    if !context.systemd.read_unit("snapd.service").await.is_ok_and(|unit| unit.active == "active") {
        return Vec::new();
    }
    let changes =
        snapd::running_changes().await.inspect_err(|error| warn!("{}", format_error_chain(error)));
    let changes = changes.into_iter().flatten().filter(SnapChange::is_disruptive);
    changes
        .map(|change| format!("snapd is at work (change {}): {}", change.id, change.summary))
        .collect()
}

fn load_started_refresh(
    context: &ExecutorContext,
) -> Result<Option<StartedRefresh>, WorkloadError> {
    let started: Option<StartedRefresh> =
        state_file::read_state_file(&refresh_path(context), SNAP_FILES_SCHEMA)?;
    let Some(started) = started else { return Ok(None) };
    let record = record_file::load_workload_record(context)?;
    Ok(record.is_some_and(|record| record.taken == started.recorded).then_some(started))
}

/// Returns the snap once the changes that an interrupted attempt may have left have ended.
async fn settled_snap(item: &ChangeItem) -> Result<Option<Snap>, WorkloadError> {
    for change in snapd::running_changes().await?.iter().filter(|change| change.is_disruptive()) {
        snapd::wait_for_change(&change.id).await?;
    }
    Ok(snapd::installed_snaps().await?.into_iter().find(|snap| snap.item_name() == item.name))
}

/// Installs `wanted`, if the store still offers exactly this revision.
async fn refresh(
    context: &ExecutorContext,
    rules: &UpdateSettings,
    wanted: &Change,
) -> Result<InstallReport, WorkloadError> {
    let refused = |reason: String| Ok(InstallReport::Refused { reason });
    let [change] = &wanted.items[..] else { return refused("it is not one snap".to_owned()) };
    let Some(old) = settled_snap(change).await? else {
        return refused("it is no longer installed".to_owned());
    };
    let was_confirmed = ChangeStore::find_kept(context, &wanted.id)?.is_some();
    if old.revision != change.new && was_confirmed && load_started_refresh(context)?.is_some() {
        // Its rollback has failed, and snapd still has the new revision.
        if let Some(why) = switch(context, &old, change, &change.new).await? {
            return refused(why);
        }
    } else if old.revision != change.new {
        match find_refreshes(context, rules).await {
            Ok((found, _))
                if found
                    .iter()
                    .flat_map(|admission| &admission.ready)
                    .any(|ready| ready.is_same_as(wanted)) => {}
            Ok(_) => return refused(format!("revision {} is no longer on offer", change.new)),
            Err(error) => return refused(format_error_chain(&error)),
        }
        if !begin(context, wanted, &old)? {
            return refused("the workloads have not been recorded".to_owned());
        }
        info!("refreshing {}", wanted.summary());
        let done = snapd::refresh(&old).await;
        if settled_snap(change).await?.is_none_or(|now| now.revision != change.new) {
            return match done {
                Err(error) => refused(format_error_chain(&error)),
                Ok(done) if done.err.is_some() && !done.has_failed_by_revision() => {
                    refused(done.err.unwrap_or_default())
                }
                Ok(done) => {
                    let reason = format!(
                        "{}: {}",
                        wanted.name,
                        done.err.as_deref().unwrap_or("another revision was installed")
                    );
                    Ok(InstallReport::Failed {
                        reason,
                        suspects: Some(wanted.suspects()),
                        disturbances: Vec::new(),
                    })
                }
            };
        }
    }
    excuse_dropped_services(context, change).await?;
    Ok(InstallReport::Applied)
}

/// Stores that the current job changes `snap`. Returns false outside a job.
fn begin(context: &ExecutorContext, change: &Change, snap: &Snap) -> Result<bool, WorkloadError> {
    let Some(record) = record_file::load_workload_record(context)? else { return Ok(false) };
    if load_started_refresh(context)?.is_none() {
        let started = StartedRefresh {
            schema: SNAP_FILES_SCHEMA,
            recorded: record.taken,
            name: snap.name.clone(),
            update: change.clone(),
            units: snap.service_units().collect(),
        };
        state_file::write_state_file(&refresh_path(context), &started)?;
    }
    Ok(true)
}

/// The services that only the revision from before the job has need not come back.
async fn excuse_dropped_services(
    context: &ExecutorContext,
    item: &ChangeItem,
) -> Result<(), WorkloadError> {
    let now: Vec<String> = settled_snap(item).await?.iter().flat_map(Snap::service_units).collect();
    let before = load_started_refresh(context)?.map_or_default(|started| started.units);
    let dropped: Vec<&str> =
        before.iter().filter(|unit| !now.contains(unit)).map(String::as_str).collect();
    if dropped.is_empty() {
        Ok(())
    } else {
        record_file::excuse_from_verification(context, &dropped)
    }
}

async fn is_installed(change: &Change) -> Result<bool, WorkloadError> {
    let all = snapd::installed_snaps().await?;
    Ok(change.items.iter().all(|item| {
        all.iter().any(|snap| snap.item_name() == item.name && snap.revision == item.new)
    }))
}

async fn find_revert_refusal(
    context: &ExecutorContext,
    change: &Change,
) -> Result<Option<String>, WorkloadError> {
    let is_begun =
        load_started_refresh(context)?.is_some_and(|started| started.update.id == change.id);
    Ok((!is_begun && !is_installed(change).await?)
        .then(|| format!("{} no longer has the revision of that update", change.name)))
}

/// Returns to the old revision.
async fn revert(
    context: &ExecutorContext,
    change: &Change,
) -> Result<RollbackReport, WorkloadError> {
    let impossible = |reason| Ok(RollbackReport::Impossible { reason });
    if let Some(reason) = find_revert_refusal(context, change).await? {
        return impossible(reason);
    }
    let [item] = &change.items[..] else { return impossible("it is not one snap".to_owned()) };
    let Some(snap) = settled_snap(item).await? else {
        return impossible(format!("{} is not installed", change.name));
    };
    begin(context, change, &snap)?;
    if let Some(reason) = switch(context, &snap, item, &item.old).await? {
        return Ok(RollbackReport::Failed { reason });
    }
    excuse_dropped_services(context, item).await?;
    Ok(RollbackReport::Undone)
}

/// Makes an installed `revision` the current one. Returns snapd's error, if there is one.
async fn switch(
    context: &ExecutorContext,
    snap: &Snap,
    item: &ChangeItem,
    revision: &str,
) -> Result<Option<String>, WorkloadError> {
    // snapd cannot start a service that has reached its start limit, and then gives up the revert.
    let units: Vec<String> = snap.service_units().chain(item.restarts.clone()).collect();
    context.systemd.stop_matching_units(&format!("snap.{}.*.service", snap.name)).await?;
    context.systemd.reset_failed_units(&units).await?;
    Ok(if snap.revision == revision { None } else { snapd::revert(snap, revision).await?.err })
}
