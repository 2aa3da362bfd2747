//! The effects that take the node out of service and back: checking for blockers, draining,
//! rebooting and undraining.

use std::{path::Path, time::Duration};

use lockkeeper_api::{
    error::is_unknown_method,
    executor::{ExecutorProxy, RebootReport},
};
use lockkeeper_config::settings::{Battery, Blockers, Settings, Users};
use lockkeeper_core::{
    cycle::{
        blocker::{self, Blocker, Kind},
        event::Outcome,
        gate,
        hook::Point,
        state::{Job, Purpose},
    },
    error::chain,
    lock::quorum::Aside,
    packages::plan::PlanId,
    packages::unfinished::BrokenPackages,
    workloads::health::{Awaited, Evidence},
};
use lockkeeper_host::{clock, command::FETCH_UNITS, node, power};
use lockkeeper_lock::SlotStore;
use lockkeeper_systemd::Systemd;
use tracing::{info, warn};

use super::{
    context::{Answer, Context, READY, flushed, still_held},
    error::EffectError,
    images,
};
use crate::{
    alerts,
    calls::{CallError, QUICK, parse, within},
    rollback,
};

/// How long before the disruption logged-in users get their last warning.
const LAST_CALL: Duration = Duration::from_secs(10);

/// Whether cycles are restricted to certain times, in which case the clock must be synchronised.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Timing {
    /// Maintenance windows or freezes are configured.
    Scheduled,
    AnyTime,
}

impl Timing {
    pub(super) fn of(Settings { schedule, .. }: &Settings) -> Self {
        if schedule.windows.is_empty() && schedule.freezes.is_empty() {
            Self::AnyTime
        } else {
            Self::Scheduled
        }
    }
}

/// Whether an administrator or the update cycle requested a reboot.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum RebootCause {
    /// An administrator requested the reboot.
    Admin,
    /// The update cycle needs the reboot.
    Cycle,
}

/// Checks for blockers before the node queues for a slot.
pub(super) async fn probe(
    context: Context,
    wish: Blockers,
    job: Option<Job>,
    broken: BrokenPackages,
    timing: Timing,
) -> Answer {
    if job.as_ref().is_some_and(|job| !job.now) {
        images::wait_for_pull(&context).await;
    }
    find_blockers(&context, &wish, job.as_ref(), broken, timing).await
}

/// Checks for blockers again once the slot is held. Downloads are cancelled only if nothing else
/// blocks the cycle.
pub(super) async fn preflight(
    context: Context,
    wish: Blockers,
    job: Option<Job>,
    broken: BrokenPackages,
    timing: Timing,
) -> Answer {
    let mut outcome = find_blockers(&context, &wish, job.as_ref(), broken, timing).await?;
    if let (Outcome::Probed { inhibitors, quorum, blockers }, Some(job)) = (&mut outcome, &job)
        && gate::clear(inhibitors, quorum).is_ok()
        && blocker::clear(job, blockers).is_ok()
    {
        blockers.push(Blocker::new(Kind::Work, cancel_downloads(&context).await?));
        // Check the plan again: a download that has just finished may have replaced it.
        blockers.push(refusal(&context, job).await);
    }
    Ok(outcome)
}

/// Cancels the executor's downloads. Returns *yes* if a download is still running.
async fn cancel_downloads(context: &Context) -> Result<Evidence, EffectError> {
    let executor = context.executor().await?;
    match tokio::time::timeout(QUICK, executor.cancel_downloads()).await {
        Ok(Ok(())) => Ok(Evidence::No),
        // An executor from before an upgrade cannot cancel, so the cycle waits.
        Ok(Err(error)) if is_unknown_method(&error) => {
            Ok(Systemd::new(context.bus.clone()).busy(&[FETCH_UNITS.to_owned()]).await)
        }
        Ok(Err(error)) => Err(EffectError::DownloadsNotCancelled(CallError::Reply(error))),
        Err(_) => {
            let reason = "staging was cancelled, and has not stopped yet".to_owned();
            Ok(Evidence::Yes { reasons: vec![reason] })
        }
    }
}

