//! Asks the lock's store whether the fleet lets this machine [begin its cycle](lockkeeper_lock::turn).

use std::time::Duration;

use lockkeeper_core::{
    cycle::{
        blocker::{BlockerProbeResult, CycleBlockerKind},
        event::Event,
        state::State,
        verdict::VerdictCode,
        versions::versions_to_try,
    },
    health::Evidence,
    lock::first_use::MAX_VERSIONS_IN_FIRST_USE,
    packages::version::NamedVersion,
};
use lockkeeper_fleet::outage::Outage;
use lockkeeper_host::{clock, node};
use lockkeeper_lock::application::{Application, Objection};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::{context::EffectContext, error::EffectError};
use crate::{input::DriverInput, quarantine::STORE_TIMEOUT};

const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The time that another machine gets to look at its services, once it has seen the roll call.
const TIME_TO_ANSWER: Duration = Duration::from_secs(25);

/// Returns the application for the cycle that `state` is about to begin, without the machine's own condition.
pub(super) fn build_application(context: &EffectContext, state: &State) -> Application {
    let job = state.phase.job();
    let mut versions = job.map_or_default(|job| versions_to_try(state, job));
    versions.truncate(MAX_VERSIONS_IN_FIRST_USE);
    let last_wait = state.hold_off.as_ref().and_then(|delay| delay.why.known_code());
    Application {
        node: context.node.clone(),
        groups: context.settings.lock.groups.clone(),
        keeps_majority: context.settings.watches_service(),
        is_out_of_service: job.is_some_and(|job| job.recovers_from.is_some()),
        versions,
        token: None,
        has_waited: matches!(last_wait, Some(VerdictCode::GroupDegraded | VerdictCode::FirstUse)),
    }
}

fn entitles_to_turn(outage: Option<&Outage>) -> bool {
    outage.is_some_and(|outage| outage.entitles_to_turn(clock::wall_clock_now()))
}

fn as_blocker(Objection { kind, wait }: Objection) -> BlockerProbeResult {
    BlockerProbeResult::new(kind, Evidence::Yes { reasons: vec![wait.why] })
}

/// This only saves a turn in the queue, so a store that does not answer is no reason to stay out of it.
pub(super) async fn ask_before_queueing(
    context: &EffectContext,
    mut application: Application,
) -> Option<BlockerProbeResult> {
    application.is_out_of_service |= entitles_to_turn(context.outage.as_ref());
    let answer = timeout(STORE_TIMEOUT, Box::pin(context.store.apply_for_turn(&application))).await;
    answer.ok()?.ok()?.map(as_blocker)
}

/// If the fleet has held up the last attempt, tells the state machine whether it still would, and why.
pub(super) async fn review_last_wait(context: &EffectContext, application: &Application) {
    if application.has_waited
        && let Ok(Ok(objection)) =
            timeout(STORE_TIMEOUT, Box::pin(context.store.apply_for_turn(application))).await
    {
        let degraded = objection.filter(|objection| objection.kind == CycleBlockerKind::Group);
        let event = Event::GroupReviewed(degraded.map(|objection| objection.wait.why));
        let _ = context.inputs.send(DriverInput::Event(event));
    }
}

/// Waits for the answers to a roll call, if one is needed. Without a blocker, the first use has begun.
pub(super) async fn ask_holding_slot(
    context: &EffectContext,
    mut application: Application,
) -> Result<Option<BlockerProbeResult>, EffectError> {
    if !application.is_out_of_service {
        // This also shows the state machine a late failure from the last seconds.
        let report = context.look_at_services().await;
        application.is_out_of_service =
            entitles_to_turn(report.as_ref().and_then(Outage::of_report).as_ref());
    }
    application.token = Some(node::random_hex_nonce()?);
    let deadline = Instant::now() + context.store.roll_call_delay() + TIME_TO_ANSWER;
    loop {
        match Box::pin(context.store.apply_for_turn(&application)).await? {
            Some(objection) if objection.wait.is_brief && Instant::now() < deadline => {
                sleep(ASK_AGAIN_AFTER).await;
            }
            objection => return Ok(objection.map(as_blocker)),
        }
    }
}

/// After a failure, the next machine only has another first use.
pub(super) async fn confirm_versions(context: &EffectContext, mut versions: Vec<NamedVersion>) {
    versions.truncate(MAX_VERSIONS_IN_FIRST_USE);
    if !versions.is_empty()
        && let Ok(Err(error)) = timeout(
            STORE_TIMEOUT,
            Box::pin(context.store.confirm_versions(&context.node, &versions)),
        )
        .await
    {
        warn!("cannot tell the fleet that these versions work: {error}");
    }
}
