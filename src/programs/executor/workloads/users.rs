//! Records, restores and verifies the rootless workloads of the users in `workloads.users` who have
//! lingering enabled. A helper process does the work as each user, so its responses are untrusted.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use lockkeeper_config::settings::ResurrectedPolicy;
use lockkeeper_core::{
    disturbance::DisturbanceKind, error::format_error_chain, glob::matches_any_glob,
    reboot::stale::name_user_service,
};
use lockkeeper_host::{command::own_executable, processes::list_processes};
use lockkeeper_systemd::{
    helper::{self, UserHelperSpec},
    jobs::UnitJobOutcome,
    lingering::LingeringUser,
};
use lockkeeper_workloads::{
    container::ContainerEngine,
    in_service::{ServiceMemory, WorkloadStatuses, sanitize_user_statuses, unknown_statuses},
    outlook::RebootOutlook,
    record::WorkloadRecord,
    risk::unwatched_container_warnings,
    rootless::{WorkloadHealth, sanitize_user_messages, sanitize_user_text},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tracing::{error, info, warn};

use super::user_protocol::{
    RestartStep, UserHelperRequest, UserHelperResponse, UserHelperTask, state_dir_of_user,
};
use crate::{context::ExecutorContext, error::WorkloadError};

const MAX_CONCURRENT_USER_HELPERS: usize = 4;
/// How long a per-user helper may take to inspect the user's workloads.
const USER_WORKLOAD_INSPECT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to keep retrying when a user's workloads cannot be recorded.
const USER_RECORDING_RETRY_BUDGET: Duration = Duration::from_secs(20);
/// The delay between attempts to record a user's workloads.
const USER_RECORDING_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a per-user helper may take to update the user's record directly before a reboot.
const USER_RECORD_REFRESH_TIMEOUT: Duration = Duration::from_secs(15);
/// How long restoring a user's workloads may take, in addition to the grace period.
const USER_WORKLOAD_RESTORE_TIMEOUT: Duration = Duration::from_mins(15);
/// How long restarting a user's services may take.
const USER_SERVICES_RESTART_TIMEOUT: Duration = Duration::from_secs(360);
/// How long a user's service manager may take to start.
const USER_MANAGER_START_TIMEOUT: Duration = Duration::from_secs(90);
const USER_MANAGER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Adds the workloads of the configured users to `record`. A user whose helper keeps failing is
/// left out, so that one user's mistake cannot block updates of the machine.
pub(crate) async fn record_all_users_workloads(
    context: &ExecutorContext,
    record: WorkloadRecord,
) -> Result<WorkloadRecord, WorkloadError> {
    if context.users.is_empty() {
        return Ok(record);
    }
    let _guard = context.user_helper_lock.lock().await;
    let (users, semaphore) =
        (users_with_managed_workloads(context).await?, Semaphore::new(MAX_CONCURRENT_USER_HELPERS));
    let queries = users
        .iter()
        .map(|user| with_permit(&semaphore, record_user_workloads_with_retries(context, user)));
    let mut record = record;
    for (LingeringUser { name, .. }, own) in users.iter().zip(join_all(queries).await) {
        match own {
            Ok(Some(own)) => record = record.with_user(name.clone(), own),
            Ok(None) => info!("{name} has lingering enabled, but runs no workloads"),
            Err(why) => error!("{}", skipped_user_warning(name, &why)),
        }
    }
    Ok(record)
}

/// Returns the warning for a user whose workloads could not be inspected.
fn skipped_user_warning(name: &str, why: &str) -> String {
    format!(
        "cannot inspect the rootless workloads of {name}: {why}. Updates continue, but these workloads will be \
            neither restored nor verified"
    )
}

/// Records a user's workloads, with retries, because the user's service manager may just be busy.
async fn record_user_workloads_with_retries(
    context: &ExecutorContext,
    user: &LingeringUser,
) -> Result<Option<WorkloadRecord>, String> {
    let deadline = Instant::now() + USER_RECORDING_RETRY_BUDGET;
    loop {
        // The first record is taken like that of a new user before a reboot.
        match record_user_workloads(context, user, None, true).await {
            Err(why) if Instant::now() + USER_RECORDING_RETRY_DELAY < deadline => {
                warn!("cannot inspect the workloads of {} yet: {why}", user.name);
                sleep(USER_RECORDING_RETRY_DELAY).await;
            }
            answer => return answer,
        }
    }
}

/// The step of the cycle that follows a refresh of the workload record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepAfterRecordRefresh {
    /// The record is refreshed directly before a reboot.
    Reboot,
    /// The record is refreshed directly before workloads are restored.
    Restore,
}

