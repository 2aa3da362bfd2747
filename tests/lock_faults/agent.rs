//! A simulated agent that acquires and releases lock slots while suffering the crashes and network
//! faults in its plan.

use std::{future::Future, pin::pin, sync::Arc, task::Poll, time::Duration};

use lockkeeper_core::lock::{
    change::{SemaphoreAdminOp, SemaphoreChange},
    semaphore::LockSlotHolder,
};
use lockkeeper_lock::{
    FencingToken, LockStore, LockStoreError,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use support::{
    claims,
    proxy::{Fault, FaultInjector, Proxy},
    trace::Intent,
};
use tokio::time::sleep;

use crate::{
    intent_log::IntentLog,
    plan::{AfterKill, AgentPlan, KillPoint, NetworkFault, Turn},
    round::RoundContext,
};

/// The timeout for one call to one etcd member.
const CALL_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a queue ticket survives after its waiter stops renewing it.
const TICKET_TTL: Duration = Duration::from_secs(1);
/// The delay before a simulated agent retries a failed call.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Creates a lock store without cached state, like that of a freshly started agent.
pub fn new_store(endpoints: &[String], prefix: &str) -> LockStore {
    let store = EtcdStore::new(&EtcdConnectionSettings::insecure(endpoints, CALL_TIMEOUT), prefix);
    LockStore::Etcd(store.with_ticket_ttl(TICKET_TTL))
}

pub fn agent_name(agent: usize) -> String {
    format!("n{agent}")
}

pub fn agent_nonce(agent: usize) -> String {
    format!("nonce-{}", agent_name(agent))
}

pub fn claim(node: &str, nonce: &str) -> LockSlotHolder {
    LockSlotHolder { nonce: nonce.to_owned(), ..claims::holder(node) }
}

pub fn admin_change(op: SemaphoreAdminOp) -> SemaphoreChange {
    SemaphoreChange { op, by: "an admin".into(), reason: "because".into() }
}

/// Repeats `request` while the store is unreachable. Any other error is returned, prefixed with
/// `context`.
pub async fn retry_while_unreachable<T, F: Future<Output = Result<T, LockStoreError>>>(
    context: &str,
    request: impl Fn() -> F,
) -> Result<T, String> {
    loop {
        match request().await {
            Ok(answer) => return Ok(answer),
            Err(LockStoreError::Unreachable { .. }) => sleep(RETRY_DELAY).await,
            Err(other) => return Err(format!("{context}: {other}")),
        }
    }
}

/// Simulates a killed process by dropping `future` after it has been polled `polls` times.
async fn drop_after_polls<T>(future: impl Future<Output = T>, polls: Option<u64>) -> Option<T> {
    let mut future = pin!(future);
    let mut left = polls.unwrap_or(u64::MAX);
    std::future::poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(done) => Poll::Ready(Some(done)),
        Poll::Pending if left <= 1 => Poll::Ready(None),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    })
    .await
}

pub struct Agent {
    scene: Arc<RoundContext>,
    index: usize,
    name: String,
    nonce: String,
    groups: Vec<String>,
    endpoints: Vec<String>,
    /// The fault-injecting proxies between this agent and etcd, if its plan has a network fault.
    proxy_link: Option<(Arc<FaultInjector>, Vec<Proxy>)>,
    intent_log: IntentLog,
}

impl Agent {
    pub async fn new(scene: Arc<RoundContext>, index: usize) -> Self {
        let plan = &scene.plan.agents[index];
        let (has_network_fault, groups) = (plan.network_fault.is_some(), plan.groups.clone());
        let intent_log = IntentLog::new(&scene.client, &scene.prefix, &agent_name(index));
        let mut endpoints = scene.endpoints.clone();
        let mut road = None;
        if has_network_fault {
            let shared = Arc::new(FaultInjector::default());
            let mut proxies = Vec::new();
            for member in &scene.addresses {
                proxies.push(Proxy::with_injector(shared.clone(), *member).await);
            }
            endpoints = proxies.iter().map(Proxy::url).collect();
            road = Some((shared, proxies));
        }
        // Spread the agents over the etcd members.
        let first = index % endpoints.len();
        endpoints.rotate_left(first);
        let (name, nonce) = (agent_name(index), agent_nonce(index));
        Self { scene, index, name, nonce, groups, endpoints, proxy_link: road, intent_log }
    }

