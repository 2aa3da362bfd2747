//! Runs one test round: agents, administrator and faults run concurrently, and etcd's history is
//! then checked against the lock's rules.

use std::{net::IpAddr, sync::Arc, time::Duration};

use etcd_client::{DeleteOptions, Txn, TxnOp};
use support::{
    proxy::Proxy,
    trace::{Checked, Rules, Trace, check, told},
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::{
    admin::Admin,
    agent::{Agent, name},
    lane::Lane,
    plan::{Fate, Plan},
    scribe::Raw,
    tally::{Sound, Tally},
};

/// All agents must finish within this time after the last fault has ended. It is far longer than
/// any retry delay, and shorter than the interval at which a waiter reads the lock again without a
/// watch event.
const BOUND: Duration = Duration::from_secs(40);

/// The plan, etcd connection and statistics that all actors of a round share.
pub struct Scene {
    pub plan: Plan,
    pub prefix: String,
    pub raw: Arc<Raw>,
    pub endpoints: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub tally: Tally,
}

/// The result of an agent's or administrator's task: the proxies that must stay open until the
/// round ends.
pub type Done = Result<Vec<Proxy>, String>;

/// Runs the round for `seed`. An error describes the failure, and includes the plan and etcd's
/// history for debugging.
pub async fn run(lane: &mut Lane, seed: u64) -> Result<(), String> {
    let plan = Plan::draw(seed);
    let scene = Arc::new(Scene {
        plan: plan.clone(),
        prefix: format!("/round/{seed}"),
        raw: lane.raw.clone(),
        endpoints: lane.endpoints.clone(),
        addresses: lane.addresses.clone(),
        tally: lane.tally.clone(),
    });
    let mut roads = Vec::new();
    let lived = timeout(BOUND * 2, live(lane, &scene, &mut roads)).await.unwrap_or_else(|_| {
        Err(format!("the round did not finish: not all faults were reverted after {:?}", BOUND * 2))
    });
    let trace = whole_trace(lane, &scene.prefix).await;
    drop(roads);
    let judged =
        lived.and_then(|afterwards| judge(&scene, &trace).map(|sound| (afterwards, sound)));
    let (afterwards, sound) =
        judged.map_err(|why| format!("{why}\n{plan:#?}\n{}", told(&trace)))?;
    lane.tally.sound(&Sound {
        admissions: sound.admissions.len(),
        lost_tickets: sound.lost_tickets,
        revisions: trace.len(),
        afterwards,
    });
    Ok(())
}

/// Runs all actors and faults of the round. Returns how long the actors needed after the last fault
/// ended.
async fn live(
    lane: &mut Lane,
    scene: &Arc<Scene>,
    roads: &mut Vec<Proxy>,
) -> Result<Duration, String> {
    let mut admin = Admin::new(scene.clone());
    for (group, max) in &scene.plan.groups {
        admin.set_max(group, *max).await?;
    }
    let mut all: JoinSet<Done> = JoinSet::new();
    for (index, life) in scene.plan.agents.iter().enumerate() {
        let agent = Agent::new(scene.clone(), index).await;
        all.spawn(agent.live(life.clone()));
    }
    all.spawn(admin.act(scene.plan.admin.clone()));
    lane.accidents(&scene.prefix, &scene.plan.accidents).await;
    let fixed = Instant::now();
    let everybody = async {
        while let Some(done) = all.join_next().await {
            roads.extend(done.map_err(|e| format!("a task panicked: {e}"))??);
        }
        Ok(())
    };
    timeout(BOUND, everybody)
        .await
        .unwrap_or_else(|_| Err(format!("an actor is still waiting {BOUND:?} after the last fault ended")))?;
    let afterwards = fixed.elapsed();
    lane.cluster.ready().await;
    Ok(afterwards)
}

/// Returns the complete history of the keys under `prefix`, and deletes those keys from etcd.
async fn whole_trace(lane: &mut Lane, prefix: &str) -> Trace {
    let end = Txn::new().and_then([TxnOp::put(format!("{prefix}/end"), "", None)]);
    let end = lane.raw.txn(end).await.header().unwrap().revision();
    lane.observer.until(end).await;
    let mut trace = lane.observer.take(prefix);
    trace.retain(|revision, _| *revision < end);
    let all = DeleteOptions::new().with_prefix();
    lane.raw.txn(Txn::new().and_then([TxnOp::delete(prefix, Some(all))])).await;
    trace
}

fn judge(scene: &Scene, trace: &Trace) -> Result<Checked, String> {
    let plan = &scene.plan;
    let rules = Rules { intents: true, calm: plan.calm(), quarantine: 0 };
    let sound = check(&scene.prefix, trace, rules)
        .map_err(|broken| format!("at revision {}: {}", broken.revision, broken.what))?;
    for (index, life) in plan.agents.iter().enumerate() {
        let had = sound.admissions.iter().filter(|a| a.node == name(index)).count();
        let full = life
            .turns
            .iter()
            .all(|turn| turn.killed.as_ref().is_none_or(|(_, fate)| *fate == Fate::Again));
        let more = had > life.turns.len() && !plan.unlocks(index);
        if more || (full && had < life.turns.len()) {
            return Err(format!("n{index} was planned to get a slot {} times, but got one {had} times", life.turns.len()));
        }
    }
    let gone = |agent: &str| {
        let index: usize = agent[1..].parse().unwrap();
        plan.agents[index].turns.iter().any(|turn| turn.killed.is_some())
    };
    for (name, group) in &sound.fleet.groups {
        if !group.slots.holders.is_empty() {
            return Err(format!("at the end of the round, {:?} still hold slots of {name}", group.slots.holders));
        }
        if let Some(left) = group.tickets.keys().find(|agent| !gone(agent)) {
            return Err(format!("at the end of the round, {left} still has a ticket in {name}"));
        }
    }
    Ok(sound)
}