/// Updates the users' workloads in `record`. A user whose workloads cannot be inspected keeps the
/// old entry.
pub(crate) async fn refresh_all_user_workload_records(
    context: &ExecutorContext,
    mut record: WorkloadRecord,
    next: StepAfterRecordRefresh,
) -> Result<WorkloadRecord, WorkloadError> {
    let leaving = next == StepAfterRecordRefresh::Reboot;
    if context.users.is_empty() {
        return Ok(record);
    }
    let _guard = context.user_helper_lock.lock().await;
    let (users, semaphore) =
        (users_with_managed_workloads(context).await?, Semaphore::new(MAX_CONCURRENT_USER_HELPERS));
    let queries = users.iter().map(|user| async {
        let before = record.users.get(&user.name);
        let renewed =
            with_permit(&semaphore, record_user_workloads(context, user, before, leaving));
        // Time out each user separately, so that one hanging helper does not lose the other users'
        // results.
        timeout(USER_RECORD_REFRESH_TIMEOUT, renewed)
            .await
            .unwrap_or_else(|_| Err("timed out".to_owned()))
    });
    let queries = join_all(queries).await;
    for (LingeringUser { name, .. }, own) in users.iter().zip(queries) {
        match own {
            Ok(Some(own)) => record = record.with_user(name.clone(), own),
            Ok(None) => {}
            Err(why) => warn!(
                "cannot determine which workloads {name} started or stopped during the update: {why}"
            ),
        }
    }
    Ok(record)
}

/// Records one user's workloads, or updates the record from `before`. Returns `None` if the user's
/// service manager is not running. Without `leaving`, nothing is added, so a new user gets no record.
async fn record_user_workloads(
    context: &ExecutorContext,
    user: &LingeringUser,
    before: Option<&WorkloadRecord>,
    leaving: bool,
) -> Result<Option<WorkloadRecord>, String> {
    if !is_user_manager_running(context, user).await? {
        return Ok(None);
    }
    let task = match before {
        Some(record) => UserHelperTask::Renew { record: Box::new(record.clone()), leaving },
        None if leaving => UserHelperTask::Record,
        None => return Ok(None),
    };
    match run_user_helper(context, user, "record", task, USER_WORKLOAD_INSPECT_TIMEOUT).await? {
        UserHelperResponse::Recorded(own) => Ok(Some(*own)),
        other => Err(describe_unexpected_helper_response(&other)),
    }
}

/// Runs `work` while holding a permit of `semaphore`.
async fn with_permit<T>(semaphore: &Semaphore, work: impl Future<Output = T>) -> T {
    // Acquiring cannot fail, because the semaphore is never closed.
    let _permit = semaphore.acquire().await;
    work.await
}

/// Returns the users that match `workloads.users` and have lingering enabled. Without lingering, a
/// user's workloads do not outlast the login session.
async fn users_with_managed_workloads(
    context: &ExecutorContext,
) -> Result<Vec<LingeringUser>, WorkloadError> {
    let (managed, others): (Vec<_>, Vec<_>) = context
        .systemd
        .lingering_users()
        .await?
        .into_iter()
        .partition(|user| matches_any_glob(&context.users, &user.name));
    for user in others {
        info!(
            "{} has lingering enabled, but is not in workloads.users: skipping this user",
            user.name
        );
    }
    for name in context.users.iter().filter(|name| !name.contains('*')) {
        if !managed.iter().any(|user| user.name == *name) {
            warn!(
                "{name} is in workloads.users, but lingering is not enabled (loginctl enable-linger {name})"
            );
        }
    }
    Ok(managed)
}

