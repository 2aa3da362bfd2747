//! Records, restores and verifies the rootless workloads of the users in `workloads.users` who have
//! lingering enabled. A helper process does the work as each user, so its responses are untrusted.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use lockkeeper_config::settings::Resurrected;
use lockkeeper_core::{
    error::chain,
    glob::any_matches,
    workloads::{
        outlook::Outlook,
        record::Record,
        rootless::{Judgement, plain, sentences},
    },
};
use lockkeeper_host::command::own_program;
use lockkeeper_systemd::{
    as_user::{self, Asked},
    jobs::Started,
    lingering::Lingering,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tracing::{error, info, warn};

use super::order::{Answer, Order, Task};
use crate::{context::Context, error::WorkloadError};

const AT_ONCE: usize = 4;
/// How long a per-user helper may take to inspect the user's workloads.
const LOOKING: Duration = Duration::from_secs(60);
/// How long to keep retrying when a user's workloads cannot be recorded.
const PATIENCE: Duration = Duration::from_secs(20);
/// The delay between attempts to record a user's workloads.
const AGAIN: Duration = Duration::from_secs(5);
/// How long a per-user helper may take to update the user's record directly before a reboot.
const RENEWING: Duration = Duration::from_secs(15);
/// How long restoring a user's workloads may take, in addition to the grace period.
const RESTORING: Duration = Duration::from_secs(900);
/// How long a user's service manager may take to start.
const STARTING: Duration = Duration::from_secs(90);
const EVERY: Duration = Duration::from_millis(500);

/// Adds the workloads of the configured users to `record`. A user whose helper keeps failing is
/// left out, so that one user's mistake cannot block updates of the machine.
pub(crate) async fn record(context: &Context, record: Record) -> Result<Record, WorkloadError> {
    if context.users.is_empty() {
        return Ok(record);
    }
    let _turn = context.asking.lock().await;
    let (users, slots) = (counting(context).await?, Semaphore::new(AT_ONCE));
    let asked = users.iter().map(|user| in_turn(&slots, patiently(context, user)));
    let mut record = record;
    for (Lingering { name, .. }, own) in users.iter().zip(join_all(asked).await) {
        match own {
            Ok(Some(own)) => record = record.with_user(name.clone(), own),
            Ok(None) => info!("{name} has lingering enabled, but runs no workloads"),
            Err(why) => error!("{}", left_out(name, &why)),
        }
    }
    Ok(record)
}

/// Returns the warning for a user whose workloads could not be inspected.
fn left_out(name: &str, why: &str) -> String {
    format!(
        "cannot inspect the rootless workloads of {name}: {why}. Updates continue, but these workloads will be \
            neither restored nor verified"
    )
}

/// Records a user's workloads, with retries, because the user's service manager may just be busy.
async fn patiently(context: &Context, user: &Lingering) -> Result<Option<Record>, String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match record_of(context, user).await {
            Err(why) if Instant::now() + AGAIN < deadline => {
                warn!("cannot inspect the workloads of {} yet: {why}", user.name);
                sleep(AGAIN).await;
            }
            answer => return answer,
        }
    }
}

/// The step of the cycle that follows a refresh of the workload record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Before {
    /// The record is refreshed directly before a reboot.
    Reboot,
    /// The record is refreshed directly before workloads are restored.
    Restore,
}

/// Updates the users' workloads in `record`. A user whose workloads cannot be inspected keeps the
/// old entry.
pub(crate) async fn renew(
    context: &Context,
    mut record: Record,
    next: Before,
) -> Result<Record, WorkloadError> {
    let leaving = next == Before::Reboot;
    if context.users.is_empty() {
        return Ok(record);
    }
    let _turn = context.asking.lock().await;
    let (users, slots) = (counting(context).await?, Semaphore::new(AT_ONCE));
    let asked = users.iter().map(|user| async {
        let before = record.users.get(&user.name);
        let renewed = in_turn(&slots, renewed_of(context, user, before, leaving));
        // Time out each user separately, so that one hanging helper does not lose the other users'
        // results.
        timeout(RENEWING, renewed).await.unwrap_or_else(|_| Err("timed out".to_owned()))
    });
    let asked = join_all(asked).await;
    for (Lingering { name, .. }, own) in users.iter().zip(asked) {
        match own {
            Ok(Some(own)) => record = record.with_user(name.clone(), own),
            Ok(None) => {}
            Err(why) => warn!("cannot determine which workloads {name} started or stopped during the update: {why}"),
        }
    }
    Ok(record)
}