    /// Runs the agent's plan. Returns its proxies, which must outlive it because a delayed request
    /// may still be in flight. An error describes a violated expectation.
    pub async fn run(mut self, plan: AgentPlan) -> Result<Vec<Proxy>, String> {
        let trouble = self.inject_network_fault(plan.network_fault.as_ref());
        // A delayed request can still do harm long after its agent has finished.
        let late = matches!(plan.network_fault, Some(NetworkFault::DelayedRequest(..)));
        let road = self.proxy_link.as_ref().map(|(road, _)| road.clone());
        let proxies = self.proxy_link.as_mut().map_or_default(|(_, roads)| std::mem::take(roads));
        let request_in_flight = || late && road.is_some_and(|road| road.has_fault_fired());
        let turns = async {
            sleep(plan.start_delay).await;
            for turn in &plan.turns {
                if !self.run_turn(turn).await? {
                    break;
                }
            }
            Ok::<(), String>(())
        };
        let (mut turns, mut trouble) = (pin!(turns), pin!(trouble));
        tokio::select! {
            done = &mut turns => {
                done?;
                if request_in_flight() {
                    trouble.await;
                }
            }
            () = &mut trouble => turns.await?,
        }
        Ok(proxies)
    }

    /// Arms the agent's network fault, and returns a future that drives it to completion.
    fn inject_network_fault(
        &self,
        trouble: Option<&NetworkFault>,
    ) -> impl Future<Output = ()> + use<> {
        let road = self.proxy_link.as_ref().map(|(road, _)| road.clone());
        let (trouble, scene) = (trouble.cloned(), self.scene.clone());
        match (&trouble, &road) {
            (Some(NetworkFault::ReplyLost(of)), Some(road)) => road.arm(of, Fault::LoseReplies),
            (Some(NetworkFault::DelayedRequest(request, _)), Some(road)) => {
                road.arm(request, Fault::HoldRequest);
            }
            (Some(NetworkFault::Slow(by)), Some(road)) => {
                scene.tally.count("agent with a slow network");
                road.set_latency(*by);
            }
            _ => {}
        }
        async move {
            match (trouble, road) {
                (Some(NetworkFault::DelayedRequest(_, by)), Some(road)) => {
                    wait_for_fault(&road).await;
                    sleep(by).await;
                    road.release_request();
                    while !road.was_held_request_forwarded() {
                        sleep(Duration::from_millis(1)).await;
                    }
                    scene.tally.count("request arrived late");
                }
                (Some(NetworkFault::ReplyLost(_)), Some(road)) => {
                    wait_for_fault(&road).await;
                    scene.tally.count("reply to a write lost");
                }
                (Some(NetworkFault::Cut(every)), Some(road)) => {
                    for _ in 0..3 {
                        sleep(every).await;
                        scene.tally.count("agent's connections cut, with their watches");
                        road.cut_connections();
                    }
                }
                _ => std::future::pending().await,
            }
        }
    }

    fn store(&self) -> LockStore {
        new_store(&self.endpoints, &self.scene.prefix)
    }

    /// Acquires, holds and releases a slot once. Returns false if the agent was killed permanently.
    async fn run_turn(&mut self, turn: &Turn) -> Result<bool, String> {
        self.intent_log.declare(&Intent::Acquire).await;
        let Some(token) = self.acquire(turn).await? else {
            return Ok(turn.killed.as_ref().is_none_or(|(_, fate)| *fate != AfterKill::Dies));
        };
        sleep(turn.hold_time).await;
        if turn.restarts {
            self.restart(token).await?;
        }
        self.release(token, turn).await?;
        Ok(true)
    }

    /// Acquires a slot, restarting after simulated kills. Returns `None` if the agent left the
    /// queue or died without a slot.
    async fn acquire(&mut self, turn: &Turn) -> Result<Option<FencingToken>, String> {
        let claim = claim(&self.name, &self.nonce);
        let mut kill = turn.killed.clone();
        loop {
            let store = self.store();
            let moment = kill.as_ref().map(|(moment, _)| *moment);
            match self
                .run_until_killed(moment, store.acquire_slots(&self.groups, &claim, |_| {}))
                .await
            {
                Some(Ok(token)) => return Ok(Some(token)),
                Some(Err(error)) => return Err(format!("{} acquires: {error}", self.name)),
                None => {}
            }
            drop(store);
            match kill.take() {
                Some((_, AfterKill::Leaves(killed))) => {
                    self.scene.tally.count("agent killed while it waited, and left");
                    return self.leave(killed).await;
                }
                Some((_, AfterKill::Dies)) => {
                    self.scene.tally.count("agent killed while it waited, for good");
                    return self.clean_up_after_death().await.map(|()| None);
                }
                Some((_, AfterKill::Resumes)) | None => {
                    self.scene.tally.count("agent killed while it waited, and went on");
                }
            }
        }
    }