/// Returns whether the user's service manager is running. Without it, the user has no workloads.
pub(crate) async fn is_user_manager_running(
    context: &ExecutorContext,
    user: &LingeringUser,
) -> Result<bool, String> {
    let manager = context
        .systemd
        .read_unit(&user.service_manager_unit_name())
        .await
        .map_err(|error| format_error_chain(&error))?;
    Ok(!matches!(manager.active.as_str(), "inactive" | "failed"))
}

/// Starts the recorded users' workloads that are down, and returns those that it started. Failures
/// are logged and left for `Verify` to detect.
pub(crate) async fn restore_all_users_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    grace: Duration,
) -> Vec<String> {
    if record.users.is_empty() {
        return Vec::new();
    }
    let _guard = context.user_helper_lock.lock().await;
    let users = match lingering_users_by_name(context).await {
        Ok(users) => users,
        Err(error) => {
            warn!("cannot restore the users' workloads: {}", format_error_chain(&error));
            return Vec::new();
        }
    };
    let semaphore = Semaphore::new(MAX_CONCURRENT_USER_HELPERS);
    let known =
        record.users.iter().filter_map(|(name, user_record)| Some((users.get(name)?, user_record)));
    let queries = known.map(|(user, user_record)| {
        with_permit(&semaphore, restore_user_workloads_or_warn(context, user, user_record, grace))
    });
    join_all(queries).await.concat()
}

async fn restore_user_workloads_or_warn(
    context: &ExecutorContext,
    user: &LingeringUser,
    user_record: &WorkloadRecord,
    grace: Duration,
) -> Vec<String> {
    match restore_user_workloads(context, user, user_record, grace).await {
        Ok(started) => sanitize_user_messages(&user.name, started),
        Err(why) => {
            warn!("cannot restore the workloads of {}: {why}", user.name);
            Vec::new()
        }
    }
}

async fn restore_user_workloads(
    context: &ExecutorContext,
    user: &LingeringUser,
    user_record: &WorkloadRecord,
    grace: Duration,
) -> Result<Vec<String>, String> {
    await_or_start_user_manager(context, user, grace).await?;
    let record = Box::new(user_record.clone());
    let task = UserHelperTask::Restore { record, grace_secs: grace.as_secs() };
    match run_user_helper(context, user, "restore", task, grace + USER_WORKLOAD_RESTORE_TIMEOUT)
        .await?
    {
        UserHelperResponse::Restored(started) => Ok(started),
        other => Err(describe_unexpected_helper_response(&other)),
    }
}

/// Waits for logind to start the user's service manager, and starts the manager if logind does not.
async fn await_or_start_user_manager(
    context: &ExecutorContext,
    user: &LingeringUser,
    grace: Duration,
) -> Result<(), String> {
    let (name, deadline) =
        (user.service_manager_unit_name(), Instant::now() + grace + USER_MANAGER_START_TIMEOUT);
    let mut started = false;
    loop {
        let unit =
            context.systemd.read_unit(&name).await.map_err(|error| format_error_chain(&error))?;
        match unit.active.as_str() {
            "active" => return Ok(()),
            "inactive" | "failed" if !unit.has_job && !started => {
                info!("{name} is {}: starting it", unit.active);
                started = true;
                let ends = context
                    .systemd
                    .start_units(std::slice::from_ref(&name), USER_MANAGER_START_TIMEOUT)
                    .await;
                let ends = ends.map_err(|error| format_error_chain(&error))?;
                if let Some(end) = ends.get(&name).filter(|end| **end != UnitJobOutcome::Done) {
                    return Err(format!("{name} could not be started: {end}"));
                }
            }
            active if Instant::now() >= deadline => return Err(format!("{name} is {active}")),
            _ => sleep(USER_MANAGER_POLL_INTERVAL).await,
        }
    }
}