async fn renewed_of(
    context: &Context,
    user: &Lingering,
    before: Option<&Record>,
    leaving: bool,
) -> Result<Option<Record>, String> {
    if !has_manager(context, user).await? {
        return Ok(None);
    }
    let task = match before {
        Some(record) => Task::Renew { record: Box::new(record.clone()), leaving },
        None if leaving => Task::Record,
        None => return Ok(None),
    };
    match ask(context, user, "record", task, LOOKING).await? {
        Answer::Recorded(own) => Ok(Some(*own)),
        other => Err(odd(&other)),
    }
}

/// Runs `work` while holding a permit of `semaphore`.
async fn in_turn<T>(slots: &Semaphore, work: impl Future<Output = T>) -> T {
    // Acquiring cannot fail, because the semaphore is never closed.
    let _slot = slots.acquire().await;
    work.await
}

/// Returns the users that match `workloads.users` and have lingering enabled. Without lingering, a
/// user's workloads do not outlast the login session.
async fn counting(context: &Context) -> Result<Vec<Lingering>, WorkloadError> {
    let (counting, others): (Vec<_>, Vec<_>) = context
        .systemd
        .lingering()
        .await?
        .into_iter()
        .partition(|user| any_matches(&context.users, &user.name));
    for user in others {
        info!("{} has lingering enabled, but is not in workloads.users: skipping this user", user.name);
    }
    for name in context.users.iter().filter(|name| !name.contains('*')) {
        if !counting.iter().any(|user| user.name == *name) {
            warn!(
                "{name} is in workloads.users, but lingering is not enabled (loginctl enable-linger {name})"
            );
        }
    }
    Ok(counting)
}

/// Records one user's workloads. Returns `None` if the user's service manager is not running.
async fn record_of(context: &Context, user: &Lingering) -> Result<Option<Record>, String> {
    if !has_manager(context, user).await? {
        return Ok(None);
    }
    match ask(context, user, "record", Task::Record, LOOKING).await? {
        Answer::Recorded(own) => Ok(Some(*own)),
        other => Err(odd(&other)),
    }
}

/// Returns whether the user's service manager is running. Without it, the user has no workloads.
async fn has_manager(context: &Context, user: &Lingering) -> Result<bool, String> {
    let manager = context.systemd.unit(&user.manager()).await.map_err(|error| chain(&error))?;
    Ok(!matches!(manager.active.as_str(), "inactive" | "failed"))
}

/// Starts the recorded users' workloads that are down, and returns those that it started. Failures
/// are logged and left for `Verify` to detect.
pub(crate) async fn restore(context: &Context, record: &Record, grace: Duration) -> Vec<String> {
    if record.users.is_empty() {
        return Vec::new();
    }
    let _turn = context.asking.lock().await;
    let users = match found(context).await {
        Ok(users) => users,
        Err(error) => {
            warn!("cannot restore the users' workloads: {}", chain(&error));
            return Vec::new();
        }
    };
    let slots = Semaphore::new(AT_ONCE);
    let known = record.users.iter().filter_map(|(name, own)| Some((users.get(name)?, own)));
    let asked = known.map(|(user, own)| in_turn(&slots, restore_of(context, user, own, grace)));
    join_all(asked).await.concat()
}

async fn restore_of(
    context: &Context,
    user: &Lingering,
    own: &Record,
    grace: Duration,
) -> Vec<String> {
    match bring_back(context, user, own, grace).await {
        Ok(started) => sentences(&user.name, started),
        Err(why) => {
            warn!("cannot restore the workloads of {}: {why}", user.name);
            Vec::new()
        }
    }
}

async fn bring_back(
    context: &Context,
    user: &Lingering,
    own: &Record,
    grace: Duration,
) -> Result<Vec<String>, String> {
    await_manager(context, user, grace).await?;
    let record = Box::new(own.clone());
    let task = Task::Restore { record, grace_secs: grace.as_secs() };
    match ask(context, user, "restore", task, grace + RESTORING).await? {
        Answer::Restored(started) => Ok(started),
        other => Err(odd(&other)),
    }
}

/// Waits for logind to start the user's service manager, and starts the manager if logind does not.
async fn await_manager(context: &Context, user: &Lingering, grace: Duration) -> Result<(), String> {
    let (name, deadline) = (user.manager(), Instant::now() + grace + STARTING);
    let mut started = false;
    loop {
        let unit = context.systemd.unit(&name).await.map_err(|error| chain(&error))?;
        match unit.active.as_str() {
            "active" => return Ok(()),
            "inactive" | "failed" if !unit.busy && !started => {
                info!("{name} is {}: starting it", unit.active);
                started = true;
                let ends = context.systemd.start(std::slice::from_ref(&name), STARTING).await;
                let ends = ends.map_err(|error| chain(&error))?;
                if let Some(end) = ends.get(&name).filter(|end| **end != Started::Done) {
                    return Err(format!("{name} could not be started: {end}"));
                }
            }
            active if Instant::now() >= deadline => return Err(format!("{name} is {active}")),
            _ => sleep(EVERY).await,
        }
    }
}