/// Collects everything that forbids disrupting the node now, and runs the pre-lock hooks.
async fn find_blockers(
    context: &Context,
    wish: &Blockers,
    job: Option<&Job>,
    broken: BrokenPackages,
    timing: Timing,
) -> Answer {
    let systemd = Systemd::new(context.bus.clone());
    let inhibitors = systemd.inhibitors().await;
    let mut blockers = blockers(&systemd, wish).await;
    blockers.extend(match context.packages().await {
        Ok(seen) => seen.blockers(broken).to_vec(),
        Err(error) => {
            vec![Blocker::new(Kind::PackagesAtWork, Evidence::Unknown { why: chain(&error) })]
        }
    });
    blockers.push(Blocker::new(Kind::Work, at_work(context).await));
    let uptime = clock::since_boot();
    if timing == Timing::Scheduled && uptime < blocker::CLOCK_WAIT {
        blockers.push(Blocker::clock(uptime, systemd.clock_synchronised().await.unwrap_or(false)));
    }
    if let Some(job) = job {
        blockers.push(refusal(context, job).await);
    }
    let may = job.is_none_or(|job| blocker::clear(job, &blockers).is_ok());
    // Run the pre-lock hooks last, and only if nothing else blocks the cycle, because they may do
    // real work.
    if inhibitors == Evidence::No
        && may
        && let Some(why) = context.hooks(Point::PreLock).await?
    {
        return Ok(Outcome::HookFailed(why));
    }
    let quorum = match node::addresses() {
        Ok(addresses) => context.store.quorum_risk(&addresses).await,
        Err(error) => Evidence::Unknown { why: chain(&error) },
    };
    Ok(Outcome::Probed { inhibitors, quorum, blockers })
}

/// Asks the executor whether it would refuse the job's plan, rollback or reboot, so that the node
/// is not drained for nothing.
async fn refusal(context: &Context, job: &Job) -> Blocker {
    let kind = match job {
        Job { purpose: Purpose::Rollback, .. } => Kind::Rollback,
        Job { plan: Some(_), .. } => Kind::Plan,
        Job { .. } => Kind::Trial,
    };
    let plan = job.plan.as_ref().map_or("", PlanId::as_str);
    let said = async {
        if job.is_rollback() {
            let preview = rollback::preview(&context.bus).await?;
            return Ok(rollback::refusal(&preview, plan).map(|why| why.to_string()));
        }
        let executor = context.executor().await?;
        parse(&within(QUICK, executor.against(plan)).await?)
    };
    let evidence = match said.await {
        Ok(None) => Evidence::No,
        Ok(Some(why)) => Evidence::Yes { reasons: vec![why] },
        Err(error) => Evidence::Unknown { why: chain(&error) },
    };
    Blocker::new(kind, evidence)
}

/// Asks the executor for running work that a disruption would interrupt. An executor from before an
/// upgrade may lack the method, which counts as no work.
async fn at_work(context: &Context) -> Evidence {
    let said = async {
        let call = context.executor().await?.at_work().await;
        if call.as_ref().is_err_and(is_unknown_method) {
            return Ok(Vec::new());
        }
        parse(&call.map_err(CallError::Reply)?)
    };
    match tokio::time::timeout(QUICK, said).await {
        Ok(Ok(reasons)) if reasons.is_empty() => Evidence::No,
        Ok(Ok(reasons)) => Evidence::Yes { reasons },
        Ok(Err(error)) => Evidence::Unknown { why: chain(&error) },
        Err(_) => Evidence::Unknown { why: "no answer".to_owned() },
    }
}

/// Evaluates the conditions configured in `[blockers]`.
async fn blockers(systemd: &Systemd, wish: &Blockers) -> Vec<Blocker> {
    let mut seen = vec![Blocker::new(Kind::Units, systemd.busy(&wish.units).await)];
    if wish.users == Users::Wait {
        seen.push(Blocker::new(Kind::Users, systemd.logged_in().await));
    }
    if wish.battery == Battery::Wait {
        seen.push(Blocker::new(Kind::Power, power::on_battery(Path::new(power::SUPPLIES))));
    }
    if let Some(alerts) = &wish.alerts {
        seen.push(Blocker::new(Kind::Alerts, alerts::firing(alerts).await));
    }
    seen
}