/// Verifies the recorded users' workloads and adds the results to `all`.
pub(crate) async fn verify_all_users_workloads(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    all: &mut WorkloadHealth,
) -> Result<(), WorkloadError> {
    if record.users.is_empty() {
        return Ok(());
    }
    let _guard = context.user_helper_lock.lock().await;
    let (users, semaphore) =
        (lingering_users_by_name(context).await?, Semaphore::new(MAX_CONCURRENT_USER_HELPERS));
    let queries = record.users.iter();
    let queries = queries.map(|(name, user_record)| {
        with_permit(&semaphore, verify_user_workloads(context, users.get(name), user_record))
    });
    for (name, result) in record.users.keys().zip(join_all(queries).await) {
        match result {
            Ok(result) => all.merge_user(name, result),
            Err(why) => all.unchecked.push((name.clone(), why)),
        }
    }
    Ok(())
}

async fn verify_user_workloads(
    context: &ExecutorContext,
    user: Option<&LingeringUser>,
    user_record: &WorkloadRecord,
) -> Result<WorkloadHealth, String> {
    let Some(user) = user else {
        return Err(
            "the user no longer exists or no longer has lingering enabled (loginctl enable-linger)"
                .to_owned(),
        );
    };
    let manager = user.service_manager_unit_name();
    let unit =
        context.systemd.read_unit(&manager).await.map_err(|error| format_error_chain(&error))?;
    if unit.active != "active" {
        return Err(format!("{manager} is {} ({})", unit.active, unit.result));
    }
    let task = UserHelperTask::Verify { record: Box::new(user_record.clone()) };
    match run_user_helper(context, user, "verify", task, USER_WORKLOAD_INSPECT_TIMEOUT).await? {
        UserHelperResponse::Judged(result) => Ok(result),
        other => Err(describe_unexpected_helper_response(&other)),
    }
}

/// Returns the state of the configured users' workloads between cycles. This changes nothing, so it does not wait
/// for other helpers, which may be pulling an image.
pub(super) async fn observe_all_users_workloads(
    context: &ExecutorContext,
    memory: &ServiceMemory,
) -> Result<WorkloadStatuses, WorkloadError> {
    if context.users.is_empty() {
        return Ok(WorkloadStatuses::new());
    }
    let (users, semaphore) =
        (lingering_users_by_name(context).await?, Semaphore::new(MAX_CONCURRENT_USER_HELPERS));
    let observe = async |user: &LingeringUser| {
        if is_user_manager_running(context, user).await == Ok(false) {
            return WorkloadStatuses::new();
        }
        let own = memory.of_user(&user.name);
        let task = UserHelperTask::Observe(Box::new(own.clone()));
        let why =
            match run_user_helper(context, user, "observe", task, USER_WORKLOAD_INSPECT_TIMEOUT)
                .await
            {
                Ok(UserHelperResponse::Observed(statuses)) => return statuses,
                Ok(other) => describe_unexpected_helper_response(&other),
                Err(why) => why,
            };
        unknown_statuses(&own.expected, &why)
    };
    let users =
        Vec::from_iter(users.values().filter(|user| matches_any_glob(&context.users, &user.name)));
    let all = join_all(users.iter().map(|user| with_permit(&semaphore, observe(user)))).await;
    Ok(users
        .iter()
        .zip(all)
        .flat_map(|(user, own)| sanitize_user_statuses(&user.name, own))
        .collect())
}