/// Verifies the recorded users' workloads and adds the results to `all`.
pub(crate) async fn verify(
    context: &Context,
    record: &Record,
    all: &mut Judgement,
) -> Result<(), WorkloadError> {
    if record.users.is_empty() {
        return Ok(());
    }
    let _turn = context.asking.lock().await;
    let (users, slots) = (found(context).await?, Semaphore::new(AT_ONCE));
    let asked = record.users.iter();
    let asked = asked.map(|(name, own)| in_turn(&slots, judge(context, users.get(name), own)));
    for (name, said) in record.users.keys().zip(join_all(asked).await) {
        match said {
            Ok(said) => all.add(name, said),
            Err(why) => all.failing.push(format!("cannot inspect the workloads of {name}: {why}")),
        }
    }
    Ok(())
}

async fn judge(
    context: &Context,
    user: Option<&Lingering>,
    own: &Record,
) -> Result<Judgement, String> {
    let Some(user) = user else {
        return Err(
            "the user no longer exists or no longer has lingering enabled (loginctl enable-linger)".to_owned()
        );
    };
    let manager = user.manager();
    let unit = context.systemd.unit(&manager).await.map_err(|error| chain(&error))?;
    if unit.active != "active" {
        return Err(format!("{manager} is {} ({})", unit.active, unit.result));
    }
    let task = Task::Verify { record: Box::new(own.clone()) };
    match ask(context, user, "verify", task, LOOKING).await? {
        Answer::Judged(said) => Ok(said),
        other => Err(odd(&other)),
    }
}

/// Adds the predicted effect of a reboot on the configured users' workloads to `all`, with a
/// warning for each user whose helper fails.
pub(crate) async fn foresee(context: &Context, all: &mut Outlook) -> Result<(), WorkloadError> {
    if context.users.is_empty() {
        return Ok(());
    }
    let _turn = context.asking.lock().await;
    let (users, slots) = (counting(context).await?, Semaphore::new(AT_ONCE));
    let asked = users.iter().map(|user| in_turn(&slots, foresee_of(context, user)));
    for (Lingering { name, .. }, said) in users.iter().zip(join_all(asked).await) {
        match said {
            Ok(said) => all.add(name, said),
            Err(why) => {
                all.risks.push(left_out(name, &why));
            }
        }
    }
    Ok(())
}

async fn foresee_of(context: &Context, user: &Lingering) -> Result<Outlook, String> {
    if !has_manager(context, user).await? {
        return Ok(Outlook::default());
    }
    match ask(context, user, "outlook", Task::Foresee, LOOKING).await? {
        Answer::Foreseen(outlook) => Ok(*outlook),
        other => Err(odd(&other)),
    }
}

/// Returns the users who have lingering enabled, keyed by name.
async fn found(context: &Context) -> Result<BTreeMap<String, Lingering>, WorkloadError> {
    let users = context.systemd.lingering().await?;
    Ok(users.into_iter().map(|user| (user.name.clone(), user)).collect())
}

async fn ask(
    context: &Context,
    user: &Lingering,
    word: &str,
    task: Task,
    limit: Duration,
) -> Result<Answer, String> {
    let order = Order {
        task,
        ignore: context.ignore.clone(),
        stop_resurrected: context.resurrected == Resurrected::Stop,
        start_anyway: context.start_anyway.clone(),
        managers: context.managers().await,
    };
    let order = serde_json::to_vec(&order).map_err(|error| chain(&error))?;
    let program = own_program().map_err(|error| chain(&error))?;
    let unit = format!("lockkeeper-user-{}-{word}.service", user.uid);
    let asked = Asked { unit: &unit, program: &program, uid: user.uid, limit };
    let answer = as_user::ask(context.systemd.bus(), &asked, &order).await;
    let answer = answer.map_err(|error| chain(&error))?;
    let answer = serde_json::from_str(&answer);
    match answer.map_err(|_| format!("{unit} returned an invalid response"))? {
        // Sanitize the error text: the user controls it, and it is shown to administrators.
        Answer::Unable(why) => Err(plain(&why)),
        answer => Ok(answer),
    }
}

fn odd(answer: &Answer) -> String {
    let word = match answer {
        Answer::Recorded(_) => "a record",
        Answer::Restored(_) => "a list of started workloads",
        Answer::Judged(_) => "a verification result",
        Answer::Foreseen(_) => "a reboot prediction",
        Answer::Unable(_) => "an error",
    };
    format!("unexpected response from the user's helper process: {word}")
}