    /// Runs `future` until it completes or the agent's kill point is reached.
    async fn run_until_killed<T>(
        &self,
        kill: Option<KillPoint>,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        match (kill, &self.proxy_link) {
            (Some(KillPoint::AfterPolls(polls)), _) => drop_after_polls(future, Some(polls)).await,
            (Some(KillPoint::OnNetworkFault), Some((road, _))) => tokio::select! {
                done = future => Some(done),
                () = wait_for_fault(road) => None,
            },
            _ => Some(future.await),
        }
    }

    async fn leave(&mut self, mut killed: Option<u64>) -> Result<Option<FencingToken>, String> {
        self.intent_log.declare(&Intent::Leave).await;
        let token = loop {
            let store = self.store();
            match drop_after_polls(
                store.leave_queues(&self.groups, &self.name, &self.nonce),
                killed.take(),
            )
            .await
            {
                Some(Ok(token)) => break token,
                Some(Err(LockStoreError::Unreachable { .. })) => sleep(RETRY_DELAY).await,
                Some(Err(error)) => return Err(format!("{} leaves: {error}", self.name)),
                None => self.scene.tally.count("agent killed while it left"),
            }
        };
        if token.is_none() {
            self.intent_log.declare(&Intent::Rest).await;
        }
        Ok(token)
    }

    /// Cleans up after a permanently dead agent, as an administrator would: its ticket expires by
    /// itself, but a slot that it got must be unlocked manually.
    async fn clean_up_after_death(&mut self) -> Result<(), String> {
        let admin = format!("admin-of-{}", self.name);
        let mut scribe = IntentLog::new(&self.scene.client, &self.scene.prefix, &admin);
        let store = new_store(&self.scene.endpoints, &self.scene.prefix);
        loop {
            let views = retry_while_unreachable("view", || store.view_groups(&self.groups)).await?;
            let held = views.iter().filter(|(_, view)| view.slots.holder(&self.name).is_some());
            let held: Vec<_> = held.map(|(group, _)| group).collect();
            for &group in &held {
                let node = self.name.clone();
                let intent = Intent::Unlock { group: group.clone(), node: node.clone() };
                scribe.declare(&intent).await;
                let unlock = admin_change(SemaphoreAdminOp::Unlock(node));
                retry_while_unreachable("unlock", || store.apply_semaphore_change(group, &unlock))
                    .await?;
                scribe.declare(&Intent::Rest).await;
            }
            let waits = views.values().flat_map(|v| &v.queue).any(|t| t.node == self.name);
            if !held.is_empty() || !waits {
                return Ok(());
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Simulates a restart of the agent, and checks that it finds its slot with the same fencing
    /// token.
    async fn restart(&self, token: FencingToken) -> Result<(), String> {
        self.scene.tally.count("agent killed while it held");
        let store = self.store();
        let held = retry_while_unreachable("held", || {
            store.held_token(&self.groups, &self.name, &self.nonce)
        })
        .await?;
        let taken_away = held.is_none() && self.scene.plan.may_force_unlock(self.index);
        if held == Some(token) || taken_away {
            return Ok(());
        }
        Err(format!("{} got token {token} and then found {held:?}", self.name))
    }

    async fn release(&mut self, token: FencingToken, turn: &Turn) -> Result<(), String> {
        self.intent_log.declare(&Intent::Release(token)).await;
        let mut killed = turn.release_killed;
        loop {
            let store = self.store();
            let release = store.release_slots(&self.groups, &self.name, &self.nonce, turn.settle);
            match drop_after_polls(release, killed.take()).await {
                Some(Ok(())) => break,
                Some(Err(LockStoreError::Unreachable { .. })) => sleep(RETRY_DELAY).await,
                Some(Err(error)) => return Err(format!("{} releases: {error}", self.name)),
                None => self.scene.tally.count("agent killed while it released"),
            }
        }
        if !turn.settle.is_zero() {
            self.scene.tally.count("settle time");
        }
        Ok(())
    }
}

async fn wait_for_fault(road: &FaultInjector) {
    while !road.has_fault_fired() {
        sleep(Duration::from_millis(1)).await;
    }
}