/// Has the helper of each user in `by_user` take this `step` for the user's services. Returns those that are not
/// restarted, as `alice/web.service`, each with the reason.
pub(crate) async fn restart_services(
    context: &ExecutorContext,
    by_user: BTreeMap<String, Vec<String>>,
    step: RestartStep,
) -> Result<BTreeMap<String, String>, WorkloadError> {
    if by_user.is_empty() {
        return Ok(BTreeMap::new());
    }
    let _guard = context.user_helper_lock.lock().await;
    let (users, semaphore) =
        (lingering_users_by_name(context).await?, Semaphore::new(MAX_CONCURRENT_USER_HELPERS));
    let queries = by_user.iter().map(|(name, services)| {
        with_permit(&semaphore, restart_user_services(context, users.get(name), services, step))
    });
    let mut left = BTreeMap::new();
    for ((user, services), answer) in by_user.iter().zip(join_all(queries).await) {
        for service in services {
            let why = answer.as_ref().map_or_else(Some, |reasons| reasons.get(service));
            left.extend(why.map(|why| (name_user_service(user, service), sanitize_user_text(why))));
        }
    }
    Ok(left)
}

async fn restart_user_services(
    context: &ExecutorContext,
    user: Option<&LingeringUser>,
    services: &[String],
    step: RestartStep,
) -> Result<BTreeMap<String, String>, String> {
    let user = user.ok_or("its user does not linger")?;
    let limit = match step {
        RestartStep::Foresee => USER_RECORD_REFRESH_TIMEOUT,
        RestartStep::Restart => USER_SERVICES_RESTART_TIMEOUT,
    };
    let task = UserHelperTask::Restart { services: services.to_vec(), step };
    match run_user_helper(context, user, "restart", task, limit).await? {
        UserHelperResponse::NotRestarted(left) => Ok(left),
        other => Err(describe_unexpected_helper_response(&other)),
    }
}

/// Returns how the user's `workload` was killed, if it is a container and was.
pub(crate) async fn find_kill_of_container(
    context: &ExecutorContext,
    user: &LingeringUser,
    workload: &str,
) -> Option<DisturbanceKind> {
    ContainerEngine::parse_workload_name(workload)?;
    let (task, _guard) = (
        UserHelperTask::FindKill { workload: workload.to_owned() },
        context.user_helper_lock.lock().await,
    );
    match run_user_helper(context, user, "verify", task, USER_WORKLOAD_INSPECT_TIMEOUT).await {
        Ok(UserHelperResponse::Kill(
            kind @ Some(DisturbanceKind::Killed | DisturbanceKind::OutOfMemory),
        )) => kind,
        _ => None,
    }
}

/// Runs a test container in the rootless `engine` of the user `name`. Returns `None` if that user no longer lingers.
pub(crate) async fn test_engine(
    context: &ExecutorContext,
    name: &str,
    engine: ContainerEngine,
) -> Option<Result<(), String>> {
    let user = lingering_users_by_name(context).await.ok()?.remove(name)?;
    let (task, _guard) =
        (UserHelperTask::TestEngine(engine), context.user_helper_lock.lock().await);
    Some(
        match run_user_helper(context, &user, "verify", task, USER_WORKLOAD_INSPECT_TIMEOUT).await {
            Ok(UserHelperResponse::Tested) => Ok(()),
            Ok(other) => Err(describe_unexpected_helper_response(&other)),
            Err(why) => Err(why),
        },
    )
}

/// Adds the predicted effect of a reboot on the configured users' workloads to `all`, with a
/// warning for each user whose helper fails.
pub(crate) async fn predict_all_users_reboot_outlook(
    context: &ExecutorContext,
    all: &mut RebootOutlook,
) -> Result<(), WorkloadError> {
    let processes = list_processes().map_err(WorkloadError::Processes)?;
    all.risks.extend(unwatched_container_warnings(&processes, &context.users));
    if context.users.is_empty() {
        return Ok(());
    }
    let _guard = context.user_helper_lock.lock().await;
    let (users, semaphore) =
        (users_with_managed_workloads(context).await?, Semaphore::new(MAX_CONCURRENT_USER_HELPERS));
    let queries = users
        .iter()
        .map(|user| with_permit(&semaphore, predict_user_workloads_after_reboot(context, user)));
    for (LingeringUser { name, .. }, result) in users.iter().zip(join_all(queries).await) {
        match result {
            Ok(result) => all.merge_user(name, result),
            Err(why) => {
                all.risks.push(skipped_user_warning(name, &why));
            }
        }
    }
    Ok(())
}