/// Takes the node out of service.
pub(super) async fn drain(context: Context, wish: Blockers, wait: Duration) -> Answer {
    flushed(&context.publisher).await?;
    still_held(&context).await?;
    step_aside(&context.store).await;
    // Warn logged-in users while waiting for load balancers to notice the drain.
    let noticed = async {
        if wish.users == Users::Warn { give_notice(&context, wish.notice).await } else { Ok(()) }
    };
    let ((), told) = tokio::join!(tokio::time::sleep(wait), noticed);
    told?;
    Ok(match context.hooks(Point::PreApply).await? {
        Some(why) => Outcome::HookFailed(why),
        None => Outcome::Drained,
    })
}

/// Returns the node to service by running the in-service hooks. Does nothing if the node was not
/// drained.
pub(super) async fn undrain(context: Context) -> Answer {
    match context.hooks(Point::InService).await? {
        Some(why) => Err(EffectError::HookRefused(why)),
        None => Ok(Outcome::Undrained),
    }
}

/// Warns logged-in users repeatedly until `notice` has passed. Returns as soon as no user is logged
/// in.
async fn give_notice(context: &Context, notice: Duration) -> Result<(), EffectError> {
    let systemd = Systemd::new(context.bus.clone());
    let mut left = notice;
    while !left.is_zero() {
        match systemd.logged_in().await {
            Evidence::No => return Ok(()),
            Evidence::Yes { .. } => {}
            // Users may not receive the warning, but they still get the full notice period.
            Evidence::Unknown { why } => warn!("cannot determine who is logged in: {why}"),
        }
        let executor = context.executor().await?;
        within(QUICK, executor.announce(left.as_secs())).await?;
        let pause = if left > LAST_CALL { left.div_f32(2.0).max(LAST_CALL) } else { left };
        tokio::time::sleep(pause).await;
        left = left.saturating_sub(pause);
    }
    Ok(())
}

/// Transfers etcd's leadership to another machine. A failure is only logged, because etcd elects a
/// new leader anyway when this machine goes down.
async fn step_aside(store: &SlotStore) {
    let aside = match node::addresses() {
        Ok(addresses) => store.step_aside(&addresses).await.map_err(|why| why.to_string()),
        Err(error) => Err(chain(&error)),
    };
    match aside {
        Err(why) => warn!("cannot hand over etcd's leadership: {why}"),
        Ok(Aside { handed_to, warning }) => {
            if let Some(name) = handed_to {
                info!("etcd's leadership was handed to member {name}");
            }
            if let Some(text) = warning {
                warn!("{text}");
            }
        }
    }
}

/// Returns an outcome that postpones the effect if workloads are still starting, because they must
/// not be interrupted. An executor from before an upgrade may lack the method, which counts as
/// none.
pub(super) async fn awaited(executor: &ExecutorProxy<'_>) -> Result<Option<Outcome>, EffectError> {
    let call = tokio::time::timeout(QUICK, executor.awaited()).await;
    let awaited: Vec<Awaited> = match call {
        Err(_) => return Err(EffectError::AwaitedUnknown),
        Ok(Err(error)) if is_unknown_method(&error) => return Ok(None),
        Ok(answer) => parse(&answer.map_err(CallError::Reply)?)?,
    };
    Ok((!awaited.is_empty()).then_some(Outcome::Awaited(awaited)))
}

/// Runs the pre-reboot hooks and asks the executor to reboot. `plan_to_install` is set if the next
/// boot is to install a plan.
pub(super) async fn reboot(
    context: Context,
    boot: String,
    installs: Option<PlanId>,
    cause: RebootCause,
) -> Answer {
    let executor = context.executor().await?;
    if let Some(awaited) = awaited(&executor).await? {
        return Ok(awaited);
    }
    if let Some(why) = context.hooks(Point::PreReboot).await? {
        return Ok(Outcome::HookFailed(why));
    }
    if let Err(error) = still_held(&context).await {
        return Ok(Outcome::RebootRefused(chain(&error)));
    }
    let said = match &installs {
        None => within(QUICK, executor.reboot(&boot, cause == RebootCause::Admin)).await?,
        Some(plan) => within(READY, executor.apply_at_boot(plan.as_str(), &boot)).await?,
    };
    let report: RebootReport = parse(&said)?;
    match report {
        RebootReport::NotReady { reason } => Ok(Outcome::ApplyRefused(reason)),
        RebootReport::Accepted => Ok(Outcome::RebootAccepted),
        RebootReport::Refused { reason } => Ok(Outcome::RebootRefused(reason)),
        RebootReport::AlreadyHappened => Err(EffectError::OtherBoot),
    }
}
