//! Runs one test round: agents, administrator and faults run concurrently, and etcd's history is
//! then checked against the lock's rules.

use std::{net::IpAddr, sync::Arc, time::Duration};

use etcd_client::{DeleteOptions, Txn, TxnOp};
use support::{
    proxy::Proxy,
    trace::{CheckedTrace, Trace, TraceAssumptions, check, format_trace},
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::{
    admin::Admin,
    agent::{Agent, agent_name},
    intent_log::RetryingClient,
    lane::Lane,
    plan::{AfterKill, RoundPlan},
    tally::{RoundStats, RunStats},
};

/// All agents must finish within this time after the last fault has ended. It is far longer than
/// any retry delay, and shorter than the interval at which a waiter reads the lock again without a
/// watch event.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(40);

/// The plan, etcd connection and statistics that all actors of a round share.
pub struct RoundContext {
    pub plan: RoundPlan,
    pub prefix: String,
    pub client: Arc<RetryingClient>,
    pub endpoints: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub tally: RunStats,
}

/// The result of an agent's or administrator's task: the proxies that must stay open until the
/// round ends.
pub type ActorResult = Result<Vec<Proxy>, String>;

/// Runs the round for `seed`. An error describes the failure, and includes the plan and etcd's
/// history for debugging.
pub async fn run(lane: &mut Lane, seed: u64) -> Result<(), String> {
    let plan = RoundPlan::generate(seed);
    let context = Arc::new(RoundContext {
        plan: plan.clone(),
        prefix: format!("/round/{seed}"),
        client: lane.client.clone(),
        endpoints: lane.endpoints.clone(),
        addresses: lane.addresses.clone(),
        tally: lane.tally.clone(),
    });
    let mut proxies = Vec::new();
    let outcome = timeout(COMPLETION_TIMEOUT * 2, run_actors(lane, &context, &mut proxies))
        .await
        .unwrap_or_else(|_| {
            Err(format!(
                "the round did not finish: not all faults were reverted after {:?}",
                COMPLETION_TIMEOUT * 2
            ))
        });
    let trace = collect_trace(lane, &context.prefix).await;
    drop(proxies);
    let checked = outcome
        .and_then(|afterwards| check_round(&context, &trace).map(|sound| (afterwards, sound)));
    let (recovery_time, valid) =
        checked.map_err(|why| format!("{why}\n{plan:#?}\n{}", format_trace(&trace)))?;
    lane.tally.record_passed_round(&RoundStats {
        admissions: valid.admissions.len(),
        lost_tickets: valid.lost_tickets,
        revisions: trace.len(),
        recovery_time,
    });
    Ok(())
}

/// Runs all actors and faults of the round. Returns how long the actors needed after the last fault
/// ended.
async fn run_actors(
    lane: &mut Lane,
    context: &Arc<RoundContext>,
    proxies: &mut Vec<Proxy>,
) -> Result<Duration, String> {
    let mut admin = Admin::new(context.clone());
    for (group, max) in &context.plan.groups {
        admin.set_max(group, *max).await?;
    }
    let mut all: JoinSet<ActorResult> = JoinSet::new();
    for (index, agent_plan) in context.plan.agents.iter().enumerate() {
        let agent = Agent::new(context.clone(), index).await;
        all.spawn(agent.run(agent_plan.clone()));
    }
    all.spawn(admin.run_actions(context.plan.admin.clone()));
    lane.inject_faults(&context.prefix, &context.plan.cluster_faults).await;
    let fixed = Instant::now();
    let join_actors = async {
        while let Some(done) = all.join_next().await {
            proxies.extend(done.map_err(|e| format!("a task panicked: {e}"))??);
        }
        Ok(())
    };
    timeout(COMPLETION_TIMEOUT, join_actors).await.unwrap_or_else(|_| {
        Err(format!("an actor is still waiting {COMPLETION_TIMEOUT:?} after the last fault ended"))
    })?;
    let recovery_time = fixed.elapsed();
    lane.cluster.wait_until_ready().await;
    Ok(recovery_time)
}

/// Returns the complete history of the keys under `prefix`, and deletes those keys from etcd.
async fn collect_trace(lane: &mut Lane, prefix: &str) -> Trace {
    let end = Txn::new().and_then([TxnOp::put(format!("{prefix}/end"), "", None)]);
    let end = lane.client.txn(end).await.header().unwrap().revision();
    lane.observer.wait_for_revision(end).await;
    let mut trace = lane.observer.take_trace(prefix);
    trace.retain(|revision, _| *revision < end);
    let all = DeleteOptions::new().with_prefix();
    lane.client.txn(Txn::new().and_then([TxnOp::delete(prefix, Some(all))])).await;
    trace
}

fn check_round(context: &RoundContext, trace: &Trace) -> Result<CheckedTrace, String> {
    let plan = &context.plan;
    let rules =
        TraceAssumptions { intents_recorded: true, tickets_renewed: plan.is_calm(), quarantine: 0 };
    let valid = check(&context.prefix, trace, rules)
        .map_err(|broken| format!("at revision {}: {}", broken.revision, broken.description))?;
    for (index, agent_plan) in plan.agents.iter().enumerate() {
        let admitted = valid.admissions.iter().filter(|a| a.node == agent_name(index)).count();
        let completes_all_turns = agent_plan
            .turns
            .iter()
            .all(|turn| turn.killed.as_ref().is_none_or(|(_, fate)| *fate == AfterKill::Resumes));
        let too_many = admitted > agent_plan.turns.len() && !plan.may_force_unlock(index);
        if too_many || (completes_all_turns && admitted < agent_plan.turns.len()) {
            return Err(format!(
                "n{index} was planned to get a slot {} times, but got one {admitted} times",
                agent_plan.turns.len()
            ));
        }
    }
    let was_killed = |agent: &str| {
        let index: usize = agent[1..].parse().unwrap();
        plan.agents[index].turns.iter().any(|turn| turn.killed.is_some())
    };
    for (name, group) in &valid.fleet.groups {
        if !group.slots.holders.is_empty() {
            return Err(format!(
                "at the end of the round, {:?} still hold slots of {name}",
                group.slots.holders
            ));
        }
        if let Some(left) = group.tickets.keys().find(|agent| !was_killed(agent)) {
            return Err(format!("at the end of the round, {left} still has a ticket in {name}"));
        }
    }
    Ok(valid)
}