async fn predict_user_workloads_after_reboot(
    context: &ExecutorContext,
    user: &LingeringUser,
) -> Result<RebootOutlook, String> {
    if !is_user_manager_running(context, user).await? {
        return Ok(RebootOutlook::default());
    }
    match run_user_helper(
        context,
        user,
        "outlook",
        UserHelperTask::Foresee,
        USER_WORKLOAD_INSPECT_TIMEOUT,
    )
    .await?
    {
        UserHelperResponse::Foreseen(outlook) => Ok(*outlook),
        other => Err(describe_unexpected_helper_response(&other)),
    }
}

/// Returns the users who have lingering enabled, keyed by name.
async fn lingering_users_by_name(
    context: &ExecutorContext,
) -> Result<BTreeMap<String, LingeringUser>, WorkloadError> {
    let users = context.systemd.lingering_users().await?;
    Ok(users.into_iter().map(|user| (user.name.clone(), user)).collect())
}

pub(crate) async fn run_user_helper(
    context: &ExecutorContext,
    user: &LingeringUser,
    operation: &str,
    task: UserHelperTask,
    limit: Duration,
) -> Result<UserHelperResponse, String> {
    let state_dir = matches!(task, UserHelperTask::Images(_)).then(|| state_dir_of_user(user.uid));
    let order = UserHelperRequest {
        task,
        ignore: context.ignore.clone(),
        stop_resurrected: context.resurrected == ResurrectedPolicy::Stop,
        start_anyway: context.start_anyway.clone(),
        managers: context.cluster_managers().await,
    };
    let order = serde_json::to_vec(&order).map_err(|error| format_error_chain(&error))?;
    let program = own_executable().map_err(|error| format_error_chain(&error))?;
    let unit = helper_unit(user, operation);
    let asked = UserHelperSpec {
        unit: &unit,
        description: "lockkeeper: helper for a user's rootless workloads",
        argv: &[&program.to_string_lossy(), super::user_protocol::USER_HELPER_SUBCOMMAND],
        uid: Some(user.uid),
        state_dir: state_dir.as_deref(),
        limit,
    };
    let answer = helper::run_helper_as_user(context.systemd.bus(), &asked, &order).await;
    let answer = answer.map_err(|error| format_error_chain(&error))?;
    let answer = serde_json::from_str(&answer);
    match answer.map_err(|_| format!("{unit} returned an invalid response"))? {
        // Sanitize the error text: the user controls it, and it is shown to administrators.
        UserHelperResponse::Unable(why) => Err(sanitize_user_text(&why)),
        answer => Ok(answer),
    }
}

pub(crate) fn helper_unit(user: &LingeringUser, operation: &str) -> String {
    format!("lockkeeper-user-{}-{operation}.service", user.uid)
}

fn describe_unexpected_helper_response(answer: &UserHelperResponse) -> String {
    let kind = match answer {
        UserHelperResponse::Recorded(_) => "a record",
        UserHelperResponse::Restored(_) => "a list of started workloads",
        UserHelperResponse::Judged(_) => "a verification result",
        UserHelperResponse::Observed(_) => "a list of states",
        UserHelperResponse::Foreseen(_) => "a reboot prediction",
        UserHelperResponse::Images(_) => "a result about images",
        UserHelperResponse::Kill(_) => "a result about a kill",
        UserHelperResponse::NotRestarted(_) => "a result about restarts",
        UserHelperResponse::Tested => "the result of a test",
        UserHelperResponse::Unable(_) => "an error",
    };
    format!("unexpected response from the user's helper process: {kind}")
}
